//! Programs whose output pipe is closed, as in `etcdctl … 2>&1 | true`.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;

use anyhow::Result;
use tests::Program;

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
