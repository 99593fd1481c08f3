//! A watcher that records everything it receives.
//!
//! If its connection is lost or silent for too long, it continues at another
//! member, after the last revision that it received. One [`Watch`] contains the
//! notices of all its connections.
//!
//! Observers watch all keys from revision 1 on until they have received all
//! events. The checkers learn from them which changes there were. There is one
//! observer for each member, and it starts at that member. If an observer
//! misses events because they were compacted while its member was away, another
//! observer has received them.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::client::{Endpoints, another, connect};
use crate::history::{Keys, Notice, Seen, Watch};
use crate::stopwatch::Stopwatch;
use crate::wire::bytes;

/// How often a watcher requests a progress notification.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// A stream with progress notifications is abandoned after this time without a response.
const SILENCE_MAX: Duration = Duration::from_secs(4);
const CREATE_TIME_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The settings of a watcher.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// The keys to watch.
    pub keys: Keys,
    /// The first revision to watch; 0 for new events only.
    pub start: i64,
    /// Whether events should contain the previous pairs.
    pub previous: bool,
    /// Whether to request progress notifications.
    pub progress: bool,
    /// How long the watcher lives; by default, and at most, until the end of the run.
    pub life: Option<Duration>,
    /// How long the watcher keeps each connection; by default as long as possible.
    pub reconnect: Option<Duration>,
    /// The only member to use; by default any.
    pub member: Option<usize>,
}

/// The progress of the observers. Scripts learn from it which revisions exist.
#[derive(Debug, Clone, Default)]
pub struct Observed(Arc<AtomicI64>);

impl Observed {
    /// The last revision that an observer has received.
    pub fn revision(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Tells watchers when to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// Continue.
    NotYet,
    /// Observers end after this revision, all others now.
    Revision(i64),
    /// All end now.
    Now,
}

/// A running watcher.
pub struct Watcher {
    endpoints: Endpoints,
    clock: Stopwatch,
    rng: StdRng,
    until: watch::Receiver<Until>,
    observed: Option<Observed>,
    member: usize,
    plan: Plan,
    record: Watch,
    /// The first revision that has not been received; 0 if the start does not matter.
    next: i64,
}

/// Why a stream ended.
enum End {
    /// The watcher is finished.
    Finished,
    /// The connection is unusable: the watcher needs another one.
    Again,
    /// The server cancelled the watcher.
    Cancelled,
}

impl Watcher {
    /// A watcher with these settings, which starts at a random member.
    pub fn new(
        client: u32,
        plan: Plan,
        endpoints: Endpoints,
        clock: Stopwatch,
        mut rng: StdRng,
        until: watch::Receiver<Until>,
    ) -> Watcher {
        let member = plan.member.unwrap_or_else(|| rng.random_range(0..endpoints.len()));
        let record = Watch {
            client,
            keys: plan.keys.clone(),
            start: plan.start,
            previous: plan.previous,
            progress: plan.progress,
            member: plan.member,
            ..Watch::default()
        };
        Watcher { endpoints, clock, rng, until, observed: None, member, next: plan.start, plan, record }
    }

    /// An observer: watches all keys from revision 1 on, starts at `member`, and reports its progress to `observed`.
    pub fn observer(
        client: u32,
        member: usize,
        observed: Observed,
        endpoints: Endpoints,
        clock: Stopwatch,
        rng: StdRng,
        until: watch::Receiver<Until>,
    ) -> Watcher {
        let plan = Plan { keys: all_keys(), start: 1, previous: true, progress: true, ..Plan::default() };
        let mut watcher = Watcher::new(client, plan, endpoints, clock, rng, until);
        watcher.record.observer = true;
        watcher.observed = Some(observed);
        watcher.member = member;
        watcher
    }

    /// Watches until the end, and gives everything that was received.
    pub async fn run(mut self) -> Watch {
        let ends = self.plan.life.map(|life| Instant::now() + life);
        let mut member = self.member;
        loop {
            let mut until = self.until.clone();
            let observes = self.observed.is_some();
            let end = tokio::select! {
                end = self.stream(member) => end,
                () = must_end(&mut until, observes) => End::Finished,
                () = sleep_until(ends.unwrap_or_else(Instant::now)), if ends.is_some() => End::Finished,
            };
            match end {
                End::Finished => return self.record,
                // A cancelled watcher ends. An observer continues, with the events that are left.
                End::Cancelled if self.observed.is_none() => return self.record,
                End::Cancelled | End::Again => {}
            }
            member = self.plan.member.unwrap_or_else(|| another(member, self.endpoints.len(), &mut self.rng));
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Uses one connection until it ends.
    async fn stream(&mut self, member: usize) -> End {
        let opened = timeout(CREATE_TIME_MAX, self.open(member)).await;
        let Ok(Some((requests, mut answers))) = opened else { return End::Again };
        let mut silent = Instant::now() + SILENCE_MAX;
        let mut ask = tokio::time::interval(PROGRESS_EVERY);
        let gives_up = self.plan.reconnect.map(|after| Instant::now() + after);
        let mut until = self.until.clone();
        loop {
            if self.is_complete() {
                return End::Finished;
            }
            tokio::select! {
                answer = answers.message() => {
                    silent = Instant::now() + SILENCE_MAX;
                    match answer {
                        Ok(Some(answer)) => {
                            if self.hear(member, answer) {
                                return End::Cancelled;
                            }
                        }
                        Ok(None) => return self.lost(member, "the stream ended".to_owned()),
                        Err(status) => {
                            let why = format!("{:?}: {}", status.code(), status.message());
                            return self.lost(member, why);
                        }
                    }
                }
                _ = ask.tick(), if self.plan.progress => {
                    let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                    let request = pb::WatchRequest { request_union: Some(request) };
                    // If the queue is full, earlier requests are still waiting, and this one is not needed.
                    requests.try_send(request).ok();
                }
                () = sleep_until(silent), if self.plan.progress => {
                    return self.lost(member, format!("silent for {SILENCE_MAX:?}"));
                }
                () = sleep_until(gives_up.unwrap_or(silent)), if gives_up.is_some() => {
                    return self.lost(member, "given up by the watcher".to_owned());
                }
                // Wakes the loop, so that an observer checks whether it has received everything.
                Ok(()) = until.changed() => {}
            }
        }
    }

    /// Connects and creates the watcher on the server; `None` if that failed.
    async fn open(
        &mut self,
        member: usize,
    ) -> Option<(mpsc::Sender<pb::WatchRequest>, Streaming<pb::WatchResponse>)> {
        let channel = connect(&self.endpoints[member]).await.ok()?;
        let create = pb::WatchCreateRequest {
            key: bytes(&self.plan.keys.key),
            range_end: bytes(&self.plan.keys.end),
            start_revision: self.next,
            progress_notify: self.plan.progress,
            prev_kv: self.plan.previous,
            ..pb::WatchCreateRequest::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // Requests for progress are dropped while this queue is full.
        let (requests, stream) = mpsc::channel(4);
        requests.send(request).await.ok()?;
        let mut client = WatchClient::new(channel).max_decoding_message_size(i32::MAX as usize);
        let mut answers = client.watch(ReceiverStream::new(stream)).await.ok()?.into_inner();
        let answer = answers.message().await.ok()??;
        let revision = answer.header.as_ref().map_or(0, |header| header.revision);
        self.note(member, revision, Notice::Created { start: self.next });
        if answer.canceled {
            self.hear(member, answer);
            return None;
        }
        if self.next == 0 {
            self.next = revision + 1;
        }
        Some((requests, answers))
    }

    /// Records one response; gives true if the server cancelled the watcher.
    fn hear(&mut self, member: usize, answer: pb::WatchResponse) -> bool {
        let revision = answer.header.map_or(0, |header| header.revision);
        if answer.canceled {
            let compacted = answer.compact_revision;
            self.note(member, revision, Notice::Cancelled { reason: answer.cancel_reason, compacted });
            // Compacted events cannot be received any more, not even by an observer.
            self.next = self.next.max(compacted);
            return true;
        }
        if answer.events.is_empty() {
            self.note(member, revision, Notice::Progress);
            // Observers rely on events only: a wrong progress notification must not hide later events from them.
            if self.observed.is_none() {
                self.next = self.next.max(revision + 1);
            }
            return false;
        }
        let events: Vec<_> = answer.events.into_iter().map(Into::into).collect();
        let last = events.iter().map(|event: &crate::history::Event| event.pair.modified).max();
        self.next = self.next.max(last.unwrap_or_default() + 1);
        self.note(member, revision, Notice::Events(events));
        if let Some(observed) = &self.observed {
            observed.0.fetch_max(self.next - 1, Ordering::Relaxed);
        }
        false
    }

    fn lost(&mut self, member: usize, why: String) -> End {
        self.note(member, 0, Notice::Lost(why));
        End::Again
    }

    fn note(&mut self, member: usize, revision: i64, what: Notice) {
        self.record.seen.push(Seen { at: self.clock.now(), member, revision, what });
    }

    /// Whether this is an observer that has received the last revision.
    fn is_complete(&self) -> bool {
        match *self.until.borrow() {
            // Revision 1 has no events.
            Until::Revision(last) if self.observed.is_some() => self.next > last || last <= 1,
            _ => false,
        }
    }
}

/// Waits until this watcher must end; forever if the sender is gone.
async fn must_end(until: &mut watch::Receiver<Until>, observer: bool) {
    let over = |until: &Until| *until == Until::Now || (!observer && *until != Until::NotYet);
    if until.wait_for(over).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// All keys.
pub fn all_keys() -> Keys {
    Keys { key: "\0".to_owned(), end: "\0".to_owned() }
}

/// All keys with a prefix. The last character of the prefix must not be the last one of its encoding.
pub fn with_prefix(prefix: &str) -> Keys {
    let mut end = prefix.to_owned();
    let last = end.pop().expect("a prefix is not empty");
    end.push(char::from_u32(u32::from(last) + 1).expect("keys are ASCII"));
    Keys { key: prefix.to_owned(), end }
}

#[cfg(test)]
mod tests;
