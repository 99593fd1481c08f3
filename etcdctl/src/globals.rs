//! The global flags, and the environment variables that can replace them.
//!
//! A flag together with its variable is an error, so that the user notices that one has no effect. An unknown
//! `ETCDCTL_` variable, such as `ETCDCTL_API`, causes only a warning.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};

use crate::discovery;
use crate::failure::{Failure, exit};
use crate::log;
use crate::output::{Format, Printer, eprint_line};
use crate::prompt::ask_password;

/// The endpoint if the user names none.
pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// The global flags as given by the user. `None`: the flag is missing.
#[derive(Args, Clone, Debug, Default)]
pub struct Globals {
    #[arg(long, global = true, value_name = "strings", value_delimiter = ',')]
    #[arg(help = "addresses of the members, separated by commas (default [127.0.0.1:2379])")]
    pub endpoints: Option<Vec<String>>,
    #[arg(short = 'w', long, global = true, value_name = "string")]
    #[arg(help = "output format: fields, json, protobuf, simple or table (default \"simple\")")]
    pub write_out: Option<String>,
    #[arg(long, global = true, value_name = "bool", value_parser = gotext::parse_bool)]
    #[arg(help = "show byte strings and ids in hexadecimal")]
    pub hex: Option<bool>,
    #[arg(long, global = true, value_name = "bool", value_parser = gotext::parse_bool)]
    #[arg(help = "print the settings to stderr")]
    pub debug: Option<bool>,
    #[arg(long, global = true, value_name = "duration", value_parser = gotext::parse_duration)]
    #[arg(help = "timeout for the authentication when connecting (default 2s)")]
    pub dial_timeout: Option<Duration>,
    #[arg(long, global = true, value_name = "duration", value_parser = gotext::parse_duration)]
    #[arg(help = "timeout for a short command, including the connection (default 5s)")]
    pub command_timeout: Option<Duration>,
    #[arg(long, global = true, value_name = "duration", value_parser = gotext::parse_duration)]
    #[arg(help = "interval between keepalive pings (default 2s, but values below 10s count as 10s)")]
    pub keepalive_time: Option<Duration>,
    #[arg(long, global = true, value_name = "duration", value_parser = gotext::parse_duration)]
    #[arg(help = "timeout for the response to a keepalive ping (default 6s)")]
    pub keepalive_timeout: Option<Duration>,
    #[arg(long, global = true, value_name = "int", value_parser = gotext::parse_int)]
    #[arg(help = "size limit of a request in bytes (0 means 2 MiB)")]
    pub max_request_bytes: Option<i64>,
    #[arg(long, global = true, value_name = "int", value_parser = gotext::parse_int)]
    #[arg(help = "size limit of a response in bytes (0 means 2 GiB - 1)")]
    pub max_recv_bytes: Option<i64>,
    #[arg(long, global = true, value_name = "bool", value_parser = gotext::parse_bool)]
    #[arg(help = "do not use TLS for endpoints without a scheme (default true)")]
    pub insecure_transport: Option<bool>,
    #[arg(long, global = true, value_name = "bool", value_parser = gotext::parse_bool)]
    #[arg(help = "also use endpoints from SRV records without TLS (default true)")]
    pub insecure_discovery: Option<bool>,
    #[arg(long, global = true, value_name = "bool", value_parser = gotext::parse_bool)]
    #[arg(help = "accept any server certificate (insecure, only for tests)")]
    pub insecure_skip_tls_verify: Option<bool>,
    #[arg(long, global = true, value_name = "string", value_parser = path(), help = "client certificate file")]
    pub cert: Option<PathBuf>,
    #[arg(long, global = true, value_name = "string", value_parser = path(), help = "key file of the client certificate")]
    pub key: Option<PathBuf>,
    #[arg(long, global = true, value_name = "string", value_parser = path(), help = "file of trusted CA certificates for servers")]
    pub cacert: Option<PathBuf>,
    #[arg(long, global = true, value_name = "string")]
    #[arg(help = "JWT to authenticate with, instead of --user and --password")]
    pub auth_jwt_token: Option<String>,
    #[arg(long, global = true, value_name = "string")]
    #[arg(help = "user for the authentication, name[:password]; asks for a missing password")]
    pub user: Option<String>,
    #[arg(long, global = true, value_name = "string", help = "password of the user named by --user")]
    pub password: Option<String>,
    #[arg(short = 'd', long, global = true, value_name = "string")]
    #[arg(help = "domain whose SRV records list the endpoints")]
    pub discovery_srv: Option<String>,
    #[arg(long, global = true, value_name = "string", help = "service name in those SRV records")]
    pub discovery_srv_name: Option<String>,
    #[arg(short = 'h', long, global = true, value_name = "bool", value_parser = gotext::parse_bool, hide = true)]
    #[arg(help = "help for the command")]
    pub help: Option<bool>,
}

/// A path that may be empty: [`Globals::into_settings`] reports an empty path with etcd's error.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// The settings of a command, from flags, environment variables and defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The endpoints as given by the user, without spaces around them.
    pub endpoints: Vec<String>,
    /// Prints the replies.
    pub printer: Printer,
    /// The timeout for the authentication when the client connects. Zero means no timeout.
    pub dial_timeout: Duration,
    /// The timeout for a short command.
    pub command_timeout: Duration,
    /// Whether the user gave a command timeout. Without one, long commands have no timeout.
    pub command_timeout_given: bool,
    /// The interval between keepalive pings.
    pub keepalive_time: Duration,
    /// The timeout for the response to a ping.
    pub keepalive_timeout: Duration,
    /// The size limit of a request.
    pub request_bytes_max: usize,
    /// The size limit of a response.
    pub response_bytes_max: usize,
    /// Whether endpoints without a scheme are used without TLS, unless another flag needs TLS.
    pub insecure_transport: bool,
    /// Whether any server certificate is accepted.
    pub skip_verify: bool,
    /// The file of the client certificate.
    pub cert: Option<PathBuf>,
    /// The key file of the client certificate.
    pub key: Option<PathBuf>,
    /// The file of the trusted CA certificates.
    pub cacert: Option<PathBuf>,
    /// The name that the server certificates must contain, if it is not the host name of the endpoint.
    pub server_name: Option<String>,
    /// The credentials.
    pub auth: Auth,
}

/// The credentials of a client.
#[derive(Clone, Debug)]
pub enum Auth {
    /// None, or a client certificate.
    None,
    /// A token that was created elsewhere.
    Token(String),
    /// A user name and a password.
    Password { user: String, password: String },
}

impl Globals {
    /// Adds the environment variables to the flags, checks everything and fills in the defaults. `known` lists further
    /// variables that the command reads itself.
    pub fn into_settings(mut self, known: &[&str]) -> Result<Settings, Failure> {
        self.add_environment(known)?;
        if self.debug.unwrap_or(false) {
            self.print(known);
        }
        let domain = self.discovery_srv.take().filter(|domain| !domain.is_empty());
        let insecure = self.insecure_discovery.unwrap_or(true);
        let service = self.discovery_srv_name.as_deref().unwrap_or("");
        let discovered = match &domain {
            Some(domain) => discovery::endpoints(domain, service, insecure)?,
            None => Vec::new(),
        };
        for (name, file) in [("cert", &self.cert), ("key", &self.key), ("cacert", &self.cacert)] {
            if file.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
                return Err(Failure::args(format!("empty string is passed to --{name} option")));
            }
        }
        let auth = match self.auth_jwt_token.as_deref().filter(|token| !token.is_empty()) {
            Some(token) => Auth::Token(token.to_owned()),
            None => {
                let user = self.user.as_deref();
                let password = self.password.as_deref();
                credentials(user.unwrap_or(""), password.unwrap_or(""), "Password: ")?
            }
        };
        let format = Format::parse(self.write_out.as_deref().unwrap_or("simple"))?;
        let sent = self.max_request_bytes.unwrap_or(0);
        let received = self.max_recv_bytes.unwrap_or(0);
        if received > 0 && sent > received {
            let text = "gRPC message recv limit";
            return Err(Failure::new(
                exit::BAD_CONNECTION,
                format!("{text} ({received} bytes) must be greater than send limit ({sent} bytes)"),
            ));
        }
        let limit =
            |given: i64, default: usize| usize::try_from(given).ok().filter(|n| *n > 0).unwrap_or(default);
        let mut endpoints = discovered;
        if endpoints.is_empty() {
            endpoints = self.endpoints.unwrap_or_else(|| vec![DEFAULT_ENDPOINT.into()]);
        }
        if endpoints == [""] {
            endpoints.clear();
        }
        Ok(Settings {
            endpoints: endpoints.iter().map(|endpoint| endpoint.trim().to_owned()).collect(),
            printer: Printer { format, hex: self.hex.unwrap_or(false), value_only: false },
            dial_timeout: self.dial_timeout.unwrap_or(Duration::from_secs(2)),
            command_timeout_given: self.command_timeout.is_some(),
            command_timeout: self.command_timeout.unwrap_or(Duration::from_secs(5)),
            keepalive_time: self.keepalive_time.unwrap_or(Duration::from_secs(2)),
            keepalive_timeout: self.keepalive_timeout.unwrap_or(Duration::from_secs(6)),
            request_bytes_max: limit(sent, 2 << 20),
            response_bytes_max: limit(received, i32::MAX as usize),
            insecure_transport: self.insecure_transport.unwrap_or(true),
            skip_verify: self.insecure_skip_tls_verify.unwrap_or(false),
            cert: self.cert,
            key: self.key,
            cacert: self.cacert,
            server_name: domain.filter(|_| !insecure),
            auth,
        })
    }

    /// The names and values of the given flags that another command needs to reach the same cluster. They contain no
    /// password and no token.
    pub fn connection_flags(&self) -> Vec<(&'static str, String)> {
        let file = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let switch = |on: Option<bool>| on.map(|on| on.to_string());
        // With a password of its own, a name may contain a colon.
        let has_password = self.password.is_some() || std::env::var_os(variable("password")).is_some();
        let user = self.user.as_deref().map(|user| match user.split_once(':') {
            Some((name, _)) if !has_password => name.to_owned(),
            _ => user.to_owned(),
        });
        let flags = [
            ("endpoints", self.endpoints.as_ref().map(|endpoints| endpoints.join(","))),
            ("discovery-srv", self.discovery_srv.clone()),
            ("discovery-srv-name", self.discovery_srv_name.clone()),
            ("insecure-discovery", switch(self.insecure_discovery)),
            ("insecure-transport", switch(self.insecure_transport)),
            ("insecure-skip-tls-verify", switch(self.insecure_skip_tls_verify)),
            ("cacert", file(&self.cacert)),
            ("cert", file(&self.cert)),
            ("key", file(&self.key)),
            ("user", user),
        ];
        flags.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// The value of `--write-out`, for commands that do not connect to a cluster. `known` lists further variables that
    /// the command reads itself.
    pub fn write_out(mut self, known: &[&str]) -> Result<Option<String>, Failure> {
        self.add_environment(known)?;
        Ok(self.write_out)
    }

    /// The printer, for commands that print replies but do not connect to a cluster.
    pub fn printer(mut self) -> Result<Printer, Failure> {
        self.add_environment(&[])?;
        let format = Format::parse(self.write_out.as_deref().unwrap_or("simple"))?;
        Ok(Printer { format, hex: self.hex.unwrap_or(false), value_only: false })
    }

    fn add_environment(&mut self, known: &[&str]) -> Result<(), Failure> {
        let mut environment: HashMap<String, String> = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().map(|name| (name, value)))
            .filter(|(name, _)| name.starts_with("ETCDCTL_"))
            .map(|(name, value)| (name, value.to_string_lossy().into_owned()))
            .collect();
        let mut conflict = None;
        for (flag, given, set) in self.slots() {
            let name = variable(flag);
            match (given, environment.get(&name)) {
                (true, Some(_)) => conflict = Some(name.clone()),
                // An invalid value has no effect: the default stays, as in etcd.
                (false, Some(value)) if !value.is_empty() => set.set(value),
                _ => continue,
            }
            environment.remove(&name);
        }
        let unknown = environment.iter().filter(|(name, _)| !known.contains(&name.as_str()));
        for (name, value) in unknown {
            let variable = format!("{name}={value}");
            log::warn("unrecognized environment variable", &[("environment-variable", &variable)]);
        }
        if let Some(name) = conflict {
            let message = "conflicting environment variable is shadowed by corresponding command-line flag \
                           (either unset environment variable or disable flag))";
            log::fatal(message, "environment-variable", name);
            return Err(Failure::silent(exit::ERROR));
        }
        Ok(())
    }

    /// All flags that can be set by a variable: the name, whether the user gave the flag, and access to its value.
    fn slots(&mut self) -> Vec<(&'static str, bool, &mut dyn Slot)> {
        fn slot<'a, T>(name: &'static str, field: &'a mut Option<T>) -> (&'static str, bool, &'a mut dyn Slot)
        where
            Option<T>: Slot,
        {
            (name, field.is_some(), field)
        }
        vec![
            slot("auth-jwt-token", &mut self.auth_jwt_token),
            slot("cacert", &mut self.cacert),
            slot("cert", &mut self.cert),
            slot("command-timeout", &mut self.command_timeout),
            slot("debug", &mut self.debug),
            slot("dial-timeout", &mut self.dial_timeout),
            slot("discovery-srv", &mut self.discovery_srv),
            slot("discovery-srv-name", &mut self.discovery_srv_name),
            slot("endpoints", &mut self.endpoints),
            slot("hex", &mut self.hex),
            slot("insecure-discovery", &mut self.insecure_discovery),
            slot("insecure-skip-tls-verify", &mut self.insecure_skip_tls_verify),
            slot("insecure-transport", &mut self.insecure_transport),
            slot("keepalive-time", &mut self.keepalive_time),
            slot("keepalive-timeout", &mut self.keepalive_timeout),
            slot("key", &mut self.key),
            slot("max-recv-bytes", &mut self.max_recv_bytes),
            slot("max-request-bytes", &mut self.max_request_bytes),
            slot("password", &mut self.password),
            slot("user", &mut self.user),
            slot("write-out", &mut self.write_out),
        ]
    }

    /// `--debug`: prints the settings to stderr, and the names of the variables that the command reads itself.
    fn print(&mut self, known: &[&str]) {
        let defaults: HashMap<&str, &str> = [
            ("command-timeout", "5s"),
            ("debug", "false"),
            ("dial-timeout", "2s"),
            ("endpoints", "[127.0.0.1:2379]"),
            ("hex", "false"),
            ("insecure-discovery", "true"),
            ("insecure-skip-tls-verify", "false"),
            ("insecure-transport", "true"),
            ("keepalive-time", "2s"),
            ("keepalive-timeout", "6s"),
            ("max-recv-bytes", "0"),
            ("max-request-bytes", "0"),
            ("write-out", "simple"),
        ]
        .into();
        let mut lines: Vec<String> = known.iter().map(|name| format!("{name}=")).collect();
        for (flag, given, slot) in self.slots() {
            let value =
                if given { slot.show() } else { defaults.get(flag).copied().unwrap_or("").to_owned() };
            lines.push(format!("{}={value}", variable(flag)));
        }
        lines.sort();
        eprint_line(lines.join("\n"));
    }
}

/// The credentials for a user that was given as `name[:password]`. Asks for a missing password. If the name or the
/// password is empty, the client does not authenticate.
pub fn credentials(user: &str, password: &str, prompt: &str) -> Result<Auth, Failure> {
    if user.is_empty() {
        return Ok(Auth::None);
    }
    let (user, password) = match user.split_once(':') {
        _ if !password.is_empty() => (user, password.to_owned()),
        Some((user, password)) => (user, password.to_owned()),
        None => (user, ask_password(prompt)?),
    };
    if user.is_empty() || password.is_empty() {
        return Ok(Auth::None);
    }
    Ok(Auth::Password { user: user.to_owned(), password })
}

fn variable(flag: &str) -> String {
    format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))
}

/// The value of a flag that a variable can set and `--debug` prints.
trait Slot {
    fn set(&mut self, text: &str);
    fn show(&self) -> String;
}

impl Slot for Option<String> {
    fn set(&mut self, text: &str) {
        *self = Some(text.to_owned());
    }
    fn show(&self) -> String {
        self.clone().unwrap_or_default()
    }
}

impl Slot for Option<PathBuf> {
    fn set(&mut self, text: &str) {
        *self = Some(text.into());
    }
    fn show(&self) -> String {
        self.as_ref().map(|path| path.display().to_string()).unwrap_or_default()
    }
}

impl Slot for Option<Vec<String>> {
    fn set(&mut self, text: &str) {
        *self = Some(text.split(',').map(str::to_owned).collect());
    }
    fn show(&self) -> String {
        format!("[{}]", self.clone().unwrap_or_default().join(","))
    }
}

impl Slot for Option<bool> {
    fn set(&mut self, text: &str) {
        *self = gotext::parse_bool(text).ok();
    }
    fn show(&self) -> String {
        self.unwrap_or_default().to_string()
    }
}

impl Slot for Option<i64> {
    fn set(&mut self, text: &str) {
        *self = gotext::parse_int(text).ok();
    }
    fn show(&self) -> String {
        self.unwrap_or_default().to_string()
    }
}

impl Slot for Option<Duration> {
    fn set(&mut self, text: &str) {
        *self = gotext::parse_duration(text).ok();
    }
    fn show(&self) -> String {
        gotext::duration(self.unwrap_or_default())
    }
}
