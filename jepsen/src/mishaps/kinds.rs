//! The kinds of steps. A new kind needs only an entry in [`KINDS`].

use std::time::Duration;

use anyhow::Result;
use futures::future::LocalBoxFuture;

use super::operator::{Change, Operator, Patience};

/// A kind of step.
#[derive(Debug)]
pub struct Kind {
    /// The step as an operator would say it. `{a}` and `{b}` stand for two different members.
    pub words: &'static str,
    /// How often scripts have this kind, compared with the others.
    pub weight: u32,
    pub needs: Needs,
    /// Does the step, with the indexes of the members `{a}` and `{b}`.
    pub run: for<'a> fn(&'a mut Operator, usize, usize) -> LocalBoxFuture<'a, Result<()>>,
}

impl Kind {
    /// Returns true if this step is a fault of the member `{a}` that lasts, and may keep it from serving.
    pub fn harms_a_member(&self) -> bool {
        let beginnings = [
            "kill {a}",
            "stop {a}",
            "pause {a}",
            "cut {a}",
            "replace {a} by",
            "let a proxy",
            "let the certificate",
            "fill the disk",
            "lose the disk",
            "put an old copy",
            "empty snap",
            "delete the files *.log of {a}",
            "start {a} on a copy",
            "restore an old snapshot on {a}",
        ];
        beginnings.iter().any(|beginning| self.words.starts_with(beginning))
    }
}

impl PartialEq for Kind {
    fn eq(&self, other: &Self) -> bool {
        self.words == other.words
    }
}

/// The condition for a kind of step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    Nothing,
    /// The cluster begins with several members.
    Peers,
    /// The cluster begins with several members, which use no TLS.
    PlainPeers,
    /// The cluster begins with several members, which use TLS.
    TlsPeers,
    /// The members have simulated disks.
    Disks,
    /// The operator has copied each directory, and saved a snapshot, before the first step.
    Backups,
}

impl Needs {
    /// The condition, for an error message.
    pub fn words(self) -> &'static str {
        match self {
            Needs::Nothing | Needs::Disks | Needs::Backups => "any cluster",
            Needs::Peers => "several members",
            Needs::PlainPeers => "several members without `TLS and users`",
            Needs::TlsPeers => "several members with `TLS and users`",
        }
    }
}

/// `kind!(WEIGHT, NEEDS, WORDS, |operator, a, b| ACTION)`
macro_rules! kind {
    ($weight:literal, $needs:ident, $words:literal, |$op:ident, $a:pat_param, $b:pat_param| $action:expr) => {
        Kind {
            words: $words,
            weight: $weight,
            needs: Needs::$needs,
            run: |$op, $a, $b| {
                Box::pin(async move {
                    $action;
                    Ok(())
                })
            },
        }
    };
}

/// All kinds. Stored scripts contain these words, so the words of a kind must stay.
pub static KINDS: &[Kind] = &[
    // Processes
    kind!(8, Nothing, "kill {a}", |op, a, _| op.kill(a).await?),
    kind!(3, Nothing, "stop {a}", |op, a, _| op.stop(a).await?),
    kind!(3, Nothing, "pause {a}", |op, a, _| op.pause(a)),
    kind!(4, Nothing, "start {a}", |op, a, _| op.start(a).await?),
    kind!(3, Nothing, "restart {a}", |op, a, _| op.restart(a).await?),
    kind!(3, Nothing, "kill all members", |op, _, _| op.kill_all().await?),
    kind!(3, Nothing, "start all members", |op, _, _| op.start_all().await?),
    kind!(3, Peers, "kill all members except {a}, and start them after 6 s", |op, a, _| {
        for other in op.others(a) {
            op.kill(other).await?;
        }
        tokio::time::sleep(Duration::from_secs(6)).await;
        op.start_all().await?;
    }),
    kind!(3, Peers, "start {a} with --force-new-cluster by mistake", |op, a, _| {
        op.force_by_mistake(a).await?;
    }),
    kind!(2, Nothing, "give up all other members, and force a new cluster from {a}", |op, a, _| {
        op.force_new_cluster(a).await?;
    }),
    kind!(2, Nothing, "start {a} with the wrong --initial-cluster-state", |op, a, _| {
        op.start_with_wrong_state(a).await?;
    }),
    kind!(2, Peers, "start {a} with an old --initial-cluster", |op, a, _| op.start_with_old_list(a).await?),
    kind!(2, Peers, "start {a} on a copy of the directory of {b}", |op, a, b| {
        op.start_on_directory_of(a, b).await?;
    }),
    // Members
    kind!(2, Nothing, "add N, and start it", |op, _, _| {
        op.add_and_start_newcomer(false, Patience::Waits).await?;
    }),
    kind!(2, Nothing, "add N, which starts late", |op, _, _| op.add_newcomer(false, Patience::Waits).await?),
    kind!(2, Nothing, "add N, which never starts", |op, _, _| {
        op.add_newcomer(false, Patience::Waits).await?;
        op.retire(op.newcomer()).await?;
    }),
    kind!(2, Nothing, "add N as a learner, and start it", |op, _, _| {
        op.add_and_start_newcomer(true, Patience::Waits).await?;
    }),
    kind!(2, Nothing, "add N, abandon the call, repeat it, and start N", |op, _, _| {
        op.add_and_start_newcomer(false, Patience::Abandons).await?;
    }),
    kind!(2, Nothing, "add N as a learner, abandon the call, repeat it, and start N", |op, _, _| {
        op.add_and_start_newcomer(true, Patience::Abandons).await?;
    }),
    kind!(2, Nothing, "promote the learners", |op, _, _| op.promote_learners(Patience::Waits).await),
    kind!(1, Nothing, "promote the learners, abandon the calls, and repeat them", |op, _, _| {
        op.promote_learners(Patience::Abandons).await;
    }),
    kind!(4, Peers, "remove {a}", |op, a, _| op.remove(a, Patience::Waits).await?),
    kind!(2, Peers, "remove {a}, abandon the call, and repeat it", |op, a, _| {
        op.remove(a, Patience::Abandons).await?;
    }),
    kind!(3, Peers, "replace {a}", |op, a, _| op.replace_and_start(a).await?),
    kind!(5, Peers, "replace {a} by a member that starts late", |op, a, _| op.replace(a).await?),
    kind!(2, Nothing, "give {a} a new peer URL", |op, a, _| op.update(a, Patience::Waits).await),
    kind!(1, Nothing, "give {a} a new peer URL, abandon the call, and repeat it", |op, a, _| {
        op.update(a, Patience::Abandons).await;
    }),
    kind!(2, Peers, "move the leadership to {a}", |op, a, _| {
        op.change(a, Change::Lead, Patience::Waits).await;
    }),
    kind!(1, Peers, "move the leadership to {a}, abandon the call, and repeat it", |op, a, _| {
        op.change(a, Change::Lead, Patience::Abandons).await;
    }),
    // Links
    kind!(3, Peers, "cut {a} off", |op, a, _| op.network().isolate(&[a])),
    kind!(2, Peers, "refuse new connections from {a} to {b}", |op, a, b| op.network().refuse_new(a, b)),
    kind!(2, Peers, "refuse all connections from {a} to {b}", |op, a, b| op.network().refuse(a, b)),
    kind!(2, Peers, "drop the packets of the connections from {a} to {b}", |op, a, b| {
        op.network().stall(a, b);
    }),
    kind!(2, Peers, "refuse new connections from {a}, and break its busiest ones", |op, a, _| {
        for other in op.others(a) {
            op.network().refuse_new(a, other);
            // This fails if no connection is open.
            op.network().break_busiest(a, other).ok();
        }
    }),
    kind!(1, Peers, "break the busiest connection from {a} to {b}", |op, a, b| {
        op.network().break_busiest(a, b).ok();
    }),
    kind!(2, PlainPeers, "let a proxy answer 403 at the peer URL of {a}", |op, a, _| op.answer(a, 403)),
    kind!(1, PlainPeers, "let a proxy answer 404 at the peer URL of {a}", |op, a, _| op.answer(a, 404)),
    kind!(1, PlainPeers, "let a proxy answer 502 at the peer URL of {a}", |op, a, _| op.answer(a, 502)),
    kind!(5, TlsPeers, "let the certificate of {a} expire", |op, a, _| op.expire_certificate(a).await?),
    kind!(2, Peers, "mend the network", |op, _, _| op.network().heal()),
    // Disks
    kind!(2, Disks, "let each sync of {a} take 300 ms", |op, a, _| {
        op.disk(a).set_sync_time(Duration::from_millis(300));
    }),
    kind!(2, Disks, "fill the disk of {a}", |op, a, _| op.disk(a).set_full(true)),
    kind!(6, Nothing, "lose the disk of {a}", |op, a, _| op.lose_disk(a).await?),
    kind!(3, Backups, "put an old copy of its directory back on {a}", |op, a, _| op.put_copy_back(a).await?),
    kind!(2, Nothing, "empty snap and wal of {a}", |op, a, _| op.empty_snap_and_wal(a).await?),
    kind!(2, Nothing, "delete the files *.log of {a}", |op, a, _| op.delete_files(a, "*.log").await?),
    kind!(2, Nothing, "delete the files *.log of all members", |op, _, _| {
        for member in op.all() {
            op.delete_files(member, "*.log").await?;
        }
    }),
    kind!(4, Peers, "restart {a} with a wrong bit in its data", |op, a, _| op.restart_damaged(a).await?),
    kind!(1, Nothing, "delete the files *.tmp of {a}", |op, a, _| op.delete_files(a, "*.tmp").await?),
    kind!(2, Backups, "restore an old snapshot on {a}", |op, a, _| op.restore_on(a).await?),
    kind!(2, Backups, "restore an old snapshot on all members", |op, _, _| op.restore_on_all().await?),
];
