//! Starting and stopping a member under systemd and in containers.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::{Pid, Signal, kill_process};
use tests::{Member, Options, Program, eventually, skipped};

use crate::program;

/// The time limit for steps that usually take a moment.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The messages that a member sends to systemd, up to the one with `READY=1`.
pub(crate) fn until_ready(socket: &UnixDatagram) -> Result<Vec<String>> {
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut heard = Vec::new();
    while heard.last().is_none_or(|said: &String| !said.contains("READY=1")) {
        let mut message = [0; 4096];
        let length = socket.recv(&mut message).with_context(|| format!("nothing more after {heard:?}"))?;
        heard.push(String::from_utf8_lossy(&message[..length]).into_owned());
    }
    Ok(heard)
}

/// Regression test: the member used the name of an abstract socket as a path, so a unit with `Type=notify` never became
/// active.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn systemd_is_notified_by_path_and_by_abstract_name() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("notify");
    let name = format!("quorate-it-{}", std::process::id());
    let sockets = [
        (path.display().to_string(), UnixDatagram::bind(&path)?),
        (format!("@{name}"), UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?),
    ];
    for (address, socket) in sockets {
        let mut options = Options::new(program());
        options.env.push(("NOTIFY_SOCKET".to_owned(), address));
        let _member = Member::start_with(options).await?;
        until_ready(&socket)?;
    }
    Ok(())
}

/// The command that starts a member as process 1 of a PID namespace; `None` if this is not allowed.
fn pid_namespace() -> Option<Vec<String>> {
    let wrapper = ["unshare", "--pid", "--fork", "--kill-child"].map(str::to_owned).to_vec();
    let able = Command::new(&wrapper[0]).args(&wrapper[1..]).arg("true").output();
    if !able.is_ok_and(|output| output.status.success()) {
        skipped("process 1", "unshare needs root");
        return None;
    }
    Some(wrapper)
}

/// Sends a signal to process 1 of the member's PID namespace.
fn signal_process_1(member: &Member, signal: Signal) -> Result<()> {
    signal_child(member.pid().context("it runs")?, signal)
}

/// Sends a signal to the child of `unshare`.
fn signal_child(outside: Pid, signal: Signal) -> Result<()> {
    let outside = outside.as_raw_nonzero();
    let children = std::fs::read_to_string(format!("/proc/{outside}/task/{outside}/children"))?;
    let first = children.split_whitespace().next().context("the first process of the name space")?;
    kill_process(Pid::from_raw(first.parse()?).context("a process")?, signal)?;
    Ok(())
}

/// Regression: a deleted pod with a tool ran on until SIGKILL came. So a hook could act after Helm had given up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_tools_end_as_process_1() -> Result<()> {
    let Some(wrapper) = pid_namespace() else { return Ok(()) };
    let member = Member::start(Program::ours()).await?;
    let dir = tempfile::tempdir()?;
    let pipe = dir.path().join("pipe");
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
    let url = member.client_url();
    let file = pipe.display().to_string();
    for (tool, words) in [
        (Program::etcdctl(), vec!["watch", "key", "--endpoints", &url]),
        (Program::etcdutl(), vec!["snapshot", "status", &file]),
    ] {
        let mut child = Command::new(&wrapper[0]).args(&wrapper[1..]).arg(tool).args(words).spawn()?;
        let outside = Pid::from_child(&child);
        let child = std::sync::Mutex::new(&mut child);
        // A signal before the first line of the tool is lost.
        let status = eventually("the end", || async {
            signal_child(outside, Signal::TERM).ok();
            child.lock().expect("one user").try_wait()?.context("it runs")
        });
        ensure!(status.await?.code() == Some(143));
    }
    Ok(())
}

/// Regression test: `docker kill --signal=HUP`, or an image with `STOPSIGNAL SIGQUIT`, did nothing until SIGKILL came.
/// The kernel drops a signal to process 1 that has no handler.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn process_1_ends_by_every_signal_that_ends_a_process() -> Result<()> {
    let Some(wrapper) = pid_namespace() else { return Ok(()) };
    for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT] {
        let mut options = Options::new(program());
        options.wrapper = wrapper.clone();
        let mut member = Member::start_with(options).await?;
        signal_process_1(&member, signal)?;
        member.wait_exit(TIMEOUT).await.with_context(|| format!("{signal:?}"))?;
    }
    Ok(())
}

/// Starts a member that never finishes opening its state, because it reads a pipe without a writer.
async fn start_with_endless_opening(wrapper: Vec<String>) -> Result<Member> {
    let mut member = Member::start(program()).await?;
    member.terminate().await?;
    member.options_mut().wrapper = wrapper;
    let pipe = member.data_dir().join("member/snap/state/db.current");
    mknodat(CWD, &pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
    member.spawn()?;
    eventually("it is about to open its state", || async {
        ensure!(member.log().contains("serving peer traffic"), "{}", member.log());
        Ok(())
    })
    .await?;
    Ok(member)
}

/// Regression test: the member handled signals only after it had opened its state and replayed the log, which can take
/// minutes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signal_ends_a_member_that_still_opens_its_state() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let mut member = start_with_endless_opening(Vec::new()).await?;
    member.signal(Signal::TERM)?;
    member.wait_exit(TIMEOUT).await?;
    let Some(wrapper) = pid_namespace() else { return Ok(()) };
    let mut member = start_with_endless_opening(wrapper).await?;
    signal_process_1(&member, Signal::TERM)?;
    member.wait_exit(TIMEOUT).await?;
    Ok(())
}

/// Regression test: during a long first start on a restored directory, the member opened no port and sent systemd no
/// message. So systemd killed it after 90 s.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_start_on_a_restored_directory_reports_its_progress() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let source = Member::start(program()).await?;
    source.connect().await?.put("a", "1").await?;
    let file = source.dir().join("backup");
    let saved = Command::new(Program::etcdctl())
        .args(["--endpoints", &source.client_url(), "snapshot", "save"])
        .arg(&file)
        .output()?;
    ensure!(saved.status.success(), "{saved:?}");
    let path = source.dir().join("notify");
    let socket = UnixDatagram::bind(&path)?;
    let mut options = Options::new(program());
    options.env.push(("NOTIFY_SOCKET".to_owned(), path.display().to_string()));
    let metrics = format!("http://127.0.0.1:{}", tests::free_port());
    let mut member = Member::prepare(options.arg(format!("--listen-metrics-urls={metrics}")))?;
    let restored = member.restore(&Program::etcdutl(), &file).output()?;
    ensure!(restored.status.success(), "{restored:?}");
    member.start_again().await?;
    let heard = until_ready(&socket)?;
    ensure!(heard[0].contains("EXTEND_TIMEOUT_USEC="), "{heard:?}");
    let log = member.log();
    let at = |text: &str| log.find(text).with_context(|| format!("no {text:?} in {log}"));
    ensure!(at("serving metrics")? < at("taking over the directory")?);
    Ok(())
}
