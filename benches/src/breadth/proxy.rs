//! `etcd gateway` or `etcd grpc-proxy` in front of a member.

use std::process::Stdio;

use anyhow::{Context, Result};
use tests::{Client, Member, eventually, free_port};
use tokio::process::{Child, Command};

use super::operation::Interface;

/// A running proxy. It is killed when this is dropped.
pub(super) struct Proxy {
    pub(super) url: String,
    pub(super) pid: u32,
    _process: Child,
}

impl Proxy {
    /// Starts the proxy of the member's own program, and waits until it serves. `None` if the interface is no proxy.
    pub(super) async fn start(interface: Interface, member: &Member) -> Result<Option<Self>> {
        let address = format!("127.0.0.1:{}", free_port());
        // The kernel kills the proxy even if this program crashes.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(member.options().program.path());
        match interface {
            Interface::Gateway => command.args(["gateway", "start"]),
            Interface::GrpcProxy => command.args(["grpc-proxy", "start", "--advertise-client-url", &address]),
            _ => return Ok(None),
        };
        command.arg(format!("--listen-addr={address}"));
        command.arg(format!("--endpoints=127.0.0.1:{}", member.client_port()));
        command.current_dir(member.dir()).stdout(Stdio::null()).stderr(Stdio::null());
        let process = command.kill_on_drop(true).spawn()?;
        let pid = process.id().context("the proxy has ended")?;

        let url = format!("http://{address}");
        eventually("the proxy serves", async || Ok(Client::connect(&url, None).await?.get("k").await?))
            .await?;
        Ok(Some(Self { url, pid, _process: process }))
    }
}
