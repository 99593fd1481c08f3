//! Parses the command line, the environment or a configuration file into [`Flags`].
//!
//! The rules are those of Go's package `flag`. `clap` does not accept a long name after one dash, as in `-name`.
//!
//! These functions have no side effects. They return the messages that are logged later.

use std::collections::{BTreeMap, BTreeSet};

use super::flags::{ALIASES, Alias, FLAGS, Flag, Flags, IGNORED, find};
use super::sources::{Source, Sources};
use super::value::parse_bool;
use super::yaml::Yaml;

/// A message about the configuration. It is logged when logging is ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// True for a warning.
    pub warning: bool,
    /// The message.
    pub message: String,
    /// The flag, variable or value that the message is about.
    pub about: String,
}

impl Note {
    /// A message with level info.
    pub fn info(message: &str, about: impl Into<String>) -> Note {
        Note { warning: false, message: message.to_owned(), about: about.into() }
    }

    /// A message with level warn.
    pub fn warning(message: &str, about: impl Into<String>) -> Note {
        Note { warning: true, message: message.to_owned(), about: about.into() }
    }
}

/// The reason why the process ends before the member starts.
#[derive(Debug, PartialEq, Eq)]
pub enum Stop {
    /// `--help`.
    Help,
    /// `--version`.
    Version,
    /// An invalid command line: the message and the usage go to stderr, and the exit status is 2.
    Usage(String),
    /// Invalid values: logged as `failed to verify flags`, and the exit status is 1.
    Refused(String),
    /// Logged with level `fatal` and one field. The exit status is 1.
    Fatal {
        /// The message.
        message: &'static str,
        /// The field's name.
        field: &'static str,
        /// The field's value.
        value: String,
    },
}

impl Stop {
    /// An error that etcd only finds after it has verified the flags.
    pub fn at_start(reason: impl Into<String>) -> Stop {
        Stop::Fatal { message: "discovery failed", field: "error", value: reason.into() }
    }
}

/// The values of all flags, and which flags were set.
#[derive(Debug, Default)]
pub struct Given {
    /// The values.
    pub flags: Flags,
    /// The names of the flags that were set.
    pub set: BTreeSet<String>,
    /// Messages that are logged later.
    pub notes: Vec<Note>,
    /// Where the values come from.
    pub sources: Sources,
}

impl Given {
    /// True if the flag was set on the command line, in the environment or in the file.
    pub fn is_set(&self, name: &str) -> bool {
        self.set.contains(name)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        match target(name) {
            Some(Target::Flag(flag)) => (flag.set)(&mut self.flags, value)?,
            Some(Target::Gate(gate, flag)) => {
                parse_bool(value).ok_or("parse error")?;
                (flag.set)(&mut self.flags, &format!("{gate}={value}"))?;
            }
            Some(Target::Ignored) => {
                self.notes.push(Note::warning("ignoring a flag that is no longer supported", name));
                return Ok(());
            }
            None => return Err("no such flag".to_owned()),
        }
        self.mark(name);
        Ok(())
    }

    /// Remembers that a flag was set. If an alias was used, also remembers the flag's own name.
    fn mark(&mut self, name: &str) {
        self.set.insert(name.to_owned());
        if let Some((_, Alias::Flag(meant))) = ALIASES.iter().find(|(alias, _)| *alias == name) {
            self.set.insert((*meant).to_owned());
        }
    }
}

enum Target {
    Flag(&'static Flag),
    Gate(&'static str, &'static Flag),
    Ignored,
}

impl Target {
    fn boolean(&self) -> bool {
        match self {
            Target::Flag(flag) => flag.boolean,
            Target::Gate(..) | Target::Ignored => true,
        }
    }
}

/// The flag that a name sets: the name itself, unless it is an alias.
fn meant(name: &str) -> &str {
    match ALIASES.iter().find(|(alias, _)| *alias == name) {
        Some((_, Alias::Flag(flag))) => flag,
        Some((_, Alias::Gate(_))) => "feature-gates",
        None => name,
    }
}

fn target(name: &str) -> Option<Target> {
    if let Some(flag) = find(name) {
        return Some(Target::Flag(flag));
    }
    if let Some((_, alias)) = ALIASES.iter().find(|(alias, _)| *alias == name) {
        return match alias {
            Alias::Flag(meant) => find(meant).map(Target::Flag),
            Alias::Gate(gate) => find("feature-gates").map(|flag| Target::Gate(gate, flag)),
        };
    }
    IGNORED.contains(&name).then_some(Target::Ignored)
}

/// Reads the command line, and then the environment. `args` does not contain the name of the program.
pub fn read(args: &[String], environment: &BTreeMap<String, String>) -> Result<Given, Stop> {
    let mut given = command_line(args)?;
    if given.flags.version {
        return Err(Stop::Version);
    }
    if given.flags.config_file.is_empty()
        && let Some(path) = environment.get("ETCD_CONFIG_FILE")
    {
        given.flags.config_file = path.clone();
        given.sources.add("config-file", path, Source::Variable("ETCD_CONFIG_FILE".to_owned()));
    }
    if given.flags.config_file.is_empty() {
        from_environment(&mut given, environment)?;
    }
    Ok(given)
}

fn command_line(args: &[String]) -> Result<Given, Stop> {
    let mut given = Given::default();
    let mut rest = args.iter();
    let mut positional = None;
    while let Some(arg) = rest.next() {
        if arg == "--" {
            positional = rest.next();
            break;
        }
        let body = match arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')) {
            Some(body) if !body.is_empty() => body,
            _ => {
                positional = Some(arg);
                break;
            }
        };
        if body.starts_with(['-', '=']) {
            return Err(Stop::Usage(format!("bad flag syntax: {arg}")));
        }
        let (name, value) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        let Some(target) = target(name) else {
            if name == "help" || name == "h" {
                return Err(Stop::Help);
            }
            return Err(Stop::Usage(format!("flag provided but not defined: -{name}")));
        };
        let boolean = target.boolean();
        let value = match value {
            Some(value) => value,
            None if boolean => "true",
            None => rest
                .next()
                .map(String::as_str)
                .ok_or_else(|| Stop::Usage(format!("flag needs an argument: -{name}")))?,
        };
        if name == "prefix-quotas" && !given.flags.prefix_quotas.is_empty() && !value.is_empty() {
            // As with all flags, only the last one would count.
            return Err(Stop::Refused(
                "--prefix-quotas is given twice: separate the limits with commas".to_owned(),
            ));
        }
        given.sources.add(meant(name), value, Source::CommandLine);
        given.set(name, value).map_err(|reason| {
            Stop::Usage(if boolean {
                format!("invalid boolean value {value:?} for -{name}: {reason}")
            } else {
                format!("invalid value {value:?} for flag -{name}: {reason}")
            })
        })?;
    }
    match positional {
        Some(extra) => Err(Stop::Refused(format!("{extra:?} is not a valid flag"))),
        None => Ok(given),
    }
}

fn from_environment(given: &mut Given, environment: &BTreeMap<String, String>) -> Result<(), Stop> {
    let aliases = ALIASES.iter().map(|(alias, _)| (*alias).to_owned());
    let names: Vec<String> = FLAGS.iter().map(Flag::name).chain(aliases).collect();
    let variables: BTreeMap<String, &String> = names
        .iter()
        .map(|name| (format!("ETCD_{}", name.to_ascii_uppercase().replace('-', "_")), name))
        .collect();
    let on_command_line = given.set.clone();
    let gates_on_command_line = given.flags.feature_gates.clone();
    // Old names come first, so that new names replace them.
    let (old, new): (Vec<_>, Vec<_>) = environment
        .iter()
        .filter(|(variable, _)| variable.starts_with("ETCD_"))
        .partition(|(variable, _)| variable.starts_with("ETCD_EXPERIMENTAL_"));
    for (variable, value) in old.into_iter().chain(new) {
        if variable == "ETCD_VERSION" {
            given.notes.push(Note::warning("cannot set special environment variable", variable));
            continue;
        }
        let Some(name) = variables.get(variable) else {
            if variable != "ETCD_UNSUPPORTED_ARCH" {
                given
                    .notes
                    .push(Note::warning("unrecognized environment variable", redacted(variable, value)));
            }
            continue;
        };
        if on_command_line.contains(*name) {
            return Err(Stop::Fatal {
                message: "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag)",
                field: "environment-variable",
                value: variable.clone(),
            });
        }
        let meant = ALIASES.iter().find(|(alias, _)| alias == name).map(|(_, alias)| alias);
        let is_given = matches!(meant, Some(Alias::Flag(flag)) if on_command_line.contains(*flag));
        if value.is_empty() || is_given {
            continue;
        }
        given
            .set(name, value)
            .map_err(|reason| Stop::Refused(format!("invalid value {value:?} for {variable}: {reason}")))?;
        given.sources.add(self::meant(name), value, Source::Variable(variable.clone()));
        given.notes.push(Note::info("recognized and used environment variable", redacted(variable, value)));
    }
    // Several flags and variables can set gates. The command line has priority.
    given.flags.feature_gates.add(gates_on_command_line);
    Ok(())
}

/// The text of a variable for the log, without passwords.
fn redacted(variable: &str, value: &str) -> String {
    let value = if variable.contains("PASSWORD") || variable == "ETCD_DISCOVERY_USER" {
        "<not shown>"
    } else {
        value
    };
    format!("{variable}={value}")
}

/// Flags whose keys in the file are inside other keys, with the path of the key.
const NESTED: &[(&str, &str)] = &[
    ("client-transport-security/cert-file", "cert-file"),
    ("client-transport-security/key-file", "key-file"),
    ("client-transport-security/client-cert-file", "client-cert-file"),
    ("client-transport-security/client-key-file", "client-key-file"),
    ("client-transport-security/client-cert-auth", "client-cert-auth"),
    ("client-transport-security/trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security/auto-tls", "auto-tls"),
    ("client-transport-security/allowed-hostname", "client-cert-allowed-hostname"),
    ("peer-transport-security/cert-file", "peer-cert-file"),
    ("peer-transport-security/key-file", "peer-key-file"),
    ("peer-transport-security/client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security/client-key-file", "peer-client-key-file"),
    ("peer-transport-security/client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security/trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security/auto-tls", "peer-auto-tls"),
    ("peer-transport-security/allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security/allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security/skip-client-san-verification", "peer-skip-client-san-verification"),
    ("socket-options/reuse-port", "socket-reuse-port"),
    ("socket-options/reuse-address", "socket-reuse-address"),
    ("discovery-config/token", "discovery-token"),
    ("discovery-config/client/endpoints", "discovery-endpoints"),
    ("discovery-config/client/dial-timeout", "discovery-dial-timeout"),
    ("discovery-config/client/request-timeout", "discovery-request-timeout"),
    ("discovery-config/client/keepalive-time", "discovery-keepalive-time"),
    ("discovery-config/client/keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config/client/secure/cert", "discovery-cert"),
    ("discovery-config/client/secure/key", "discovery-key"),
    ("discovery-config/client/secure/cacert", "discovery-cacert"),
    ("discovery-config/client/secure/insecure-transport", "discovery-insecure-transport"),
    ("discovery-config/client/secure/insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ("discovery-config/client/auth/username", "discovery-user"),
    ("discovery-config/client/auth/password", "discovery-password"),
];

/// Flags that the file cannot set.
const NOT_IN_FILE: &[&str] = &[
    "version",
    "config-file",
    "client-crl-file",
    "peer-crl-file",
    "discovery-fallback",
    "raft-read-timeout",
    "raft-write-timeout",
];

/// Reads a configuration file. Keys may be in upper or lower case. Unknown keys cause a warning.
pub fn read_file(text: &str) -> Result<Given, String> {
    let mut given = Given::default();
    match Yaml::read(text).map_err(|error| format!("error unmarshaling YAML: {error}"))? {
        Yaml::Null => {}
        Yaml::Map(entries) => given.take_section("", &entries)?,
        _ => return Err("error unmarshaling YAML: the file is not a mapping".to_owned()),
    }
    if Yaml::has_second_document(text) {
        given.notes.push(Note::warning("the configuration file has a second document without effect", "---"));
    }
    // In the file, 0 means the default. On the command line, it is an error.
    given.flags.self_signed_cert_validity = given.flags.self_signed_cert_validity.max(1);
    // Only on the command line, `--listen-client-urls` needs `--advertise-client-urls`.
    given.set.insert("advertise-client-urls".to_owned());
    Ok(given)
}

impl Given {
    /// Applies the entries of a map in the file. `above` is the path of the map, with a slash at the end.
    ///
    /// The entries come in byte order. So if a key occurs in upper and lower case, the lower-case one applies, as in
    /// etcd. Old names come first, so that new names replace them.
    fn take_section(&mut self, above: &str, entries: &BTreeMap<String, Yaml>) -> Result<(), String> {
        let (old, new): (Vec<_>, Vec<_>) =
            entries.iter().partition(|(key, _)| key.to_ascii_lowercase().starts_with("experimental-"));
        for (key, value) in old.into_iter().chain(new) {
            let path = format!("{above}{}", key.to_ascii_lowercase());
            let section = format!("{path}/");
            let is_section = NESTED.iter().any(|(nested, _)| nested.starts_with(&section));
            match value {
                Yaml::Null => {}
                Yaml::Map(entries) if is_section => self.take_section(&section, entries)?,
                _ if is_section => return Err(format!("invalid {path}: cannot unmarshal {}", value.kind())),
                _ => self
                    .take_entry(&path, value)
                    .map_err(|reason| format!("error unmarshaling {path}: {reason}"))?,
            }
        }
        Ok(())
    }

    fn take_entry(&mut self, path: &str, value: &Yaml) -> Result<(), String> {
        let nested = NESTED.iter().find(|(nested, _)| *nested == path).map(|(_, name)| *name);
        let elsewhere = NESTED.iter().find(|(_, name)| *name == path).map(|(nested, _)| *nested);
        let name = nested.unwrap_or(path);
        let known = target(name)
            .filter(|_| nested.is_some() || (elsewhere.is_none() && !NOT_IN_FILE.contains(&path)));
        let taken = match known {
            Some(Target::Flag(flag)) => (flag.set_yaml)(&mut self.flags, value)?,
            Some(Target::Gate(gate, flag)) => {
                let on = value
                    .as_bool()
                    .ok_or_else(|| format!("cannot unmarshal {} into a bool", value.kind()))?;
                (flag.set)(&mut self.flags, &format!("{gate}={on}"))?;
                true
            }
            Some(Target::Ignored) | None => {
                let place = elsewhere.map(|place| format!(" (use {place})"));
                self.notes.push(Note::warning(
                    "the configuration file has a key without effect",
                    format!("{path}{}", place.unwrap_or_default()),
                ));
                false
            }
        };
        if taken {
            self.sources.add(
                meant(name),
                value.as_text().unwrap_or_default(),
                Source::File(path.replace('/', ".")),
            );
            self.mark(name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    fn parse(line: &str) -> Result<Given, Stop> {
        read(&args(line), &BTreeMap::new())
    }

    /// Regression: `archive-base-interval: 24` meant 24 nanoseconds, so the leader uploaded all data each second.
    #[test]
    fn a_small_number_for_our_own_duration_is_refused() {
        for line in ["archive-base-interval: 24", "archive-interval: 999999999", "group-commit-interval: 5"] {
            assert!(read_file(line).unwrap_err().contains("write a duration such as"), "{line}");
        }

        let given = read_file("{archive-interval: 1000000000, group-commit-interval: 5000000}").unwrap();
        assert_eq!(given.notes, []);
        assert_eq!(given.flags.archive_interval.to_string(), "1s");
        assert_eq!(given.flags.group_commit_interval.to_string(), "5ms");
    }

    #[test]
    fn go_syntax() {
        for line in ["--name=a", "--name a", "-name a", "-name=a", "--name=b --name a", "--name a --"] {
            assert_eq!(parse(line).unwrap().flags.name, "a", "{line}");
        }
        assert!(parse("--client-cert-auth").unwrap().flags.client_cert_auth);
        assert!(!parse("--client-cert-auth --client-cert-auth=false").unwrap().flags.client_cert_auth);
        assert!(!parse("--pre-vote=0").unwrap().flags.pre_vote);
        assert_eq!(parse("--name=").unwrap().flags.name, "");
        assert_eq!(parse("--initial-cluster=a=http://b:1").unwrap().flags.initial_cluster, "a=http://b:1");
        assert!(parse("--vv --force").is_ok());
    }

    #[test]
    fn refusals_of_the_command_line() {
        let usage = |text: &str| Stop::Usage(text.to_owned());
        for (line, stop) in [
            ("--nope", usage("flag provided but not defined: -nope")),
            ("-nope=1", usage("flag provided but not defined: -nope")),
            ("--name", usage("flag needs an argument: -name")),
            ("---name", usage("bad flag syntax: ---name")),
            ("--=x", usage("bad flag syntax: --=x")),
            (
                "--heartbeat-interval=abc",
                usage("invalid value \"abc\" for flag -heartbeat-interval: parse error"),
            ),
            (
                "--heartbeat-interval -1",
                usage("invalid value \"-1\" for flag -heartbeat-interval: parse error"),
            ),
            ("--pre-vote=maybe", usage("invalid boolean value \"maybe\" for -pre-vote: parse error")),
            (
                "--grpc-keepalive-min-time=5",
                usage("invalid value \"5\" for flag -grpc-keepalive-min-time: parse error"),
            ),
            (
                "--initial-cluster-state=old",
                usage(
                    "invalid value \"old\" for flag -initial-cluster-state: invalid value; it must be one of: new, existing",
                ),
            ),
            (
                "--listen-client-urls=ftp://a:1",
                usage(
                    "invalid value \"ftp://a:1\" for flag -listen-client-urls: URL scheme must be http, https, unix, or unixs: ftp://a:1",
                ),
            ),
            (
                "--feature-gates=X=true",
                usage("invalid value \"X=true\" for flag -feature-gates: unrecognized feature gate: X"),
            ),
            (
                "--experimental-enable-v2v3=/v2",
                usage("flag provided but not defined: -experimental-enable-v2v3"),
            ),
            ("--discovery=x", usage("flag provided but not defined: -discovery")),
            ("extra", Stop::Refused("\"extra\" is not a valid flag".to_owned())),
            ("--client-cert-auth false", Stop::Refused("\"false\" is not a valid flag".to_owned())),
            ("--help", Stop::Help),
            ("-h", Stop::Help),
            ("--version", Stop::Version),
        ] {
            assert_eq!(parse(line).unwrap_err(), stop, "{line}");
        }
    }

    #[test]
    fn environment() {
        let with = |pairs: &[(&str, &str)], line: &str| {
            let environment = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
            read(&args(line), &environment)
        };
        assert_eq!(with(&[("ETCD_NAME", "env")], "").unwrap().flags.name, "env");
        assert_eq!(with(&[("ETCD_NAME", "")], "").unwrap().flags.name, "default");
        assert!(with(&[("ETCD_CLIENT_CERT_AUTH", "true")], "").unwrap().flags.client_cert_auth);
        assert!(
            matches!(with(&[("ETCD_NAME", "env")], "--name=a"), Err(Stop::Fatal { value, .. }) if value == "ETCD_NAME")
        );
        assert_eq!(
            with(&[("ETCD_HEARTBEAT_INTERVAL", "x")], "").unwrap_err(),
            Stop::Refused("invalid value \"x\" for ETCD_HEARTBEAT_INTERVAL: parse error".to_owned())
        );
        // Service variables that kubelet and docker set.
        let given =
            with(&[("ETCD_PORT", "tcp://10.0.0.1:2379"), ("ETCD_SERVICE_HOST", "10.0.0.1")], "").unwrap();
        assert_eq!(given.notes.len(), 2);
        assert!(given.notes.iter().all(|note| note.warning));
        // Bitnami's chart sets this variable for its own scripts.
        let given = with(&[("ETCD_ROOT_PASSWORD", "secret")], "").unwrap();
        assert_eq!(given.notes[0].about, "ETCD_ROOT_PASSWORD=<not shown>");
    }

    #[test]
    fn new_names_win_over_old_ones() {
        let with = |pairs: &[(&str, &str)], line: &str| {
            let environment = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
            read(&args(line), &environment).unwrap().flags.max_learners
        };
        let old = ("ETCD_EXPERIMENTAL_MAX_LEARNERS", "3");
        assert_eq!(with(&[old], ""), 3);
        assert_eq!(with(&[old, ("ETCD_MAX_LEARNERS", "2")], ""), 2);
        assert_eq!(with(&[old], "--max-learners=2"), 2);
        let file = "compaction-batch-limit: 2\nexperimental-compaction-batch-limit: 3";
        assert_eq!(read_file(file).unwrap().flags.compaction_batch_limit, 2);
    }

    #[test]
    fn gates_of_the_command_line_win_over_the_environment() {
        let old = "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK";
        let new = "ETCD_FEATURE_GATES";
        for (variable, value, line, on) in [
            (old, "true", "--feature-gates=InitialCorruptCheck=false", false),
            (old, "true", "--feature-gates=LeaseCheckpoint=true", true),
            (new, "InitialCorruptCheck=true", "--experimental-initial-corrupt-check=false", false),
        ] {
            let environment = BTreeMap::from([(variable.to_owned(), value.to_owned())]);
            let gates = read(&args(line), &environment).unwrap().flags.feature_gates;
            assert_eq!(
                gates.enabled(super::super::gates::Gate::InitialCorruptCheck),
                on,
                "{variable} {line}"
            );
        }
    }

    /// kubeadm before 1.34 uses the names from etcd 3.6.
    #[test]
    fn old_experimental_names() {
        let given = parse(
            "--experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s",
        )
        .unwrap();
        assert!(given.flags.feature_gates.enabled(super::super::gates::Gate::InitialCorruptCheck));
        assert_eq!(given.flags.watch_progress_notify_interval.to_string(), "5s");
    }

    #[test]
    fn file() {
        let given = read_file(
            "name: from-file\nlisten-client-urls: http://127.0.0.1:1,http://127.0.0.1:2\n\
             heartbeat-interval: 250\ngrpc-keepalive-min-time: 7000000000\nunknown: {a: 1}\n\
             cipher-suites: [A, B]\nlog-outputs: [stderr]\nfeature-gates: InitialCorruptCheck=true\n\
             client-transport-security:\n  cert-file: /c\n  client-cert-auth: true\n\
             peer-transport-security: {allowed-cn: [x, y]}\nsocket-options: {reuse-port: true}\ncert-file: /ignored\n",
        )
        .unwrap();
        let flags = &given.flags;
        assert_eq!(flags.name, "from-file");
        assert_eq!(flags.listen_client_urls.0.len(), 2);
        assert_eq!(flags.heartbeat_interval, 250);
        assert_eq!(flags.grpc_keepalive_min_time.to_string(), "7s");
        assert_eq!(flags.cipher_suites.0, ["A", "B"]);
        assert_eq!((flags.cert_file.as_str(), flags.client_cert_auth), ("/c", true));
        assert_eq!(flags.peer_cert_allowed_cn.0, ["x", "y"]);
        assert!(flags.socket_reuse_port);
        let about: Vec<_> = given.notes.iter().map(|note| note.about.as_str()).collect();
        assert_eq!(about, ["cert-file (use client-transport-security/cert-file)", "unknown"]);
        assert!(read_file("grpc-keepalive-min-time: 7s").is_err());
        assert!(read_file("{\"name\": \"json\"}").unwrap().flags.name == "json");
        assert!(read_file("- a").is_err());
    }

    /// etcd 3.7.3 accepts each of these files. Once, keys with capital letters were ignored here, even
    /// `Client-Cert-Auth: true`.
    #[test]
    fn file_in_all_forms_that_etcd_reads() {
        let flags = |text: &str| read_file(text).unwrap_or_else(|error| panic!("{text}: {error}")).flags;
        assert_eq!(flags("quota-backend-bytes: 8.0e+9").quota_backend_bytes, 8_000_000_000);
        assert_eq!(flags("quota-backend-bytes: 8_000_000_000").quota_backend_bytes, 8_000_000_000);
        assert_eq!(flags("Quota-Backend-Bytes: 1\nquota-backend-bytes: 2").quota_backend_bytes, 2);
        assert_eq!(flags("quota-backend-bytes: 1\nquota-backend-bytes: 2").quota_backend_bytes, 2);
        assert!(flags("Client-Transport-Security:\n  Client-Cert-Auth: yes").client_cert_auth);
        assert!(!flags("pre-vote: off").pre_vote);
        let defaults = Flags::default();
        for empty in ["", "''", "null"] {
            let text = format!(
                "listen-client-urls: {empty}\ncors: {empty}\nhost-whitelist: {empty}\ninitial-cluster-state: {empty}\n\
                 feature-gates: {empty}\nwal-dir: {empty}"
            );
            let flags = flags(&text);
            assert_eq!(flags.listen_client_urls, defaults.listen_client_urls, "{empty:?}");
            assert_eq!(
                (flags.cors, flags.host_whitelist),
                (defaults.cors.clone(), defaults.host_whitelist.clone())
            );
        }
        let given =
            read_file("initial-cluster:\nsnapshot-count: null\ndiscovery:\nclient-transport-security:")
                .unwrap();
        assert!(
            !given.is_set("initial-cluster") && !given.is_set("snapshot-count") && given.notes.is_empty()
        );
        // These flags have no key in the file, but etcd's old sample file sets them.
        assert_eq!(read_file("discovery-fallback: proxy").unwrap().notes.len(), 1);
        for refused in
            ["snapshot-count: ''", "snapshot-count: 100.5", "client-transport-security: ''", "name: [5]"]
        {
            assert!(read_file(refused).is_err(), "{refused}");
        }
    }

    /// etcd refuses these files.
    #[test]
    fn a_number_in_the_file_may_be_a_text() {
        let text =
            "name: 1.10\nauto-compaction-retention: 1\npeer-transport-security: {allowed-cn: [007, 8]}";
        let flags = read_file(text).unwrap().flags;
        assert_eq!((flags.name.as_str(), flags.auto_compaction_retention.as_str()), ("1.10", "1"));
        assert_eq!(flags.peer_cert_allowed_cn.0, ["007", "8"]);
    }

    #[test]
    fn only_our_own_flags_take_units() {
        let flags = parse("--memory-budget=512MiB --request-memory=1GB --data-check-rate=2Mi").unwrap().flags;
        assert_eq!(flags.memory_budget.0, 512 << 20);
        assert_eq!((flags.request_memory.0, flags.data_check_rate.0), (1_000_000_000, 2 << 20));
        assert!(read_file("archive-interval: 30s\narchive-base-interval: 2d\narchive-keep: 0").is_ok());
        let refusal = "invalid value \"8GB\" for flag -quota-backend-bytes: parse error";
        assert_eq!(parse("--quota-backend-bytes=8GB").unwrap_err(), Stop::Usage(refusal.to_owned()));
    }
}
