//! `--discovery-srv`: finds the members in the DNS records of a domain.

use std::time::Duration;

use dns::Service;
use futures::future::join_all;
use net::tls::{ClientTls, Connector, Protocol};
use tokio::time::timeout;
use tracing::{info, warn};

/// The time limit for the check of a member.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The flags that both proxies have.
#[derive(Debug, clap::Args)]
pub struct DiscoveryFlags {
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "domain whose SRV records list the members")]
    discovery_srv: String,
    #[arg(long, value_name = "string", default_value = "", help = "service name in those SRV records")]
    discovery_srv_name: String,
    #[arg(long, help = "also use members from SRV records without TLS, and do not check the others")]
    insecure_discovery: bool,
}

/// A member from the records.
#[derive(Clone, Debug)]
pub struct Found {
    /// Its record.
    pub service: Service,
    secure: bool,
}

impl Found {
    /// The URL of its client port.
    pub fn url(&self) -> String {
        let scheme = if self.secure { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.service.host, self.service.port)
    }

    /// Connects to the member. With a connector, the certificate of the member must be valid for the domain.
    async fn check(&self, tls: Option<&Connector>, domain: &str) -> Result<(), String> {
        if !self.secure {
            return Err("it is insecure".to_owned());
        }
        let connecting = async {
            let stream = dns::connect(&self.service.host, self.service.port, None).await?;
            match tls {
                Some(tls) => tls.connect(stream, domain, Protocol::Http2).await.map(drop),
                None => Ok(()),
            }
        };
        let connected =
            timeout(CHECK_TIMEOUT, connecting).await.map_err(|_elapsed| "no answer".to_owned())?;
        connected.map_err(|error| error.to_string())
    }
}

impl DiscoveryFlags {
    /// The members in the records of the domain; none without a domain. Unless `--insecure-discovery` is set, only
    /// members with TLS that can be reached. If `ca` is the path of a file, their certificates must be signed by a CA
    /// in this file.
    ///
    /// # Errors
    /// When there are no records, or the file cannot be read.
    pub async fn find(&self, ca: &str) -> Result<Vec<Found>, String> {
        let domain = self.discovery_srv.as_str();
        if domain.is_empty() {
            return Ok(Vec::new());
        }
        let records = dns::client_ports(domain, &self.discovery_srv_name).await;
        let (secure, plain) = records.map_err(|error| format!("{error:#}"))?;
        let secure = secure.into_iter().map(|service| Found { service, secure: true });
        let mut found: Vec<_> =
            secure.chain(plain.into_iter().map(|service| Found { service, secure: false })).collect();
        info!("srv-server" = domain, endpoints = ?urls(&found), "discovered cluster from SRV");
        if self.insecure_discovery {
            return Ok(found);
        }
        let tls = Connector::for_client_ports(&ClientTls { ca: ca.to_owned(), ..ClientTls::default() })?;
        let checks = join_all(found.iter().map(|member| member.check(tls.as_ref(), domain))).await;
        for (member, error) in
            found.iter().zip(&checks).filter_map(|(member, check)| Some((member, check.as_ref().err()?)))
        {
            warn!(
                "srv-server" = domain,
                endpoint = member.url(),
                error,
                "failed to validate discovered endpoints"
            );
        }
        let mut checks = checks.iter();
        found.retain(|_| checks.next().is_some_and(Result::is_ok));
        info!("srv-server" = domain, endpoints = ?urls(&found), "using validated discovered SRV endpoints");
        Ok(found)
    }
}

fn urls(found: &[Found]) -> Vec<String> {
    found.iter().map(Found::url).collect()
}
