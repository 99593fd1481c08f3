//! The starts of a member that has data: after a restore, and after a crash.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tests::Member;

use super::check::expect;
use super::draw::Draw;
use super::operation::Interface::Start;
use super::operation::{Operation, operation};
use super::probe::{Cost, Probe, wait_idle};
use super::tools::save_snapshot;
use crate::process::{pid, usage};

/// The probe shortens the election timeout. These starts wait for an election, so they get the default back.
const DEFAULT_TIMEOUT: &str = "--election-timeout=1000";

pub(super) fn operations() -> Vec<Operation> {
    vec![
        operation!("etcdutl snapshot restore of N keys, until the member serves", 10_000, Grows, restore)
            .large_values(1_000)
            .small_budget(30_000)
            .through(Start),
        operation!("restart just after writes of N keys", 10_000, Grows, restart)
            .large_values(1_000)
            .through(Start),
    ]
}

async fn restore(probe: &mut Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    let snapshot = save_snapshot(probe, keys).await?;
    probe.member.kill().await?;
    let mut restored = Member::prepare(probe.member.options().clone().arg(DEFAULT_TIMEOUT))?;
    probe.turn.take().await;

    let began = Instant::now();
    probe.take_tools();
    probe.run_tool(restored.restore(&probe.side.etcdutl, &snapshot), None).await?;
    let tool = probe.take_tools();
    let start = start(&mut restored, &probe.draw, keys, began).await?;
    Ok(Cost {
        cpu_s: tool.cpu_s + start.cpu_s,
        front_cpu_s: tool.cpu_s,
        memory: tool.memory.max(start.memory),
        ..start
    })
}

async fn restart(probe: &mut Probe, keys: u64) -> Result<Cost> {
    probe.fill(0..keys).await?;
    probe.member.kill().await?;
    probe.member.options_mut().args.push(DEFAULT_TIMEOUT.to_owned());
    probe.turn.take().await;
    start(&mut probe.member, &probe.draw, keys, Instant::now()).await
}

/// Starts a member that has this many keys. The cost is all that its process needs until it is idle.
async fn start(member: &mut Member, draw: &Draw, keys: u64, began: Instant) -> Result<Cost> {
    member.start_again().await?;
    let client = member.connect().await?;
    let last = client.get(draw.key(keys - 1)).await?.context("the last key is missing")?;
    let until_serving = Some(began.elapsed());
    ensure!(last.value == draw.value(keys - 1), "the last value is wrong");

    let pid = pid(member)?;
    wait_idle(pid).await?;
    let used = usage(pid)?;
    expect("keys", client.count("k/").await?, keys)?;
    Ok(Cost { cpu_s: used.cpu_s, front_cpu_s: 0.0, memory: used.rss_peak, calls: 1, until_serving })
}
