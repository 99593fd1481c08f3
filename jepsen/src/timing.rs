//! The heartbeat interval and the election timeout of a run.

use std::ops::RangeInclusive;

use anyhow::{Context, Result};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::Shape;

/// Sets both times from the seed of the shape. The election timeout is a multiple of 100 ms in `election_ms`, and 5, 10
/// or 20 heartbeat intervals.
///
/// A flag of the shape that sets one of the two times wins, and the other time keeps its default.
///
/// # Errors
/// If such a flag has no number.
pub fn choose(shape: &mut Shape, election_ms: RangeInclusive<u64>) -> Result<()> {
    let given = |flag: &str| {
        let value = shape.args.iter().rev().find_map(|arg| arg.strip_prefix(flag));
        let parse = |value: &str| value.strip_prefix('=')?.parse::<u64>().ok();
        value.map(|value| parse(value).with_context(|| format!("write {flag}=MILLISECONDS"))).transpose()
    };
    (shape.heartbeat_ms, shape.election_ms) =
        match (given("--heartbeat-interval")?, given("--election-timeout")?) {
            (None, None) => {
                let mut rng = StdRng::seed_from_u64(shape.seed);
                let election = rng.random_range(election_ms.start() / 100..=election_ms.end() / 100) * 100;
                (election / (5 << rng.random_range(0..3)), election)
            }
            (heartbeat, election) => {
                (heartbeat.unwrap_or(shape.heartbeat_ms), election.unwrap_or(shape.election_ms))
            }
        };
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use ::tests::Program;

    use super::*;

    fn chosen(seed: u64, args: &[&str]) -> Result<(u64, u64)> {
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        let mut shape = Shape { seed, args, ..Shape::new(Program::at("etcd".into(), true), 3) };
        choose(&mut shape, 500..=1000)?;
        Ok((shape.heartbeat_ms, shape.election_ms))
    }

    #[test]
    fn seeds_choose_times_that_servers_accept() {
        let all: BTreeSet<_> = (0..500).map(|seed| chosen(seed, &[]).unwrap()).collect();
        assert_eq!(all.len(), 6 * 3);
        assert!(all.iter().all(|&(heartbeat, election)| heartbeat * 5 <= election), "{all:?}");
    }

    #[test]
    fn flags_win() {
        assert_eq!(chosen(1, &["--election-timeout=2500"]).unwrap(), (100, 2500));
        assert_eq!(chosen(1, &["--heartbeat-interval=9", "--heartbeat-interval=7"]).unwrap(), (7, 1000));
        assert!(chosen(1, &["--election-timeout", "2500"]).is_err());
    }
}
