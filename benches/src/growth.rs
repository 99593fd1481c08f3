//! Finds operations whose cost grows faster than their result.
//!
//! Each operation runs on a new member at its usual size, and on another one at ten times that size. The cost is the CPU
//! time of the server and the rise of its resident memory. Other load on the machine hardly changes these.

mod keys;
mod leases;
mod services;
mod watches;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use ::tests::{Client, Member, Program};
use anyhow::{Context, Result};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt};
use proto::etcdserverpb as pb;

use crate::backup::options;
use crate::cases::{put_all, value};
use crate::process::{pid, reset_peak, usage};

/// The second size, as a multiple of the usual one.
const FACTOR: u64 = 10;
/// A cost may grow this much faster than the result, because trees get deeper and caches miss more often.
const TOLERANCE: f64 = 2.5;
/// An operation is too fast only if this many measurements agree. A flush or a RocksDB compaction can fall into one
/// measurement by chance, but a bad algorithm shows in each.
const MEASUREMENTS_MAX: usize = 3;
/// Linux counts CPU time in steps of 10 ms. So a shorter total counts as this one, in seconds.
const CPU_MIN_S: f64 = 0.03;
/// A short operation is repeated until it has used this CPU time, in seconds.
const CPU_REPEATED_S: f64 = 0.3;
/// Allocators and write buffers take memory in large steps. So a smaller rise counts as this one, in bytes.
const MEMORY_MIN: u64 = 16 << 20;
/// The member is idle if it uses at most one step of CPU time within this time.
const IDLE: Duration = Duration::from_millis(300);

/// An operation that has a size.
#[derive(Clone, Copy)]
pub struct Operation {
    /// `N` in the name stands for the size.
    pub name: &'static str,
    usual: u64,
    result: Yield,
    /// Prepares the member, and measures the operation at a size.
    run: for<'a> fn(&'a Probe, u64) -> LocalBoxFuture<'a, Result<Cost>>,
}

/// How the result of an operation depends on the size.
#[derive(Clone, Copy)]
enum Yield {
    /// The size is that of the request, of the response, or of the data that the request must change or compare.
    Grows,
    /// The result stays, but the operation visits all data of this size, as in etcd.
    Scans,
    /// The size is that of data beside the operation.
    Stays,
}

/// Describes an operation whose function is `async fn(&Probe, u64) -> Result<Cost>`.
macro_rules! operation {
    ($name:literal, $usual:literal, $result:ident, $run:expr) => {
        $crate::growth::Operation {
            name: $name,
            usual: $usual,
            result: $crate::growth::Yield::$result,
            run: |probe, size| Box::pin(($run)(probe, size)),
        }
    };
}
use operation;

/// All operations. Changes of the membership and of the version are missing, because they have no size.
pub fn operations() -> impl Iterator<Item = Operation> {
    [keys::operations(), watches::operations(), leases::operations(), services::operations()]
        .into_iter()
        .flatten()
}

/// The cost of an operation at both sizes. It is displayed as a row of a table below [`Growth::HEAD`].
pub struct Growth {
    operation: Operation,
    costs: [Cost; 2],
}

impl Growth {
    /// The head of the table.
    pub const HEAD: &str = "| operation | N | CPU, ms | at 10 N | growth | memory, MiB | at 10 N | result | |\n\
                            |---|---|---|---|---|---|---|---|---|";

    /// Runs an operation at both sizes. Repeats a measurement that is too fast, and returns the last one.
    ///
    /// # Errors
    /// When the member does not start, or a request fails.
    pub async fn measure(program: &Program, operation: Operation) -> Result<Self> {
        let mut growth = Self::measure_once(program, operation).await?;
        for _ in 1..MEASUREMENTS_MAX {
            if !growth.is_too_fast() {
                break;
            }
            eprintln!("measuring again: {growth}");
            growth = Self::measure_once(program, operation).await?;
        }
        Ok(growth)
    }

    async fn measure_once(program: &Program, operation: Operation) -> Result<Self> {
        let at = async |size| {
            let probe = Probe::start(program).await?;
            (operation.run)(&probe, size).await.with_context(|| format!("{}, N = {size}", operation.name))
        };
        let costs = [at(operation.usual).await?, at(FACTOR * operation.usual).await?];
        Ok(Self { operation, costs })
    }

    /// True if the CPU time or the memory grows faster than the result.
    pub fn is_too_fast(&self) -> bool {
        let [usual, larger] = self.costs.map(|cost| cost.memory.max(MEMORY_MIN) as f64);
        self.of_cpu().max(larger / usual) > TOLERANCE * self.of_result()
    }

    fn of_cpu(&self) -> f64 {
        self.costs[1].cpu_s / self.costs[0].cpu_s
    }

    fn of_result(&self) -> f64 {
        match self.operation.result {
            Yield::Grows | Yield::Scans => FACTOR as f64,
            Yield::Stays => 1.0,
        }
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Operation { name, usual, .. } = self.operation;
        let [cpu, more_cpu] = self.costs.map(|cost| cost.cpu_s * 1e3);
        let [memory, more_memory] = self.costs.map(|cost| cost.memory >> 20);
        let verdict = if self.is_too_fast() { "**too fast**" } else { "" };
        write!(f, "| {name} | {usual} | {cpu:.2} | {more_cpu:.2} | {:.1} × ", self.of_cpu())?;
        write!(f, "| {memory} | {more_memory} | {} × | {verdict} |", self.of_result())
    }
}

/// The resources that the server needs for one operation.
#[derive(Clone, Copy)]
struct Cost {
    cpu_s: f64,
    /// The highest rise of the resident memory, in bytes.
    memory: u64,
}

/// A new member, and a client of it.
struct Probe {
    member: Member,
    client: Client,
}

impl Probe {
    async fn start(program: &Program) -> Result<Self> {
        let options = options(program).arg("--max-txn-ops=10000").arg("--bcrypt-cost=4");
        let member = Member::start_with(options).await?;
        let channel = crate::load::connect(&member.client_url(), 1).await?.remove(0);
        Ok(Self { client: Client::on(channel), member })
    }

    /// The cost of an operation, including the work that the member does afterwards.
    async fn once(&self, operation: impl Future<Output = Result<()>>) -> Result<Cost> {
        let pid = pid(&self.member)?;
        wait_idle(pid).await?;
        reset_peak(pid)?;
        let before = usage(pid)?;
        operation.await?;
        wait_idle(pid).await?;
        let after = usage(pid)?;
        let memory = after.rss_peak.saturating_sub(before.rss);
        Ok(Cost { cpu_s: (after.cpu_s - before.cpu_s).max(CPU_MIN_S), memory })
    }

    /// The average cost of an operation that can be repeated.
    async fn repeated<T>(&self, mut operation: impl AsyncFnMut(&mut Client) -> Result<T>) -> Result<Cost> {
        let pid = pid(&self.member)?;
        let mut client = self.client.clone();
        let mut rounds = 0_u32;
        let all = self.once(async {
            let enough = usage(pid)?.cpu_s + CPU_REPEATED_S;
            while usage(pid)?.cpu_s < enough {
                operation(&mut client).await?;
                rounds += 1;
            }
            Ok(())
        });
        let all = all.await?;
        Ok(Cost { cpu_s: all.cpu_s / f64::from(rounds), ..all })
    }

    /// Puts the keys with these numbers, in transactions of less than 1 MiB.
    async fn fill(&self, numbers: Range<u64>, like: &pb::PutRequest) -> Result<()> {
        let puts: Vec<_> =
            numbers.map(|number| pb::PutRequest { key: key(number), ..like.clone() }).collect();
        for puts in puts.chunks((500_000 / (like.value.len() + 500)).max(1)) {
            self.client.kv.clone().txn(put_all(puts.to_vec())).await?;
        }
        Ok(())
    }

    /// Writes this many revisions, each with one put. `key` gets the number of the put.
    async fn write_history(&self, revisions: u64, key: impl Fn(u64) -> Bytes) -> Result<()> {
        several(revisions, async |number| Ok(self.client.put(key(number), "v").await?)).await
    }

    async fn revision(&self) -> Result<i64> {
        Ok(self.client.status().await?.header.context("no header")?.revision)
    }

    /// Deletes all keys that [`key`] names.
    async fn delete_all(&self, prev_kv: bool) -> Result<()> {
        let pb::RangeRequest { key, range_end, .. } = all_keys();
        self.client.kv.clone().delete_range(pb::DeleteRangeRequest { key, range_end, prev_kv }).await?;
        Ok(())
    }
}

/// Makes a call for each number below `calls`, some of them at the same time.
async fn several<T>(calls: u64, call: impl AsyncFn(u64) -> Result<T>) -> Result<()> {
    let calls = futures::stream::iter(0..calls).map(|number| call(number));
    calls.buffer_unordered(100).try_for_each(async |_| Ok(())).await
}

async fn wait_idle(pid: u32) -> Result<()> {
    loop {
        let before = usage(pid)?.cpu_s;
        tokio::time::sleep(IDLE).await;
        if usage(pid)?.cpu_s - before < 0.015 {
            return Ok(());
        }
    }
}

fn key(number: u64) -> Bytes {
    format!("k/{number:09}").into()
}

/// The range of all keys that [`key`] names.
fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() }
}

/// A put with a value of this length, and without a key.
fn of_len(len: usize) -> pb::PutRequest {
    pb::PutRequest { value: value(len), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_is_compared_with_the_result() {
        let too_fast = |result, cpu_s, memory_mib: [u64; 2]| {
            let operation = Operation { result, ..operations().next().expect("an operation") };
            let [usual, larger] = memory_mib.map(|mib| mib << 20);
            let costs = [Cost { cpu_s: 1.0, memory: usual }, Cost { cpu_s, memory: larger }];
            Growth { operation, costs }.is_too_fast()
        };
        assert!(!too_fast(Yield::Grows, 12.0, [20, 200]));
        assert!(too_fast(Yield::Grows, 70.0, [20, 200]));
        assert!(too_fast(Yield::Grows, 10.0, [20, 2000]));
        assert!(too_fast(Yield::Stays, 10.0, [0, 0]));
        assert!(!too_fast(Yield::Stays, 1.2, [0, 20]));
    }
}
