//! `etcd gateway start`: forwards each TCP connection to one of the members.

use std::convert::Infallible;
use std::ffi::OsString;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use config::flags::Flags as MemberFlags;
use datadir::url::Url;
use dns::Service;
use gotext::split_host_port;
use net::descriptors::Caller;
use net::listen::{self, Accepted, AsyncListener, Stream};
use process::systemd;
use tokio::net::lookup_host;
use tracing::{debug, info};

use super::discovery::DiscoveryFlags;
use super::remotes::Remotes;
use super::splice::pass_both;

/// The retry delay if the flag is 0.
const RETRY_DELAY: Duration = Duration::from_secs(300);
/// How long a half-closed connection may be silent.
const HALF_CLOSED_PATIENCE: Duration = Duration::from_secs(5);

/// The flags.
#[derive(Debug, clap::Args)]
pub struct Flags {
    #[arg(long, value_name = "string", default_value = "127.0.0.1:23790")]
    #[arg(help = "address to listen on (default \"127.0.0.1:23790\")")]
    listen_addr: String,
    #[arg(long, value_name = "strings", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    #[arg(help = "addresses of the members, separated by commas (default [127.0.0.1:2379])")]
    endpoints: Vec<String>,
    #[arg(long, value_name = "duration", default_value = "1m", value_parser = gotext::parse_duration)]
    #[arg(help = "time after which a failed endpoint is tried again (default 1m0s)")]
    retry_delay: Duration,
    #[command(flatten)]
    discovery: DiscoveryFlags,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "file of CA certificates that verify the members from SRV records")]
    trusted_ca_file: String,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

/// Runs the gateway.
///
/// # Errors
/// When an address is wrong, or the port cannot be opened. The texts are those of etcd.
pub async fn run(flags: &Flags) -> Result<Infallible, String> {
    info!(args = ?std::env::args().collect::<Vec<_>>(), "Running: ");
    let found = flags.discovery.find(&flags.trusted_ca_file).await?;
    let mut members: Vec<Service> = found.into_iter().map(|found| found.service).collect();
    if members.is_empty() {
        let endpoints = flags.endpoints.iter().filter(|endpoint| !endpoint.is_empty());
        members = endpoints.map(|endpoint| member(endpoint)).collect::<Result<_, _>>()?;
    }
    check(&flags.listen_addr, &members).await?;
    let url = Url::parse(&format!("http://{}", flags.listen_addr))?;
    let listener = listen::bind(&url, &MemberFlags::default()).map_err(|error| format!("{error:#}"))?;
    let listener = AsyncListener::new(listener, Caller::Client).map_err(|error| error.to_string())?;
    let delay = if flags.retry_delay.is_zero() { RETRY_DELAY } else { flags.retry_delay };
    let remotes = Remotes::new(members, delay);
    tokio::spawn(Arc::clone(&remotes).retry());
    systemd::notify("READY=1");
    info!(endpoints = ?remotes.addresses(), "ready to proxy client requests");
    loop {
        tokio::spawn(forward(listener.accept().await, Arc::clone(&remotes)));
    }
}

/// Parses an endpoint of `--endpoints`. It may be a URL.
fn member(endpoint: &str) -> Result<Service, String> {
    let address = endpoint.split_once("://").map_or(endpoint, |(_scheme, rest)| rest);
    let address = address.split('/').next().unwrap_or_default();
    let service = split_host_port(address).and_then(|(host, port)| {
        Some(Service { priority: 0, weight: 0, host: host.to_owned(), port: port.parse().ok()? })
    });
    service.ok_or_else(|| format!("error parsing endpoint {address:?}"))
}

/// Checks that all names can be resolved, and that the gateway does not forward connections to itself.
async fn check(listen: &str, members: &[Service]) -> Result<(), String> {
    let (host, port) =
        split_host_port(listen).ok_or_else(|| format!("failed to validate listen address: {listen}"))?;
    let own = resolve(host).await.ok_or_else(|| format!("failed to resolve listen host: {host}"))?;
    for Service { host, port: member_port, .. } in members {
        let addresses =
            resolve(host).await.ok_or_else(|| format!("failed to resolve endpoint host: {host}"))?;
        let same = addresses.iter().find(|address| member_port.to_string() == port && own.contains(address));
        if let Some(address) = same {
            return Err(format!(
                "SRV or endpoint ({host}:{port}->{address}:{port}) should not resolve to the gateway listen addr ({listen})"
            ));
        }
    }
    if members.is_empty() { Err("no endpoints found".to_owned()) } else { Ok(()) }
}

async fn resolve(host: &str) -> Option<Vec<IpAddr>> {
    if host.is_empty() {
        return Some(Vec::new());
    }
    let addresses = lookup_host((host, 0)).await.ok()?;
    Some(addresses.map(|address| address.ip()).collect())
}

/// Connects a client with an endpoint, until either side ends the connection.
async fn forward(accepted: Accepted, remotes: Arc<Remotes>) {
    let client = match Stream::new(accepted) {
        Ok((client, _)) => client.into_tcp().expect("the gateway listens on a TCP port"),
        Err(error) => return debug!(%error, "a connection was closed before it was served"),
    };
    let Some(member) = remotes.connect().await else { return };
    if let Err(error) = pass_both(client, member, HALF_CLOSED_PATIENCE).await {
        debug!(%error, "a connection ended early");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_be_urls() {
        for (endpoint, host, port) in [
            ("127.0.0.1:2379", "127.0.0.1", 2379),
            ("https://m1.example:2379/", "m1.example", 2379),
            ("[::1]:2379", "::1", 2379),
        ] {
            let service = member(endpoint).unwrap();
            assert_eq!((service.host.as_str(), service.port), (host, port));
        }
        assert_eq!(member("foo").unwrap_err(), "error parsing endpoint \"foo\"");
    }
}
