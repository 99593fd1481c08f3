//! Addresses and URLs mean what they mean to Go's `net` and `net/url`. Each test runs on etcd, too.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};

use anyhow::{Context, Result, ensure};
use tests::{Member, Options, Program, free_port, skipped};

fn programs() -> Vec<Program> {
    let etcd = Program::etcd();
    if etcd.is_none() {
        skipped("addresses on etcd", "REAL_ETCD_BIN is not set");
    }
    etcd.into_iter().chain([Program::ours()]).collect()
}

/// The loopback addresses of this host.
fn loopbacks() -> Vec<IpAddr> {
    let all: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    all.into_iter().filter(|address| TcpListener::bind((*address, 0)).is_ok()).collect()
}

/// Regression: `0.0.0.0` meant IPv4 alone, so no probe passed in a cluster with IPv6.
#[tokio::test]
async fn a_wildcard_address_means_both_families() -> Result<()> {
    let loopbacks = loopbacks();
    for program in programs() {
        for host in &["0.0.0.0", "[::]"][..loopbacks.len()] {
            let port = free_port();
            let options =
                Options::new(program.clone()).arg(format!("--listen-metrics-urls=http://{host}:{port}"));
            let _member = Member::start_with(options).await?;
            for address in &loopbacks {
                let connects = || async { Ok(TcpStream::connect((*address, port))?) };
                tests::eventually(&format!("{program:?} on {host} takes {address}"), connects).await?;
            }
        }
    }
    Ok(())
}

/// etcd refuses this combination, but our releases have offered it.
#[tokio::test]
async fn a_wildcard_address_leaves_room_for_an_address_of_ipv6() -> Result<()> {
    let port = free_port();
    let loopbacks = loopbacks();
    let second = if loopbacks.len() > 1 { format!(",http://[::1]:{port}") } else { String::new() };
    let flag = format!("--listen-metrics-urls=http://0.0.0.0:{port}{second}");
    let _member = Member::start_with(Options::new(Program::ours()).arg(flag)).await?;
    loopbacks.into_iter().try_for_each(|address| TcpStream::connect((address, port)).map(drop))?;
    Ok(())
}

/// A member's id is a hash of its URL, as Go writes it.
#[tokio::test]
async fn urls_are_read_as_in_etcd() -> Result<()> {
    for (written, shown) in [
        ("HTTP://127.0.0.1:2380", "http://127.0.0.1:2380"),
        ("http://127.0.0.1:2380?a", "http://127.0.0.1:2380?a"),
        ("http://user@127.0.0.1:2380", "http://user@127.0.0.1:2380"),
    ] {
        let mut ids = Vec::new();
        for program in programs() {
            let options = Options { peer_url: Some(written.to_owned()), ..Options::new(program) };
            let member = Member::start_with(options).await.context(written)?;
            let listed = member.connect().await?.members(false).await?.members.remove(0);
            ensure!(listed.peer_ur_ls == [shown], "{written}: {listed:?}");
            ids.push(listed.id);
        }
        ensure!(ids.iter().all(|id| *id == ids[0]), "{written}: {ids:?}");
    }
    Ok(())
}
