//! Firewalls that reset and refuse connections, which looks like a crash to the members behind them.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jepsen::net::Namespaces;
use tests::{Cluster, Member, Program, Shape};
use tokio::time::sleep;

/// The six directions between the leader 0 and its followers. Bit 0 of a combination refuses the first one.
const DIALS: [(usize, usize); 6] = [(1, 0), (2, 0), (0, 1), (0, 2), (1, 2), (2, 1)];
/// No follower can connect to the leader.
const CLOSED_LEADER: u32 = 0b00_0011;
/// The leader and the first follower cannot connect to each other.
const ONE_LINK: u32 = 0b00_0101;
/// Longer than the turns of all voters. After a healing, the members also leave their tunnels within it.
const SETTLED: Duration = Duration::from_millis(2_500);

/// Runs a command in the member's network namespace.
fn run_beside(member: &Member, command: &[&str]) -> Result<()> {
    let wrapper = &member.options().wrapper;
    let output = Command::new(&wrapper[0]).args(&wrapper[1..]).args(command).output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn refuse(from: &Member, to: &Member) -> Result<()> {
    let chain = "add table ip wall; add chain ip wall input { type filter hook input priority 0; }";
    let syn = format!("ip saddr {} tcp dport {} tcp flags syn", from.options().host, to.peer_port());
    run_beside(to, &["nft", &format!("{chain}; add rule ip wall input {syn} reject with tcp reset")])
}

/// Refuses the dials of a combination, and resets all connections between the members. Returns the number of new terms.
async fn elections_in(cluster: &mut Cluster, combination: u32) -> Result<u64> {
    let leader = cluster.leader().await?;
    let roles = [vec![leader], cluster.others(&[leader])].concat();
    let before = cluster.client(leader).status().await?.raft_term;
    for (_, (from, to)) in DIALS.into_iter().enumerate().filter(|(bit, _)| combination >> bit & 1 == 1) {
        refuse(&cluster[roles[from]], &cluster[roles[to]])?;
    }
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        run_beside(&cluster[roles[one]], &["ss", "--kill", "dst", &cluster[roles[other]].options().host])?;
    }
    sleep(SETTLED).await;
    let mut term = before;
    for &at in &roles {
        term = term.max(cluster.client(at).status().await?.raft_term);
    }
    for &at in &roles {
        run_beside(&cluster[at], &["nft", "flush ruleset"])?;
    }
    sleep(SETTLED).await;
    Ok(term - before)
}

async fn check(shape: Shape, combinations: impl IntoIterator<Item = u32>) -> Result<()> {
    let environments = Arc::new(Namespaces::new(0)?);
    let shape = Shape { heartbeat_ms: 100, election_ms: 1_000, environments: Some(environments), ..shape };
    let mut cluster = Cluster::start(shape).await?;
    sleep(SETTLED).await;
    for combination in combinations {
        let elections = elections_in(&mut cluster, combination).await?;
        println!("combination {combination:06b}: {elections} elections");
        let allowed = u64::from(combination & CLOSED_LEADER == CLOSED_LEADER);
        ensure!(elections <= allowed, "{elections} elections in combination {combination:06b}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes, and needs nftables: the stage `dials` runs it"]
async fn in_all_64_combinations_only_a_majority_deposes_the_leader() -> Result<()> {
    check(Shape::new(Program::ours(), 3), 0..64).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs nftables, and a server with the feature `mutants`, named by MUTANT_ETCD_BIN"]
async fn a_firewall_at_one_voter_catches_its_mutant() -> Result<()> {
    let program = std::env::var_os("MUTANT_ETCD_BIN").context("MUTANT_ETCD_BIN is not set")?;
    let mut shape = Shape::new(Program::at(program.into(), true), 3);
    check(shape.clone(), [ONE_LINK]).await.context("without the mutant")?;
    shape.env.push(("QUORATE_MUTANT".into(), "OwnRefusal".into()));
    let caught = check(shape, [ONE_LINK]).await.err().context("the mutant passes")?;
    ensure!(caught.to_string().contains("elections in combination"), "{caught:#}");
    Ok(())
}
