//! Raises and disarms the alarm NOSPACE.
//!
//! Another member checks only its own quota. So each member also polls the size of
//! its database, and raises the alarm if writes of other members exceeded its quota.
//! When there is space again, the member disarms its alarm.

use std::time::{Duration, Instant};

use base::shutdown::stopped;
use base::ticks;
use futures::FutureExt;
use node::Node;
use node::quota::size::{NEARLY_REACHED_PERCENT, Quota};
use numbering::LogIndex;
use observe::metrics::METRICS;
use observe::repeats::Repeats;
use proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use tokio::sync::watch;
use tracing::{info, warn};

/// The interval between two polls of the size.
const INTERVAL: Duration = Duration::from_millis(250);
/// A member disarms its alarm when less than this percentage of its quota is in use …
const SPACE_PERCENT: i64 = 90;
/// … for this time. An operator who frees space by hand should see the alarm and disarm it, as with etcd.
const SPACE_TIME: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 60 });
/// A warning is logged when the database reaches one of these percentages of the quota.
const WARNING_PERCENTS: [i64; 2] = [NEARLY_REACHED_PERCENT, 90];

/// Raises the alarm if writes of other members exceed this member's quota. etcd does this when it applies them. Disarms
/// the alarm when there is space again.
pub async fn run(node: Node, mut stop: watch::Receiver<bool>) {
    let quota = node.quota();
    let mut ticks = ticks::every(INTERVAL);
    // An operator may disarm the alarm while the quota is exceeded, in order to delete keys. Deletes need space too,
    // until they are compacted. So only another put raises the alarm again.
    let mut checked_size = quota.in_use();
    let mut checked_puts = METRICS.storage.puts.get();
    let mut logged = Vec::new();
    let mut recovery = Recovery::default();
    let mut warned = 0;
    // Without an alarm or an open question, only a later entry can change anything.
    let mut next_entry = LogIndex::NONE;
    loop {
        let entry = node.raft().wait_applied(std::mem::take(&mut next_entry));
        tokio::select! {
            _ = ticks.tick().then(|_| entry) => {}
            () = stopped(&mut stop) => return,
        }
        let applied = node.status().applied;
        log_alarm_changes(node.reader().alarms(), &mut logged);
        // The counter is read before the size: a put is counted only after its bytes are in use.
        let puts = METRICS.storage.puts.get();
        let in_use = quota.sizes().in_use;
        warn_of_size(quota, in_use, &mut warned);
        let raised = if logged.is_empty() || node.raft().is_mixed() {
            Vec::new()
        } else {
            ended_by_this_member(&node, &logged)
        };
        if recovery.is_complete(!raised.is_empty(), quota.used_percent(in_use), Instant::now()) {
            end_no_space(&node, raised).await;
        }
        if in_use > checked_size && quota.is_exceeded_by(in_use) && !node.has_space_alarm() {
            if puts == checked_puts {
                continue;
            }
            // While a member catches up, its state holds records that later entries compact. So the size counts only
            // once the state is up to date and the compacted records are deleted.
            let Ok(view) = node.linearizable_view().await else { continue };
            if node.reader().compaction_finished() < view.compacted() {
                continue;
            }
            quota.read_limit();
            if quota.is_exceeded_by(quota.in_use()) && !node.has_space_alarm() && !node.raise_no_space().await
            {
                continue;
            }
        }
        checked_size = in_use;
        checked_puts = puts;
        next_entry = if logged.is_empty() { applied + 1 } else { LogIndex::NONE };
    }
}

/// Disarms the alarms that these members have raised.
async fn end_no_space(node: &Node, members: Vec<u64>) {
    static LOGGED: Repeats = Repeats::every(Duration::from_secs(60));
    for member in members {
        match node.propose_no_space(AlarmAction::Deactivate, member).await {
            Ok(_) => {
                info!(from = format!("{member:x}"), "the database has space again, disarmed the alarm")
            }
            Err(failure) if LOGGED.allow(&failure.to_string()) => {
                warn!(%failure, "cannot disarm the alarm NOSPACE");
            }
            Err(_) => {}
        }
    }
}

/// The members whose alarm this member should disarm: its own, and on the leader those of former members and of members
/// that do not answer. Such a member raises its alarm again if it still lacks space.
fn ended_by_this_member(node: &Node, alarms: &[pb::AlarmMember]) -> Vec<u64> {
    let alarms = alarms.iter().filter(|alarm| alarm.alarm() == pb::AlarmType::Nospace);
    let own = node.member_id();
    let members = node.reader().members();
    let silent = node.raft().silent_peers();
    let is_absent =
        |id: u64| members.iter().all(|member| member.id != id) || silent.iter().any(|(peer, _)| *peer == id);
    let is_ours = |id: &u64| *id == own || node.is_leader() && is_absent(*id);
    alarms.map(|alarm| alarm.member_id).filter(is_ours).collect()
}

/// When the database began to have space again, while the alarm is active.
#[derive(Default)]
struct Recovery {
    since: Option<Instant>,
}

impl Recovery {
    /// Returns true when the alarm should end. `used` is the percentage of the quota in use, or `None` without a quota.
    fn is_complete(&mut self, has_alarm: bool, used: Option<i64>, now: Instant) -> bool {
        if !has_alarm || used.is_some_and(|used| used >= SPACE_PERCENT) {
            self.since = None;
            return false;
        }
        now.duration_since(*self.since.get_or_insert(now)) >= SPACE_TIME
    }
}

/// Logs a warning when the database reaches one of [`WARNING_PERCENTS`] for the first time. `warned` is the percentage
/// of the last warning. When the database is clearly below that, a later increase counts as new.
fn warn_of_size(quota: &Quota, in_use: i64, warned: &mut i64) {
    let Some(used) = quota.used_percent(in_use) else { return };
    let reached = WARNING_PERCENTS.into_iter().filter(|percent| used >= *percent).max().unwrap_or(0);
    if reached > *warned {
        warn!(
            in_use,
            quota = quota.bytes(),
            "the database has reached {reached} % of the quota of this member"
        );
    }
    if reached > *warned || used < *warned - 5 {
        *warned = reached;
    }
}

/// Logs the alarms that were raised or disarmed since the last poll. Each member logs the alarms of all members.
fn log_alarm_changes(alarms: Vec<pb::AlarmMember>, logged: &mut Vec<pb::AlarmMember>) {
    let named = |alarm: &pb::AlarmMember| (format!("{:x}", alarm.member_id), alarm.alarm().as_str_name());
    for (from, alarm) in alarms.iter().filter(|alarm| !logged.contains(alarm)).map(named) {
        let advice = match alarm {
            "NOSPACE" => {
                ": members refuse writes that need space. Delete and compact keys, or raise the quota with \
                 `etcdctl quota set`, then run `etcdctl alarm disarm`"
            }
            _ => "",
        };
        warn!(alarm, from, "alarm raised{advice}");
    }
    for (from, alarm) in logged.iter().filter(|alarm| !alarms.contains(alarm)).map(named) {
        info!(alarm, from, "alarm disarmed");
    }
    *logged = alarms;
}

#[cfg(test)]
mod tests {
    use node::Encoded;
    use node::test_member::TestMember;
    use proto::command::command::Op;

    use super::*;

    /// A full database stayed read-only after a compaction had freed it, until somebody noticed the alarm.
    #[tokio::test]
    async fn the_alarm_ends_when_there_is_space_again() {
        let member = TestMember::leading(|settings| settings.quota_bytes = 1 << 20).await;
        let (stop, stopped) = watch::channel(false);
        let running = tokio::spawn(run(member.node.clone(), stopped));
        let value = vec![b'v'; 1 << 20].into();
        let put = Op::Put(pb::PutRequest { key: "k".into(), value, ..Default::default() });
        // Proposed without a check of the quota, as by another member with a larger one.
        member.node.propose(Encoded::new(put)).await.expect("applied");
        while !member.node.has_space_alarm() {
            tokio::time::sleep(INTERVAL / 10).await;
        }
        let delete = Op::DeleteRange(pb::DeleteRangeRequest { key: "k".into(), ..Default::default() });
        let revision = member.node.propose(Encoded::new(delete)).await.expect("applied").revision;
        assert!(member.node.has_space_alarm(), "the old revision still needs space");
        let compaction = Op::Compaction(pb::CompactionRequest { revision, physical: true });
        member.node.propose(Encoded::new(compaction)).await.expect("applied");
        while member.node.has_space_alarm() {
            tokio::time::sleep(INTERVAL / 10).await;
        }
        stop.send_replace(true);
        running.await.expect("no panic");
        member.end().await;
    }

    #[test]
    fn the_alarm_ends_only_after_some_time_with_space() {
        let start = Instant::now();
        let mut recovery = Recovery::default();
        assert!(!recovery.is_complete(true, Some(SPACE_PERCENT), start + SPACE_TIME));
        assert!(!recovery.is_complete(false, Some(0), start + SPACE_TIME));
        recovery.is_complete(true, Some(SPACE_PERCENT - 1), start);
        assert!(recovery.is_complete(true, Some(SPACE_PERCENT - 1), start + SPACE_TIME));
    }
}
