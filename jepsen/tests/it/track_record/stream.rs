//! A watch stream that the test reads step by step, with checks of the received events.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::event::EventType;
use tests::Client;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// The timeout for the next response. After it, events count as lost.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A stream with any number of watches.
pub struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
}

impl Stream {
    /// Opens a stream with its first watch.
    pub async fn open(client: &Client, first: WatchCreateRequest) -> Result<Stream> {
        let (requests, receiver) = mpsc::channel(1_000);
        requests.send(request(RequestUnion::CreateRequest(first))).await?;
        let answers = client.watch.clone().watch(ReceiverStream::new(receiver)).await?.into_inner();
        Ok(Stream { requests, answers })
    }

    /// Requests another watch.
    pub async fn create(&self, create: WatchCreateRequest) -> Result<()> {
        Ok(self.requests.send(request(RequestUnion::CreateRequest(create))).await?)
    }

    /// Requests the cancellation of a watch.
    pub async fn cancel(&self, watch_id: i64) -> Result<()> {
        Ok(self.requests.send(request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))).await?)
    }

    /// Requests a progress notification.
    pub async fn ask_progress(&self) -> Result<()> {
        Ok(self.requests.send(request(RequestUnion::ProgressRequest(WatchProgressRequest {}))).await?)
    }

    /// Waits for the next response.
    pub async fn next(&mut self) -> Result<WatchResponse> {
        let answer = timeout(TIMEOUT, self.answers.message()).await.context("no response arrived")?;
        answer?.context("the stream ended")
    }

    /// Waits for the next response; `None` if there is none within `limit`.
    pub async fn soon(&mut self, limit: Duration) -> Result<Option<WatchResponse>> {
        match timeout(limit, self.answers.message()).await {
            Err(_) => Ok(None),
            Ok(answer) => Ok(Some(answer?.context("the stream ended")?)),
        }
    }
}

fn request(union: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(union) }
}

/// A watch of all keys that begin with `prefix`, from this revision on.
pub fn watch_prefix(prefix: &str, start_revision: i64) -> WatchCreateRequest {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    WatchCreateRequest {
        key: prefix.as_bytes().to_vec().into(),
        range_end: end.into(),
        start_revision,
        ..WatchCreateRequest::default()
    }
}

/// The progress of a watch. Every revision must change exactly one of the watched keys.
#[derive(Debug, Clone, Copy)]
pub struct Received {
    /// The revision of the next event.
    pub next: i64,
}

impl Received {
    /// Checks a response: its events must be the next ones, and progress must not be ahead of the received events.
    pub fn check(&mut self, answer: &WatchResponse) -> Result<()> {
        for event in &answer.events {
            let revision = event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
            ensure!(revision == self.next, "an event of revision {revision}, but {} is the next", self.next);
            self.next += 1;
        }
        if is_progress(answer) {
            let progress = answer.header.as_ref().map_or(0, |header| header.revision);
            ensure!(progress < self.next, "progress {progress}, but event {} was not received", self.next);
        }
        Ok(())
    }
}

/// Whether a response is a progress notification.
pub fn is_progress(answer: &WatchResponse) -> bool {
    !answer.created && !answer.canceled && answer.events.is_empty()
}

/// The events of a response: revision, key, and whether the key was deleted.
pub fn events(answer: &WatchResponse) -> Vec<(i64, String, bool)> {
    let event = |event: &proto::mvccpb::Event| {
        let pair = event.kv.clone().unwrap_or_default();
        let key = String::from_utf8_lossy(&pair.key).into_owned();
        (pair.mod_revision, key, event.r#type == EventType::Delete as i32)
    };
    answer.events.iter().map(event).collect()
}
