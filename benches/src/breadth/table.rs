//! The table of breadth, and its summary against the goals.

use std::fmt;

use anyhow::Result;

use super::operation::{Case, SMALL_BUDGET, Variant};
use super::{Cost, Costs, FACTOR, Seed, measure};
use crate::backup::Side;
use crate::report::{median, mib, number};

/// The goal of at most etcd's CPU time applies where one of the stores needs more than this, in seconds.
const NOTICEABLE_S: f64 = 0.01;
/// The goal for the median of the ratios.
const MEDIAN_MAX: f64 = 0.4;
/// The goal for the growth of our CPU time.
const GROWTH_MAX: f64 = 12.0;
/// A row is measured again if it reaches this part of the limit for its ratio or its growth.
const NEAR_LIMIT: f64 = 0.8;

const HEAD: &str = "| case | N | CPU, ms | etcd | ratio | at 10 N: CPU, ms | etcd | ratio | proxy or tool alone \
                    | memory, MiB | etcd | growth | etcd |\n\
                    |---|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|";

/// The costs of a case on both stores. It is displayed as a row of the table.
pub struct Row {
    case: Case,
    size: u64,
    value_len: usize,
    ours: Costs,
    etcd: Costs,
}

impl Row {
    /// Runs a case. The first side is ours, and the second is etcd's. A case that nearly misses a goal gets this many turns,
    /// and the row has their medians.
    ///
    /// # Errors
    /// When a process does not start, a request fails, or an answer is wrong.
    pub async fn measure(sides: &[Side; 2], case: Case, seed: &Seed, turns: usize) -> Result<Self> {
        let costs = measure(sides, case, seed).await?;
        let draw = seed.draw(case);
        let first = Self { case, size: draw.size, value_len: draw.value_len, ours: costs[0], etcd: costs[1] };
        if first.worst_ratio() < NEAR_LIMIT && first.ours.growth() < NEAR_LIMIT * GROWTH_MAX {
            return Ok(first);
        }
        let mut ours = vec![first.ours];
        let mut etcd = vec![first.etcd];
        for _ in 1..turns {
            let costs = measure(sides, case, seed).await?;
            ours.push(costs[0]);
            etcd.push(costs[1]);
        }
        Ok(Self { ours: Costs::median(&ours), etcd: Costs::median(&etcd), ..first })
    }

    /// A CPU time of both stores, at the usual and at the larger size.
    fn times(&self, time: fn(&Cost) -> f64) -> [Times; 2] {
        [
            Times { ours: time(&self.ours.usual), etcd: time(&self.etcd.usual) },
            Times { ours: time(&self.ours.larger), etcd: time(&self.etcd.larger) },
        ]
    }

    fn totals(&self) -> [Times; 2] {
        self.times(|cost| cost.cpu_s)
    }

    /// The times of the proxy or tool, if the case has one. In the totals, a fast member can hide a slow proxy.
    fn fronts(&self) -> impl Iterator<Item = Times> {
        self.times(|cost| cost.front_cpu_s).into_iter().filter(|times| times.etcd > 0.0)
    }

    fn all_times(&self) -> impl Iterator<Item = Times> {
        self.totals().into_iter().chain(self.fronts())
    }

    fn worst_ratio(&self) -> f64 {
        self.all_times().map(Times::ratio).fold(0.0, f64::max)
    }

    fn is_noticeable(&self) -> bool {
        self.all_times().any(Times::is_noticeable)
    }

    fn is_noticeably_slower(&self) -> bool {
        self.all_times().any(|times| times.is_noticeable() && times.ratio() > 1.0)
    }

    fn grows_too_fast(&self) -> bool {
        self.ours.growth() > GROWTH_MAX
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "| {} | {} |", self.case, self.size)?;
        for times in self.totals() {
            let ratio = marked(times.ratio(), 1.0);
            write!(f, " {} | {} | {ratio} |", number(times.ours * 1e3), number(times.etcd * 1e3))?;
        }
        let front = self.fronts().map(Times::ratio).reduce(f64::max);
        write!(f, " {} |", front.map(|ratio| marked(ratio, 1.0)).unwrap_or_default())?;
        write!(f, " {:.0} | {:.0} |", mib(self.ours.larger.memory), mib(self.etcd.larger.memory))?;
        write!(f, " {} | {} |", marked(self.ours.growth(), GROWTH_MAX), number(self.etcd.growth()))
    }
}

/// The results of a run. It is displayed as a table with the worst ratio first, and a summary.
#[derive(Default)]
pub struct Table {
    /// The cases that were measured.
    pub rows: Vec<Row>,
    /// The cases that ended with an error or a wrong answer.
    pub failed: Vec<Case>,
}

impl Table {
    fn count(&self, is_counted: impl Fn(&Row) -> bool) -> usize {
        self.rows.iter().filter(|row| is_counted(row)).count()
    }

    fn write_ratios(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slower = self.count(Row::is_noticeably_slower);
        let noticeable = self.count(Row::is_noticeable);
        let others = self.count(|row| row.worst_ratio() > 1.0) - slower;
        writeln!(
            f,
            "- **Above etcd's CPU time:** {slower} of the {noticeable} rows in which a store needs more than {} ms. \
             The goal is none. Rows above etcd's below that time: {others}.",
            NOTICEABLE_S * 1e3
        )?;
        let ratios = self.rows.iter().flat_map(Row::totals).map(Times::ratio);
        writeln!(
            f,
            "- **The median ratio** of {} rows at both sizes is {:.2}. The goal is at most {MEDIAN_MAX}.",
            self.rows.len(),
            median(ratios.collect())
        )
    }

    fn write_growth(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_small_budget = |row: &Row| row.case.variant == Variant::SmallBudget;
        writeln!(
            f,
            "- **More than {GROWTH_MAX} times the CPU time at ten times the size:** {} rows, including {} of the {} \
             with `{SMALL_BUDGET}`. The goal is none.",
            self.count(Row::grows_too_fast),
            self.count(|row| has_small_budget(row) && row.grows_too_fast()),
            self.count(has_small_budget)
        )?;
        for row in self.rows.iter().filter(|row| row.grows_too_fast()) {
            writeln!(
                f,
                "  - {}: {:.1} times, and {:.1} in etcd",
                row.case,
                row.ours.growth(),
                row.etcd.growth()
            )?;
        }
        Ok(())
    }

    fn write_starts(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.count(|row| row.ours.larger.until_serving.is_some()) == 0 {
            return Ok(());
        }
        writeln!(
            f,
            "- **Elapsed time until the member serves,** at 10 N. The goal for a restore of 1 GB is a ratio of 0.5."
        )?;
        for row in &self.rows {
            let Some((ours, etcd)) = row.ours.larger.until_serving.zip(row.etcd.larger.until_serving) else {
                continue;
            };
            let megabytes = FACTOR * row.size * row.value_len as u64 / 1_000_000;
            writeln!(
                f,
                "  - {}, {megabytes} MB of values: {:.2} s, etcd {:.2} s, ratio {:.2}",
                row.case,
                ours.as_secs_f64(),
                etcd.as_secs_f64(),
                ours.div_duration_f64(etcd)
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.rows.is_empty() {
            let mut rows: Vec<&Row> = self.rows.iter().collect();
            rows.sort_by(|a, b| b.worst_ratio().total_cmp(&a.worst_ratio()));
            writeln!(f, "{HEAD}")?;
            for row in rows {
                writeln!(f, "{row}")?;
            }
            writeln!(f)?;
            self.write_ratios(f)?;
            self.write_growth(f)?;
            self.write_starts(f)?;
        }
        for case in &self.failed {
            writeln!(f, "- **Failed:** {case}")?;
        }
        Ok(())
    }
}

/// The CPU times of both stores for the same work, in seconds.
#[derive(Clone, Copy)]
struct Times {
    ours: f64,
    etcd: f64,
}

impl Times {
    fn ratio(self) -> f64 {
        self.ours / self.etcd
    }

    fn is_noticeable(self) -> bool {
        self.ours.max(self.etcd) > NOTICEABLE_S
    }
}

/// A figure, in bold if it exceeds its limit.
fn marked(figure: f64, limit: f64) -> String {
    if figure > limit { format!("**{}**", number(figure)) } else { number(figure) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A row with these CPU times in milliseconds, at the usual and at the larger size.
    fn row(ours: [f64; 2], etcd: [f64; 2]) -> Row {
        let costs = |times: [f64; 2]| {
            let [usual, larger] = times.map(|ms| Cost { cpu_s: ms / 1e3, ..Cost::default() });
            Costs { usual, larger }
        };
        let case = crate::breadth::cases().next().expect("a case");
        Row { case, size: 1, value_len: 1, ours: costs(ours), etcd: costs(etcd) }
    }

    #[test]
    fn only_a_time_above_10_ms_misses_the_goal() {
        assert!(row([2.0, 20.0], [3.0, 9.0]).is_noticeably_slower());
        assert!(row([20.0, 20.0], [15.0, 150.0]).is_noticeably_slower());
        assert!(!row([2.0, 20.0], [1.0, 30.0]).is_noticeably_slower());
    }

    #[test]
    fn a_fast_member_does_not_hide_a_slow_proxy() {
        let mut row = row([5.0, 50.0], [10.0, 100.0]);
        row.ours.larger.front_cpu_s = 0.04;
        row.etcd.larger.front_cpu_s = 0.02;
        assert!(row.is_noticeably_slower());
        assert_eq!(row.worst_ratio(), 2.0);
    }

    #[test]
    fn the_table_has_the_worst_row_first_and_counts_the_missed_goals() {
        let rows =
            vec![row([1.0, 2.0], [4.0, 8.0]), row([1.0, 60.0], [4.0, 20.0]), row([2.0, 2.0], [1.0, 4.0])];
        let failed = vec![rows[0].case];
        let in_order = format!("{}\n{}\n{}\n", rows[1], rows[2], rows[0]);
        let text = Table { rows, failed }.to_string();
        for part in
            [&in_order, "1 of the 1 rows", "below that time: 1.", "size:** 1 rows", "60.0 times", "Failed"]
        {
            assert!(text.contains(part), "no {part} in {text}");
        }
    }
}
