//! The table of links to the other members, and the calls over them. [`Roster`] alone decides which links exist.
//!
//! The connections run on the runtime of the raft thread, whichever thread uses them. Those for entries and for short messages
//! may have [`Senders`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use net::dial::Dialer;
use net::dial::connection_errors::{OTHER_CLUSTER, OTHER_HISTORY, OTHER_MEMBER};
use net::dial::progress::{Progress, REPLACED};
use numbering::ClusterId;
use observe::metrics::METRICS;
use parking_lot::Mutex;
use proto::peer as pb;
use proto::peer::peer_client::PeerClient;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use super::connections::{Connection, ConnectionKind};
use super::link::Link;
use super::roster::{Fact, Roster};
use super::senders::Senders;
use crate::lineage::Ancestry;
use crate::types::timeouts::Timeouts;

/// The header of a stream that has only heartbeats.
pub const HEARTBEATS_HEADER: &str = "quorate-heartbeats";
/// The response header of a member that omits responses to appends if the leader does not need them.
pub const OMITS_RESPONSES_HEADER: &str = "quorate-omits-responses";

/// The answer to each call of a removed member.
pub fn refusal_of_removed(id: u64) -> Status {
    Status::permission_denied(format!("member {id:x} was removed from the cluster"))
}

/// Whether a member has refused the member `id` as a removed one. A proxy's HTTP status 403 has the same code.
pub fn is_refusal_of_removed(status: &Status, id: u64) -> bool {
    status.code() == Code::PermissionDenied && status.message() == refusal_of_removed(id).message()
}

/// All peers. Clones share them.
#[derive(Clone)]
pub(crate) struct Peers {
    shared: Arc<Shared>,
}

struct Shared {
    cluster_id: ClusterId,
    member_id: u64,
    ancestry: Arc<Ancestry>,
    dialer: Dialer,
    timeouts: Timeouts,
    runtime: Handle,
    senders: Senders,
    /// Its lock is held while `links` changes.
    roster: Mutex<Roster>,
    links: Mutex<BTreeMap<u64, Arc<Link>>>,
    links_changed: watch::Sender<()>,
    /// See [`Peers::refusers`].
    refusers: watch::Sender<BTreeSet<u64>>,
}

impl Peers {
    #[cfg(test)]
    pub fn new(cluster_id: ClusterId, member_id: u64, dialer: Dialer, timeouts: Timeouts) -> Self {
        let status = Arc::new(crate::status::Shared::new(member_id, timeouts));
        let ancestry = Ancestry::new(Default::default(), status, None);
        Self::with_senders(cluster_id, member_id, Arc::new(ancestry), dialer, timeouts, Senders::default())
    }

    /// Makes this the only peer that is no member, and returns its link.
    #[cfg(test)]
    pub fn add(&self, id: u64, url: &str) -> Arc<Link> {
        self.learn(Fact::Joined(BTreeMap::from([(id, vec![url.to_owned()])])));
        self.link(id).expect("it was added")
    }

    /// Starts without peers. Later connections use the current runtime, or one of `senders`.
    pub fn with_senders(
        cluster_id: ClusterId,
        member_id: u64,
        ancestry: Arc<Ancestry>,
        dialer: Dialer,
        timeouts: Timeouts,
        senders: Senders,
    ) -> Self {
        let shared = Shared {
            cluster_id,
            member_id,
            ancestry,
            dialer,
            timeouts,
            runtime: Handle::current(),
            senders,
            roster: Mutex::default(),
            links: Mutex::default(),
            links_changed: watch::Sender::default(),
            refusers: watch::Sender::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.shared.member_id
    }

    pub fn ancestry(&self) -> &Arc<Ancestry> {
        &self.shared.ancestry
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

    /// Takes a fact about the members, and brings the links in line with all facts.
    pub fn learn(&self, fact: Fact) {
        let Shared { cluster_id, member_id, .. } = *self.shared;
        let mut roster = self.shared.roster.lock();
        roster.learn(fact);
        let mut members = roster.members();
        members.remove(&member_id);
        let mut gone = self.shared.links.lock().clone();
        let mut links = BTreeMap::new();
        for (id, urls) in members {
            let link = gone.remove(&id).unwrap_or_else(|| {
                Arc::new(Link::new(cluster_id, member_id, id, urls.clone(), Arc::clone(self.ancestry())))
            });
            link.connections.set_urls(urls);
            links.insert(id, link);
        }
        *self.shared.links.lock() = links;
        self.shared.links_changed.send_replace(());
        for link in gone.values() {
            METRICS.network.active_peers.with_label_values(&[&format!("{member_id:x}"), &link.name()]).set(0);
        }
    }

    /// The peers that have refused this member as a removed one. Notifies of each such refusal.
    pub fn refusers(&self) -> watch::Receiver<BTreeSet<u64>> {
        self.shared.refusers.subscribe()
    }

    /// Records the error of a call, if it is that refusal, or one for another history.
    pub fn note_refusal(&self, link: &Link, status: &Status) {
        self.ancestry().note_refusal(link.id, status);
        if is_refusal_of_removed(status, self.member_id()) {
            self.shared.refusers.send_modify(|refusers| refusers.extend([link.id]));
        }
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

    /// Notifies when a peer may have been added or removed.
    pub fn link_changes(&self) -> watch::Receiver<()> {
        self.shared.links_changed.subscribe()
    }

    /// One connection to a peer.
    ///
    /// # Errors
    /// When the peer's URL is invalid.
    pub fn connection(&self, link: &Link, kind: ConnectionKind) -> Result<Arc<Connection>, Status> {
        link.connections.of(kind, |url, progress| self.dial(link, kind, url, progress))
    }

    /// The client of [`Peers::connection`].
    pub fn client(&self, link: &Link, kind: ConnectionKind) -> Result<PeerClient<Channel>, Status> {
        self.connection(link, kind).map(|connection| connection.client())
    }

    /// A new connection of this member. It connects at its first call.
    pub fn dial(
        &self,
        link: &Link,
        kind: ConnectionKind,
        url: String,
        progress: Progress,
    ) -> Result<Arc<Connection>, Status> {
        let position = self.shared.links.lock().range(..link.id).count();
        let sender = self.shared.senders.runtime(position).filter(|_| kind != ConnectionKind::State);
        // The connection's tasks must not run on the caller's thread.
        let _runtime = sender.unwrap_or(&self.shared.runtime).enter();
        let progress = Arc::new(progress);
        let channel = self.shared.dialer.watched_channel(&url, Arc::clone(&progress));
        let channel = channel.map_err(|error| Status::unavailable(format!("{error:#}")))?;
        Ok(Connection::to_url(url, channel, progress))
    }

    /// The reason why this member's last connection to a peer has failed, unless a later one works.
    pub fn dial_error(&self, link: &Link) -> Option<String> {
        self.shared.dialer.connection_errors().dial_error(&link.connections.url())
    }

    /// Records the address from which a peer has called.
    pub fn called_from(&self, link: &Link, address: IpAddr) {
        link.hosts().for_each(|host| self.shared.dialer.last_addresses().called(&host, address));
    }

    /// Records a failed call. If the peer has several URLs, the next call may use another one.
    pub fn failed(&self, link: &Link, kind: ConnectionKind, status: &Status) {
        if status.message() == REPLACED {
            return;
        }
        METRICS.network.peer_sent_failures.with_label_values(&[&link.name()]).inc();
        self.note_refusal(link, status);
        if status.code() == Code::Unavailable {
            self.mark_inactive(link, status);
        }
        let is_other = is_of_other_member(status);
        if is_other || may_be_of_connection(status.code()) {
            link.connections.failed(kind);
        }
        if is_other
            && link.hosts().filter(|host| self.shared.dialer.last_addresses().forget(host)).count() > 0
        {
            link.connections.reconnect();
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
        let request = pb::CallRequest { method: method.into(), body };
        let limit = self.timeouts().request();
        let answer =
            self.control(to, limit, request, |mut client, r| async move { client.call(r).await }).await?;
        match Code::from(answer.code) {
            Code::Ok => Ok(answer.body),
            code => Err(Status::new(code, answer.message)),
        }
    }
}

/// Whether another member than the peer has refused a call, without reading it.
pub(crate) fn is_of_other_member(status: &Status) -> bool {
    let text = status.message();
    text == OTHER_CLUSTER || text.starts_with(OTHER_MEMBER) || text.starts_with(OTHER_HISTORY)
}

/// Whether a broken connection, or another server than the peer, can cause an error with this code.
fn may_be_of_connection(code: Code) -> bool {
    use Code::{Internal, PermissionDenied, Unauthenticated, Unavailable, Unimplemented, Unknown};
    matches!(code, Unavailable | Unknown | Internal | Unimplemented | Unauthenticated | PermissionDenied)
}
