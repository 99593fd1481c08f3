//! What a member reports about itself, to clients and to other members.

use base::clock::unix_time;
use config::help::{ETCD_VERSION, QUORATE_VERSION};
use observe::metrics::METRICS;
use proto::{etcdserverpb as pb, insight};

use crate::Node;
use crate::insight::INSIGHT;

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
        let nanos = |time: std::time::Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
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
            silent_peers: self.raft().silent_peers().into_iter().map(silent_peer).collect(),
        }
    }
}

fn repair(datadir::Repair { unix_seconds, has_new_id, reason, .. }: datadir::Repair) -> insight::Repair {
    insight::Repair { unix_seconds, has_new_id, reason }
}

fn silent_peer((member_id, silence): (u64, std::time::Duration)) -> insight::SilentPeer {
    insight::SilentPeer { member_id, seconds: silence.as_secs() }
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
