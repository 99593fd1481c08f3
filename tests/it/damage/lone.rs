//! The sweep for a lone member, whose directory is the last copy.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tests::{Member, Options, Program, files};

use super::harm::cases;
use super::writes::{PREFIX, Writes};
use super::{FINDING, defragment, kill_at_rest, starts, tables};

/// A stopped member with table files in several levels, and with several segments. Its log is purged.
pub struct Lone {
    pub member: Member,
    pub writes: Writes,
    /// A copy of its directory from before the last writes.
    pub older: PathBuf,
}

impl Lone {
    /// `is_killed`: the last writes are only in the log.
    pub async fn new(options: Options, is_killed: bool) -> Result<Self> {
        let options = options.arg("--snapshot-count=100").arg("--snapshot-catchup-entries=10");
        let mut member = Member::start_with(options).await?;
        let mut writes = Writes::default();
        let older = member.dir().join("older");
        for numbers in [0..1200, 1000..2400] {
            writes.put(&member.connect().await?, numbers).await?;
            if !older.exists() {
                defragment(&member).await?;
            }
            member.terminate().await?;
            if !older.exists() {
                files::copy(&member.data_dir(), &older)?;
            }
            member.start_again().await?;
        }
        loop {
            let client = member.connect().await?;
            writes.put(&client, 2300..2500).await?;
            writes.delete(&client, 7).await?;
            match is_killed {
                true => kill_at_rest(&mut member).await?,
                false => drop(member.terminate().await?),
            }
            // RocksDB may just have merged all files into one level.
            let levels: BTreeSet<i32> =
                tables::list(&member.data_dir())?.iter().map(|table| table.level).collect();
            if levels.len() > 1 {
                return Ok(Self { member, writes, older });
            }
            member.start_again().await?;
        }
    }

    /// Starts the member, and checks that it has one of the three right results.
    async fn outcome(&mut self, damaged: &Path) -> Result<String> {
        let Self { member, writes, .. } = self;
        let outcome = if starts(member).await? {
            // A RocksDB compaction that meets the damage ends the member once. The next start knows of the damage, and runs none.
            if !member.runs() {
                member.start_again().await.context("it ends at each start")?;
            }
            ensure!(member.runs(), "it would end at each start: {}", member.log_tail());
            let error = match async { anyhow::Ok(member.connect().await?.list(PREFIX).await?) }.await {
                Ok(list) => return writes.are_in(&list).map(|()| "serves all".to_owned()),
                Err(error) => error,
            };
            // A background job may have met the damage first. It logs only after it has stored the fence.
            member
                .logs(FINDING)
                .await
                .with_context(|| format!("it does not report the damage: {error:#}"))?;
            ensure!(member.data_dir().join(damaged).exists(), "the damaged file is deleted");
            if member.runs() {
                member.kill().await?;
            }
            "reports damage"
        } else {
            "refuses"
        };
        let losses = writes.are_salvaged_from(member).await.context(outcome)?;
        Ok(format!("{outcome}; {} losses in the salvage, first {:?}", losses.len(), losses.first()))
    }
}

async fn sweep(is_killed: bool) -> Result<()> {
    let mut lone = Lone::new(Options::new(Program::ours()), is_killed).await?;
    let dir = lone.member.data_dir();
    let sound = lone.member.dir().join("sound");
    files::copy(&dir, &sound)?;
    let mut failures = Vec::new();
    for case in cases(&sound, &lone.older, 8)? {
        files::copy(&sound, &dir)?;
        case.inject(&dir, &lone.older)?;
        match lone.outcome(&case.file).await {
            Ok(outcome) => println!("{case:?}: {outcome}"),
            Err(error) => failures.push(format!("{case:?}: {error:#}")),
        }
        if lone.member.runs() {
            lone.member.kill().await?;
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_damage_after_a_stop_goes_unnoticed() -> Result<()> {
    sweep(false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_damage_after_a_kill_goes_unnoticed() -> Result<()> {
    sweep(true).await
}
