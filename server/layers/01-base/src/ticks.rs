//! Timers for periodic work. Their ticks fall together, because to wake a thread costs more than most of that work.

use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::clock::unix_time;

/// The longest time between two moments at which [`jittered`] timers tick.
const STEP_MAX: Duration = Duration::from_millis(250);

/// Ticks now, and then at the multiples of `period`.
pub fn every(period: Duration) -> Interval {
    from(last_multiple(period), period)
}

/// Ticks after each `period` and up to a tenth more. So many timers that begin together do not all tick together.
pub fn jittered(period: Duration) -> Interval {
    let step = (period / 20).min(STEP_MAX);
    let steps = (period / 10).div_duration_f64(step) as u32;
    let period = period + step * rand::random_range(0..steps.max(1));
    from(last_multiple(step) + step + period, period)
}

/// The host's clock gives only the phase. If it is set later, the timer keeps its pace.
fn last_multiple(period: Duration) -> Instant {
    Instant::now() - Duration::from_nanos((unix_time().as_nanos() % period.as_nanos().max(1)) as u64)
}

fn from(first: Instant, period: Duration) -> Interval {
    let mut ticks = interval_at(first, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn jitter_adds_at_most_a_tenth() {
        for period in [100, 777, 5_000, 600_000].repeat(20).into_iter().map(Duration::from_millis) {
            let mut last = Instant::now();
            let mut ticks = jittered(period);
            for _ in 0..3 {
                let tick = ticks.tick().await;
                assert!(
                    (period..=period * 11 / 10).contains(&(tick - last)),
                    "{period:?}: {:?}",
                    tick - last
                );
                last = tick;
            }
        }
    }
}
