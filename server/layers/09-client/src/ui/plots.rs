//! The last ten minutes of a member, as the page plots them.

use diagnosis::{INTERVAL_SECONDS, Member};
use proto::insight::Interval;
use serde::Serialize;

/// The number of intervals in a plot.
const INTERVALS: u64 = 120;

/// One value for each interval, the oldest first. `None`: it is unknown.
#[derive(Default, Serialize)]
pub struct Plots {
    writes: Vec<Option<f64>>,
    reads: Vec<Option<f64>>,
    write_ms: Vec<Option<f64>>,
    log_sync_ms: Vec<Option<f64>>,
    lag: Vec<Option<f64>>,
}

impl Plots {
    /// The plots of one of the members, up to the interval that ends at `end`.
    pub fn of(member: &Member, all: &[Member], end: u64) -> Self {
        let mut plots = Self::default();
        for age in (0..INTERVALS).rev() {
            let end = end.saturating_sub(age * INTERVAL_SECONDS);
            let own = interval(member, end);
            plots.writes.push(own.map(|own| own.writes as f64 / INTERVAL_SECONDS as f64));
            plots.reads.push(own.map(|own| own.reads as f64 / INTERVAL_SECONDS as f64));
            plots.write_ms.push(own.and_then(|own| milliseconds(own.write_seconds)));
            plots.log_sync_ms.push(own.and_then(|own| milliseconds(own.log_sync_seconds)));
            // Only the leader knows how many entries there are.
            let leader = all.iter().find_map(|other| interval(other, end).filter(|it| it.leader == other.id));
            plots
                .lag
                .push(own.zip(leader).map(|(own, leader)| leader.applied.saturating_sub(own.applied) as f64));
        }
        plots
    }
}

fn interval(member: &Member, end: u64) -> Option<&Interval> {
    member.health.value()?.recent.iter().find(|interval| interval.end_unix_seconds == end)
}

/// `None`: the interval had no such operation.
fn milliseconds(seconds: f64) -> Option<f64> {
    (seconds > 0.0).then(|| (seconds * 1e5).round() / 100.0)
}

#[cfg(test)]
mod tests {
    use diagnosis::Fact;
    use proto::insight::Health;

    use super::*;

    /// Regression: a lagging member that ran alone showed 0 entries behind.
    #[test]
    fn the_lag_is_known_only_beside_the_leader() {
        let member = |id, intervals: &[(u64, u64)]| {
            let interval = |&(end_unix_seconds, applied)| Interval {
                end_unix_seconds,
                applied,
                leader: 1,
                writes: 10,
                ..Interval::default()
            };
            let health = Health { recent: intervals.iter().map(interval).collect(), ..Health::default() };
            Member { id, health: Fact::known(health, 0.0), ..Member::default() }
        };
        let all = [member(1, &[(90, 500), (95, 900)]), member(2, &[(95, 700), (100, 700)])];
        let plots = Plots::of(&all[1], &all, 100);
        assert_eq!(plots.lag.len() as u64, INTERVALS);
        assert_eq!(plots.lag[plots.lag.len() - 3..], [None, Some(200.0), None]);
        assert_eq!((plots.writes.last(), plots.write_ms.last()), (Some(&Some(2.0)), Some(&None)));
    }
}
