//! Sends the same random requests to etcd and to our server. Every response, error and watch history must be the same.
//!
//! | variable | meaning |
//! |---|---|
//! | `SEED` | the seed of the first history, as a failure prints it; without it, a new one (`seeds::first`) |
//! | `DIFFERENTIAL_STEPS` | the number of steps of a history |
//! | `DIFFERENTIAL_SELF` | with `1`, compares etcd with itself, to check the test |
//! | `DIFFERENTIAL_KEEP_GOING` | ends the test after this many differences; without it, after the first |
//!
//! The first history has users, who log in, get and lose rights, and are refused.
//!
//! `server/docs/reference/differences.md` lists the deliberate differences.

mod accounts;
mod boundaries;
mod generate;
mod mixed;
mod same;
mod side;
mod step;
mod watches;

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use tests::{Program, skipped};
use tonic::Code;

use self::generate::Generator;
use self::same::same;
use self::side::{Side, UNUSED_KEY};
use self::step::{Answer, Call, Outcome, Step};

/// The seed of a history that once showed a difference. Every run repeats it after another one.
const DIFFERED: u64 = 617_222;
/// How long to wait for a step before the test fails.
const PATIENCE: Duration = Duration::from_secs(60);
/// Two remaining TTLs are rounded, and an election timeout may have been added to one of them.
const TTL_ROUNDING: Duration = Duration::from_secs(2);
/// An overloaded machine can make a member time out. Then the history is repeated up to this many times.
const ATTEMPTS_MAX: usize = 3;
/// The error of such a history.
const TIMED_OUT: &str = "a member timed out, so the histories cannot be compared";
/// How many steps a failure prints.
const SHOWN: usize = 12;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_histories_are_answered_as_etcd_answers_them() -> Result<()> {
    let Some(etcd) = Program::etcd() else {
        skipped("differential test", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let ours = if setting("DIFFERENTIAL_SELF") == Some(1) { etcd.clone() } else { Program::ours() };
    // At the same time, because a history often waits: for a start, or until a lease expires.
    let histories = [(seeds::first(), true), (DIFFERED, false)];
    let histories = histories.map(|(seed, has_users)| compare(&etcd, &ours, seed, has_users));
    try_join_all(histories).await.map(drop)
}

/// Runs a history on new members. Repeats it if a member times out.
async fn compare(etcd: &Program, ours: &Program, seed: u64, has_users: bool) -> Result<()> {
    let steps = setting("DIFFERENTIAL_STEPS").unwrap_or(4_000);
    let command = format!("SEED={seed} DIFFERENTIAL_STEPS={steps} cargo test --test it differential");
    println!("{command}");
    let mut attempt = 1;
    let revision = loop {
        let generator = Generator::new(seed, has_users);
        match history(etcd.clone(), ours.clone(), generator, steps).await {
            Err(error) if attempt < ATTEMPTS_MAX && format!("{error:#}").contains(TIMED_OUT) => {
                println!("attempt {attempt}: {TIMED_OUT}");
                attempt += 1;
            }
            result => break result.with_context(|| format!("again: {command}"))?,
        }
    };
    println!("seed {seed} is the same for {steps} steps, revision {revision}");
    Ok(())
}

/// Runs a history on new members, and returns the last revision.
async fn history(etcd: Program, ours: Program, mut generator: Generator, steps: u64) -> Result<i64> {
    let mut pair = Pair {
        etcd: Side::start("etcd", etcd).await?,
        ours: Side::start("ours", ours).await?,
        last: VecDeque::new(),
        unsynced: false,
        compactions: BTreeSet::new(),
        slowest: Duration::ZERO,
    };
    let differences = setting("DIFFERENTIAL_KEEP_GOING").unwrap_or(1);
    let mut left = differences;
    for number in 0..steps {
        let (user, step) = generator.turn();
        pair.etcd.user = user;
        pair.ours.user = user;
        pair.last.push_back((number, user, step.clone()));
        if pair.last.len() > SHOWN {
            pair.last.pop_front();
        }
        if let Err(error) = pair.take(&step, &mut generator).await {
            left -= 1;
            if left > 0 {
                println!("difference at step {number}: {error:#}\n{user} in {step:?}\n");
                pair.reopen().await?;
                continue;
            }
            let last = pair.last.iter().map(shown).collect::<Vec<_>>().join("\n  ");
            bail!("{error:#}\n\nstep {number}; the last steps were\n  {last}");
        }
    }
    pair.settle().await.context("at the end")?;
    ensure!(left == differences, "the answers differ; see above");
    Ok(generator.revision())
}

/// Both members, which get each request at the same time.
struct Pair {
    etcd: Side,
    ours: Side,
    /// The last steps: number, user, step.
    last: VecDeque<(u64, &'static str, Step)>,
    /// Whether a watch that starts in the past may still be catching up.
    unsynced: bool,
    /// The revisions of all compactions. For these, etcd returns the hash that it stored while it compacted.
    compactions: BTreeSet<i64>,
    /// The longest time that both members took for a call or a restart.
    slowest: Duration,
}

impl Pair {
    async fn take(&mut self, step: &Step, generator: &mut Generator) -> Result<()> {
        match step {
            Step::Call(call) => {
                if matches!(call, Call::Compact(_)) {
                    // Otherwise the compaction may cancel a watch on one member, but not on the other.
                    self.settle().await?;
                }
                self.call(call, generator).await.map(drop)
            }
            Step::Watch { stream, create } => self.watch(*stream, create).await,
            Step::Cancel { stream, id } => {
                self.settle().await?;
                self.etcd.streams[*stream].cancel(*id).await;
                self.ours.streams[*stream].cancel(*id).await;
                self.requests_taken(*stream).await?;
                self.settle().await
            }
            Step::Progress { stream } => {
                self.settle().await?;
                self.progress(*stream).await
            }
            Step::Reopen { stream } => {
                self.settle().await?;
                self.reopen_one(*stream).await
            }
            Step::Expire { id, ttl, keys } => self.expire(*id, *ttl, *keys, generator).await,
            Step::Restart { kill } => {
                self.settle().await?;
                let asked = Instant::now();
                let (etcd, ours) = tokio::join!(self.etcd.restart(*kill), self.ours.restart(*kill));
                self.slowest = self.slowest.max(asked.elapsed());
                etcd.and(ours)
            }
        }
    }

    async fn reopen(&mut self) -> Result<()> {
        for stream in 0..self.etcd.streams.len() {
            self.reopen_one(stream).await?;
        }
        Ok(())
    }

    async fn reopen_one(&mut self, stream: usize) -> Result<()> {
        self.etcd.streams[stream] = self.etcd.open_stream().await?;
        self.ours.streams[stream] = self.ours.open_stream().await?;
        Ok(())
    }

    /// By how much the remaining TTLs of a lease may differ. A lease starts on both members within the same call or
    /// restart, and another call reads the TTLs of both.
    fn clocks_apart(&self) -> Duration {
        TTL_ROUNDING + 2 * self.slowest
    }

    /// Makes a call on both members, checks that the responses are the same, and returns etcd's.
    async fn call(&mut self, call: &Call, generator: &mut Generator) -> Result<Outcome> {
        let asked = Instant::now();
        let (mut etcd, mut ours) = tokio::join!(self.etcd.call(call), self.ours.call(call));
        self.slowest = self.slowest.max(asked.elapsed());
        let timed_out = |outcome: &Outcome| {
            outcome.as_ref().is_err_and(|refused| refused.text.starts_with("etcdserver: request timed out"))
        };
        ensure!(!timed_out(&etcd) && !timed_out(&ours), "{TIMED_OUT}: {call:?}");
        generator.learn(call, &etcd);
        match (call, &etcd, &mut ours) {
            (Call::Compact(request), Ok(_), _) => {
                self.compactions.insert(request.revision);
            }
            (_, Ok(Answer::HashKv(etcd)), Ok(Answer::HashKv(ours)))
                if self.compactions.contains(&etcd.hash_revision) =>
            {
                ours.hash = etcd.hash;
                ours.compact_revision = etcd.compact_revision;
            }
            // A later compaction has deleted the hashed records, so our server refuses the call.
            (_, Ok(Answer::HashKv(remembered)), Err(refused))
                if self.compactions.contains(&remembered.hash_revision)
                    && refused.code == Code::OutOfRange =>
            {
                ours = etcd.clone();
            }
            _ => {}
        }
        ensure!(
            same(call, &mut etcd, &mut ours, self.clocks_apart()),
            "the answers differ\ncall {call:?}\n{} {etcd:?}\n{} {ours:?}",
            self.etcd.name,
            self.ours.name
        );
        Ok(etcd)
    }

    async fn watch(&mut self, stream: usize, create: &WatchCreateRequest) -> Result<()> {
        let etcd = &self.etcd.streams[stream];
        let ours = &self.ours.streams[stream];
        let before = (etcd.answers_to_create(), ours.answers_to_create());
        etcd.create(create.clone()).await;
        ours.create(create.clone()).await;
        self.unsynced |= create.start_revision != 0;
        until("both answer the creation of a watch", || {
            etcd.answers_to_create() > before.0 && ours.answers_to_create() > before.1
        })
        .await
    }

    /// Waits until both members have sent the same history on every stream.
    async fn settle(&mut self) -> Result<()> {
        if std::mem::take(&mut self.unsynced) {
            tokio::try_join!(self.etcd.catch_up(), self.ours.catch_up())?;
        }
        for (at, (etcd, ours)) in self.etcd.streams.iter().zip(&self.ours.streams).enumerate() {
            let equal = until("", || etcd.is_same_as(ours)).await;
            let (etcd, etcd_end, _) = etcd.history();
            let (ours, end, wrong) = ours.history();
            ensure!(wrong.is_empty(), "stream {at}: {wrong:?}");
            ensure!(end == etcd_end, "stream {at} ended: etcd {etcd_end:?}, ours {end:?}");
            if equal.is_err() {
                bail!("stream {at}: the histories differ\n{}", difference(&etcd, &ours));
            }
        }
        Ok(())
    }

    /// Requests the progress. A member sends it only if all watches of the stream are up to date.
    async fn progress(&mut self, stream: usize) -> Result<()> {
        self.etcd.streams[stream].progress().await;
        self.ours.streams[stream].progress().await;
        self.requests_taken(stream).await?;
        self.settle().await
    }

    /// Waits until both members have handled all requests of a stream. They handle them in order, so this creates
    /// another watch and waits for the responses.
    async fn requests_taken(&mut self, stream: usize) -> Result<()> {
        self.watch(stream, &WatchCreateRequest { key: UNUSED_KEY.into(), ..Default::default() }).await
    }

    /// Lets a lease expire on both members, with its keys.
    async fn expire(&mut self, id: i64, ttl: i64, keys: usize, generator: &mut Generator) -> Result<()> {
        if self.call(&Call::Grant(LeaseGrantRequest { ttl, id }), generator).await?.is_err() {
            return Ok(());
        }
        if keys > 0 {
            // In one transaction, so that the lease does not expire in between.
            let put = |at: usize| {
                let put =
                    PutRequest { key: format!("lease/{at}").into(), lease: id, ..PutRequest::default() };
                RequestOp { request: Some(Request::RequestPut(put)) }
            };
            let puts = TxnRequest { success: (0..keys).map(put).collect(), ..TxnRequest::default() };
            self.call(&Call::Txn(puts), generator).await.map(drop)?;
        }
        let leases = Call::Leases;
        for side in [&mut self.etcd, &mut self.ours] {
            let deadline = Instant::now() + PATIENCE;
            loop {
                let answer = format!("{:?}", side.call(&leases).await);
                if !answer.contains(&format!("id: {id} ")) {
                    break;
                }
                ensure!(Instant::now() < deadline, "{}: lease {id} did not expire: {answer}", side.name);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        generator.expired(id);
        let left =
            RangeRequest { key: "lease/".into(), range_end: "lease0".into(), ..RangeRequest::default() };
        self.call(&Call::Range(left), generator).await.map(drop)
    }
}

/// A step for the output of a failure. Long requests are cut off.
fn shown((number, user, step): &(u64, &'static str, Step)) -> String {
    let mut text = format!("{number}, {user}: {step:?}");
    if let Some((at, _)) = text.char_indices().nth(1_500) {
        text.truncate(at);
    }
    text
}

async fn until(what: &str, done: impl Fn() -> bool) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !done() {
        ensure!(Instant::now() < deadline, "not within {PATIENCE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// The first difference between two histories, for each watch.
fn difference(etcd: &watches::History, ours: &watches::History) -> String {
    let mut text = String::new();
    let empty = Vec::new();
    let ids: BTreeSet<_> = etcd.keys().chain(ours.keys()).collect();
    for id in ids {
        let a = etcd.get(id).unwrap_or(&empty);
        let b = ours.get(id).unwrap_or(&empty);
        if a == b {
            continue;
        }
        let at = a.iter().zip(b).take_while(|(a, b)| a == b).count();
        let from = at.saturating_sub(2);
        let show =
            |all: &[watches::Entry]| format!("{:?}", all.iter().skip(from).take(5).collect::<Vec<_>>());
        text += &format!(
            "watch {id} from {from} on\netcd ({} in all) {}\nours ({} in all) {}\n",
            a.len(),
            show(a),
            b.len(),
            show(b)
        );
    }
    text
}
