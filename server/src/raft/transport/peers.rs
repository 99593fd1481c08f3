//! The clients with which Raft calls the other members.
//!
//! ```text
//!   each peer:  append   entries for its log, or proposals if it leads
//!               control  votes, heartbeats, read indexes, forwarded calls, probes
//!               state    whole states, for a member that is too far behind
//! ```
//!
//! There are three connections, so that a long message does not delay a short
//! one. They run on the runtime of the raft thread, whichever thread uses them.
//! The first two may have [`Senders`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use datadir::url::Url;
use openraft::raft::{AppendError, AppendResult};
use parking_lot::Mutex;
use prometheus::IntCounter;
use proto::peer::peer_client::PeerClient;
use proto::peer::{self as pb, MESSAGE_BYTES_MAX};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::net::dial::Dialer;
use crate::net::dial::connection_errors::{OTHER_CLUSTER, OTHER_MEMBER};
use crate::observe::metrics::METRICS;
use crate::raft::transport::probes::Probed;
use crate::raft::transport::senders::Senders;
use crate::raft::transport::tunnels::Tunnels;
use crate::raft::types::timeouts::Timeouts;
use crate::raft::types::{TypeConfig, state_index};

/// The header with the cluster's id. Every call has all three headers.
pub const CLUSTER_HEADER: &str = "quorate-cluster";
/// The header with the caller's member id.
pub const FROM_HEADER: &str = "quorate-from";
/// The header with the member id of the receiver.
pub const TO_HEADER: &str = "quorate-to";
/// The header of a stream that has only heartbeats.
pub const HEARTBEATS_HEADER: &str = "quorate-heartbeats";
/// The response header of a member that omits responses to appends if the leader does not need them.
pub const OMITS_RESPONSES_HEADER: &str = "quorate-omits-responses";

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

/// All peers. Clones share them.
#[derive(Clone)]
pub(crate) struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    cluster_id: u64,
    member_id: u64,
    dialer: Dialer,
    timeouts: Timeouts,
    runtime: Handle,
    senders: Senders,
    links: Mutex<BTreeMap<u64, Arc<Link>>>,
    links_changed: watch::Sender<()>,
    /// True once a peer reported that this member was removed from the cluster.
    removed: watch::Sender<bool>,
}

/// One peer and its connections.
pub(crate) struct Link {
    pub id: u64,
    urls: Vec<String>,
    /// The position of the current URL, modulo the number of URLs.
    url_index: AtomicUsize,
    clients: [Mutex<Option<PeerClient<Channel>>>; ConnectionKind::ALL.len()],
    /// Connections that the peer has opened for this member. They replace `clients`.
    pub tunnels: Tunnels,
    headers: MetadataMap,
    pub probed: Mutex<Probed>,
    /// The last entry that the peer acknowledged, and the term of the leader that got the acknowledgement.
    matched: Mutex<(u64, u64)>,
    loss_logged: AtomicBool,
    /// Bytes of messages to and from the peer.
    pub sent: IntCounter,
    pub received: IntCounter,
}

impl Peers {
    #[cfg(test)]
    pub fn new(cluster_id: u64, member_id: u64, dialer: Dialer, timeouts: Timeouts) -> Self {
        Self::with_senders(cluster_id, member_id, dialer, timeouts, Senders::default())
    }

    /// Starts without peers. Later connections use the current runtime, or one of `senders`.
    pub fn with_senders(
        cluster_id: u64,
        member_id: u64,
        dialer: Dialer,
        timeouts: Timeouts,
        senders: Senders,
    ) -> Self {
        let (removed, _) = watch::channel(false);
        let (links, links_changed) = Default::default();
        let runtime = Handle::current();
        Self {
            shared: Arc::new(Shared {
                cluster_id,
                member_id,
                dialer,
                timeouts,
                runtime,
                senders,
                links,
                links_changed,
                removed,
            }),
        }
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.shared.member_id
    }

    pub fn timeouts(&self) -> Timeouts {
        self.shared.timeouts
    }

    pub fn senders(&self) -> &Senders {
        &self.shared.senders
    }

    pub fn dialer(&self) -> &Dialer {
        &self.shared.dialer
    }

    /// The runtime of the connections.
    pub fn runtime(&self) -> Handle {
        self.shared.runtime.clone()
    }

    /// Sets a peer's URLs. If they are new, the peer gets new connections.
    pub fn set(&self, id: u64, urls: &[String]) {
        if id == self.shared.member_id || urls.is_empty() {
            return;
        }
        let mut links = self.shared.links.lock();
        let before = links.get(&id);
        if before.is_none_or(|link| link.urls != urls) {
            let link = Link::new(&self.shared, id, urls);
            if let Some(before) = before {
                *link.probed.lock() = *before.probed.lock();
                *link.matched.lock() = *before.matched.lock();
            }
            links.insert(id, Arc::new(link));
            self.shared.links_changed.send_replace(());
        }
    }

    /// Replaces the list of members.
    pub fn set_all<'a>(&self, members: impl Iterator<Item = (u64, &'a [String])>) {
        let mut gone = self.shared.links.lock().clone();
        for (id, urls) in members {
            gone.remove(&id);
            self.set(id, urls);
        }
        for (id, link) in gone {
            self.shared.links.lock().remove(&id);
            self.shared.links_changed.send_replace(());
            let local = format!("{:x}", self.shared.member_id);
            METRICS.network.active_peers.with_label_values(&[&local, &link.name()]).set(0);
        }
    }

    /// Becomes true once a peer reports that this member was removed from the cluster.
    pub fn removed(&self) -> watch::Receiver<bool> {
        self.shared.removed.subscribe()
    }

    /// # Errors
    /// When no such member is known.
    pub fn link(&self, id: u64) -> Result<Arc<Link>, Status> {
        let link = self.shared.links.lock().get(&id).cloned();
        link.ok_or_else(|| Status::unavailable(format!("no address of member {id:x} is known")))
    }

    pub fn links(&self) -> Vec<Arc<Link>> {
        self.shared.links.lock().values().cloned().collect()
    }

    /// Notifies when a peer was added or removed, or has new URLs.
    pub fn link_changes(&self) -> watch::Receiver<()> {
        self.shared.links_changed.subscribe()
    }

    /// The client of one connection to a peer.
    ///
    /// # Errors
    /// When the peer's URL is invalid.
    pub fn client(&self, link: &Link, kind: ConnectionKind) -> Result<PeerClient<Channel>, Status> {
        if let Some(tunnel) = link.tunnels.client(kind) {
            return Ok(tunnel);
        }
        let mut client = link.clients[kind as usize].lock();
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        let position = self.shared.links.lock().range(..link.id).count();
        let sender = self.shared.senders.runtime(position).filter(|_| kind != ConnectionKind::State);
        // The connection's tasks must not run on the caller's thread.
        let _runtime = sender.unwrap_or(&self.shared.runtime).enter();
        let new = self.dial(link)?;
        *client = Some(new.clone());
        Ok(new)
    }

    /// A client with a new connection of this member.
    pub fn dial(&self, link: &Link) -> Result<PeerClient<Channel>, Status> {
        self.shared
            .dialer
            .channel(link.url())
            .map(client_of)
            .map_err(|e| Status::unavailable(format!("{e:#}")))
    }

    /// The reason why this member's last connection to a peer has failed, unless a later one works.
    pub fn dial_error(&self, link: &Link) -> Option<String> {
        self.shared.dialer.connection_errors().dial_error_after(link.url(), None)
    }

    /// Records the address from which a peer has called.
    pub fn called_from(&self, link: &Link, address: IpAddr) {
        link.hosts().for_each(|host| self.shared.dialer.last_addresses().called(&host, address));
    }

    /// Records a failed call. If the peer has several URLs, the next call may use another one. The peer may have
    /// reported that this member was removed from the cluster.
    pub fn failed(&self, link: &Link, kind: ConnectionKind, status: &Status) {
        METRICS.network.peer_sent_failures.with_label_values(&[&link.name()]).inc();
        if status.code() == Code::PermissionDenied {
            self.shared.removed.send_replace(true);
        }
        if status.code() == Code::Unavailable {
            self.mark_inactive(link, status);
        }
        let is_other = status.message() == OTHER_CLUSTER || status.message().starts_with(OTHER_MEMBER);
        if is_other
            && link.hosts().filter(|host| self.shared.dialer.last_addresses().forget(host)).count() > 0
        {
            link.clients.iter().for_each(|client| *client.lock() = None);
        }
        if !matches!(status.code(), Code::DeadlineExceeded | Code::FailedPrecondition) && link.urls.len() > 1
        {
            link.next_url();
            *link.clients[kind as usize].lock() = None;
        }
    }

    /// Makes one call over the control connection.
    pub async fn control<T, F, R>(
        &self,
        to: u64,
        limit: Duration,
        message: T,
        call: impl FnOnce(PeerClient<Channel>, Request<T>) -> F,
    ) -> Result<R, Status>
    where
        F: Future<Output = Result<tonic::Response<R>, Status>>,
    {
        let link = self.link(to)?;
        let client = self.client(&link, ConnectionKind::Control)?;
        let result = match tokio::time::timeout(limit, call(client, link.request(message))).await {
            Ok(result) => result.map(tonic::Response::into_inner),
            Err(_elapsed) => Err(Status::deadline_exceeded(format!("no answer from member {to:x}"))),
        };
        result.inspect_err(|status| self.failed(&link, ConnectionKind::Control, status))
    }

    /// Calls a method on a peer. See `Raft::call`.
    pub async fn call(&self, to: u64, method: pb::Method, body: Bytes) -> Result<Bytes, Status> {
        let (request, limit) = (pb::CallRequest { method: method.into(), body }, self.timeouts().request());
        let answer =
            self.control(to, limit, request, |mut client, r| async move { client.call(r).await }).await?;
        match Code::from(answer.code) {
            Code::Ok => Ok(answer.body),
            code => Err(Status::new(code, answer.message)),
        }
    }
}

/// A client on this channel.
pub(crate) fn client_of(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

impl Link {
    fn new(shared: &Shared, id: u64, urls: &[String]) -> Self {
        let mut headers = MetadataMap::new();
        for (name, id) in
            [(CLUSTER_HEADER, shared.cluster_id), (FROM_HEADER, shared.member_id), (TO_HEADER, id)]
        {
            let value: MetadataValue<Ascii> =
                format!("{id:x}").parse().expect("hexadecimal digits are ASCII");
            headers.insert(name, value);
        }
        let (network, name) = (&METRICS.network, format!("{id:x}"));
        Self {
            id,
            urls: urls.to_vec(),
            url_index: AtomicUsize::new(0),
            clients: Default::default(),
            tunnels: Tunnels::default(),
            headers,
            probed: Mutex::default(),
            matched: Mutex::default(),
            loss_logged: AtomicBool::new(false),
            sent: network.peer_sent_bytes.with_label_values(&[&name]),
            received: network.peer_received_bytes.with_label_values(&[&name]),
        }
    }

    /// The current URL.
    pub fn url(&self) -> &str {
        &self.urls[self.url_index.load(Ordering::Relaxed) % self.urls.len()]
    }

    /// Goes on to the peer's next URL.
    pub fn next_url(&self) {
        self.url_index.fetch_add(1, Ordering::Relaxed);
    }

    /// The hosts in the peer's URLs.
    fn hosts(&self) -> impl Iterator<Item = String> {
        self.urls.iter().filter_map(|url| Some(Url::parse(url).ok()?.host().to_owned()))
    }

    /// Records the peer's answer to the leader of `term`, and how much of the log the peer has.
    ///
    /// # Errors
    /// When the peer has lost entries that it had acknowledged: openraft would take this for a fault of its own, and stop.
    pub fn record_progress(
        &self,
        term: u64,
        answer: AppendResult<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>, Status> {
        self.probed.lock().note_answer();
        match &answer {
            Ok(Some(matched)) => self.record_matched(term, matched.index),
            Err(AppendError::Conflict { log_id, .. }) => self.record_missing(term, log_id.index)?,
            _ => {}
        }
        Ok(answer)
    }

    /// Whether the peer has lost its log since it last became active.
    pub fn has_lost_log(&self) -> bool {
        self.loss_logged.load(Ordering::Relaxed)
    }

    /// The peer is active again, perhaps with its old log.
    pub fn forget_loss(&self) {
        self.loss_logged.store(false, Ordering::Relaxed);
    }

    /// The peer has acknowledged all entries up to `index` to the leader of `term`.
    pub fn record_matched(&self, term: u64, index: u64) {
        let mut matched = self.matched.lock();
        *matched = (*matched).max((term, index));
    }

    /// The number of entries that the peer has acknowledged to the leader of `term`.
    pub fn acknowledged(&self, term: u64) -> u64 {
        let (known_term, index) = *self.matched.lock();
        if known_term == term { index + 1 } else { 0 }
    }

    /// The first entry that the peer may not have.
    pub fn next_index(&self) -> u64 {
        let (term, index) = *self.matched.lock();
        if term == 0 { 0 } else { index + 1 }
    }

    /// The peer reports to the leader of `term` that it lacks the entry at `index`.
    ///
    /// # Errors
    /// When the peer had acknowledged this entry to the same leader. Then it has lost its log, and with it acknowledged
    /// writes.
    pub fn record_missing(&self, term: u64, index: u64) -> Result<(), Status> {
        let (known_term, known) = *self.matched.lock();
        if known_term != term || index > known {
            return Ok(());
        }
        if !self.loss_logged.swap(true, Ordering::Relaxed) {
            tracing::error!(
                peer = self.name(),
                acknowledged = state_index(known),
                missing = state_index(index),
                "a member has lost its log: remove it from the cluster, rename its directory and add it as a new one"
            );
        }
        Err(Status::data_loss(format!("member {:x} has lost entry {}", self.id, state_index(index))))
    }

    /// The peer's id in hexadecimal, as in metrics and logs.
    pub fn name(&self) -> String {
        format!("{:x}", self.id)
    }

    /// Adds the headers to a message.
    pub fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        *request.metadata_mut() = self.headers.clone();
        request
    }
}
