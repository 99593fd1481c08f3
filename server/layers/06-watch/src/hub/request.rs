//! The requests of a stream to the table.
//!
//! A thread that serves clients never waits for the table: its other clients would wait, too. If the table is free, the
//! thread serves a request itself. Otherwise the request is deferred, and the thread `watch` serves it. The requests of
//! one stream are served in their order: while one is deferred, all later ones are deferred, too.

use std::sync::Arc;

use crate::changes::matcher::WatcherKey;
use crate::table::listeners::Origin;
use crate::table::watcher::{AskedAt, Create};

/// A call of a [`Stream`](crate::Stream) that needs the table.
pub enum Request {
    Open,
    Create {
        create: Create,
        asked_at: AskedAt,
    },
    Refuse(String),
    Cancel(i64),
    Progress,
    Tick,
    /// The client has read a key of this watcher at this revision.
    Prompt(WatcherKey, i64),
    /// The queue has space again.
    Resume,
    /// The client has taken the postponed response of this watcher.
    Sent(WatcherKey),
    /// The client has learned that the postponed response of this watcher is compacted.
    Compacted(WatcherKey),
    Close,
}

/// A request that waits for the thread `watch`.
pub struct Deferred {
    pub origin: Arc<Origin>,
    pub request: Request,
}
