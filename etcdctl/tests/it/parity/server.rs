//! Starts servers for one run of the cases.
//!
//! The advertised URLs are the same in every run. So the ids, which etcd derives from them, are also the same, and the
//! outputs can be compared byte for byte.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tests::free_port;

/// The time limit for an expected change.
const LIMIT: Duration = Duration::from_secs(60);

/// A member that is killed at the end of the test.
pub struct Server {
    child: Child,
    /// The command, for a restart.
    command: Command,
    _data: tempfile::TempDir,
}

impl Server {
    /// Starts a new member that listens for clients on `port`.
    pub fn start(program: &Path, port: u16, scheme: &str, flags: &[String]) -> Self {
        let data = tempfile::tempdir().expect("a temporary directory");
        let client = format!("{scheme}://127.0.0.1:{port}");
        let peer = format!("http://127.0.0.1:{}", free_port());
        let mut command = Command::new(program);
        command
            .args(["--name", "one", "--log-level", "error"])
            .arg("--data-dir")
            .arg(data.path())
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", "http://127.0.0.1:1"])
            .args(["--initial-cluster", "one=http://127.0.0.1:1"])
            .args(flags);
        let server = Self::spawn(command, data);
        wait_for(port);
        server
    }

    fn spawn(mut command: Command, data: tempfile::TempDir) -> Self {
        command.stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().expect("the server program can be started");
        Self { child, command, _data: data }
    }

    /// Kills the member and starts it again with the same data.
    pub fn restart(&mut self, port: u16) {
        self.child.kill().expect("the child is ours");
        self.child.wait().expect("the child is ours");
        self.child = self.command.spawn().expect("the server program can be started");
        wait_for(port);
    }
}

/// The client port and the peer port of three members. All runs use the same ports, so that the ids are the same.
pub struct Three([(u16, u16); 3]);

impl Three {
    /// Chooses free ports.
    pub fn new() -> Self {
        Self(std::array::from_fn(|_| (free_port(), free_port())))
    }

    /// The client URLs of the members, separated by commas.
    pub fn endpoints(&self) -> String {
        self.0.map(|(port, _)| format!("http://127.0.0.1:{port}")).join(",")
    }

    /// The client port of the first member.
    pub fn port(&self) -> u16 {
        self.0[0].0
    }

    /// Starts a new cluster.
    pub fn start(&self, program: &Path) -> Vec<Server> {
        let peer = |at: usize| format!("http://127.0.0.1:{}", self.0[at].1);
        let cluster = [0, 1, 2].map(|at| format!("m{at}={}", peer(at))).join(",");
        let start = |at: usize| {
            let data = tempfile::tempdir().expect("a temporary directory");
            let client = format!("http://127.0.0.1:{}", self.0[at].0);
            let mut command = Command::new(program);
            command
                .args(["--name", &format!("m{at}"), "--log-level", "error"])
                .arg("--data-dir")
                .arg(data.path())
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer(at), "--initial-advertise-peer-urls", &peer(at)])
                .args(["--initial-cluster", &cluster]);
            Server::spawn(command, data)
        };
        vec![start(0), start(1), start(2)]
    }
}

fn wait_for(port: u16) {
    wait_until("etcd listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
}

/// Waits until the condition is true. Panics with `what` after a minute.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The member may have ended already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// The path of a program, from an environment variable.
pub fn program(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Reports that nothing was compared. Writes to stderr directly, because cargo hides the output of successful tests.
pub fn skipped() {
    let text =
        b"SKIPPED parity: REAL_ETCD_BIN, OFFICIAL_ETCDCTL_BIN or ETCD_BIN is not set; nothing was compared\n";
    std::io::stderr().write_all(text).expect("stderr can be written to");
}
