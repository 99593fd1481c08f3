//! The connections to one peer.
//!
//! ```text
//!   append    entries for its log, or proposals if it leads
//!   control   votes, heartbeats, read indexes, forwarded calls, probes
//!   state     whole states, for a member that is too far behind
//! ```
//!
//! There are three, so that a long message does not delay a short one. Each goes to one of the peer's URLs. Otherwise it is a
//! *detour*: a tunnel that the peer has opened, or a connection to a URL that the peer no longer has. A detour stays until
//! it breaks, or until a new connection has answered (`grpc/tunnel.rs`).

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use net::dial::progress::{Phase, Progress, State};
use parking_lot::Mutex;
use proto::peer::MESSAGE_BYTES_MAX;
use proto::peer::peer_client::PeerClient;
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Channel;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    Append,
    Control,
    State,
}

impl ConnectionKind {
    /// The most urgent one first.
    pub const ALL: [Self; 3] = [Self::Control, Self::Append, Self::State];
}

/// A client, and the way that its calls take.
pub(crate) struct Connection {
    client: PeerClient<Channel>,
    /// `None`: a tunnel.
    url: Option<String>,
    progress: Arc<Progress>,
    /// Its URL may now lead to another address.
    is_stale: AtomicBool,
}

impl Connection {
    /// A connection of this member. `channel` reports to `progress`.
    pub fn to_url(url: String, channel: Channel, progress: Arc<Progress>) -> Arc<Self> {
        Arc::new(Self { client: client_of(channel), url: Some(url), progress, is_stale: false.into() })
    }

    /// A connection that the peer has opened.
    pub fn tunnel(channel: Channel) -> Arc<Self> {
        Arc::new(Self {
            client: client_of(channel),
            url: None,
            progress: Arc::default(),
            is_stale: false.into(),
        })
    }

    pub fn client(&self) -> PeerClient<Channel> {
        self.client.clone()
    }

    fn works(&self) -> bool {
        self.progress.state() == State { phase: Phase::Open, has_failed: false }
    }
}

fn client_of(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// The URLs of a peer, and its connections.
pub(crate) struct Connections {
    table: Mutex<Table>,
    /// Notified after each change of the table, or of the state of a connection.
    changes: watch::Sender<()>,
}

struct Table {
    /// Never empty.
    urls: Vec<String>,
    /// The position of the URL for new connections.
    current: usize,
    by_kind: [Option<Arc<Connection>>; ConnectionKind::ALL.len()],
    /// The reason why the last attempt to leave a detour has failed.
    detour_reason: Option<String>,
}

impl Table {
    fn url(&self) -> &String {
        &self.urls[self.current]
    }

    fn is_detour(&self, connection: &Connection) -> bool {
        connection.url.as_ref().is_none_or(|url| !self.urls.contains(url))
    }

    fn of(&self, kind: ConnectionKind) -> Option<&Arc<Connection>> {
        self.by_kind[kind as usize].as_ref()
    }

    /// Calls on the old connection go on if it is open. Otherwise they would wait for an attempt that nobody needs.
    fn put(&mut self, kind: ConnectionKind, connection: Option<Arc<Connection>>) {
        if let Some(old) = std::mem::replace(&mut self.by_kind[kind as usize], connection) {
            old.progress.abandon();
        }
        if !self.by_kind.iter().flatten().any(|connection| self.is_detour(connection)) {
            self.detour_reason = None;
        }
    }
}

impl Connections {
    /// `urls` must not be empty.
    pub fn new(urls: Vec<String>) -> Self {
        let table = Table { urls, current: 0, by_kind: Default::default(), detour_reason: None };
        Self { table: Mutex::new(table), changes: watch::Sender::default() }
    }

    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// A new connection reports here, so that [`Connections::changes`] includes it.
    pub fn new_progress(&self, state: State) -> Progress {
        Progress::new(state, self.changes.clone())
    }

    /// The URL for new connections.
    pub fn url(&self) -> String {
        self.table.lock().url().clone()
    }

    pub fn urls(&self) -> Vec<String> {
        self.table.lock().urls.clone()
    }

    /// Replaces the URLs. `urls` must not be empty. The connections stay.
    pub fn set_urls(&self, urls: Vec<String>) {
        let mut table = self.table.lock();
        if table.urls != urls {
            table.current = urls.iter().position(|url| url == table.url()).unwrap_or(0);
            table.urls = urls;
            self.changes.send_replace(());
        }
    }

    /// Goes on to the peer's next URL.
    pub fn next_url(&self) {
        let mut table = self.table.lock();
        table.current = (table.current + 1) % table.urls.len();
    }

    /// The connection for this kind of call. If there is none, or it has no reason to stay at another URL than the current
    /// one, `dial` makes a new one.
    pub fn of(
        &self,
        kind: ConnectionKind,
        dial: impl FnOnce(String, Progress) -> Result<Arc<Connection>, Status>,
    ) -> Result<Arc<Connection>, Status> {
        let mut table = self.table.lock();
        let stays = |old: &&Arc<Connection>| {
            let is_usable = |url| !old.is_stale.load(Relaxed) && (url == table.url() || old.works());
            old.url.as_ref().is_none_or(is_usable)
        };
        if let Some(connection) = table.of(kind).filter(stays) {
            return Ok(Arc::clone(connection));
        }
        let has_failed = table.of(kind).is_some_and(|old| old.progress.state().has_failed);
        let state = State { phase: Phase::Dialing(Instant::now()), has_failed };
        let connection = dial(table.url().clone(), self.new_progress(state))?;
        table.put(kind, Some(Arc::clone(&connection)));
        self.changes.send_replace(());
        Ok(connection)
    }

    /// Uses a new connection for this kind of call. If it has a URL, the other kinds will use that URL too.
    pub fn replace(&self, kind: ConnectionKind, connection: Arc<Connection>) {
        let mut table = self.table.lock();
        if let Some(position) = table.urls.iter().position(|url| Some(url) == connection.url.as_ref()) {
            table.current = position;
        }
        table.put(kind, Some(connection));
        self.changes.send_replace(());
    }

    /// Forgets a connection that has ended. Returns false if another one has taken its place already.
    pub fn remove(&self, kind: ConnectionKind, ended: &Weak<Connection>) -> bool {
        let mut table = self.table.lock();
        let is_in_use = table.of(kind).is_some_and(|current| Arc::as_ptr(current) == ended.as_ptr());
        if is_in_use {
            table.put(kind, None);
            self.changes.send_replace(());
        }
        is_in_use
    }

    /// Lets the next calls open new connections. Until then, a connection that has failed still asks for a tunnel.
    pub fn reconnect(&self) {
        let table = self.table.lock();
        table.by_kind.iter().flatten().for_each(|connection| connection.is_stale.store(true, Relaxed));
    }

    /// Returns when another connection has taken the place of this one. A stream must then move, because the old connection
    /// may be dead without an error.
    pub async fn replaced(&self, kind: ConnectionKind, old: &Arc<Connection>) {
        let is_replaced = || self.table.lock().of(kind).is_none_or(|current| !Arc::ptr_eq(current, old));
        let mut changes = self.changes();
        while !is_replaced() {
            changes.changed().await.expect("`self` has the sender");
        }
    }

    /// Records that a call has not reached the peer. The next call may use another URL.
    pub fn failed(&self, kind: ConnectionKind) {
        let mut table = self.table.lock();
        let Some(connection) = table.of(kind).filter(|connection| connection.url.is_some()).cloned() else {
            return;
        };
        // Each call of a broken connection reports it. The late reports must not pass over the next URL.
        let is_dialing = matches!(connection.progress.state().phase, Phase::Dialing(_));
        if !is_dialing && connection.url.as_ref() == Some(table.url()) {
            table.current = (table.current + 1) % table.urls.len();
        }
        connection.progress.fail();
    }

    /// The connection that needs a tunnel first, and from when. An attempt to connect may take `patience`.
    pub fn next_stuck(&self, patience: Duration, now: Instant) -> Option<(ConnectionKind, Instant)> {
        let table = self.table.lock();
        let stuck =
            ConnectionKind::ALL.into_iter().filter_map(|kind| match table.of(kind)?.progress.state() {
                State { has_failed: true, .. } => Some((kind, now)),
                State { phase: Phase::Dialing(since), .. } => Some((kind, now.max(since + patience))),
                _ => None,
            });
        stuck.min_by_key(|(_, from)| *from)
    }

    /// The URL of this kind's connection. `None`: it is a detour.
    pub fn url_in_use(&self, kind: ConnectionKind) -> Option<String> {
        let table = self.table.lock();
        match table.of(kind) {
            None => Some(table.url().clone()),
            Some(connection) => connection.url.clone().filter(|_| !table.is_detour(connection)),
        }
    }

    /// The first kind of connection that is a detour.
    pub fn next_detour(&self) -> Option<ConnectionKind> {
        let table = self.table.lock();
        ConnectionKind::ALL.into_iter().find(|kind| table.of(*kind).is_some_and(|it| table.is_detour(it)))
    }

    pub fn has_tunnel(&self) -> bool {
        self.table.lock().by_kind.iter().flatten().any(|connection| connection.url.is_none())
    }

    /// The reason why a detour is still necessary.
    pub fn detour_reason(&self) -> Option<String> {
        self.table.lock().detour_reason.clone()
    }

    pub fn set_detour_reason(&self, reason: String) {
        let has_detour = self.next_detour().is_some();
        self.table.lock().detour_reason = has_detour.then_some(reason);
    }
}
