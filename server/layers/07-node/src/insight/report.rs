//! What a member reports about itself, to clients and to other members.

use std::time::Duration;

use base::clock::unix_time;
use config::help::{ETCD_VERSION, QUORATE_VERSION};
use observe::metrics::METRICS;
use proto::{etcdserverpb as pb, insight};
use tokio::time::timeout;

use crate::Node;
use crate::insight::{INSIGHT, nanos};
use crate::reads::Until;

/// The shortest time limit of a trial read. It allows three round trips and a sync of 300 ms each, whatever the flags are.
const TRIAL_READ_MIN: Duration = Duration::from_secs(2);

impl Node {
    /// The response to `Status`. Needs neither leader nor quorum.
    pub fn reported_status(&self) -> pb::StatusResponse {
        let status = self.status();
        let sizes = self.quota().sizes();
        let mut errors = Vec::new();
        if status.leader == 0 {
            errors.push(proto::refusal::NO_LEADER.to_owned());
        }
        errors.extend(self.reader().alarms().iter().map(alarm_text));
        pb::StatusResponse {
            header: Some(self.header_now()),
            version: ETCD_VERSION.to_owned(),
            db_size: sizes.total,
            leader: status.leader,
            raft_index: status.committed.get(),
            raft_term: status.term.get(),
            raft_applied_index: status.applied.get(),
            errors,
            db_size_in_use: sizes.in_use,
            is_learner: status.is_learner,
            storage_version: self.storage_version().unwrap_or_default(),
            db_size_quota: self.quota().bytes(),
            downgrade_info: Some(self.reader().downgrade()),
        }
    }

    /// The condition of this member and its host. It only reads memory, so it also works while a disk hangs.
    pub fn health(&self) -> insight::Health {
        let condition = INSIGHT.condition.lock().clone();
        let (waiting, longest_wait) = self.shared.pools.waiting();
        let peer_port = if self.auth_enabled() { condition.peer_port } else { insight::PeerPort::Closed };
        insight::Health {
            unix_nanos: nanos(unix_time()),
            running_nanos: nanos(INSIGHT.running()),
            version: QUORATE_VERSION.to_owned(),
            has_vote: self.raft().has_vote(),
            leader_changes: METRICS.server.leader_changes.get(),
            log_disk_hangs: self.raft().disk_hangs(),
            disk_full: self.quota().is_disk_full(),
            disk_free_bytes: condition.disk_free_bytes,
            disk_bytes: condition.disk_bytes,
            snapshot_unix_seconds: INSIGHT.snapshot_sent(),
            archive_failing: METRICS.own.archive_failing.get() != 0,
            archive: INSIGHT.archive.lock().clone(),
            certificates: condition.certificates,
            recent: INSIGHT.history.intervals(),
            round_trip_nanos: nanos(self.raft().longest_round_trip()),
            heartbeat_interval_ms: self.settings().timeouts.heartbeat.as_millis() as u64,
            election_timeout_ms: self.settings().timeouts.election.as_millis() as u64,
            requests_waiting: waiting as u64,
            longest_wait_nanos: nanos(longest_wait),
            peer_port: peer_port.into(),
            serves_as_learner: self.settings().serves_as_learner,
            damage: self.raft().fence().finding().map(|finding| finding.reason).unwrap_or_default(),
            is_fenced: self.status().is_fenced,
            repairs: self.raft().repairs().iter().flat_map(|repairs| repairs.done()).map(repair).collect(),
            repair_obstacle: self.raft().fence().obstacle(),
            removed_with_other_entries: INSIGHT.removed_with_other_entries.lock().iter().copied().collect(),
            other_histories: self.raft().other_histories(),
            database_file_obstacle: INSIGHT.database_file_obstacle.lock().clone(),
            following: self.following(),
            undialable_peers: self.raft().undialable_peers().into_iter().collect(),
            silent_peers: self.raft().silent_peers().into_iter().map(|peer| self.silent_peer(peer)).collect(),
            trial_read: None,
            standing: Some(self.standing()),
            client_certificates: INSIGHT.client_certificates.first_to_end(),
        }
    }

    /// [`Node::health`]. If `tries_read` is true, it also has the result of a linearizable read.
    pub async fn tried_health(&self, tries_read: bool) -> insight::Health {
        if !tries_read {
            return self.health();
        }
        let failure = self.try_read().await.err().unwrap_or_default();
        insight::Health { trial_read: Some(insight::TrialRead { failure }), ..self.health() }
    }

    /// The time limit of the read in [`Node::tried_health`].
    pub fn trial_read_timeout(&self) -> Duration {
        TRIAL_READ_MIN.max(2 * self.settings().timeouts.election)
    }

    /// Does the steps of a linearizable read, but counts for no metric of clients. It also needs the links that a write needs, and a leader must complete the writes in its log.
    async fn try_read(&self) -> Result<(), String> {
        if self.status().leader == 0 {
            return Err("it knows no leader".to_owned());
        }
        let limit = self.trial_read_timeout();
        let time = diagnosis::text::time(limit.as_secs_f64());
        // Reads pass while no follower gets the leader's entries, because nothing is committed then.
        let pending = if self.is_leader() { self.raft().log_end().1 } else { self.status().applied };
        let (read, linked, committed) = tokio::join!(
            timeout(limit, self.reads.wait(self.raft(), Until::Applied)),
            timeout(limit, self.raft().until_linked()),
            timeout(limit, self.raft().wait_applied(pending)),
        );
        if committed.is_err() {
            return Err(format!(
                "it leads, and has not completed its last write within {time}, so the writes of all members fail"
            ));
        }
        let read = read.map_err(|_elapsed| format!("a linearizable read has not ended within {time}"))?;
        read.map_err(|error| format!("a linearizable read has failed: {error}"))?;
        linked.map_err(|_elapsed| format!("it and the leader could not call each other within {time}"))
    }

    fn silent_peer(&self, (member_id, silence): (u64, Duration)) -> insight::SilentPeer {
        insight::SilentPeer {
            member_id,
            seconds: silence.as_secs(),
            reason: self.raft().failure_of(member_id).unwrap_or_default(),
            is_refused: self.raft().is_refused_by(member_id),
        }
    }

    fn standing(&self) -> insight::Standing {
        let pedigree = self.raft().ancestry().pedigree();
        let (term, index) = self.raft().log_end();
        insight::Standing {
            is_starting: INSIGHT.is_starting(),
            history: pedigree.id().map(|id| id.0),
            history_text: pedigree.describe(unix_time().as_secs()),
            log_term: term.get(),
            log_index: index.get(),
        }
    }
}

fn repair(datadir::Repair { unix_seconds, has_new_id, reason, .. }: datadir::Repair) -> insight::Repair {
    insight::Repair { unix_seconds, has_new_id, reason }
}

/// An alarm as etcd prints it: fields that are zero are left out.
fn alarm_text(alarm: &pb::AlarmMember) -> String {
    let name = pb::AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
    match (alarm.member_id, alarm.alarm) {
        (0, 0) => String::new(),
        (0, _) => format!("alarm:{name}"),
        (member_id, 0) => format!("memberID:{member_id}"),
        (member_id, _) => format!("memberID:{member_id} alarm:{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_read_as_etcd_prints_them() {
        let alarm = pb::AlarmMember { member_id: 5, alarm: pb::AlarmType::Nospace as i32 };
        assert_eq!(alarm_text(&alarm), "memberID:5 alarm:NOSPACE");
        assert_eq!(alarm_text(&pb::AlarmMember { member_id: 0, ..alarm }), "alarm:NOSPACE");
    }
}
