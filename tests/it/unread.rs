//! Programs whose output nobody reads: the pipe is closed, as in `etcdctl … 2>&1 | true`, or it is full.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use tests::{Member, Program, eventually};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use crate::program;

/// Regression test: our programs aborted and left a core file. etcd's programs end by SIGPIPE.
#[test]
fn a_closed_output_pipe_ends_a_program_by_sigpipe() -> Result<()> {
    let etcd = program().path().to_owned();
    let etcdctl = Program::etcdctl();
    let etcdutl = Program::etcdutl();
    for (program, words) in [
        (&etcd, "--version"),
        (&etcd, "--help"),
        (&etcd, "--no-such-flag"),
        (&etcd, "gateway"),
        (&etcdctl, "version"),
        (&etcdctl, "no-such-command"),
        (&etcdctl, "get a --no-such-flag"),
        (&etcdctl, "help no-such-command"),
        (&etcdctl, "get a --endpoints=127.0.0.1:1 --command-timeout=1s"),
        (&etcdutl, "version"),
        (&etcdutl, "snapshot status no-such-file"),
        (&etcdutl, "defrag --data-dir no-such-directory"),
    ] {
        let (reader, writer) = std::io::pipe()?;
        drop(reader);
        let mut command = Command::new(program);
        command.args(words.split(' ')).stdout(writer.try_clone()?).stderr(writer);
        let status = command.status()?;
        assert_eq!(status.signal(), Some(13), "{} {words}: {status}", program.display());
    }
    Ok(())
}

/// Regression test: the HTTP/2 library closed the connection when about 10,000 small responses were unread.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_keeps_its_stream_while_the_output_pipe_is_full() -> Result<()> {
    const WATCHES: usize = 40;
    const PUTS: usize = 500;
    let member = Member::start(program()).await?;
    let mut tool = tokio::process::Command::new(Program::etcdctl());
    tool.env_clear().args(["watch", "--interactive", "--endpoints", &member.client_url()]);
    tool.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut tool = tool.spawn()?;
    let mut input = tool.stdin.take().context("no input")?;
    input.write_all("watch k\n".repeat(WATCHES).as_bytes()).await?;
    eventually("the member has all watches", || async {
        ensure!(member.metric("etcd_debugging_mvcc_watcher_total")? == WATCHES as f64);
        Ok(())
    })
    .await?;
    let client = member.connect().await?;
    for _ in 0..PUTS {
        client.put("k", "v").await?;
    }
    let mut lines = BufReader::new(tool.stdout.take().context("no output")?).lines();
    let mut events = 0;
    while events < WATCHES * PUTS {
        let line = lines.next_line().await?.context("the tool has ended")?;
        events += usize::from(line == "PUT");
    }
    tool.start_kill()?;
    let warnings = String::from_utf8(tool.wait_with_output().await?.stderr)?;
    ensure!(warnings.is_empty(), "{warnings}");
    Ok(())
}
