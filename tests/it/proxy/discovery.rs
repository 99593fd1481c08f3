//! `--discovery-srv`: the proxies find the members in the records of a DNS server.

use anyhow::{Result, ensure};
use tests::{Authority, Member, Options, Program, free_port};

use super::{Proxy, text};
use crate::dns::{DOMAIN, DnsServer};
use crate::program;

/// An endpoint on which nothing listens. The proxies use it if they find no members.
const CLOSED: &str = "127.0.0.1:1";

impl DnsServer {
    async fn start_proxy(&self, program: &Program, command: &str, flags: &[&str]) -> Result<Proxy> {
        let wrapper = self.wrapper();
        Proxy::start_by(&wrapper.each_ref().map(String::as_str), program, command, CLOSED, flags).await
    }
}

/// Our program, and etcd's if there is one.
fn programs() -> impl Iterator<Item = Program> {
    [Some(program()), Program::etcd_or_skip()].into_iter().flatten()
}

/// The proxies did not complete the name of the domain by the search domains of the system, as etcd's do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxies_connect_to_the_members_in_the_records() -> Result<()> {
    let member = Member::start(program()).await?;
    let records = [("_etcd-client-blue._tcp", member.client_port())];
    let Some(dns) = DnsServer::start(&records).await? else { return Ok(()) };
    let flags = ["--discovery-srv=quorate", "--discovery-srv-name=blue", "--insecure-discovery"];
    for program in programs() {
        for command in ["gateway", "grpc-proxy"] {
            let proxy = dns.start_proxy(&program, command, &flags).await?;
            proxy.connect().await?.put(command, "v").await?;
        }
        let output = dns.run(&program, &["gateway", "start", "--discovery-srv=quorate"])?;
        let [secure, plain] = ["-ssl", ""].map(|kind| {
            format!("lookup _etcd-client{kind}._tcp.quorate on {}:53: no such host", dns.address)
        });
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.ends_with(&format!("dns lookup errors: {secure} and {plain}\n")), "{stderr}");
        assert_eq!(output.status.code(), Some(1));
    }
    Ok(())
}

/// Without `--insecure-discovery`, members without TLS are ignored. So are members whose certificates are not valid for
/// the domain; etcd does not check this.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_from_dns_records_must_use_tls() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let authority = Authority::new(dir.path())?;
    let files = authority.issue_for("server", DOMAIN)?;
    let nameless = authority.issue("")?;
    let other = Authority::new(&dir.path().join("other"))?.issue("server")?;
    let mut member = Member::prepare(Options::new(program()))?;
    let port = member.client_port();
    let tls_port = free_port();
    member.options_mut().args = vec![
        format!("--listen-client-urls=http://127.0.0.1:{port},https://127.0.0.1:{tls_port}"),
        format!("--cert-file={}", files.cert.display()),
        format!("--key-file={}", files.key.display()),
    ];
    member.start_again().await?;
    let records = [("_etcd-client._tcp", port), ("_etcd-client-ssl._tcp", tls_port)];
    let Some(dns) = DnsServer::start(&records).await? else { return Ok(()) };
    let domain = format!("--discovery-srv={DOMAIN}");
    let ca = text(&files.ca);
    let other_ca = text(&other.ca);
    // etcd's proxy does not start with a CA file alone.
    let cert = text(&nameless.cert);
    let key = text(&nameless.key);
    let tls = [&*domain, "--cacert", &ca, "--cert", &cert, "--key", &key];
    for program in programs() {
        let gateway = dns.start_proxy(&program, "gateway", &[&domain, "--trusted-ca-file", &ca]).await?;
        ensure_endpoint(&gateway, &format!("{DOMAIN}:{tls_port}"))?;
        let proxy = dns.start_proxy(&program, "grpc-proxy", &tls).await?;
        proxy.connect().await?.put("k", "v").await?;
    }
    let gateway = dns.start_proxy(&program(), "gateway", &[&domain, "--trusted-ca-file", &other_ca]).await?;
    ensure_endpoint(&gateway, CLOSED)
}

/// Checks that the gateway uses only this endpoint.
fn ensure_endpoint(gateway: &Proxy, endpoint: &str) -> Result<()> {
    // Only etcd's host names end with a dot, and only our lists are strings with escaped quotes.
    let log = gateway.log()?.replace(['"', '\\'], "").replace(".:", ":");
    let ready = format!("ready to proxy client requests,endpoints:[{endpoint}]");
    ensure!(log.contains(&ready), "{ready} is not in the log:\n{log}");
    Ok(())
}
