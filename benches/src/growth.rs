//! Finds operations whose cost grows faster than their result.
//!
//! This judges the cases of [`crate::breadth`] on our server alone. Its tolerance is wide, so a test can fail on it.

use std::fmt;

use anyhow::{Context, Result};

use crate::backup::Side;
use crate::breadth::{Case, Cost, Costs, FACTOR, Seed, Yield, measure};

/// A cost may grow this much faster than the result, because trees get deeper and caches miss more often.
const TOLERANCE: f64 = 2.5;
/// An operation is too fast only if this many measurements agree. A flush or a RocksDB compaction can fall into one
/// measurement by chance, but a bad algorithm shows in each.
const MEASUREMENTS_MAX: usize = 3;
/// The timers of an idle member can double a short measurement. So a shorter total counts as this one, in seconds.
const CPU_MIN_S: f64 = 0.03;
/// Allocators and write buffers take memory in large steps. So a smaller rise counts as this one, in bytes.
const MEMORY_MIN: u64 = 16 << 20;

/// The cost of a case at both sizes. It is displayed as a row of a table below [`Growth::HEAD`].
pub struct Growth {
    case: Case,
    size: u64,
    costs: [Cost; 2],
}

impl Growth {
    /// The head of the table.
    pub const HEAD: &str = "| operation | N | CPU, ms | at 10 N | growth | memory, MiB | at 10 N | result | |\n\
                            |---|---|---|---|---|---|---|---|---|";

    /// Runs a case at both sizes. Repeats a measurement that is too fast, and returns the last one.
    ///
    /// # Errors
    /// When the member does not start, a request fails, or an answer is wrong.
    pub async fn measure(side: &Side, case: Case, seed: &Seed) -> Result<Self> {
        let mut growth = Self::measure_once(side, case, seed).await?;
        for _ in 1..MEASUREMENTS_MAX {
            if !growth.is_too_fast() {
                break;
            }
            eprintln!("measuring again: {growth}");
            growth = Self::measure_once(side, case, seed).await?;
        }
        Ok(growth)
    }

    async fn measure_once(side: &Side, case: Case, seed: &Seed) -> Result<Self> {
        let costs =
            measure(std::slice::from_ref(side), case, seed).await.with_context(|| case.to_string())?;
        let Costs { usual, larger } = costs[0];
        Ok(Self { case, size: seed.size(case), costs: [usual, larger] })
    }

    /// True if the CPU time or the memory grows faster than the result.
    pub fn is_too_fast(&self) -> bool {
        let [usual, larger] = self.costs.map(|cost| cost.memory.max(MEMORY_MIN) as f64);
        self.of_cpu().max(larger / usual) > TOLERANCE * self.of_result()
    }

    fn of_cpu(&self) -> f64 {
        let [usual, larger] = self.costs.map(|cost| cost.cpu_s.max(CPU_MIN_S / f64::from(cost.calls)));
        larger / usual
    }

    fn of_result(&self) -> f64 {
        match self.case.result {
            Yield::Grows | Yield::Scans => FACTOR as f64,
            Yield::Accumulates => (FACTOR * FACTOR) as f64,
            Yield::Stays => 1.0,
        }
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { case, size, .. } = self;
        let [cpu, more_cpu] = self.costs.map(|cost| cost.cpu_s * 1e3);
        let [memory, more_memory] = self.costs.map(|cost| cost.memory >> 20);
        let verdict = if self.is_too_fast() { "**too fast**" } else { "" };
        write!(f, "| {case} | {size} | {cpu:.2} | {more_cpu:.2} | {:.1} × ", self.of_cpu())?;
        write!(f, "| {memory} | {more_memory} | {} × | {verdict} |", self.of_result())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_is_compared_with_the_result() {
        let too_fast = |result, cpu_s, memory_mib: [u64; 2]| {
            let mut case = crate::breadth::cases().next().expect("a case");
            case.result = result;
            let [usual, larger] = memory_mib.map(|mib| mib << 20);
            let once = Cost { calls: 1, ..Cost::default() };
            let costs = [Cost { cpu_s: 1.0, memory: usual, ..once }, Cost { cpu_s, memory: larger, ..once }];
            Growth { case, size: 1, costs }.is_too_fast()
        };
        assert!(!too_fast(Yield::Grows, 12.0, [20, 200]));
        assert!(too_fast(Yield::Grows, 70.0, [20, 200]));
        assert!(too_fast(Yield::Grows, 10.0, [20, 2000]));
        assert!(too_fast(Yield::Stays, 10.0, [0, 0]));
        assert!(!too_fast(Yield::Stays, 1.2, [0, 20]));
    }
}
