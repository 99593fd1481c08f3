//! `etcd gateway` and `etcd grpc-proxy`, compared with etcd's.

mod discovery;
mod gateway;
mod grpc;

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use anyhow::{Result, ensure};
use tempfile::TempDir;
use tests::{Client, Member, Program, eventually, free_port, skipped};

use crate::program;

/// The text that each proxy logs when it is ready.
const READY: [(&str, &str); 2] =
    [("gateway", "ready to proxy client requests"), ("grpc-proxy", "started gRPC proxy")];

/// A running proxy. It is killed when this is dropped.
pub struct Proxy {
    child: Child,
    dir: TempDir,
    port: u16,
}

impl Proxy {
    /// Starts `etcd COMMAND start` in front of these endpoints, and waits until it is ready.
    pub async fn start(program: &Program, command: &str, endpoints: &str, flags: &[&str]) -> Result<Proxy> {
        Proxy::start_by(&[], program, command, endpoints, flags).await
    }

    /// As [`Proxy::start`]. The command `wrapper` gets the proxy's command line as further arguments, and runs it.
    async fn start_by(
        wrapper: &[&str],
        program: &Program,
        command: &str,
        endpoints: &str,
        flags: &[&str],
    ) -> Result<Proxy> {
        let dir = tempfile::tempdir()?;
        let port = free_port();
        let log = File::create(dir.path().join("log"))?;
        // The kernel kills the proxy when the thread that started it ends, even if the test crashes.
        let mut proxy = Command::new("setpriv");
        proxy.args(["--pdeathsig", "KILL"]).args(wrapper).arg(program.path()).args([
            command,
            "start",
            "--endpoints",
            endpoints,
        ]);
        proxy.arg(format!("--listen-addr=127.0.0.1:{port}")).args(flags).current_dir(dir.path());
        if command == "grpc-proxy" {
            proxy.arg(format!("--advertise-client-url=127.0.0.1:{port}"));
        }
        proxy.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let proxy = Proxy { child: proxy.spawn()?, dir, port };
        let ready = READY.iter().find(|(name, _)| *name == command).map_or("", |(_, ready)| ready);
        proxy.wait_for(ready).await?;
        Ok(proxy)
    }

    fn log(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.dir.path().join("log"))?)
    }

    /// Waits until the log contains a text.
    async fn wait_for(&self, text: &str) -> Result<()> {
        eventually(text, || async {
            let log = self.log()?;
            ensure!(log.contains(text), "{text:?} is not in the log:\n{log}");
            Ok(())
        })
        .await
    }

    pub async fn connect(&self) -> Result<Client> {
        Client::connect(&format!("http://127.0.0.1:{}", self.port), None).await
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// Regression: the doctor took the proxy for a member of another cluster, and blamed its data directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_recognizes_a_proxy() -> Result<()> {
    let member = Member::start_with(tests::Options::new(program())).await?;
    let proxy = Proxy::start(&program(), "grpc-proxy", &member.client_url(), &[]).await?;
    let examination = crate::doctor::examine(&format!("127.0.0.1:{}", proxy.port), &[])?;
    let report = format!("{:#}", examination.report);
    ensure!(report.contains("is a proxy") && !report.contains("--data-dir"), "{report}");
    ensure!(examination.troubles()?.iter().all(|trouble| !trouble.starts_with("fault")), "{report}");
    Ok(())
}

/// The programs for a proxy and for the member behind it: ours, then each with one of etcd's, if there is one.
fn pairs() -> Vec<(Program, Program)> {
    let ours = program();
    let Some(etcd) = Program::etcd() else {
        skipped("etcd's proxies and members", "REAL_ETCD_BIN is not set");
        return vec![(ours.clone(), ours)];
    };
    vec![(ours.clone(), ours.clone()), (ours.clone(), etcd.clone()), (etcd, ours)]
}

/// Runs a command that ends at once.
fn run(program: &Program, command: &str) -> Result<Output> {
    Ok(Command::new(program.path()).args(command.split(' ').filter(|word| !word.is_empty())).output()?)
}

/// Wrong command lines, and a part of the error.
const REFUSED: &[(&str, &str)] = &[
    ("gateway start --endpoints foo", "error parsing endpoint \"foo\""),
    ("gateway start --listen-addr x", "failed to validate listen address: x"),
    ("gateway start --listen-addr none.invalid:1", "failed to resolve listen host: none.invalid"),
    ("gateway start --endpoints none.invalid:1", "failed to resolve endpoint host: none.invalid"),
    (
        "gateway start --endpoints localhost:23790",
        "SRV or endpoint (localhost:23790->127.0.0.1:23790) should not resolve to the gateway listen addr (127.0.0.1:23790)",
    ),
    ("gateway --endpoints= start", "no endpoints found"),
    (
        "gateway start --retry-delay x",
        "Error: invalid argument \"x\" for \"--retry-delay\" flag: time: invalid duration \"x\"",
    ),
    ("gateway start --bogus", "Error: unknown flag: --bogus"),
    ("grpc-proxy start --resolver-ttl 5", "invalid resolver-prefix \"\""),
    ("grpc-proxy start --resolver-prefix p", "invalid resolver-ttl 0"),
    (
        "grpc-proxy start --resolver-prefix p --resolver-ttl 5 --advertise-client-url=",
        "invalid advertise-client-url \"\"",
    ),
    (
        "grpc-proxy start --tls-min-version TLS1.1",
        "tls-min-version is invalid: unexpected TLS version \"TLS1.1\"",
    ),
    (
        "grpc-proxy start --tls-min-version TLS1.3 --tls-max-version TLS1.2",
        "min version (TLS1.3) is greater than max version (TLS1.2)",
    ),
    ("grpc-proxy start --auto-tls --self-signed-cert-validity 0", "selfSignedCertValidity is invalid"),
    (
        "grpc-proxy start --max-concurrent-streams -1",
        "invalid argument \"-1\" for \"--max-concurrent-streams\" flag",
    ),
];

#[test]
fn wrong_flags_are_refused_as_in_etcd() -> Result<()> {
    for program in [Some(program()), Program::etcd_or_skip()].into_iter().flatten() {
        for (command, reason) in REFUSED {
            let output = run(&program, command)?;
            let text = [output.stdout, output.stderr].concat();
            let text = String::from_utf8_lossy(&text);
            assert!(text.contains(reason), "{}: {command}: {text}", program.path().display());
            assert_eq!(output.status.code(), Some(1), "{}: {command}", program.path().display());
        }
    }
    Ok(())
}

/// The flags with their types, from a help text.
fn flags(help: &str) -> Vec<String> {
    let lines = help.lines().filter_map(|line| line.trim_start().strip_prefix("--"));
    lines.filter_map(|line| line.split("   ").next()).map(str::to_owned).collect()
}

#[test]
fn the_flags_are_those_of_etcd() -> Result<()> {
    let Some(etcd) = Program::etcd() else {
        skipped("the flags of the proxies", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    for command in ["gateway start --help", "grpc-proxy start -h"] {
        let [ours, theirs] = [run(&program(), command)?, run(&etcd, command)?];
        let [ours, theirs] = [ours.stdout, theirs.stdout].map(|help| flags(&String::from_utf8_lossy(&help)));
        assert!(theirs.len() > 5, "{theirs:?}");
        assert_eq!(ours, theirs, "{command}");
    }
    for command in ["gateway", "grpc-proxy --help", "gateway bogus"] {
        let [ours, theirs] = [run(&program(), command)?, run(&etcd, command)?];
        assert_eq!((ours.status.code(), ours.stderr), (theirs.status.code(), theirs.stderr), "{command}");
        assert!(String::from_utf8_lossy(&ours.stdout).contains("Available Commands:\n  start "), "{command}");
    }
    Ok(())
}

/// The file of a certificate, as a flag needs it.
fn text(path: &Path) -> String {
    path.display().to_string()
}

/// A member, and a proxy in front of it.
async fn start(
    (proxy, member): (Program, Program),
    command: &str,
    flags: &[&str],
) -> Result<(Proxy, Member)> {
    let member = Member::start(member).await?;
    let proxy = Proxy::start(&proxy, command, &member.client_url(), flags).await?;
    Ok((proxy, member))
}
