//! The law of `snapshot salvage`: after any history and any damage, a line `lost:` covers each difference from the
//! acknowledged data.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use tests::{Member, Options, Program, files};

use super::harm::{Case, Harm, all_cases};
use super::history::{History, Item, content_of, differences, last_change};
use super::tables;

/// How the member has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Stop,
    Kill,
    /// As a fenced member: its log is closed, and has entries that its state lacks.
    Behind,
}

/// Whether the text of a line `lost:` covers an item that last changed at this revision.
pub fn covers(loss: &str, item: &Item, changed: i64) -> bool {
    let numbers = |text: &str| -> Vec<i64> { text.split([' ', ':']).flat_map(str::parse).take(2).collect() };
    let after = loss
        .strip_prefix("any writes after")
        .or(loss.strip_prefix("perhaps the results of the writes after"));
    if let Some(revision) = after {
        // Only the change of a key has a revision of its own.
        return changed >= numbers(revision)[0] + i64::from(matches!(item, Item::Key(_)));
    }
    // The doubt after the loss of a manifest covers nothing here: each case damages only one file.
    if loss.starts_with("the unknown content") {
        return true;
    }
    match item {
        Item::Lease(_) => loss.starts_with("some leases"),
        Item::Access(..) => loss.starts_with("all users and roles"),
        Item::Key(key) => match (loss.strip_prefix("all keys after \""), loss.strip_prefix("the changes of"))
        {
            (Some(last), _) => key > last.trim_end_matches('"').as_bytes(),
            (_, Some(revisions)) => (numbers(revisions)[0]..=numbers(revisions)[1]).contains(&changed),
            _ => loss == format!("key \"{}\"", key.escape_ascii()),
        },
    }
}

/// The directory of a member after a history, and the tool.
struct Trial {
    history: History,
    end: End,
    sound: PathBuf,
    older: PathBuf,
    etcdutl: PathBuf,
    mutant: &'static str,
}

impl Trial {
    /// Each stop flushes the state.
    async fn new(seed: u64, end: End) -> Result<Self> {
        let mut history = History::begin(Options::new(Program::ours()), seed).await?;
        let dir = history.member.data_dir();
        let state = "member/snap/state";
        let [sound, older] = ["sound", "older"].map(|name| history.member.dir().join(name));
        // RocksDB merges the files of a column at its eighth flush. That merge comes before the last round. So the column `meta`
        // ends with several files, and the loss of the newest one uncovers an old log position.
        for requests in [60, 30, 30, 30] {
            history.go_on(requests).await?;
            history.member.terminate().await?;
            files::copy(&dir, &older)?;
            history.member.start_again().await?;
        }
        history.go_on(if end == End::Stop { 30 } else { 12 }).await?;
        match end {
            End::Kill => history.kill_at_rest().await?,
            _ => drop(history.member.terminate().await?),
        }
        if end == End::Behind {
            files::copy(&older.join(state), &dir.join(state))?;
        }
        let is_first = |file: &PathBuf| file.to_string_lossy().ends_with("-0000000000000000.seg");
        ensure!(!files::list(&dir)?.iter().any(is_first), "the log alone would have all data");
        files::copy(&dir, &sound)?;
        Ok(Self { history, end, sound, older, etcdutl: Program::etcdutl(), mutant: "" })
    }

    /// Checks the law for a directory. Returns the losses, and the items that differ.
    fn salvage(&self, dir: &Path) -> Result<(Vec<String>, Vec<Item>)> {
        let file = self.history.member.dir().join("salvaged.db");
        std::fs::remove_file(&file).ok();
        let mut command = Command::new(&self.etcdutl);
        command.args(["snapshot", "salvage", "--accept-loss"]).arg(dir).arg(&file);
        let output = command.env("QUORATE_MUTANT", self.mutant).output()?;
        ensure!(output.status.success(), "{output:?}");
        let report = String::from_utf8(output.stdout)?;
        let losses: Vec<String> =
            report.lines().filter_map(|line| Some(line.strip_prefix("lost: ")?.into())).collect();
        let salvaged = content_of(&file)?;
        let switch = Item::Access("auth", "authEnabled".into());
        let is_opened = self.history.content.contains_key(&switch) && !salvaged.contains_key(&switch);
        // The loss of the last writes may include `auth enable`.
        ensure!(!is_opened || self.end != End::Stop, "authentication is off\n{report}");
        let wrong = differences(&self.history.content, &salvaged);
        for item in &wrong {
            let changed = self.history.changed.get(*item).copied().unwrap_or(i64::MAX);
            // A write that was refused may succeed when it is applied again without the lost parts.
            let replayed = if let Item::Key(key) = item { last_change(&file, key)? } else { 0 };
            let is_replayed =
                |loss: &str| loss.starts_with("perhaps the results") && covers(loss, item, replayed);
            ensure!(
                losses.iter().any(|loss| covers(loss, item, changed) || is_replayed(loss)),
                "{UNREPORTED}: {item:?} at {changed}\n{report}"
            );
        }
        Ok((losses, wrong.into_iter().cloned().collect()))
    }

    fn check(&self, cases: &[Case]) -> Result<()> {
        let (losses, _) = self.salvage(&self.sound).context("without damage")?;
        ensure!(losses.is_empty(), "without damage: {losses:?}");
        let dir = self.history.member.data_dir();
        let tables = tables::list(&self.sound)?;
        let mut failures = Vec::new();
        for case in cases {
            files::copy(&self.sound, &dir)?;
            case.inject(&dir, &self.older)?;
            let column = tables.iter().find(|table| table.file == case.file).map(|table| &*table.column);
            let checked = self.salvage(&dir).and_then(|(losses, wrong)| {
                println!(
                    "{:?} {column:?} {case:?}: {} items differ, {:?}",
                    self.end,
                    wrong.len(),
                    losses.first()
                );
                // All records are readable then.
                let keeps_keys = self.end == End::Stop && column.is_some_and(|column| column != "rev");
                let lacks_keys = wrong.iter().any(|item| matches!(item, Item::Key(_)));
                ensure!(!keeps_keys || !lacks_keys, "{NEEDLESS}: {wrong:?}");
                Ok(())
            });
            failures.extend(checked.err().map(|error| format!("{column:?} {case:?}: {error:#}")));
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        Ok(())
    }
}

const UNREPORTED: &str = "no line covers this difference";
const NEEDLESS: &str = "keys differ, although all records are readable";

/// `DAMAGE_CASES` replaces the number of the cases, and `DAMAGE_HISTORIES` that of the histories.
async fn holds(end: End) -> Result<()> {
    let number = |name, usual| std::env::var(name).map_or(Ok(usual), |number| number.parse::<usize>());
    for seed in (seeds::first()..).take(number("DAMAGE_HISTORIES", 1)?) {
        let trial = Trial::new(seed, end).await?;
        let mut cases = all_cases(&trial.sound, &trial.older, seed)?;
        cases.truncate(number("DAMAGE_CASES", 30)?);
        trial.check(&cases).with_context(|| format!("SEED={seed}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_loss_after_a_stop_is_reported() -> Result<()> {
    holds(End::Stop).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_loss_after_a_kill_is_reported() -> Result<()> {
    holds(End::Kill).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_loss_of_a_state_that_is_behind_is_reported() -> Result<()> {
    holds(End::Behind).await
}

/// Regression: after the loss of the users, the restored cluster let everybody in.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_users_leave_authentication_on() -> Result<()> {
    let mut member = Member::start(Program::ours()).await?;
    let client = member.connect().await?;
    crate::upgrade::add_root(&client, "root").await?;
    client.put("secret", "v").await?;
    crate::upgrade::enable_authentication(&client).await?;
    member.terminate().await?;
    let dir = member.data_dir();
    std::fs::remove_dir_all(dir.join("member/wal"))?;
    for table in tables::list(&dir)?.iter().filter(|table| table.column == "auth") {
        std::fs::remove_file(dir.join(&table.file))?;
    }

    let file = member.dir().join("salvaged.db");
    let mut salvage = Command::new(Program::etcdutl());
    let output = salvage.args(["snapshot", "salvage", "--accept-loss"]).arg(&dir).arg(&file).output()?;
    let report = String::from_utf8(output.stdout)?;
    let (_, password) = report.trim().rsplit_once("Its new password: ").with_context(|| report.clone())?;
    member.wipe()?;
    ensure!(member.restore(&Program::etcdutl(), &file).output()?.status.success());
    member.start_again().await?;
    let client = member.connect().await?;
    ensure!(client.get("secret").await.is_err() && client.log_in("root", "pw").await.is_err());
    client.log_in("root", password).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcdutl with the feature `mutants`, named by MUTANT_ETCDUTL_BIN"]
async fn the_law_catches_its_mutants() -> Result<()> {
    let etcdutl =
        PathBuf::from(std::env::var_os("MUTANT_ETCDUTL_BIN").context("MUTANT_ETCDUTL_BIN is not set")?);
    'mutants: for (mutant, end) in
        [("OnePosition", End::Stop), ("LogBeyondState", End::Behind), ("NameEachLoss", End::Stop)]
    {
        for seed in 0..5 {
            let mut trial = Trial { etcdutl: etcdutl.clone(), ..Trial::new(seed, end).await? };
            let mut cases = all_cases(&trial.sound, &trial.older, seed)?;
            cases.retain(|case| case.harm == Harm::Missing);
            trial.check(&cases).context("without the mutant")?;
            trial.mutant = mutant;
            let failures = trial.check(&cases).err().map(|error| error.to_string()).unwrap_or_default();
            if failures.contains(UNREPORTED) || failures.contains(NEEDLESS) {
                continue 'mutants;
            }
        }
        bail!("the mutant {mutant} passes");
    }
    Ok(())
}
