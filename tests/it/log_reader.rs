//! Members whose log goes into a pipe.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{CWD, Mode, OFlags, mkfifoat};
use tests::{Cluster, Member, Options, Program, Shape, eventually};

/// A named pipe with a reader that has not read yet.
struct Pipe {
    path: PathBuf,
    reader: File,
}

impl Pipe {
    /// Creates the pipe, and makes it the standard error of the member.
    fn for_member(member: &mut Member) -> Result<Pipe> {
        let path = member.dir().join("pipe");
        mkfifoat(CWD, &path, Mode::RWXU)?;
        let reader = OpenOptions::new().read(true).write(true).open(&path)?;
        let script = r#"pipe=$1; shift; exec "$@" 2>"$pipe""#;
        member.options_mut().wrapper =
            ["sh", "-c", script, "-", &path.to_string_lossy()].map(str::to_owned).into();
        Ok(Pipe { path, reader })
    }

    /// Adds empty lines until no byte fits.
    fn fill(&self) -> Result<()> {
        let mut writer = without_waiting(&self.path)?;
        while writer.write_all(b"\n").is_ok() {}
        Ok(())
    }

    /// Reads in another thread until a line has this text.
    async fn shows(&self, text: &'static str) -> Result<()> {
        let lines = BufReader::new(self.reader.try_clone()?).lines();
        let (found, result) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || found.send(lines.map_while(Result::ok).any(|line| line.contains(text))));
        let is_found = tokio::time::timeout(Duration::from_secs(60), result).await;
        ensure!(is_found.with_context(|| format!("no line has {text:?}"))??);
        Ok(())
    }
}

fn without_waiting(pipe: &Path) -> Result<File> {
    Ok(OpenOptions::new().write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(pipe)?)
}

/// Regression: the first line of an election blocked the thread `raft`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_elect_a_leader_and_stop_while_nobody_reads_their_logs() -> Result<()> {
    let mut cluster = Cluster::prepare(Shape::new(Program::ours(), 3)).await?;
    let mut pipes = Vec::new();
    for at in 0..3 {
        pipes.push(Pipe::for_member(&mut cluster[at])?);
        cluster[at].spawn()?;
    }
    let leader = cluster.leader().await?;
    pipes.iter().try_for_each(Pipe::fill)?;
    cluster[leader].kill().await?;
    let rest = cluster.others(&[leader]);
    eventually("a put", || async { Ok(cluster.client(rest[0]).put("k", "v").await?) }).await?;
    cluster[rest[0]].terminate().await?;
    pipes[rest[1]].shows("the leader is lost").await?;
    cluster.hide_logs();
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_line_of_a_fault_reaches_the_reader() -> Result<()> {
    let mut member = Member::prepare(Options::new(Program::ours()).arg("--data-dir=/dev/null"))?;
    let pipe = Pipe::for_member(&mut member)?;
    member.spawn()?;
    pipe.shows("is not a directory").await?;
    ensure!(!member.wait_exit(Duration::from_secs(60)).await?.success());
    Ok(())
}
