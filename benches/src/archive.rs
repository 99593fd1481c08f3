//! The cost of the continuous archive for puts.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Member, Program, eventually, http};
use tokio::time::sleep;

use crate::backup::options;
use crate::cases::{clients_of, puts};
use crate::load::connect;
use crate::process::{pid, usage};
use crate::report::{Outcome, Turn};

/// The member uploads its log at this interval. So each turn of puts includes its uploads.
const INTERVAL: Duration = Duration::from_secs(1);
const CLIENTS: usize = 100;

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

/// Starts the member, and waits until the archive has its state.
async fn start_with_archive(member: &mut Member, store: &Path) -> Result<()> {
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
    .await
}

/// Sends puts, and waits for their upload.
async fn turn(member: &Member, requests: u64) -> Result<Turn> {
    let clients = clients_of(&connect(&member.client_url(), 50).await?);
    let before = usage(pid(member)?)?;
    let seen = puts(CLIENTS, requests, clients).await?;
    sleep(INTERVAL * 3 / 2).await;
    Ok(Turn { seen, before, after: usage(pid(member)?)? })
}
