//! Connects to hosts, and looks up SRV and PTR records, by Go's rules. `hickory-resolver` asks the servers for these records.
//!
//! This crate chooses the names and the servers, because hickory's `Resolver` has other rules: its errors do not name the
//! server, a silent server can use up the time of the next ones, and it calls each address in 127.0.0.0/8 `localhost`,
//! which would let a peer's certificate for `localhost` match all of them.

mod dial;
mod settings;
mod sockets;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use futures::future::BoxFuture;
use hickory_resolver::config::{NameServerConfig, ResolverOpts};
use hickory_resolver::net::xfer::FirstAnswer;
use hickory_resolver::net::{DnsError, DnsHandle, NetError};
use hickory_resolver::proto::op::{DnsRequestOptions, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig};
use tracing::debug;

pub use self::dial::{connect, connect_or};
use self::settings::Settings;
use self::sockets::Sockets;

/// The file with local names of addresses.
const HOSTS: &str = "/etc/hosts";
/// How often each server is asked before a lookup fails.
const ATTEMPTS: usize = 2;
/// The time limit for one answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Service {
    /// Clients use the services with the lowest priority first.
    pub priority: u16,
    /// The share of the clients, among the services with the same priority.
    pub weight: u16,
    /// The host, without a dot at its end.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// The services under a name, by priority. Like a host name, the name may lack a search domain of this system.
///
/// # Errors
/// When no server answers, or there is no such name.
pub fn services(name: &str) -> BoxFuture<'_, anyhow::Result<Vec<Service>>> {
    Box::pin(async move { services_at(&Settings::read()?, name).await })
}

/// The client ports of a cluster, from the records of a domain: those with TLS, and those without.
///
/// The records are those of the services `_etcd-client-ssl._tcp` and `_etcd-client._tcp`. With a service name, they are
/// those of `_etcd-client-ssl-NAME._tcp` and `_etcd-client-NAME._tcp`.
///
/// # Errors
/// When neither service has records.
pub async fn client_ports(domain: &str, service_name: &str) -> anyhow::Result<(Vec<Service>, Vec<Service>)> {
    let (secure, plain) =
        ["etcd-client-ssl", "etcd-client"].map(|kind| record(kind, service_name, domain)).into();
    match tokio::join!(services(&secure), services(&plain)) {
        (Err(secure), Err(plain)) => bail!("dns lookup errors: {secure:#} and {plain:#}"),
        (secure, plain) => Ok((secure.unwrap_or_default(), plain.unwrap_or_default())),
    }
}

/// The name of a service's SRV records.
fn record(service: &str, name: &str, domain: &str) -> String {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    format!("_{service}{suffix}._tcp.{domain}")
}

/// The names of an address, without a dot at the end: from /etc/hosts, or else from a DNS server.
///
/// # Errors
/// When no server answers, or the address has no name.
pub fn names(address: IpAddr) -> BoxFuture<'static, anyhow::Result<Vec<String>>> {
    Box::pin(async move {
        let own = names_in(&std::fs::read_to_string(HOSTS).unwrap_or_default(), address);
        if !own.is_empty() {
            return Ok(own);
        }
        names_at(&Settings::read()?, address).await
    })
}

/// The names of an address in a file like /etc/hosts. Unlike hickory's `Hosts`, it takes `::ffff:10.1.2.3` in the file for
/// `10.1.2.3`, as Go does.
fn names_in(hosts: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in hosts.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let its_address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
        if its_address.is_some_and(|its_address| its_address.to_canonical() == address.to_canonical()) {
            names.extend(words.map(|name| name.trim_end_matches('.').to_owned()));
        }
    }
    names
}

async fn names_at(settings: &Settings, address: IpAddr) -> anyhow::Result<Vec<String>> {
    let reversed = text(&Name::from(address.to_canonical()));
    look_up(&settings.servers, RecordType::PTR, &reversed, |data| match data {
        RData::PTR(name) => Some(text(name)),
        _ => None,
    })
    .await
}

async fn services_at(settings: &Settings, name: &str) -> anyhow::Result<Vec<Service>> {
    let mut services = Err(anyhow!("no such host"));
    for complete in settings.complete(name) {
        let found = look_up(&settings.servers, RecordType::SRV, &complete, service).await;
        // If all fail, the error for the name itself is reported.
        if found.is_ok() || complete == name {
            services = found;
        }
        if services.is_ok() {
            break;
        }
    }
    let mut services = services?;
    services.sort();
    Ok(services)
}

fn service(data: &RData) -> Option<Service> {
    let RData::SRV(srv) = data else { return None };
    Some(Service { priority: srv.priority, weight: srv.weight, host: text(&srv.target), port: srv.port })
}

/// A name without escapes, and without a dot at its end.
fn text(name: &Name) -> String {
    name.iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(".")
}

/// Asks the servers one after the other, until one answers. Returns the records that `select` accepts.
async fn look_up<T>(
    servers: &[SocketAddr],
    kind: RecordType,
    name: &str,
    select: fn(&RData) -> Option<T>,
) -> anyhow::Result<Vec<T>> {
    let labels = name.trim_end_matches('.').split('.').map(str::as_bytes);
    let Ok(absolute) = Name::from_labels(labels) else { bail!("{name:?} is no name") };
    let query = Query::query(absolute, kind);
    let mut last = anyhow!("no DNS server is configured");
    for server in servers.iter().cycle().take(servers.len() * ATTEMPTS) {
        match ask(*server, query.clone()).await {
            Ok(records) => {
                let found: Vec<T> = records.iter().filter_map(select).collect();
                ensure!(!found.is_empty(), "lookup {name} on {server}: no such host");
                return Ok(found);
            }
            Err(error) => {
                debug!(%server, name, %error, "DNS lookup failed");
                last = error.context(format!("lookup {name} on {server}"));
            }
        }
    }
    Err(last)
}

/// The records in the answer of one server: by UDP, and by TCP if the answer is too long. None if there is no such name.
async fn ask(server: SocketAddr, query: Query) -> anyhow::Result<Vec<RData>> {
    let mut config = NameServerConfig::udp_and_tcp(server.ip());
    config.connections.iter_mut().for_each(|connection| connection.port = server.port());
    let mut options = ResolverOpts::default();
    options.timeout = TIMEOUT;
    options.os_port_selection = true;
    let context = Arc::new(PoolContext::new(options, TlsConfig::new()?));
    let pool = NameServerPool::from_config([config], context, Sockets::default());
    let mut request = DnsRequestOptions::default();
    request.use_edns = false;
    let code = match pool.lookup(query, request).first_answer().await {
        Ok(answer) if answer.response_code == ResponseCode::NoError => {
            return Ok(answer.into_message().answers.into_iter().map(|record| record.data).collect());
        }
        Ok(answer) => answer.response_code,
        Err(NetError::Dns(DnsError::ResponseCode(code))) => code,
        Err(error) if error.is_no_records_found() => return Ok(Vec::new()),
        Err(NetError::Timeout) => bail!(io::Error::from(io::ErrorKind::TimedOut)),
        Err(NetError::Io(error)) => bail!(error),
        Err(error) => bail!("{error}"),
    };
    ensure!(code == ResponseCode::NXDomain, "the server answers with error {}", u16::from(code));
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::op::Message;
    use hickory_resolver::proto::rr::Record;
    use hickory_resolver::proto::rr::rdata::{PTR, SRV};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, UdpSocket};

    use super::*;

    const NAME: &str = "_etcd-server._tcp.example.com";

    /// Two SRV records for `NAME`. A PTR record has the name in the question. No other name exists.
    fn answer(question: &[u8]) -> Message {
        let mut message = Message::from_vec(question).unwrap().into_response();
        let name = message.queries[0].name().clone();
        let srv =
            |priority, port, host| RData::SRV(SRV::new(priority, 5, port, Name::from_ascii(host).unwrap()));
        let records = match message.queries[0].query_type() {
            RecordType::PTR => vec![RData::PTR(PTR(name.clone()))],
            _ if text(&name) == NAME => {
                vec![srv(10, 2380, "m2.example.com."), srv(0, 2381, "M1.example.com.")]
            }
            _ => return failure(question, ResponseCode::NXDomain),
        };
        message.add_answers(records.into_iter().map(|data| Record::from_rdata(name.clone(), 60, data)));
        message
    }

    fn failure(question: &[u8], code: ResponseCode) -> Message {
        let mut message = Message::from_vec(question).unwrap().into_response();
        message.metadata.response_code = code;
        message
    }

    /// Starts a server that answers by UDP until the test ends.
    async fn serve(answer: fn(&[u8]) -> Message) -> SocketAddr {
        serve_cut(answer, 0).await
    }

    /// Like `serve`, but each answer lacks its last bytes.
    async fn serve_cut(answer: fn(&[u8]) -> Message, lacking: usize) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut bytes = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut bytes).await {
                let whole = answer(&bytes[..length]).to_vec().unwrap();
                socket.send_to(&whole[..whole.len() - lacking], from).await.unwrap();
            }
        });
        address
    }

    fn settings(servers: &[SocketAddr]) -> Settings {
        Settings { servers: servers.to_vec(), search: vec!["example.com".to_owned()], ndots: 1 }
    }

    async fn error(server: SocketAddr, name: &str) -> String {
        format!("{:#}", services_at(&settings(&[server]), name).await.unwrap_err())
    }

    #[tokio::test]
    async fn services_are_found_in_the_search_domains_and_sorted_by_priority() {
        let settings = settings(&[serve(answer).await]);
        let service =
            |priority, host: &str, port| Service { priority, weight: 5, host: host.to_owned(), port };
        for name in [NAME, "_etcd-server._tcp"] {
            assert_eq!(
                services_at(&settings, name).await.unwrap(),
                [service(0, "M1.example.com", 2381), service(10, "m2.example.com", 2380)]
            );
        }
    }

    #[tokio::test]
    async fn after_a_truncated_answer_the_question_is_repeated_by_tcp() {
        // Another process may have the TCP port with the same number.
        let listener = loop {
            let truncated = |question: &[u8]| {
                let mut message = answer(question);
                message.metadata.truncation = true;
                message
            };
            let server = serve_cut(truncated, 3).await;
            if let Ok(listener) = TcpListener::bind(server).await {
                break listener;
            }
        };
        let settings = settings(&[listener.local_addr().unwrap()]);
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut question = vec![0; usize::from(stream.read_u16().await.unwrap())];
            stream.read_exact(&mut question).await.unwrap();
            let whole = answer(&question).to_vec().unwrap();
            stream.write_u16(u16::try_from(whole.len()).unwrap()).await.unwrap();
            stream.write_all(&whole).await.unwrap();
        });
        assert_eq!(services_at(&settings, NAME).await.unwrap().len(), 2);
    }

    #[tokio::test]
    async fn a_malformed_additional_record_is_ignored() {
        let with_additional = |question: &[u8]| {
            let mut message = answer(question);
            message.add_additional(message.answers[0].clone());
            message
        };
        let settings = settings(&[serve_cut(with_additional, 3).await]);
        assert_eq!(services_at(&settings, NAME).await.unwrap().len(), 2);
    }

    #[tokio::test]
    async fn errors_name_the_server_and_the_reason() {
        let server = serve(answer).await;
        assert_eq!(error(server, "a.b").await, format!("lookup a.b on {server}: no such host"));
        assert_eq!(error(server, "a..b").await, r#""a..b" is no name"#);
        let server = serve(|question| failure(question, ResponseCode::NoError)).await;
        assert_eq!(error(server, "a.b").await, format!("lookup a.b on {server}: no such host"));
        let server = serve(|question| failure(question, ResponseCode::ServFail)).await;
        assert_eq!(
            error(server, "a.b").await,
            format!("lookup a.b on {server}: the server answers with error 2")
        );
    }

    #[tokio::test]
    async fn a_closed_port_is_noticed_without_waiting() {
        // The socket keeps the port, but refuses all senders except itself.
        let closed = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let server = closed.local_addr().unwrap();
        closed.connect(server).await.unwrap();
        let refused = format!("lookup a.b on {server}: Connection refused (os error 111)");
        assert_eq!(error(server, "a.b").await, refused);
    }

    #[tokio::test]
    async fn the_next_server_is_asked_after_silence_or_a_refusal() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let refusing = serve(|question| failure(question, ResponseCode::Refused)).await;
        let settings = settings(&[silent.local_addr().unwrap(), refusing, serve(answer).await]);
        assert_eq!(services_at(&settings, NAME).await.unwrap().len(), 2);
    }

    #[test]
    fn a_service_name_is_a_part_of_the_record() {
        assert_eq!(record("etcd-client-ssl", "", "a.example"), "_etcd-client-ssl._tcp.a.example");
        assert_eq!(record("etcd-client", "blue", "a.example"), "_etcd-client-blue._tcp.a.example");
    }

    /// A peer with a wildcard certificate was refused when only /etc/hosts had its name.
    #[test]
    fn names_are_found_in_etc_hosts() {
        let hosts = "127.0.0.1 localhost\n10.1.2.3\tetcd-1.etcd.test etcd-1 # 10.1.2.4 other\n\n10.1.2.3 third.\n::1 localhost\n";
        let names = |address: &str| names_in(hosts, address.parse().unwrap());
        assert_eq!(names("10.1.2.3"), ["etcd-1.etcd.test", "etcd-1", "third"]);
        assert_eq!(names("::ffff:10.1.2.3").len(), 3);
        assert!(names("10.1.2.4").is_empty());
    }

    #[tokio::test]
    async fn the_server_is_asked_for_the_reversed_address() {
        let settings = settings(&[serve(answer).await]);
        for (address, name) in [
            ("10.1.2.3", "3.2.1.10.in-addr.arpa"),
            ("::ffff:10.1.2.3", "3.2.1.10.in-addr.arpa"),
            ("127.0.0.2", "2.0.0.127.in-addr.arpa"),
            ("2001:db8::1", &format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23))),
        ] {
            assert_eq!(names_at(&settings, address.parse().unwrap()).await.unwrap(), [name]);
        }
    }
}
