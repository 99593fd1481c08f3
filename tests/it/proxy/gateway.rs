//! `etcd gateway`: forwards TCP connections.

use std::net::TcpListener;

use anyhow::Result;
use tests::{Member, free_port};

use super::{Proxy, pairs, start};
use crate::program;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_pass_through_the_gateway() -> Result<()> {
    for pair in pairs() {
        let (gateway, member) = start(pair, "gateway", &[]).await?;
        gateway.connect().await?.put("k", "v").await?;
        assert_eq!(member.connect().await?.get("k").await?.expect("it was put").value, "v");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_endpoints_are_tried_again() -> Result<()> {
    let member = Member::start(program()).await?;
    let port = free_port();
    let endpoints = format!("127.0.0.1:{port},{}", member.client_url());
    let gateway = Proxy::start(&program(), "gateway", &endpoints, &["--retry-delay=50ms"]).await?;
    // The first connection is for the dead endpoint.
    gateway.connect().await?.put("k", "v").await?;
    gateway.wait_for("deactivated endpoint").await?;
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    gateway.wait_for("\"activated\"").await?;
    listener.accept()?;
    Ok(())
}
