//! The other members, for the rest of the server.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use numbering::LogIndex;
use openraft::async_runtime::WatchReceiver;
use proto::peer::Method;

use super::Raft;
use crate::consensus::Consensus;
use crate::grpc::tunnel;
use crate::transport::link::Link;
use crate::transport::listen::Grpc;
use crate::transport::roster::Fact;
use crate::types::preference::Preference;
use crate::types::{Indexed, is_quorum};

/// The connection to another member, and how much of the log that member has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contact {
    /// The other member's id.
    pub id: u64,
    /// Since when the member has answered without a failure. `None`: it does not answer.
    pub active_since: Option<std::time::Instant>,
    /// The last entry that the member is known to have in its log. Only the leader knows this.
    pub matched: Option<LogIndex>,
}

impl Raft {
    /// The connections to the other members.
    pub fn contacts(&self) -> Vec<Contact> {
        let matched =
            self.consensus().core().metrics().borrow_watched().replication.clone().unwrap_or_default();
        let contacts = self.consensus().peers.probed().into_iter().map(|(id, probed)| Contact {
            id,
            active_since: probed.active_since,
            matched: matched.get(&id).and_then(|last| *last).map(|last| last.log_index()),
        });
        contacts.collect()
    }

    /// The members that do not answer this one, and for how long.
    pub fn silent_peers(&self) -> Vec<(u64, Duration)> {
        let silent =
            self.consensus().peers.probed().into_iter().filter(|(_, probed)| probed.active_since.is_none());
        silent.map(|(id, probed)| (id, probed.answered.elapsed())).collect()
    }

    /// The reason why the last connection or probe to a member has failed.
    pub fn failure_of(&self, member: u64) -> Option<String> {
        let peers = &self.consensus().peers;
        let urls = [peers.link(member).ok()?.connections.url().to_string()];
        peers.dialer().connection_errors().of(&urls).map(|(_, reason)| reason)
    }

    /// Returns true if the host of a member has refused the last connection to its peer port.
    pub fn is_refused_by(&self, member: u64) -> bool {
        let peers = &self.consensus().peers;
        let errors = peers.dialer().connection_errors();
        peers.link(member).is_ok_and(|link| errors.is_refused(&link.connections.url()))
    }

    /// The longest usual round trip to a member that answers. Zero: none was measured yet.
    pub fn longest_round_trip(&self) -> Duration {
        let active =
            self.consensus().peers.probed().into_values().filter(|probed| probed.active_since.is_some());
        active.map(|probed| probed.usual_round_trip()).max().unwrap_or_default()
    }

    /// The members that run although this one cannot connect to them, and the reason for each.
    pub fn undialable_peers(&self) -> Vec<(u64, String)> {
        let peers = &self.consensus().peers;
        let transport = self.consensus().transport();
        let reason = |link: &Link| match transport.has_stream_from(link.id) && peers.cannot_call(link.id) {
            true => peers.dial_error(link),
            false => link.connections.detour_reason(),
        };
        peers.links().iter().filter_map(|link| Some((link.id, reason(link)?))).collect()
    }

    /// One text for each member of another history that this one has met.
    pub fn other_histories(&self) -> Vec<String> {
        self.ancestry().describe_others(|id| self.consensus().peers.link(id).is_ok())
    }

    /// Records that the state has all entries from before this member's first start. The log then names all its peers.
    pub fn forget_first_peers(&self) {
        self.consensus().peers.learn(Fact::CaughtUp);
    }

    /// Returns when this member has shown that it can call its leader, and the leader can call it. A leader shows this for a
    /// quorum. A linearizable read needs calls in only one direction, and the writes of all members need both.
    pub async fn until_linked(&self) {
        let mut changes = self.status_watch();
        loop {
            let leader = changes.borrow_and_update().leader;
            tokio::select! {
                is_linked = self.is_linked(leader) => match is_linked {
                    true => return,
                    false => tokio::time::sleep(self.timeouts().retry_pause()).await,
                },
                _ = changes.changed() => {}
            }
        }
    }

    async fn is_linked(&self, leader: u64) -> bool {
        let consensus = self.consensus();
        let me = self.status().member_id;
        let members = Arc::clone(&consensus.core().metrics().borrow_watched().membership_config);
        let asked = members.voter_ids().filter(|id| *id != me && [me, *id].contains(&leader));
        let until_answer = async |id| {
            while !consensus.transport().calls_both_ways(id).await {
                tokio::time::sleep(self.timeouts().retry_pause()).await;
            }
            id
        };
        let mut answers: FuturesUnordered<_> = asked.map(until_answer).collect();
        let mut linked = BTreeSet::from([me]);
        while !(leader != me && linked.contains(&leader)
            || is_quorum(members.membership(), |id| linked.contains(&id)))
        {
            let Some(id) = answers.next().await else { return false };
            linked.insert(id);
        }
        true
    }

    /// Opens connections for the members that cannot connect to this one, and answers their calls with `service`.
    pub fn offer_tunnels(&self, service: impl Grpc + Sync) {
        let Consensus { peers, transports, .. } = self.consensus();
        let peers = peers.clone();
        let transports = Arc::clone(transports);
        self.runtime().spawn(async move {
            transports.until_own().await;
            tunnel::offer_all(peers, service).await
        });
    }

    /// True if this other member has `--leadership=never`, is fenced, or stops.
    pub fn never_leads(&self, id: u64) -> bool {
        self.consensus().peers.answers().get(&id).is_some_and(|answer| answer.preference == Preference::NEVER)
    }

    /// True if this member, or another one, has reported that its data is damaged or was outvoted.
    pub fn is_fenced(&self, member: u64) -> bool {
        let peers = &self.consensus().peers;
        if member == peers.member_id() { self.fence().finding().is_some() } else { peers.is_fenced(member) }
    }

    /// The newest version of the log that another member knows. Asks the member only if it has not yet reported version
    /// `needed`. `None`: the member has not answered since this one started.
    pub fn log_version(&self, member: u64, needed: u32) -> BoxFuture<'_, Option<u32>> {
        Box::pin(async move {
            let reported = self.reported_log_version(member);
            if reported >= Some(needed) {
                return reported;
            }
            let link = self.consensus().peers.link(member).ok()?;
            self.consensus().transport().probe(&link).await.ok().map(|answer| answer.log_version).or(reported)
        })
    }

    /// Like [`Raft::log_version`], but never asks the member.
    pub fn reported_log_version(&self, member: u64) -> Option<u32> {
        self.consensus().peers.reported_log_version(member)
    }

    /// Calls a method on another member. `body` is the encoded request, the result is the encoded response.
    ///
    /// # Errors
    /// When the other member refuses the request or cannot be reached.
    pub fn call(
        &self,
        member: u64,
        method: Method,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, tonic::Status>> {
        Box::pin(async move { self.consensus().transport().call(member, method, body).await })
    }
}
