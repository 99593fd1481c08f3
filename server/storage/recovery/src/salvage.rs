//! Writes a snapshot with all that is left in a data directory, and lists what is lost. It changes no file there.
//!
//! ```text
//!   state ─► copy ─► whole? ──────────────────────────────────┬─► later entries of the log ─► snapshot
//!                      └─► the log has all entries: no state ─┤
//!                      └─► readable rows ─► a new state ──────┘
//! ```

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use datadir::mixed::DATABASE;
use datadir::{Format, Places};
use mutants::Rule;
use numbering::{LogIndex, LogPosition};
use raftlog::{Inspection, RealDisk};
use snapshot::bbolt::{Database, Source};
use snapshot::directory::{Syncing, write_database};
use state::snapshot::salvage::{Loss, Remains, Salvaged};
use state::snapshot::{ExportError, Sent};
use state::{LogId, Options, State};

use crate::{LogEnd, judge, position, waiting};

/// The bytes of log entries in memory.
const READ_BYTES: usize = 8 << 20;
/// etcd's default cost of a password's hash.
const BCRYPT_COST: u32 = 10;

/// The content of the snapshot.
#[derive(Debug)]
pub struct Salvage {
    /// Its revision.
    pub revision: i64,
    /// The number of its keys.
    pub keys: u64,
    /// One line for each lost part.
    pub losses: Vec<String>,
    /// The new password of `root`, if the users may be lost. Authentication is then on, and there is no other user.
    pub root_password: Option<String>,
}

/// Writes the snapshot to the new file `out`, without a digest. `scratch` is an empty directory.
///
/// # Errors
/// When nothing is left, or the snapshot cannot be written.
pub fn salvage(places: &Places, scratch: &Path, out: &Path) -> anyhow::Result<Salvage> {
    check_owner(places)?;
    let mut losses = Vec::new();
    let fence = Format::of(&places.member).fence().ok().flatten().filter(|fence| !fence.cause.is_damage());
    losses.extend(fence.map(|fence| format!("data that only the other members have: {}", fence.reason)));
    let end = LogEnd::read(&places.member, 0);
    let mut of_state = Vec::new();
    let (options, applied) = begin(places, scratch, end.as_ref(), &mut of_state)?;
    losses.extend(of_state.iter().map(ToString::to_string));
    let (mut state, reader) = State::open(options)?;
    let follows_loss = !losses.is_empty();
    let before = reader.view().revision();
    match applied {
        Some(applied) => {
            let cause = replay(places, &mut state, end.as_ref(), applied).err();
            let revision = reader.view().revision();
            losses.extend(cause.map(|cause| format!("any writes after revision {revision}: {cause:#}")));
            if follows_loss && state.applied() > applied {
                losses.push(format!(
                    "perhaps the results of the writes after revision {before}: they were applied again without the lost parts"
                ));
            }
        }
        // Even a closed log may have entries that the state lacks: a fenced member applies none.
        None if end.is_some_and(|end| end.is_closed) && mutants::breaks(Rule::LogBeyondState) => {}
        None => losses.push(format!(
            "any writes after revision {before}: the state has lost its position, so the log cannot follow it"
        )),
    }
    if state.applied().index == LogIndex::NONE {
        let cause = losses.first().map(|loss| format!("; lost: {loss}"));
        bail!("nothing is left{}", cause.as_deref().unwrap_or(": the directory has no data"));
    }
    let root_password = may_lack_users(&of_state, reader.users().is_enabled()).then(new_password);
    let hash = root_password.as_ref().map(|password| bcrypt::hash(password, BCRYPT_COST)).transpose()?;
    let keys = reader.image(&|| true, |image| {
        let rows = Salvaged::new(image, hash.as_deref());
        write(&rows, out, Syncing::AtTheEnd)
            .map(|()| rows.losses().map(|loss| loss.to_string()).collect::<Vec<_>>())
    })??;
    let view = reader.view();
    let left = view.keys() - keys.len() as u64;
    losses.extend(keys);
    Ok(Salvage { revision: view.revision(), keys: left, losses, root_password })
}

/// Returns true if the losses may have turned authentication off, or brought a deleted user back. A salvage never opens data
/// that needed a login.
fn may_lack_users(losses: &[Loss], is_authentication_on: bool) -> bool {
    losses.iter().any(|loss| *loss == Loss::Users || matches!(loss, Loss::File(_)) && !is_authentication_on)
}

fn new_password() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// Refuses the log of another member. A log inside the data directory is trusted more than the file with the member's id.
fn check_owner(places: &Places) -> anyhow::Result<()> {
    let Some(id) = places.member_id().filter(|_| !places.wal.starts_with(&places.member)) else {
        return Ok(());
    };
    let Some(log) = read_log(places, LogId::default()).ok().filter(Inspection::exists) else { return Ok(()) };
    ensure!(
        [0, id].contains(&log.owner()) || LogEnd::read(&places.member, log.owner()).is_some(),
        "the log in {} belongs to member {:x}, but this is member {id:x}: use this member's --wal-dir",
        places.wal.display(),
        log.owner()
    );
    Ok(())
}

/// Makes the best state in `scratch` that the log's entries can follow. Also returns its last entry, if that is known.
fn begin(
    places: &Places,
    scratch: &Path,
    end: Option<&LogEnd>,
    losses: &mut Vec<Loss>,
) -> anyhow::Result<(Options, Option<LogId>)> {
    let options = |dir: &Path| Options { open_files_max: datadir::storage_files_max(), ..Options::new(dir) };
    let stored = options(&places.state);
    let new = options(&scratch.join("state"));
    let is_complete =
        |applied| read_log(places, applied).is_ok_and(|mut log| judge(&mut log, end, applied).is_ok());
    let applied = |remains: &Option<Remains>| remains.as_ref().and_then(Remains::applied);
    let mut remains = Remains::by_manifest(&stored, scratch)?;
    if let Ok(Some(waiting)) = waiting(places, applied(&remains).unwrap_or_default()) {
        let applied = position(&waiting);
        let image = Database::open(&places.mixed_dir().join(DATABASE))?;
        state::snapshot::follow(new.clone(), &image, Sent { applied, roster: waiting.roster })?;
        return Ok((new, Some(applied)));
    }
    // A damaged manifest hides the newest table files.
    let lacks_entries = !applied(&remains).is_some_and(is_complete);
    if lacks_entries || !remains.as_ref().is_some_and(Remains::is_whole) {
        let rebuilt = Remains::by_tables(&stored, scratch)?;
        let hides_tables = remains.as_ref().is_some_and(|remains| !remains.lists_all_tables());
        let is_better = applied(&rebuilt) > applied(&remains);
        // The older state has lost entries or rows here, which the newer table files have.
        if remains.is_none() || hides_tables && is_better {
            remains = rebuilt;
        } else if let Some((remains, rebuilt)) = remains.as_mut().zip(rebuilt) {
            remains.add_records_of(rebuilt);
        }
    }
    let applied = applied(&remains);
    if let Some(whole) = remains.take_if(|remains| remains.is_whole()) {
        return Ok((options(&whole.close().0), applied));
    }
    let has_only_the_log =
        applied.is_some_and(|applied| applied.index == LogIndex::NONE) || is_complete(LogId::default());
    let Some(remains) = remains.filter(|_| !has_only_the_log) else {
        return Ok((new, Some(LogId::default())));
    };
    let file = scratch.join("remains.db");
    write(&remains, &file, Syncing::Never)?;
    losses.extend(remains.close().1);
    state::snapshot::continue_from(new.clone(), &Database::open(&file)?)?;
    fs::remove_file(&file)?;
    Ok((new, applied))
}

/// Applies the entries after `applied`, up to the first gap. Like `--force-new-cluster`, it counts them all as committed. The
/// error is the reason why later entries may be lost.
fn replay(places: &Places, state: &mut State, end: Option<&LogEnd>, applied: LogId) -> anyhow::Result<()> {
    let mut log = read_log(places, applied)?;
    let lack = judge(&mut log, end, applied).err();
    loop {
        let next = state.applied().index.next_position();
        let entries = log.entries(next..LogPosition::MAX, READ_BYTES)?;
        // A received state can be ahead of old entries that were never committed.
        if entries.first().is_none_or(|first| first.log_id.term < state.applied().term) {
            break;
        }
        for entry in entries {
            let index = entry.log_id.position.log_index();
            let entry =
                raftformat::to_state(entry).with_context(|| format!("entry {index} has an unknown kind"))?;
            state.apply_some(&mut std::iter::once(entry), usize::MAX, &|_| false)?;
        }
    }
    let has_all =
        end.is_some_and(|end| end.is_closed && end.synced.state.last == raftformat::log_id(state.applied()));
    if let Some(lack) = lack.filter(|_| !has_all) {
        return Err(lack.into());
    }
    ensure!(
        has_all || !log.is_torn(),
        "the last record of the log is invalid: a crash has interrupted it, or it is damaged"
    );
    // Each release with format 6 writes the record.
    ensure!(
        end.is_some() || !Format::of(&places.member).is_newest(),
        "the record of the log's end is damaged or lost, so the log may have been longer"
    );
    Ok(())
}

fn read_log(places: &Places, applied: LogId) -> Result<Inspection, raftlog::Error> {
    Inspection::read(
        Arc::new(RealDisk::for_inspection(&places.wal, false)),
        None,
        raftformat::log_id(applied),
    )
}

fn write(rows: &impl Source<Error = ExportError>, path: &Path, syncing: Syncing) -> anyhow::Result<()> {
    Ok(write_database(rows, path, syncing, &mut |_| {})
        .with_context(|| format!("write {}", path.display()))??)
}
