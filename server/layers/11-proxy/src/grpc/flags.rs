//! The flags of `etcd grpc-proxy start`, and the settings that follow from them.

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use client::serve::Transport;
use config::TlsVersion;
use config::value::{Strings, Value};
use net::dial::client_ports::Settings;
use net::tls::{self, Ciphers, ClientTls, ProxyTls};
use tracing::warn;

use super::super::discovery::DiscoveryFlags;

/// The largest request to a member if `--max-send-bytes` is 0 or negative, as in etcd's client.
const SEND_BYTES: usize = 2 << 20;

/// The flags.
#[derive(Debug, clap::Args)]
pub struct Flags {
    #[arg(long, value_name = "string", default_value = "127.0.0.1:23790")]
    #[arg(help = "address to listen on (default \"127.0.0.1:23790\")")]
    pub listen_addr: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "URL of a further port that serves only health and metrics")]
    pub metrics_addr: String,
    #[arg(long, value_name = "strings", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    #[arg(help = "endpoints of the members, separated by commas (default [127.0.0.1:2379])")]
    pub endpoints: Vec<String>,
    #[arg(long, value_name = "duration", default_value = "0", value_parser = gotext::parse_duration)]
    #[arg(help = "interval at which the endpoints are updated from the list of members (default 0: never)")]
    pub endpoints_auto_sync_interval: Duration,
    #[command(flatten)]
    pub discovery: DiscoveryFlags,

    #[arg(long, value_name = "string", default_value = "127.0.0.1:23790")]
    #[arg(
        help = "address of this proxy for clients; empty: they see the members (default \"127.0.0.1:23790\")"
    )]
    pub advertise_client_url: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "prefix of the keys under which the proxies of this cluster register their addresses")]
    pub resolver_prefix: String,
    #[arg(long, value_name = "int", default_value = "0", value_parser = gotext::parse_int)]
    #[arg(help = "time to live of the registration, in seconds")]
    pub resolver_ttl: i64,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "prefix that the proxy adds to all keys of its clients")]
    pub namespace: String,
    #[arg(long, value_name = "string", default_value = "default.proxy")]
    #[arg(help = "directory for the certificate of --auto-tls (default \"default.proxy\")")]
    data_dir: String,

    #[arg(long, value_name = "int", default_value = "1572864", value_parser = gotext::parse_int)]
    #[arg(help = "size limit of a request in bytes (default 1572864)")]
    max_send_bytes: i64,
    #[arg(long, value_name = "int", default_value = "2147483647", value_parser = gotext::parse_int)]
    #[arg(help = "size limit of a response in bytes (default 2147483647)")]
    max_recv_bytes: i64,
    #[arg(long, value_name = "uint32", default_value = "4294967295", value_parser = parse_uint32)]
    #[arg(help = "maximum number of open streams on one client connection (default 4294967295)")]
    max_concurrent_streams: u32,
    #[arg(long, value_name = "duration", default_value = "5s", value_parser = gotext::parse_duration)]
    #[arg(help = "minimum interval between two pings of a client (default 5s)")]
    grpc_keepalive_min_time: Duration,
    #[arg(long, value_name = "duration", default_value = "2h", value_parser = gotext::parse_duration)]
    #[arg(help = "time after which the proxy pings a silent client (default 2h0m0s)")]
    grpc_keepalive_interval: Duration,
    #[arg(long, value_name = "duration", default_value = "20s", value_parser = gotext::parse_duration)]
    #[arg(
        help = "time without a response to such a ping after which the connection is closed (default 20s)"
    )]
    grpc_keepalive_timeout: Duration,
    #[arg(long, value_name = "duration", default_value = "0", value_parser = gotext::parse_duration)]
    #[arg(help = "interval between pings to the members, at least 10s (default 0: 30s)")]
    pub dial_keepalive_time: Duration,
    #[arg(long, value_name = "duration", default_value = "20s", value_parser = gotext::parse_duration)]
    #[arg(help = "time without a response after which a connection to a member is closed (default 20s)")]
    pub dial_keepalive_timeout: Duration,
    #[arg(long, help = "ping the members also while no request is open")]
    pub permit_without_stream: bool,

    #[arg(
        long,
        value_name = "string",
        default_value = "",
        help = "client certificate file, for the members"
    )]
    cert: String,
    #[arg(long, value_name = "string", default_value = "", help = "key file of the client certificate")]
    key: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "file of trusted CA certificates for the members")]
    pub cacert: String,
    #[arg(long, help = "accept any certificate of a member (insecure, only for tests)")]
    insecure_skip_tls_verify: bool,

    #[arg(long, value_name = "string", default_value = "", help = "certificate file of the proxy's ports")]
    cert_file: String,
    #[arg(long, value_name = "string", default_value = "", help = "key file of the proxy's ports")]
    key_file: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "file of trusted CA certificates for clients, which then need a certificate")]
    trusted_ca_file: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "file of a revocation list for the certificates of clients")]
    client_crl_file: String,
    #[arg(long, value_name = "strings", default_value = "")]
    #[arg(help = "allowed cipher suites for clients, separated by commas (default: all secure ones)")]
    listen_cipher_suites: String,
    #[arg(long, help = "create a self-signed certificate for the proxy's ports")]
    auto_tls: bool,
    #[arg(long, value_name = "uint", default_value = "1", value_parser = gotext::parse_uint)]
    #[arg(help = "validity of the self-signed certificate in years (default 1)")]
    self_signed_cert_validity: u64,
    #[arg(long, value_name = "string", default_value = "TLS1.2")]
    #[arg(help = "minimum TLS version for clients: TLS1.2 or TLS1.3 (default \"TLS1.2\")")]
    tls_min_version: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "maximum TLS version for clients: TLS1.2 or TLS1.3 (default: the newest)")]
    tls_max_version: String,

    #[arg(long, help = "write debug lines to the log")]
    pub debug: bool,
    #[arg(
        long,
        help = "answer serializable reads like linearizable ones, so that no read returns older data than the last"
    )]
    pub experimental_serializable_ordering: bool,
    #[arg(long, help = "no effect: this release has no profiles of Go's runtime")]
    enable_pprof: bool,
    #[arg(
        long,
        value_name = "string",
        default_value = "",
        help = "refused: this release has no cache for reads"
    )]
    experimental_leasing_prefix: String,
    #[arg(long, help = "no effect: this release does not log the content of requests")]
    experimental_enable_grpc_logging: bool,
    #[arg(hide = true)]
    _words: Vec<OsString>,
}

/// `strconv.ParseUint(text, 0, 32)`.
fn parse_uint32(text: &str) -> Result<u32, String> {
    let number = gotext::parse_uint(text)?;
    u32::try_from(number).map_err(|_| format!("strconv.ParseUint: parsing {text:?}: value out of range"))
}

impl Flags {
    /// Checks the flags that depend on each other.
    ///
    /// # Errors
    /// etcd's text for the first wrong flag, or the reason why this release refuses a flag.
    pub fn check(&self) -> Result<(), String> {
        let prefix = &self.resolver_prefix;
        let ttl = self.resolver_ttl;
        if !prefix.is_empty() && ttl < 1 {
            return Err(format!("invalid resolver-ttl {ttl}"));
        }
        if prefix.is_empty() && ttl > 0 {
            return Err(format!("invalid resolver-prefix {prefix:?}"));
        }
        if !prefix.is_empty() && self.advertise_client_url.is_empty() {
            return Err(format!("invalid advertise-client-url {:?}", self.advertise_client_url));
        }
        if self.auto_tls && self.self_signed_cert_validity == 0 {
            return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
        }
        for (name, version) in
            [("tls-min-version", &self.tls_min_version), ("tls-max-version", &self.tls_max_version)]
        {
            TlsVersion::parse(version).map_err(|reason| format!("{name} is invalid: {reason}"))?;
        }
        if !self.experimental_leasing_prefix.is_empty() {
            let reason = "its writes would leave old values in the caches of etcd's proxies; remove the flag from all proxies";
            return Err(format!("--experimental-leasing-prefix is not supported by this release: {reason}"));
        }
        if self.enable_pprof {
            warn!("--enable-pprof has no effect: there is no Go runtime to profile; use perf");
        }
        if self.experimental_enable_grpc_logging {
            warn!(
                "--experimental-enable-grpc-logging has no effect: --audit-log of the members logs who sent a request"
            );
        }
        Ok(())
    }

    /// Whether clients must use TLS.
    pub fn uses_tls(&self) -> bool {
        self.auto_tls
            || [&self.cert_file, &self.key_file, &self.trusted_ca_file].iter().any(|file| !file.is_empty())
    }

    /// The largest request to a member, and the largest response, in bytes.
    pub fn limits(&self) -> (usize, usize) {
        let limit =
            |given: i64, default| usize::try_from(given).ok().filter(|bytes| *bytes > 0).unwrap_or(default);
        (limit(self.max_send_bytes, SEND_BYTES), limit(self.max_recv_bytes, i32::MAX as usize))
    }

    /// The certificates of the proxy's ports. `None`: clients use no TLS.
    ///
    /// # Errors
    /// When the certificate or its key is missing.
    pub fn port_tls(&self) -> Result<Option<ProxyTls>, String> {
        if !self.uses_tls() {
            return Ok(None);
        }
        let (certificate, key) = match (self.cert_file.as_str(), self.key_file.as_str()) {
            ("", "") if self.trusted_ca_file.is_empty() => self.self_signed()?,
            ("", "") => return Err("--trusted-ca-file needs --cert-file and --key-file".to_owned()),
            (certificate, key) if certificate.is_empty() || key.is_empty() => {
                return Err(format!(
                    "KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"
                ));
            }
            (certificate, key) => (certificate.to_owned(), key.to_owned()),
        };
        Ok(Some(ProxyTls {
            certificate,
            key,
            ca: self.trusted_ca_file.clone(),
            crl: self.client_crl_file.clone(),
        }))
    }

    /// The paths of the certificate and the key of `--auto-tls`.
    fn self_signed(&self) -> Result<(String, String), String> {
        let host = gotext::split_host_port(&self.listen_addr).map_or("", |(host, _)| host);
        let hosts: &[&str] = if host.is_empty() { &[] } else { &[host] };
        let dir = Path::new(&self.data_dir).join("fixtures").join("proxy");
        let files = tls::self_signed(&dir, hosts, self.self_signed_cert_validity);
        let (certificate, key) = files.map_err(|error| format!("{error:#}"))?;
        Ok((certificate.display().to_string(), key.display().to_string()))
    }

    /// The TLS versions and cipher suites of the proxy's ports.
    ///
    /// # Errors
    /// When a cipher suite is unknown, or the flags contradict each other.
    pub fn ciphers(&self) -> Result<Ciphers, String> {
        let Strings(suites) = Strings::parse(&self.listen_cipher_suites)?;
        let (least, most) = TlsVersion::limits(&self.tls_min_version, &self.tls_max_version, &suites)?;
        trust::cipher_suites(&suites)?;
        Ok(Ciphers { versions: least..=most, suites })
    }

    /// The limits for the connections of clients.
    pub fn transport(&self) -> Transport {
        Transport::of_flags(
            self.max_concurrent_streams,
            self.grpc_keepalive_min_time,
            self.grpc_keepalive_interval,
            self.grpc_keepalive_timeout,
        )
    }

    /// The settings of the connections to the members.
    ///
    /// # Errors
    /// When the certificate is wrong.
    pub fn to_members(&self) -> Result<Settings, String> {
        if !self.cert.is_empty() && !self.key.is_empty() {
            self.check_client_certificate()?;
        }
        Ok(Settings::new(ClientTls {
            certificate: self.cert.clone(),
            key: self.key.clone(),
            ca: self.cacert.clone(),
            skips_verification: self.insecure_skip_tls_verify,
            is_required: false,
        }))
    }

    /// The settings of the connections from the proxy to its own port, for `/proxy/health`.
    pub fn to_itself(&self, port: Option<ProxyTls>) -> Settings {
        let tls = port.map(|ProxyTls { certificate, key, ca, .. }| ClientTls {
            certificate,
            key,
            ca,
            skips_verification: self.cert_file.is_empty(),
            is_required: true,
        });
        Settings::new(tls.unwrap_or_default())
    }

    /// Refuses a certificate with a common name. The members could take all clients of the proxy for the user with this
    /// name.
    fn check_client_certificate(&self) -> Result<(), String> {
        let loaded =
            tls::load(Path::new(&self.cert), Path::new(&self.key)).map_err(|error| format!("{error:#}"))?;
        let leaf = loaded.cert.first().and_then(|leaf| trust::Certificate::read(leaf).ok());
        match leaf.as_ref().and_then(|leaf| leaf.common_name()).filter(|name| !name.is_empty()) {
            Some(name) => Err(format!("cert has non empty Common Name ({name}): {}", self.cert)),
            None => Ok(()),
        }
    }
}
