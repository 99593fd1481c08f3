//! Decides which part of the adapter gets a message of another member.

use std::sync::Arc;

use proto::raftpb::{Kind, Message};

use crate::etcd::follower::{term_of, vote_of};
use crate::etcd::{Etcd, Release};

impl Etcd {
    /// Takes a message. `release` is the sender's, if it runs etcd. Waits while too many entries are not on disk.
    pub(crate) async fn receive(self: &Arc<Self>, message: Message, release: Option<Release>) {
        #[cfg(feature = "simulation")]
        if !self.arrives_now(&message, release) {
            return;
        }
        self.dispatch(message, release).await;
    }

    pub(crate) async fn dispatch(self: &Arc<Self>, message: Message, release: Option<Release>) {
        // The heartbeat of an idle stream has no receiver.
        if message.to != self.peers.member_id() || self.settings.reader.removed(message.from) {
            return;
        }
        let Some(release) = release.or(self.release()) else { return };
        let is_later = message.term > term_of(&self.status.vote()).get();
        match message.kind() {
            Kind::Proposal => {
                message.entries.into_iter().for_each(|entry| self.take_proposal(entry, message.from))
            }
            Kind::ReadIndex => self.find_read_index(message),
            Kind::ReadIndexResponse => self.read_index_found(&message),
            _ if self.is_finished() => {}
            Kind::Append | Kind::Heartbeat => self.hear_leader(message, release).await,
            Kind::Vote | Kind::PreVote | Kind::TimeoutNow => self.inbox.push(message, release).await,
            Kind::AppendResponse | Kind::HeartbeatResponse if is_later => {
                self.inbox.push(message, release).await
            }
            Kind::AppendResponse | Kind::VoteResponse | Kind::PreVoteResponse => self.take_response(message),
            Kind::HeartbeatResponse => self.take_heartbeat_response(&message),
            Kind::Snapshot | Kind::Other => {}
        }
    }

    async fn hear_leader(&self, message: Message, release: Release) {
        let own = self.status.vote();
        let Some(vote) = vote_of(&message).filter(|vote| *vote >= own) else {
            // The sender then steps down. Otherwise this member could never follow it again.
            self.outbox.send(
                Kind::AppendResponse,
                message.from,
                Message { term: term_of(&own).get(), ..Message::default() },
            );
            return;
        };
        let was_silent = !self.status.heard_from_leader_within(self.peers.timeouts().loyalty());
        self.status.heard_from_leader();
        if message.kind() == Kind::Heartbeat {
            // A slow disk does not delay this response.
            let response =
                Message { term: message.term, context: message.context.clone(), ..Message::default() };
            self.outbox.send(Kind::HeartbeatResponse, message.from, response);
            if vote == own && !was_silent && message.commit <= self.status.status().committed.get() {
                return;
            }
        }
        self.inbox.push(message, release).await;
    }

    /// Answers only as the leader. The follower repeats its request.
    fn find_read_index(self: &Arc<Self>, Message { from, entries, .. }: Message) {
        let etcd = Arc::clone(self);
        self.requests.read_index_for_member(move |read| {
            if let Ok(index) = read {
                let term = etcd.status.status().term;
                etcd.outbox.send(
                    Kind::ReadIndexResponse,
                    from,
                    Message { term: term.get(), index: index.get(), entries, ..Message::default() },
                );
            }
        });
    }
}
