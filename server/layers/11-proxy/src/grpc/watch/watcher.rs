//! A watch of a client.

use std::time::Duration;

use client::api::framed;
use proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::member_watch::MemberWatch;
use super::shared::{Key, Source, next_revision};
use super::{Context, NO_WATCH, Responses};
use crate::grpc::caller::Caller;

/// The pause before a watch is opened again after it could not be opened.
const PAUSE: Duration = Duration::from_millis(100);

/// Sends the events of one watch to its client.
pub struct Watcher {
    /// The id that the client knows.
    pub id: i64,
    /// The settings. The client needs all events from their start revision on.
    pub request: pb::WatchCreateRequest,
    /// Whether the client gets progress reports.
    pub wants_progress: bool,
    /// From this revision on, the watch is up to date and can be shared.
    pub shares_from: i64,
    /// The key of equal watches.
    pub key: Key,
    /// For watches on members.
    pub context: Context,
    /// The client.
    pub caller: Caller,
    /// The responses to the client.
    pub responses: Responses,
    /// The client's requests for the progress of its watches.
    pub asked: mpsc::Receiver<()>,
    /// Whether such a request has no response yet.
    pub is_asked: bool,
}

impl Watcher {
    /// Runs until the watch or the stream of the client ends.
    pub async fn run(mut self, mut source: Source) {
        loop {
            source = self.share(source);
            let update = tokio::select! {
                update = source.next() => update,
                Some(()) = self.asked.recv() => {
                    source.ask_progress();
                    self.is_asked = true;
                    continue;
                }
            };
            let relayed = match update {
                Ok(response) => self.relay(&response).await,
                Err(status) if self.can_continue(&status) => match self.reopen().await {
                    Ok(Some(watch)) => {
                        source = Source::Own(Box::new(watch));
                        // The new watch does not know that its progress was requested.
                        if self.is_asked {
                            source.ask_progress();
                        }
                        true
                    }
                    Ok(None) => false,
                    Err(status) => self.end_stream(status).await,
                },
                Err(status) => self.end_stream(status).await,
            };
            if !relayed {
                return;
            }
        }
    }

    /// Changes to a shared watch when this one is up to date. Clients that accept fragments are not shared, because
    /// another client could join between two fragments.
    fn share(&self, source: Source) -> Source {
        let position = self.request.start_revision;
        match source {
            Source::Own(watch) if position >= self.shares_from && !self.request.fragment => {
                self.context.shared.share(&self.key, position, watch)
            }
            source => source,
        }
    }

    /// Sends a response to the client, without events that it does not need. Returns false if it was the last one.
    async fn relay(&mut self, response: &pb::WatchResponse) -> bool {
        let start = self.request.start_revision;
        // The next fragment may contain events of the same revision.
        if !response.canceled && !response.fragment {
            self.request.start_revision = start.max(next_revision(response));
        }
        let is_progress = response.events.is_empty() && !response.canceled;
        let is_requested = is_progress && response.watch_id == NO_WATCH;
        let is_answer = is_requested && std::mem::take(&mut self.is_asked);
        let is_new =
            |event: &&proto::mvccpb::Event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision >= start);
        let events: Vec<_> = response.events.iter().filter(is_new).cloned().collect();
        let is_unwanted = is_progress && !is_answer && (is_requested || !self.wants_progress);
        if is_unwanted || (events.is_empty() && !response.events.is_empty()) {
            return true;
        }
        let answer = pb::WatchResponse {
            header: response.header,
            watch_id: self.id,
            created: false,
            canceled: response.canceled,
            compact_revision: response.compact_revision,
            cancel_reason: response.cancel_reason.clone(),
            fragment: response.fragment,
            events,
        };
        self.send(answer).await && !response.canceled
    }

    async fn send(&self, response: pb::WatchResponse) -> bool {
        self.responses.send(Ok(framed(&response))).await.is_ok()
    }

    async fn end_stream(&self, status: Status) -> bool {
        // If the client has disconnected, nobody needs the status.
        self.responses.send(Err(status)).await.ok();
        false
    }

    /// Whether the watch can continue at another member after this error. The rest of a response in fragments would be
    /// lost, so then the client must continue itself.
    fn can_continue(&self, status: &Status) -> bool {
        let is_connection_error = std::error::Error::source(status).is_some();
        let is_passing = status.code() == Code::Unavailable && status.message() != proto::refusal::NO_LEADER;
        (is_connection_error || is_passing) && !self.request.fragment
    }

    /// Opens the watch again, from its position on. `None`: the member refused it, and the client knows.
    async fn reopen(&mut self) -> Result<Option<MemberWatch>, Status> {
        loop {
            match MemberWatch::open(&self.context, &self.caller, self.request.clone()).await {
                // Simple tokens end with their member. On a new stream, the client logs in again and continues.
                Ok((created, _)) if created.canceled && needs_login(&created.cancel_reason) => {
                    return Err(Status::unavailable("the token of the watch stream is no longer valid"));
                }
                Ok((created, _)) if created.canceled => {
                    let canceled = pb::WatchResponse { watch_id: self.id, created: false, ..created };
                    self.send(canceled).await;
                    return Ok(None);
                }
                Ok((created, watch)) => {
                    self.shares_from = created.header.map_or(0, |header| header.revision) + 1;
                    return Ok(Some(watch));
                }
                Err(status) if self.can_continue(&status) => sleep(PAUSE).await,
                Err(status) => return Err(status),
            }
        }
    }
}

/// Whether a member refused a watch because of its token. A new token may succeed.
fn needs_login(reason: &str) -> bool {
    ["invalid auth token", "revision of auth store is old"].iter().any(|text| reason.ends_with(text))
}
