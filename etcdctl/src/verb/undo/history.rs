//! Reads past changes from the cluster, with a watch that ends at a revision.

use std::time::Duration;

use bytes::Bytes;
use gocli::progress::Progress;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use replies::range::range_of;
use tokio::time::{Instant, timeout_at};
use tokio_stream::StreamExt as _;

use super::source::SourceError;
use crate::client::watch::Leader;
use crate::client::{Client, describe};
use crate::failure::Failure;

/// A member answers a request for progress only if the watch has caught up, which it checks at this interval.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// A member sends nothing while it reads history without a match. etcd reads its largest database within this time.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// The selection of events.
#[derive(Debug, Clone)]
pub struct Events(pb::WatchCreateRequest);

/// A put or a delete.
#[derive(Debug, Clone, Copy)]
pub struct Change<'a> {
    pub revision: i64,
    pub key: &'a [u8],
    /// `None` for a delete.
    pub value: Option<&'a [u8]>,
    /// True for a put that has created its key.
    pub is_creation: bool,
    /// True for a put with a lease.
    pub has_lease: bool,
    /// The key before this change, if the events were asked for [with it](Events::with_previous).
    pub previous: Option<&'a KeyValue>,
}

impl Events {
    /// All changes of the keys with a prefix.
    pub fn of_prefix(prefix: &[u8]) -> Self {
        let (key, range_end) = range_of(Bytes::copy_from_slice(prefix), None, true, false);
        Self(pb::WatchCreateRequest { key, range_end, ..Default::default() })
    }

    /// The same events, each with the key before it.
    pub fn with_previous(self) -> Self {
        Self(pb::WatchCreateRequest { prev_kv: true, ..self.0 })
    }

    /// Only the deletes among these events.
    pub fn deletes(self) -> Self {
        Self(pb::WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..self.0 })
    }
}

/// Visits the changes after the last compaction, up to the revision `until`. Returns the oldest revision that can be read.
pub async fn scan_all(
    client: &Client,
    events: &Events,
    until: i64,
    visit: impl FnMut(Change<'_>),
) -> Result<i64, SourceError> {
    scan_available(client, events, 1, until, visit).await
}

/// Like [`scan`], but skips compacted revisions. Returns the revision after which it has begun.
pub async fn scan_available(
    client: &Client,
    events: &Events,
    mut oldest: i64,
    until: i64,
    mut visit: impl FnMut(Change<'_>),
) -> Result<i64, SourceError> {
    loop {
        match scan(client, events, oldest, until, &mut visit).await {
            Err(SourceError::Compacted(compacted)) if compacted > oldest => oldest = compacted,
            scanned => return scanned.map(|()| oldest),
        }
    }
}

/// Visits the changes after the revision `after`, up to `until`.
///
/// # Errors
/// [`SourceError::Compacted`] has the revision of the compaction.
pub async fn scan(
    client: &Client,
    events: &Events,
    after: i64,
    until: i64,
    mut visit: impl FnMut(Change<'_>),
) -> Result<(), SourceError> {
    if after >= until {
        return Ok(());
    }
    let broken =
        |status: tonic::Status| Failure::general(format!("cannot read the history: {}", describe(&status)));
    let request = |union| pb::WatchRequest { request_union: Some(union) };
    let create = pb::WatchCreateRequest { start_revision: after + 1, fragment: true, ..events.0.clone() };
    let questions = std::iter::repeat(request(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})));
    let requests = tokio_stream::once(request(RequestUnion::CreateRequest(create)))
        .chain(tokio_stream::iter(questions).throttle(ASK_INTERVAL));
    let mut replies = client.watch(requests, Leader::Required).await.map_err(broken)?;
    let mut progress = Progress::counting("reading the history", "revisions");
    loop {
        let reply = timeout_at(Instant::now() + SILENCE_MAX, replies.message()).await;
        let Some(reply) = reply.ok().transpose().map_err(broken)?.flatten() else {
            let text = "cannot read the history: the watch has stopped; use the endpoint of a member, not of a proxy";
            return Err(Failure::general(text).into());
        };
        if reply.compact_revision > 0 {
            return Err(SourceError::Compacted(reply.compact_revision));
        }
        if reply.canceled {
            return Err(Failure::general(format!("cannot read the history: {}", reply.cancel_reason)).into());
        }
        let is_progress = !reply.created && reply.events.is_empty();
        if is_progress && reply.header.is_some_and(|header| header.revision >= until) {
            return Ok(());
        }
        for event in &reply.events {
            let Some(kv) = &event.kv else { continue };
            if kv.mod_revision > until {
                return Ok(());
            }
            let value = (event.r#type() == EventType::Put).then_some(&kv.value[..]);
            visit(Change {
                revision: kv.mod_revision,
                key: &kv.key,
                value,
                is_creation: kv.version == 1,
                has_lease: kv.lease != 0,
                previous: event.prev_kv.as_ref(),
            });
            progress.set(kv.mod_revision.abs_diff(after), until.abs_diff(after));
        }
    }
}
