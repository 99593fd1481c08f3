//! Scripts and runbooks that are harmless to etcd's directory are harmless to ours
//! (`server/docs/internals/decisions/0034-snap-and-wal.md`).

mod runbooks;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::{Cluster, Member, Options, Program, Shape, files};

use crate::damage::writes::Writes;

fn ours() -> Options {
    Options::new(Program::ours())
}

/// Runs a line of a script in a folder.
fn script(dir: &Path, line: &str) -> Result<()> {
    let output = Command::new("sh").args(["-c", line]).current_dir(dir).output()?;
    ensure!(output.status.success(), "{line}: {output:?}");
    Ok(())
}

/// Regression: the segments of the log were called `*.log`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_clears_log_files_costs_no_write() -> Result<()> {
    const LOGS: &str =
        r"find . -ignore_readdir_race -type f \( -name '*.log' -o -name 'LOG*' -o -name '*.old*' \)";
    let jobs = [
        format!("{LOGS} -delete"),
        format!("{LOGS} -exec truncate -c -s 0 {{}} +"),
        "find . -ignore_readdir_race -type f -name '*.tmp' -delete".to_owned(),
    ];
    let mut member = Member::start_with(ours().arg("--snapshot-count=100")).await?;
    let mut writes = Writes::default();
    let mut first = 0;
    for (job, is_killed) in jobs.iter().flat_map(|job| [(job, true), (job, false)]) {
        let mut cleaner = Command::new("sh");
        cleaner.args(["-c", &format!("while [ ! -e ../end ]; do {job}; done; rm ../end")]);
        let mut cleaner = cleaner.current_dir(member.data_dir()).spawn()?;
        let written = writes.put(&member.connect().await?, first..first + 700).await;
        match is_killed {
            true => member.kill().await?,
            false => ensure!(member.terminate().await?.code() != Some(1), "{}", member.log_tail()),
        }
        fs::write(member.dir().join("end"), "")?;
        cleaner.wait()?;
        written?;
        script(&member.data_dir(), job)?;
        member.start_again().await?;
        writes.are_served_by(&member.connect().await?).await?;
        first += 700;
    }
    Ok(())
}

/// Regression: a member that had joined kept those names for its first election timeout.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_serves_only_with_a_log_that_such_a_job_spares() -> Result<()> {
    let mut cluster = Cluster::start(Shape::new(Program::ours(), 1)).await?;
    let new = cluster.add_learner(Program::ours(), &["--election-timeout=50000"]).await?;
    cluster[new].spawn()?;
    cluster[new].logs("ready to serve client requests").await?;
    script(&cluster[new].data_dir(), "ls member/wal/*.seg && ! ls member/wal/*.log")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_files_are_private_whatever_the_umask() -> Result<()> {
    let mut options = ours();
    options.wrapper = ["sh", "-c", "umask 000 && exec \"$@\"", "sh"].map(String::from).into();
    let mut member = Member::prepare(options)?;
    for _ in 0..2 {
        member.start_again().await?;
        Writes::default().put(&member.connect().await?, 0..10).await?;
        member.terminate().await?;
        for file in files::list(&member.data_dir())? {
            let mode = fs::metadata(member.data_dir().join(&file))?.permissions().mode() & 0o777;
            ensure!(mode == 0o600, "{file:?} has the mode {mode:o}");
        }
        // As an earlier release has left them.
        script(&member.data_dir(), "find . -type f -exec chmod 644 {} +")?;
    }
    Ok(())
}
