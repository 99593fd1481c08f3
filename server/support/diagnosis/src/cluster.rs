//! A cluster, as one observer sees it.

use proto::etcdserverpb as pb;
use proto::insight::SilentPeer;

use crate::{Certificate, Fact, Member, State};

/// The one that asks the members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Observer {
    /// A tool, at the client ports.
    #[default]
    Client,
    /// The member with this ID, at the peer ports.
    Member(u64),
}

/// A cluster, as one observer sees it.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The one that has asked.
    pub observer: Observer,
    /// All members.
    pub members: Vec<Member>,
    /// The given endpoints at which a server answers that is none of the members.
    pub strangers: Vec<String>,
    /// The servers at given endpoints that are none of the members, and refuse clients because they have met another history.
    pub outsiders: Vec<Member>,
    /// The active alarms.
    pub alarms: Vec<pb::AlarmMember>,
    /// The certificates of the observer itself.
    pub certificates: Vec<Certificate>,
    /// The observer's time, in seconds since 1970.
    pub unix_seconds: i64,
    /// The branch of the archive that began with a deliberate restore, according to the operator.
    pub restored_branch: Option<String>,
}

impl Cluster {
    /// Returns true if a member has listed all members. Otherwise only some endpoints are known.
    pub fn is_listed(&self) -> bool {
        !self.members.is_empty() && self.members.iter().all(|member| member.is_listed)
    }

    /// The member that says that it leads, in the latest term.
    pub fn leader(&self) -> Option<&Member> {
        let leaders = self.members.iter().filter(|member| member.leads());
        leaders.max_by_key(|member| member.status.value().map(|status| status.raft_term))
    }

    /// The newest second that the archive can restore, since 1970. `None`: no member knows one.
    pub fn restorable_until(&self) -> Option<u64> {
        let archives = self.members.iter().filter_map(Member::archive);
        let times = archives.filter(|it| !it.url.is_empty()).map(|it| it.complete_until_unix_seconds);
        times.max().filter(|time| *time != 0)
    }

    /// Corrects the states of the members that the observer does not reach, by the reports of the others.
    pub fn believe_witnesses(&mut self) {
        self.mark_heard();
        // Only its peers can ask a member that has published no client URL.
        for at in 0..self.members.len() {
            let member = &self.members[at];
            let Some(peer) =
                self.silence_of(member).filter(|_| member.asked_at.is_empty() && !member.answers())
            else {
                continue;
            };
            let state =
                if peer.is_refused || member.name.is_empty() { State::NotRunning } else { State::Silent };
            let reason = format!("its peers report: {}", peer.reason);
            self.members[at].lose_status(state, reason);
        }
    }

    /// A report, with a reason, that a member does not answer another one.
    pub(crate) fn silence_of(&self, member: &Member) -> Option<&SilentPeer> {
        let reports = self.members.iter().filter_map(|other| other.health.value());
        reports
            .flat_map(|health| &health.silent_peers)
            .find(|peer| peer.member_id == member.id && !peer.reason.is_empty())
    }

    /// A member runs if all witnesses still hear it.
    fn mark_heard(&mut self) {
        let is_absent = |member: &Member| matches!(member.state(), State::NotRunning | State::Silent);
        let is_heard =
            |member: &&Member| is_absent(member) && !member.name.is_empty() && self.is_heard(member);
        let heard: Vec<u64> = self.members.iter().filter(is_heard).map(|member| member.id).collect();
        for member in self.members.iter_mut().filter(|member| heard.contains(&member.id)) {
            if member.asked_at.is_empty() {
                // It has never been ready, so it has published no client URLs.
                member.state_without_status = State::Waiting;
            } else if let Fact::Unknown(reason) = &mut member.status {
                *reason += ", but it answers the other members";
                member.state_without_status = State::NotReachable;
            }
        }
    }

    /// Returns true if there are witnesses, and a member answers all of them.
    pub(crate) fn is_heard(&self, member: &Member) -> bool {
        let silences = self.silences(member);
        !silences.is_empty() && silences.iter().all(Option::is_none)
    }

    /// For each witness, the seconds for which a member has not answered it. `None`: it answers. A witness is another member that
    /// reports its peers, and is not the observer.
    pub(crate) fn silences(&self, member: &Member) -> Vec<Option<u64>> {
        let is_witness =
            |other: &&Member| other.id != member.id && self.observer != Observer::Member(other.id);
        let reports = self.members.iter().filter(is_witness).filter_map(|other| other.health.value());
        let silences =
            reports.map(|health| health.silent_peers.iter().find(|peer| peer.member_id == member.id));
        silences.map(|peer| peer.map(|peer| peer.seconds)).collect()
    }
}
