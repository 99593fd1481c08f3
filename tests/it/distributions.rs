//! The command lines, environments and configuration files with which distributions start etcd: each must start our
//! server.

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tests::{Authority, free_port, http};

use crate::program;

/// How long a start may take. It usually takes a second, but a debug build on a busy machine is slower.
const START_MAX: Duration = Duration::from_secs(60);

/// How a distribution starts a member. Words in braces are replaced: by ports, paths, or sets of flags.
struct Start {
    by: &'static str,
    args: &'static str,
    env: &'static str,
    /// The text of `--config-file`, if there is one.
    file: &'static str,
}

/// The TLS flags that most distributions use, with certificates on both ports.
const TLS: &str = "--cert-file={cert} --key-file={key} --trusted-ca-file={ca} --client-cert-auth=true \
     --peer-cert-file={cert} --peer-key-file={key} --peer-trusted-ca-file={ca} --peer-client-cert-auth=true";
const URLS: &str = "--listen-client-urls=https://127.0.0.1:{client} --advertise-client-urls=https://127.0.0.1:{client} \
     --listen-peer-urls=https://127.0.0.1:{peer} --initial-advertise-peer-urls=https://127.0.0.1:{peer}";

const STARTS: &[Start] = &[
    Start {
        by: "kubeadm",
        args: "{urls} {tls} --name=node1 --feature-gates=InitialCorruptCheck=true --data-dir=data --snapshot-count=10000 \
             --listen-metrics-urls=http://127.0.0.1:{metrics} --watch-progress-notify-interval=5s \
             --initial-cluster=node1=https://127.0.0.1:{peer}",
        env: "",
        file: "",
    },
    Start {
        by: "kubeadm before 1.34",
        args: "{urls} {tls} --name=node1 --data-dir=data --snapshot-count=10000 --experimental-initial-corrupt-check=true \
             --listen-metrics-urls=http://127.0.0.1:{metrics} --experimental-watch-progress-notify-interval=5s \
             --initial-cluster=node1=https://127.0.0.1:{peer}",
        env: "",
        file: "",
    },
    Start {
        by: "k0s",
        args: "{urls} {tls} --data-dir=data --name=controller0 --log-level=info --enable-pprof=false --tls-min-version=TLS1.2 \
             --initial-cluster=controller0=https://127.0.0.1:{peer} --initial-cluster-state=new \
             --auth-token=jwt,priv-key={key},sign-method=ES256,ttl=10m \
             --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        env: "",
        file: "",
    },
    Start {
        by: "k3s and rke2",
        args: "--config-file=file",
        env: "",
        file: "advertise-client-urls: https://127.0.0.1:{client}
client-transport-security:
  cert-file: {cert}
  client-cert-auth: true
  key-file: {key}
  trusted-ca-file: {ca}
data-dir: data
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://127.0.0.1:{peer}
initial-cluster: server-0-1f3a=https://127.0.0.1:{peer}
initial-cluster-state: new
listen-client-http-urls: https://127.0.0.1:{http}
listen-client-urls: https://127.0.0.1:{client}
listen-metrics-urls: http://127.0.0.1:{metrics}
listen-peer-urls: https://127.0.0.1:{peer}
log-outputs:
- stderr
logger: zap
name: server-0-1f3a
peer-transport-security:
  cert-file: {cert}
  client-cert-auth: true
  key-file: {key}
  trusted-ca-file: {ca}
snapshot-count: 10000
",
    },
    Start {
        by: "kubespray",
        args: "",
        env: "ETCD_DATA_DIR=data ETCD_NAME=etcd1 ETCD_PROXY=off ETCD_METRICS=basic ETCD_ELECTION_TIMEOUT=5000 \
             ETCD_HEARTBEAT_INTERVAL=250 ETCD_AUTO_COMPACTION_RETENTION=8 ETCD_SNAPSHOT_COUNT=100000 \
             ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd \
             ETCD_ADVERTISE_CLIENT_URLS=https://127.0.0.1:{client} ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:{client} \
             ETCD_INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.1:{peer} ETCD_LISTEN_PEER_URLS=https://127.0.0.1:{peer} \
             ETCD_INITIAL_CLUSTER=etcd1=https://127.0.0.1:{peer} ETCD_TRUSTED_CA_FILE={ca} ETCD_CERT_FILE={cert} \
             ETCD_KEY_FILE={key} ETCD_CLIENT_CERT_AUTH=true ETCD_PEER_TRUSTED_CA_FILE={ca} ETCD_PEER_CERT_FILE={cert} \
             ETCD_PEER_KEY_FILE={key} ETCD_PEER_CLIENT_CERT_AUTH=True",
        file: "",
    },
    Start {
        by: "OpenShift",
        args: "{tls} --logger=zap --log-level=info --experimental-initial-corrupt-check=true --snapshot-count=10000 \
             --initial-advertise-peer-urls=https://127.0.0.1:{peer} --advertise-client-urls=https://127.0.0.1:{client} \
             --listen-client-urls=https://0.0.0.0:{client},unixs://127.0.0.1:0 --listen-peer-urls=https://0.0.0.0:{peer} \
             --metrics=extensive --listen-metrics-urls=https://0.0.0.0:{metrics}",
        env: "ETCD_DATA_DIR=data ETCD_NAME=master-0 ETCD_INITIAL_CLUSTER=master-0=https://127.0.0.1:{peer} \
             ETCD_INITIAL_CLUSTER_STATE=new ETCD_QUOTA_BACKEND_BYTES=8589934592 ETCD_ENABLE_PPROF=true \
             ETCD_SOCKET_REUSE_ADDRESS=true ETCD_ELECTION_TIMEOUT=1000 ETCD_HEARTBEAT_INTERVAL=100 \
             ETCD_STATIC_POD_VERSION=7 ETCD_IMAGE=registry.example/etcd ETCD_EXPERIMENTAL_MAX_LEARNERS=3 \
             ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION=200ms ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s \
             ETCD_CIPHER_SUITES=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_AES_128_GCM_SHA256,TLS_CHACHA20_POLY1305_SHA256",
        file: "",
    },
    Start {
        by: "Bitnami's chart",
        args: "",
        env: "ETCD_ON_K8S=yes ETCD_START_FROM_SNAPSHOT=no ETCD_DISASTER_RECOVERY=no ETCD_ROOT_PASSWORD=secret \
             ETCD_NAME=etcd-0 ETCD_DATA_DIR=data ETCD_LOG_LEVEL=info ETCD_AUTH_TOKEN=jwt,priv-key={key},sign-method=ES256,ttl=10m \
             ETCD_ADVERTISE_CLIENT_URLS=http://localhost:{client},http://127.0.0.1:{client} \
             ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:{client} ETCD_INITIAL_ADVERTISE_PEER_URLS=http://localhost:{peer} \
             ETCD_LISTEN_PEER_URLS=http://0.0.0.0:{peer} ETCD_INITIAL_CLUSTER=etcd-0=http://localhost:{peer} \
             ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster-k8s ETCD_AUTO_COMPACTION_MODE=periodic",
        file: "",
    },
    Start {
        by: "Talos",
        args: "{urls} {tls} --auto-tls=false --peer-auto-tls=false --data-dir=data --name=talos-cp-1 \
             --initial-cluster=talos-cp-1=https://127.0.0.1:{peer} --initial-cluster-state=new \
             --listen-metrics-urls=http://127.0.0.1:{metrics} --experimental-compact-hash-check-enabled=true \
             --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s",
        env: "ETCD_UNSUPPORTED_ARCH=arm64 ETCD_CIPHER_SUITES=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,\
             TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
        file: "",
    },
    Start {
        by: "a file made from etcd's sample",
        args: "",
        env: "ETCD_CONFIG_FILE=file",
        file: "name: 'default'
data-dir: data
wal-dir:
snapshot-count: 10000
quota-backend-bytes: 8.0e+9
listen-peer-urls: http://127.0.0.1:{peer}
listen-client-urls: http://127.0.0.1:{client}
max-snapshots: 5
max-wals: 5
cors:
initial-advertise-peer-urls: http://127.0.0.1:{peer}
advertise-client-urls: http://127.0.0.1:{client}
discovery:
discovery-fallback: 'proxy'
discovery-proxy:
discovery-srv:
initial-cluster: default=http://127.0.0.1:{peer}
initial-cluster-token: 'etcd-cluster'
initial-cluster-state: 'new'
strict-reconfig-check: off
enable-pprof: yes
proxy: 'off'
proxy-failure-wait: 5000
client-transport-security:
  cert-file:
  Client-Cert-Auth: false
  auto-tls: false
peer-transport-security:
log-level: debug
logger: zap
log-outputs: [stderr]
force-new-cluster: false
auto-compaction-mode: periodic
auto-compaction-retention: \"1\"
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
tls-min-version: 'TLS1.2'
tls-max-version: 'TLS1.3'
",
    },
    Start {
        by: "an operator for whom zero means off",
        args: "--data-dir=data --name=m --listen-client-urls=http://127.0.0.1:{client} \
             --advertise-client-urls=http://127.0.0.1:{client} --listen-peer-urls=http://127.0.0.1:{peer} \
             --initial-advertise-peer-urls=http://127.0.0.1:{peer} --initial-cluster=m=http://127.0.0.1:{peer} \
             --grpc-keepalive-min-time=0s --grpc-keepalive-interval=0s --grpc-keepalive-timeout=0s --max-concurrent-streams=0",
        env: "",
        file: "",
    },
];

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

impl Start {
    fn run(&self, words: &HashMap<&str, String>, dir: &Path) -> Result<Running> {
        let fill = |text: &str| {
            let text = text.replace("{urls}", URLS).replace("{tls}", TLS);
            words.iter().fold(text, |text, (word, value)| text.replace(&format!("{{{word}}}"), value))
        };
        std::fs::write(dir.join("file"), fill(self.file))?;
        let log = File::create(dir.join("log"))?;
        let args = fill(self.args);
        let env = fill(self.env);
        // The kernel kills the server when the thread that started it ends, even if the test crashes.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program().path()).args(args.split_whitespace());
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.envs(env.split_whitespace().filter_map(|pair| pair.split_once('=')));
        command.current_dir(dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Ok(Running(command.spawn().context("setpriv (util-linux) starts servers")?))
    }
}

fn wait_until_ready(running: &mut Running, dir: &Path) -> Result<String> {
    let deadline = Instant::now() + START_MAX;
    loop {
        let log = String::from_utf8_lossy(&std::fs::read(dir.join("log"))?).into_owned();
        if log.contains("ready to serve client requests") {
            return Ok(log);
        }
        if running.0.try_wait()?.is_some() || Instant::now() > deadline {
            let lines: Vec<&str> = log.lines().collect();
            bail!("not ready:\n{}", lines[lines.len().saturating_sub(4)..].join("\n"));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Regression test: the server refused flags of OpenShift, k0s, Bitnami's chart and etcd's sample configuration,
/// although it could ignore them.
#[test]
fn the_server_starts_with_the_settings_of_every_distribution() -> Result<()> {
    let mut wrong = Vec::new();
    for start in STARTS {
        if !program().is_ours() && format!("{}{}", start.args, start.env).contains("experimental-") {
            continue;
        }
        let dir = tempfile::tempdir()?;
        let pair = Authority::new(&dir.path().join("pki"))?.issue("node")?;
        let port = || free_port().to_string();
        let path = |path: &Path| path.display().to_string();
        let words = HashMap::from([
            ("client", port()),
            ("peer", port()),
            ("metrics", port()),
            ("http", port()),
            ("cert", path(&pair.cert)),
            ("key", path(&pair.key)),
            ("ca", path(&pair.ca)),
        ]);
        let mut running = start.run(&words, dir.path())?;
        if let Err(error) = wait_until_ready(&mut running, dir.path()) {
            wrong.push(format!("{}: {error:#}", start.by));
            continue;
        }
        // Keep-alive times of 0 must not close the connection before the response.
        if start.by.contains("zero") {
            assert_eq!(http(words["client"].parse()?, "GET", "/health")?.0, 200);
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}
