//! One member: a server process, its directory and its ports.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::client::Client;
use crate::tls::KeyPair;
use crate::{Program, eventually, free_port, http};

/// The server logs this text when it is ready.
const READY: &str = "ready to serve client requests";
/// How long a start may take. It usually takes a second, but a debug build on a busy machine is slower.
const START_MAX: Duration = Duration::from_secs(60);

/// The options of a member.
#[derive(Debug, Clone)]
pub struct Options {
    /// The server to run.
    pub program: Program,
    /// Flags in addition to those for name, directory, URLs and cluster. They come last, so they override the others.
    pub args: Vec<String>,
    /// Environment variables.
    pub env: Vec<(String, String)>,
    /// The certificate for the client port. `None` means plain HTTP.
    pub tls: Option<KeyPair>,
    /// The data directory. `None` means a directory that is deleted with the member.
    pub data_dir: Option<PathBuf>,
    /// The advertised peer URL, if it differs from the listen URL. The member's ID is computed from it.
    pub peer_url: Option<String>,
    /// The member's name.
    pub name: String,
    /// `--initial-cluster`. `None` means a cluster of this member only. With an empty string, the flag is omitted.
    pub initial_cluster: Option<String>,
    /// `--initial-cluster-token`.
    pub token: String,
    /// The certificate for peer connections, as server and as client. `None` means plain HTTP.
    pub peer_tls: Option<KeyPair>,
    /// The address that the member listens on and advertises.
    pub host: String,
    /// A command that starts the server, such as `nsenter --net=…`. It gets the server's command line as further
    /// arguments.
    pub wrapper: Vec<String>,
}

impl Options {
    /// The default options for this program.
    pub fn new(program: Program) -> Options {
        Options {
            program,
            args: Vec::new(),
            env: Vec::new(),
            tls: None,
            data_dir: None,
            peer_url: None,
            name: "m".to_owned(),
            initial_cluster: None,
            token: "tests".to_owned(),
            peer_tls: None,
            host: "127.0.0.1".to_owned(),
            wrapper: Vec::new(),
        }
    }

    /// Adds one flag, such as `--quota-backend-bytes=16777216`.
    #[must_use]
    pub fn arg(mut self, flag: impl Into<String>) -> Options {
        self.args.push(flag.into());
        self
    }
}

/// A member, running or not.
#[derive(Debug)]
pub struct Member {
    options: Options,
    dir: TempDir,
    client_port: u16,
    peer_port: u16,
    /// The process, until its exit status was read. After that, the kernel may give its PID to another process.
    child: Option<Child>,
    ended: ExitStatus,
    starts: u32,
    process: Arc<AtomicI32>,
}

impl Member {
    /// Starts a member with defaults and waits until it serves.
    pub async fn start(program: Program) -> Result<Member> {
        Member::start_with(Options::new(program)).await
    }

    /// Starts a member and waits until it serves.
    pub async fn start_with(options: Options) -> Result<Member> {
        let mut member = Member::prepare(options)?;
        member.start_again().await?;
        Ok(member)
    }

    /// Creates a member with ports and a directory, without starting it.
    pub fn prepare(options: Options) -> Result<Member> {
        let dir = tempfile::Builder::new().prefix("quorate-").tempdir()?;
        Ok(Member {
            options,
            dir,
            client_port: free_port(),
            peer_port: free_port(),
            child: None,
            ended: ExitStatus::default(),
            starts: 0,
            process: Arc::default(),
        })
    }

    /// Starts the stopped member on its directory and waits until it serves.
    pub async fn start_again(&mut self) -> Result<()> {
        self.spawn()?;
        self.ready().await
    }

    /// The command that restores a snapshot into this member's directory, as the only member of its cluster.
    pub fn restore(&self, etcdutl: &Path, snapshot: &Path) -> Command {
        self.restore_in_cluster(etcdutl, snapshot, &format!("{}={}", self.name(), self.peer_url()))
    }

    /// Like [`Member::restore`], as one member of this `--initial-cluster`.
    pub fn restore_in_cluster(&self, etcdutl: &Path, snapshot: &Path, initial_cluster: &str) -> Command {
        let mut command = Command::new(etcdutl);
        command.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(self.data_dir());
        command.args(["--name", self.name(), "--initial-cluster-token", &self.options.token]);
        command.arg("--initial-cluster").arg(initial_cluster);
        command.arg("--initial-advertise-peer-urls").arg(self.peer_url());
        command
    }

    /// Starts the processes of prepared members as the initial members of one cluster. Does not wait until they are
    /// ready.
    pub fn spawn_cluster(members: &mut [Member]) -> Result<()> {
        let founders: Vec<String> =
            members.iter().map(|member| format!("{}={}", member.name(), member.peer_url())).collect();
        for member in members {
            member.options_mut().initial_cluster = Some(founders.join(","));
            member.spawn()?;
        }
        Ok(())
    }

    /// Starts the process. Does not wait until the member is ready.
    pub fn spawn(&mut self) -> Result<()> {
        assert!(self.child.is_none(), "the member runs already");
        self.starts += 1;
        let log = File::create(self.log_path())?;
        // The kernel kills the server when the thread that started it ends, even if the test crashes.
        let mut words = self.options.wrapper.clone();
        words.extend(["setpriv", "--pdeathsig", "KILL"].map(str::to_owned));
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg(self.options.program.path()).args(self.flags());
        command.env_clear();
        command.envs(std::env::vars().filter(|(name, _)| !name.starts_with("ETCD")));
        command.envs(self.options.env.iter().cloned());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().with_context(|| format!("{} (util-linux) starts servers", words[0]))?;
        self.process.store(Pid::from_child(&child).as_raw_nonzero().get(), Ordering::Relaxed);
        self.child = Some(child);
        Ok(())
    }

    /// Lets another program continue on the directory of this stopped member. For etcd, this runs the `etcdutl` beside ours.
    pub fn change_program(&mut self, program: Program) -> Result<()> {
        if self.options.program.is_ours() && !program.is_ours() {
            let mut undo = Command::new(self.options.program.path().with_file_name("etcdutl"));
            undo.args(["undo-adoption", "--data-dir"]).arg(self.data_dir());
            let output =
                undo.args(self.options.args.iter().filter(|flag| flag.starts_with("--wal-dir="))).output()?;
            anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        // etcd only warns of an unknown variable.
        self.options.env.push(("ETCD_ADOPT".to_owned(), "true".to_owned()));
        self.options.program = program;
        Ok(())
    }

    /// Waits until the member logs that it is ready.
    pub async fn ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_MAX;
        loop {
            if self.is_ready() {
                return Ok(());
            }
            if let Some(status) = self.exited()? {
                bail!("the member ended with {status} before it was ready:\n{}", self.log_tail());
            }
            if Instant::now() > deadline {
                bail!("the member was not ready in {START_MAX:?}:\n{}", self.log_tail());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Waits until the storage of a new member has the current version. etcd raises it in steps, after it is ready.
    pub async fn storage_is_current(&self) -> Result<()> {
        crate::eventually("the storage has the current version", || async {
            let (_, _, versions) = crate::http(self.client_port, "GET", "/version")?;
            anyhow::ensure!(versions.contains(r#""storage":"3.7.0""#), "{versions}");
            Ok(())
        })
        .await
    }

    /// Whether the member has logged that it is ready.
    pub fn is_ready(&self) -> bool {
        self.log().contains(READY)
    }

    /// Kills the process with SIGKILL, and waits for its end.
    pub async fn kill(&mut self) -> Result<()> {
        self.signal(Signal::KILL)?;
        self.wait_exit(Duration::from_secs(20)).await?;
        Ok(())
    }

    /// Sends SIGTERM, and waits for the end of the process.
    pub async fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait_exit(Duration::from_secs(20)).await
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(self.pid().context("the member is not running")?, signal)?;
        Ok(())
    }

    /// Waits until the process ends, for up to `limit`.
    pub async fn wait_exit(&mut self, limit: Duration) -> Result<ExitStatus> {
        let deadline = Instant::now() + limit;
        loop {
            if let Some(status) = self.exited()? {
                return Ok(status);
            }
            if Instant::now() > deadline {
                bail!("the member still ran after {limit:?}:\n{}", self.log_tail());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// The exit status of the process, if it has ended.
    pub fn exited(&mut self) -> Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(Some(self.ended)) };
        let Some(status) = child.try_wait()? else { return Ok(None) };
        self.child = None;
        self.ended = status;
        Ok(Some(status))
    }

    /// The process ID, while the process runs.
    pub fn pid(&self) -> Option<Pid> {
        self.child.as_ref().map(Pid::from_child)
    }

    /// The process ID of the last start. Each start updates it, so other tasks can read it at any time.
    pub(crate) fn process(&self) -> Arc<AtomicI32> {
        Arc::clone(&self.process)
    }

    /// The URL for clients.
    pub fn client_url(&self) -> String {
        format!("{}://{}:{}", self.scheme(), self.options.host, self.client_port)
    }

    /// The port of [`Member::client_url`].
    pub fn client_port(&self) -> u16 {
        self.client_port
    }

    /// The URL on which the member listens for its peers.
    pub fn peer_listen_url(&self) -> String {
        let scheme = if self.options.peer_tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}:{}", self.options.host, self.peer_port)
    }

    /// The advertised peer URL.
    pub fn peer_url(&self) -> String {
        self.options.peer_url.clone().unwrap_or_else(|| self.peer_listen_url())
    }

    /// The port of [`Member::peer_listen_url`].
    pub fn peer_port(&self) -> u16 {
        self.peer_port
    }

    /// The member's name.
    pub fn name(&self) -> &str {
        &self.options.name
    }

    /// Whether the member has a process. A paused process counts.
    pub fn runs(&mut self) -> bool {
        matches!(self.exited(), Ok(None))
    }

    /// Pauses the process until [`Member::resume`]. Requests wait in its sockets.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes a paused process.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Whether the process is paused.
    pub fn is_paused(&self) -> bool {
        let Some(pid) = self.pid() else { return false };
        let stat =
            std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, state)| state.starts_with('T'))
    }

    /// Deletes the data directory of the stopped member.
    pub fn wipe(&mut self) -> Result<()> {
        assert!(self.child.is_none(), "the member runs");
        match std::fs::remove_dir_all(self.data_dir()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// The member's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.options.data_dir.clone().unwrap_or_else(|| self.dir.path().join("data"))
    }

    /// A directory that is deleted with the member.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The member's options.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// The member's options, which may be changed before the next start.
    pub fn options_mut(&mut self) -> &mut Options {
        &mut self.options
    }

    /// Connects a client, with a connection of its own.
    pub async fn connect(&self) -> Result<Client> {
        Client::connect(&self.client_url(), self.options.tls.as_ref()).await
    }

    /// The output of the process since its last start.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.log_path()).unwrap_or_default()).into_owned()
    }

    /// The last lines of [`Member::log`], for error messages.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    /// The output of all starts.
    pub fn all_logs(&self) -> String {
        let read = |start| std::fs::read(self.log_path_of(start)).unwrap_or_default();
        String::from_utf8_lossy(&(1..=self.starts).flat_map(read).collect::<Vec<u8>>()).into_owned()
    }

    /// Copies the output of each start into a directory, and creates that directory.
    pub fn copy_logs(&self, to: &Path) -> Result<()> {
        std::fs::create_dir_all(to)?;
        for entry in std::fs::read_dir(self.dir())? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("log.") {
                std::fs::copy(entry.path(), to.join(entry.file_name()))?;
            }
        }
        Ok(())
    }

    /// Waits until the member has logged a text.
    pub async fn logs(&self, text: &str) -> Result<()> {
        eventually(text, || async {
            ensure!(self.log().contains(text), "{} does not log it:\n{}", self.name(), self.log_tail());
            Ok(())
        })
        .await
    }

    /// The value of a metric. `name` includes its labels.
    pub fn metric(&self, name: &str) -> Result<f64> {
        let (_, _, metrics) = http(self.client_port(), "GET", "/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("no metric {name}"))?.parse()?)
    }

    /// Resident memory of the process, in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        self.memory("VmRSS:")
    }

    /// The most resident memory that the process has had, in bytes.
    pub fn resident_bytes_max(&self) -> Result<u64> {
        self.memory("VmHWM:")
    }

    fn memory(&self, field: &str) -> Result<u64> {
        let pid = self.pid().context("the member is not running")?;
        let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()))?;
        let line = status.lines().find(|line| line.starts_with(field)).context("no such field")?;
        let kib: u64 = line.split_whitespace().nth(1).context("no value")?.parse()?;
        Ok(kib * 1024)
    }

    fn log_path(&self) -> PathBuf {
        self.log_path_of(self.starts)
    }

    fn log_path_of(&self, start: u32) -> PathBuf {
        self.dir.path().join(format!("log.{start}"))
    }

    fn scheme(&self) -> &'static str {
        if self.options.tls.is_some() { "https" } else { "http" }
    }

    fn flags(&self) -> Vec<String> {
        let client = self.client_url();
        let name = &self.options.name;
        let peer = self.peer_url();
        let cluster = self.options.initial_cluster.clone().unwrap_or_else(|| format!("{name}={peer}"));
        let mut flags = vec![
            format!("--name={name}"),
            format!("--data-dir={}", self.data_dir().display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={}", self.peer_listen_url()),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--initial-cluster-token={}", self.options.token),
        ];
        if !cluster.is_empty() {
            flags.push(format!("--initial-cluster={cluster}"));
        }
        if let Some(tls) = &self.options.tls {
            flags.extend(tls.server_flags());
        }
        if let Some(tls) = &self.options.peer_tls {
            flags.extend(tls.peer_flags());
        }
        flags.extend(self.options.args.iter().cloned());
        flags
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // An error means that the process has already ended.
            child.kill().ok();
            child.wait().ok();
        }
        if std::thread::panicking() {
            eprintln!("--- last lines of {} ---\n{}", self.options.program.path().display(), self.log_tail());
        }
    }
}
