//! Finds out where a new leader continues the archive, or begins a branch.

use anyhow::{Result, bail, ensure};
use archive::marks::Origin;
use archive::plan::{Access, Break, Gap, Place, Record, Survey};
use archive::{Base, Branch, Log, Suffix, catalog, inspect, restore};
use node::Node;
use numbering::{EtcdTerm, LogIndex};
use objects::Store;
use proto::command::Archived;
use tracing::{info, warn};

use super::marks::{Marks, Writer};
use super::{RevisionTimes, ledger, report_gap};

/// The branch of a new leader.
pub(super) struct Resumed {
    pub(super) place: Place,
    pub(super) marks: Marks,
    /// The suffix of the branch's newest entries.
    pub(super) suffix: Suffix,
}

/// The position of the leader of this term.
pub(super) async fn place(writer: Writer<'_>, moments: &RevisionTimes, term: EtcdTerm) -> Result<Resumed> {
    let Writer { node, store, .. } = writer;
    // The state then contains everything that earlier leaders recorded.
    node.linearizable_view().await?;
    ensure!(ledger::turn(node) == Some(term), "the leader has changed");
    let Some(Archived { branch, index, complete_until }) = ledger::read(node).await? else {
        return begin(writer, moments, term, ledger::first_origin(node).await?).await;
    };
    let branch = Branch { cluster_id: node.cluster_id(), id: branch };
    let (bases, logs) = inspect::newest(store, branch).await?;
    let suffix = logs.last().map_or(Suffix::Log, |log| log.suffix);
    let mut continued = continued(node, store, Record { index, complete_until }, bases, logs).await?;
    let found = writer.list(branch).await?;
    if writer.is_elsewhere(&found).await? {
        continued = Err(Break::Elsewhere);
    }
    let reason = match continued {
        Ok((place, gap)) => {
            let marks = Marks::open(writer, branch, &found, Origin::Unknown, None).await?;
            gap.into_iter().for_each(report_gap);
            return Ok(Resumed { place, marks, suffix });
        }
        Err(reason) => reason,
    };
    warn!(%branch, %reason, "the branch of the archive cannot be continued");
    let periods = catalog::periods(store).await?;
    let last = periods.iter().rfind(|period| period.branch.cluster_id == node.cluster_id());
    let origin =
        if reason == Break::Elsewhere { Origin::CopyOf(branch.id) } else { Origin::After(branch.id) };
    let resumed = begin(writer, moments, term, origin).await?;
    let to = resumed.place.archived().revision;
    if let Some(from) = last.map(|period| period.to.revision).filter(|from| *from < to) {
        report_gap(Gap { from, to });
    }
    Ok(resumed)
}

/// Begins a branch.
async fn begin(
    writer: Writer<'_>,
    moments: &RevisionTimes,
    term: EtcdTerm,
    origin: Origin,
) -> Result<Resumed> {
    let Writer { node, store, .. } = writer;
    check_owner(node, store).await?;
    let branch = Branch { cluster_id: node.cluster_id(), id: rand::random() };
    // The marks come before the record. Otherwise the next leader could continue a branch whose origin is lost.
    // If the store was down, clients have used a new cluster for some time.
    let since = moments.first().filter(|_| matches!(origin, Origin::Empty | Origin::Restore));
    let marks = Marks::open(writer, branch, &[], origin, since).await?;
    info!(%branch, url = store.url(), "a new branch of the archive begins");
    let place = Place::begin(branch, moments.note(&node.linearizable_view().await?));
    ledger::write(node, term, branch, place.first_record()).await?;
    Ok(Resumed { place, marks, suffix: Suffix::Log })
}

/// The position in the recorded branch.
async fn continued(
    node: &Node,
    store: &Store,
    record: Record,
    bases: Vec<Base>,
    logs: Vec<Log>,
) -> Result<Result<(Place, Option<Gap>), Break>> {
    match keys_fit(store, &bases, &logs).await {
        Ok(true) => {}
        Ok(false) => return Ok(Err(Break::Plain)),
        Err(error) if matches!(error.downcast_ref(), Some(objects::Error::Cold { .. })) => {
            return Ok(Err(Break::Cold));
        }
        Err(error) => return Err(error),
    }
    let applied = node.reader().view().applied().index;
    let first = node.raft().committed(LogIndex::new(record.index), applied, 1).await?;
    let first_in_log = first.first().map_or(applied + 1, |entry| entry.log_id.index);
    let survey = Survey { record, applied: applied.get(), first_in_log: first_in_log.get(), bases, logs };
    let agrees = match survey.unrecorded() {
        Some(log) => has_entries(node, store, log).await?,
        None => true,
    };
    Ok(survey.resume(agrees))
}

/// Returns true if this member's log has the same entries as the object.
async fn has_entries(node: &Node, store: &Store, log: Log) -> Result<bool> {
    let theirs = match restore::read(store, &log).await {
        Err(error) if error.is_damage() => return Ok(false),
        read => read?.entries,
    };
    let ours = node
        .raft()
        .committed(LogIndex::new(log.first.saturating_sub(1)), LogIndex::new(log.end.index), usize::MAX)
        .await?;
    // Older entries may be purged.
    Ok(!ours.is_empty() && theirs.ends_with(&ours))
}

/// Refuses keys that would spoil the branch. Returns false if the member has keys, and the branch is not encrypted.
pub(super) async fn keys_fit(store: &Store, bases: &[Base], logs: &[Log]) -> Result<bool> {
    let file = store.keys().map(|keys| keys.file().display().to_string()).unwrap_or_default();
    let advice = "copy the key file of a member that has written the archive, and restart this member";
    match inspect::access(store, bases, logs).await? {
        Access::Fits => Ok(true),
        Access::Plain => Ok(false),
        Access::NoKeys => {
            bail!("the archive is encrypted: start all members with --archive-key-file, or use another URL")
        }
        Access::Lacks(key) => {
            bail!("the archive is encrypted with the key {key:?}, which is not in {file}: {advice}")
        }
        Access::Differs(key) => bail!(
            "the key {key:?} in {file} is not the key of this name in the archive: {advice}. If that key is lost, or \
             the objects are damaged, set --archive to another URL"
        ),
    }
}

/// Refuses an archive that has only states of other clusters.
pub(super) async fn check_owner(node: &Node, store: &Store) -> Result<()> {
    let bases = catalog::all_bases(store).await?;
    let owners: Vec<u64> = bases.iter().map(|base| base.name.branch.cluster_id).collect();
    let own = node.cluster_id();
    if let Some(other) = owners.first().filter(|_| !owners.contains(&own)) {
        bail!(
            "the archive belongs to the cluster {other:x}, and this is {own:x}: set --archive to another URL, or, if you have just restored this cluster from it, repeat the restore with --archive"
        );
    }
    Ok(())
}
