//! A new member with its clients: loads data, and measures operations.

use std::cell::Cell;
use std::ops::Range;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use proto::etcdserverpb as pb;
use tests::{Client, Member};

use super::check::{expect, expect_text};
use super::draw::Draw;
use super::operation::{Case, Interface, SMALL_BUDGET, Variant};
use super::proxy::Proxy;
use super::turn::Turn;
use crate::backup::{Side, options};
use crate::cases::put_all;
use crate::process::{Usage, cpu_time, pid, reset_peak, usage};
use crate::tool;

/// A short operation is repeated for this time, and a long one [`CALLS_MIN`] times.
const REPEATED: Duration = Duration::from_millis(200);
const CALLS_MIN: u32 = 2;
/// A member is idle if it uses less than [`IDLE_CPU`] within this time. etcd commits its writes every 100 ms.
const IDLE: Duration = Duration::from_millis(110);
const IDLE_CPU: Duration = Duration::from_millis(5);
/// Our member adds writes to its copy in etcd's format within this time. An operation must not pay that for the prepared keys.
const COPY_DELAY: Duration = Duration::from_millis(1100);

/// The resources that one operation needs.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    /// The CPU time of the member, and of the proxy or tool.
    pub(crate) cpu_s: f64,
    /// The part of that time in the proxy or tool.
    pub(crate) front_cpu_s: f64,
    /// The highest rise of the resident memory of these processes, in bytes.
    pub(crate) memory: u64,
    /// The CPU times are the averages of this many calls.
    pub(crate) calls: u32,
    /// For a start, the elapsed time until the member served.
    pub(crate) until_serving: Option<Duration>,
}

/// A new member, and the way to it that the case names.
pub(super) struct Probe {
    pub(super) side: Side,
    pub(super) draw: Draw,
    pub(super) member: Member,
    /// Calls through the proxy, if the case has one.
    pub(super) client: Client,
    /// Calls the member itself, to prepare and to check.
    direct: Client,
    proxy: Option<Proxy>,
    /// The resources of the tools since the last [`Probe::take_tools`].
    tools: Cell<Used>,
    /// The last field, so the processes end before the next member is measured.
    pub(super) turn: Turn,
}

impl Probe {
    pub(super) async fn start(side: &Side, case: Case, draw: &Draw, turn: Turn) -> Result<Self> {
        // A new etcd waits for up to one election timeout before it serves.
        let mut options = options(&side.server)
            .arg("--max-txn-ops=100000")
            .arg("--bcrypt-cost=4")
            .arg("--election-timeout=500");
        // A sync costs both stores the same, and that cost depends on the disk. But it is a real part of a start.
        if case.interface != Interface::Start {
            options = options.arg("--unsafe-no-fsync");
        }
        if case.variant == Variant::SmallBudget && side.server.is_ours() {
            options = options.arg(SMALL_BUDGET);
        }
        let member = Member::start_with(options).await?;
        let direct = connect(&member.client_url()).await?;
        let proxy = Proxy::start(case.interface, &member).await?;
        let client = match &proxy {
            Some(proxy) => connect(&proxy.url).await?,
            None => direct.clone(),
        };
        Ok(Self {
            side: side.clone(),
            draw: draw.clone(),
            member,
            client,
            direct,
            proxy,
            tools: Cell::default(),
            turn,
        })
    }

    /// The cost of an operation on the idle member, including the work that the member does afterwards.
    pub(super) async fn once(&self, operation: impl Future<Output = Result<()>>) -> Result<Cost> {
        tokio::time::sleep(COPY_DELAY).await;
        wait_idle(pid(&self.member)?).await?;
        self.immediately(operation).await
    }

    /// Like [`Probe::once`], but does not wait until the member is idle.
    pub(super) async fn immediately(&self, operation: impl Future<Output = Result<()>>) -> Result<Cost> {
        self.turn.take().await;
        self.take_tools();
        let member = Meter::start(pid(&self.member)?)?;
        let proxy = self.proxy.as_ref().map(|proxy| Meter::start(proxy.pid)).transpose()?;
        operation.await?;
        wait_idle(member.pid).await?;

        let member = member.read()?;
        let front = match proxy {
            Some(proxy) => proxy.read()?,
            None => self.take_tools(),
        };
        Ok(Cost {
            cpu_s: member.cpu_s + front.cpu_s,
            front_cpu_s: front.cpu_s,
            memory: member.memory + front.memory,
            calls: 1,
            until_serving: None,
        })
    }

    /// The average cost of an operation that can be repeated.
    ///
    /// The first call counts only for the memory. It fills the caches, and its CPU time would weigh more among the few
    /// calls at the larger size. That would look like growth.
    pub(super) async fn repeated(
        &self,
        mut operation: impl AsyncFnMut(&mut Client) -> Result<()>,
    ) -> Result<Cost> {
        let mut client = self.client.clone();
        let mut calls = 0;
        let mut warm_up = Cost::default();
        let all = self.once(async {
            let cold = self.cpu_so_far()?;
            operation(&mut client).await?;
            let warm = self.cpu_so_far()?;
            warm_up.cpu_s = warm.cpu_s - cold.cpu_s;
            warm_up.front_cpu_s = warm.front_cpu_s - cold.front_cpu_s;

            let began = Instant::now();
            while calls < CALLS_MIN || began.elapsed() < REPEATED {
                operation(&mut client).await?;
                calls += 1;
            }
            Ok(())
        });
        let all = all.await?;
        let cpu_s = (all.cpu_s - warm_up.cpu_s) / f64::from(calls);
        let front_cpu_s = (all.front_cpu_s - warm_up.front_cpu_s) / f64::from(calls);
        Ok(Cost { cpu_s, front_cpu_s, calls, ..all })
    }

    /// The readings of the CPU clocks.
    fn cpu_so_far(&self) -> Result<Cost> {
        let front_cpu_s = match &self.proxy {
            Some(proxy) => cpu_time(proxy.pid)?.as_secs_f64(),
            None => self.tools.get().cpu_s,
        };
        let member_cpu_s = cpu_time(pid(&self.member)?)?.as_secs_f64();
        Ok(Cost { cpu_s: member_cpu_s + front_cpu_s, front_cpu_s, ..Cost::default() })
    }

    /// Runs a tool, and adds its resources to the measurement. Returns its output. A tool that does not end by itself is
    /// stopped when it has printed `output_max` bytes.
    pub(super) async fn run_tool(&self, mut command: Command, output_max: Option<u64>) -> Result<Vec<u8>> {
        let path = self.member.dir().join("output");
        let errors = self.member.dir().join("errors");
        let output = std::fs::File::create(&path)?;
        // The tools read flags from variables such as ETCDCTL_ENDPOINTS.
        command.env_clear().stdout(output.try_clone()?).stderr(std::fs::File::create(&errors)?);
        let is_complete =
            || output_max.is_some_and(|max| output.metadata().is_ok_and(|file| file.len() >= max));
        let ran = tool::run_until(command, is_complete).await;
        let ran = ran.with_context(|| std::fs::read_to_string(&errors).unwrap_or_default())?;
        let before = self.take_tools();
        self.tools.set(Used {
            cpu_s: before.cpu_s + ran.cpu.as_secs_f64(),
            memory: before.memory.max(ran.rss_peak),
        });
        Ok(std::fs::read(path)?)
    }

    /// The resources of the tools that have run since the last call.
    pub(super) fn take_tools(&self) -> Used {
        self.tools.take()
    }

    pub(super) fn key(&self, number: u64) -> Bytes {
        self.draw.key(number)
    }

    /// The put of the key and the value with this number.
    pub(super) fn put(&self, number: u64) -> pb::PutRequest {
        pb::PutRequest { key: self.key(number), value: self.draw.value(number), ..Default::default() }
    }

    /// Puts the keys with these numbers.
    pub(super) async fn fill(&self, numbers: Range<u64>) -> Result<()> {
        self.fill_with(numbers, |number| self.put(number)).await
    }

    /// Sends the put for each number, in random order and in transactions of less than 1 MiB.
    pub(super) async fn fill_with(
        &self,
        numbers: Range<u64>,
        put: impl Fn(u64) -> pb::PutRequest,
    ) -> Result<()> {
        let value_len = put(numbers.start).value.len();
        let puts_per_txn = (500_000 / (value_len + 500)).max(1);
        for numbers in self.draw.shuffled(numbers).chunks(puts_per_txn) {
            self.direct.kv.clone().txn(put_all(numbers.iter().copied().map(&put))).await?;
        }
        Ok(())
    }

    /// Writes this many revisions, each with one put. `key` maps the number of the put to that of its key.
    pub(super) async fn write_history(&self, revisions: u64, key: impl Fn(u64) -> u64) -> Result<()> {
        several(revisions, async |number| Ok(self.direct.kv.clone().put(self.put(key(number))).await?)).await
    }

    pub(super) async fn revision(&self) -> Result<i64> {
        Ok(self.direct.status().await?.header.context("no header")?.revision)
    }

    /// Deletes all keys that [`Probe::key`] names. Fails unless there were this many.
    pub(super) async fn delete_all(&self, keys: u64, prev_kv: bool) -> Result<()> {
        let pb::RangeRequest { key, range_end, .. } = all_keys();
        let request = pb::DeleteRangeRequest { key, range_end, prev_kv };
        let response = self.client.kv.clone().delete_range(request).await?.into_inner();
        expect("deleted keys", response.deleted, keys)?;
        expect("previous values", response.prev_kvs.len(), if prev_kv { keys } else { 0 })
    }

    /// Compacts all history, and waits until the records are deleted.
    pub(super) async fn compact(&self) -> Result<()> {
        let request = pb::CompactionRequest { revision: self.revision().await?, physical: true };
        self.direct.kv.clone().compact(request).await?;
        Ok(())
    }

    /// Fails if the member still serves its first revision.
    pub(super) async fn expect_compacted(&self) -> Result<()> {
        let first = pb::RangeRequest { revision: 1, ..all_keys() };
        let refusal =
            self.direct.kv.clone().range(first).await.err().context("the history is still there")?;
        expect_text(refusal.message().as_bytes(), "compacted")
    }

    /// Fails unless the member has this many of the keys that [`Probe::key`] names.
    pub(super) async fn expect_keys(&self, keys: u64) -> Result<()> {
        expect("keys", self.direct.count("k/").await?, keys)
    }
}

/// The CPU time and the highest rise of the resident memory of a process, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Used {
    pub(super) cpu_s: f64,
    pub(super) memory: u64,
}

/// The state of a process at the start of a measurement.
struct Meter {
    pid: u32,
    before: Usage,
}

impl Meter {
    fn start(pid: u32) -> Result<Self> {
        reset_peak(pid)?;
        Ok(Self { pid, before: usage(pid)? })
    }

    fn read(&self) -> Result<Used> {
        let after = usage(self.pid)?;
        Ok(Used {
            cpu_s: after.cpu_s - self.before.cpu_s,
            memory: after.rss_peak.saturating_sub(self.before.rss),
        })
    }
}

/// Makes a call for each number below `calls`, some of them at the same time.
pub(super) async fn several<T>(calls: u64, call: impl AsyncFn(u64) -> Result<T>) -> Result<()> {
    let calls = futures::stream::iter(0..calls).map(|number| call(number));
    calls.buffer_unordered(100).try_for_each(async |_| Ok(())).await
}

pub(super) async fn wait_idle(pid: u32) -> Result<()> {
    loop {
        let before = cpu_time(pid)?;
        tokio::time::sleep(IDLE).await;
        if cpu_time(pid)? < before + IDLE_CPU {
            return Ok(());
        }
    }
}

/// The range of all keys that [`Probe::key`] names.
pub(super) fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() }
}

async fn connect(url: &str) -> Result<Client> {
    let channel = crate::load::connect(url, 1).await?.remove(0);
    Ok(Client::on(channel))
}
