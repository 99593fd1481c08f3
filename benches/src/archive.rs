//! The cost of the continuous archive: for puts, and for a restore.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Caller, Member, Program, eventually, http};
use tokio::time::sleep;

use crate::backup::{options, run};
use crate::cases::{Data, clients_of, load, puts};
use crate::load::connect;
use crate::process::{pid, usage};
use crate::report::{Outcome, Turn};

/// The member uploads its log at this interval. So each turn of puts includes its uploads.
const INTERVAL: Duration = Duration::from_secs(1);
const CLIENTS: usize = 100;
/// An hour with 100 puts in each second.
const PUTS_OF_AN_HOUR: u64 = 360_000;

/// The durations of three restores.
#[derive(Debug, Clone, Copy)]
pub struct Restores {
    /// From a snapshot file of the loaded data.
    pub file: Duration,
    /// From the archive, to the revision of the same data.
    pub base: Duration,
    /// From the archive, to the revision after the puts of an hour.
    pub hour: Duration,
}

/// Measures turns of `requests` puts on two members. Each pair is (with archive, without archive).
///
/// # Errors
/// When a member or a request fails.
pub async fn cost_of_puts(pairs: usize, requests: u64) -> Result<Outcome> {
    let store = tempfile::tempdir()?;
    let mut with = Member::prepare(options(&Program::ours()))?;
    start_with_archive(&mut with, store.path()).await?;
    let without = Member::start_with(options(&Program::ours())).await?;
    let mut turns = Vec::new();
    for _ in 0..pairs {
        turns.push((turn(&with, requests).await?, turn(&without, requests).await?));
    }
    Ok(Outcome { case: "put, 100 clients".to_owned(), pairs: turns })
}

/// Archives the data and the puts of an hour after it, and measures the restores.
///
/// # Errors
/// When a member, a request or a tool fails.
pub async fn restores(data: Data) -> Result<Restores> {
    let store = tempfile::tempdir()?;
    let mut member = Member::start_with(options(&Program::ours())).await?;
    load(&connect(&member.client_url(), 10).await?, data).await?;
    member.terminate().await?;
    let url = start_with_archive(&mut member, store.path()).await?;
    let file = member.dir().join("snapshot.db");
    let mut save = std::process::Command::new(Program::etcdctl());
    save.args(["--endpoints", &member.client_url(), "snapshot", "save"]).arg(&file);
    run(save).await?;
    let base = member.connect().await?.status().await?.header.context("no header")?.revision.cast_unsigned();
    turn(&member, PUTS_OF_AN_HOUR).await?;
    member.kill().await?;

    let restore = async |source: &Path, revision: Option<u64>| {
        let restored = Member::prepare(options(&Program::ours()))?;
        let mut command = restored.restore(&Program::etcdutl(), source);
        command.args(revision.map(|revision| format!("--to-revision={revision}")));
        anyhow::Ok(run(command).await?.took)
    };
    Ok(Restores {
        file: restore(&file, None).await?,
        base: restore(url.as_ref(), Some(base)).await?,
        hour: restore(url.as_ref(), Some(base + PUTS_OF_AN_HOUR)).await?,
    })
}

/// Starts the member, and waits until the archive has its state. Returns the URL of the archive.
async fn start_with_archive(member: &mut Member, store: &Path) -> Result<String> {
    let url = format!("file://{}", store.display());
    member
        .options_mut()
        .args
        .extend([format!("--archive={url}"), format!("--archive-interval={INTERVAL:?}")]);
    member.start_again().await?;
    eventually("the archive has a state", || async {
        let (_, _, metrics) = http(member.client_port(), "GET", "/metrics")?;
        let until =
            metrics.lines().find_map(|line| line.strip_prefix("quorate_archive_complete_until_seconds "));
        ensure!(until.is_some_and(|time| time != "0"), "nothing is archived");
        Ok(())
    })
    .await?;
    Ok(url)
}

/// Sends puts, and waits for their upload.
async fn turn(member: &Member, requests: u64) -> Result<Turn> {
    let clients = clients_of(&connect(&member.client_url(), 50).await?);
    let before = usage(pid(member)?)?;
    let seen = puts(CLIENTS, requests, clients, Caller::nobody()).await?;
    sleep(INTERVAL * 3 / 2).await;
    Ok(Turn { seen, before, after: usage(pid(member)?)? })
}
