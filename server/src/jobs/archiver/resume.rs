//! Finds out where a new leader continues the archive, or begins a branch.

use std::convert::Infallible;

use anyhow::{Result, bail, ensure};
use archive::plan::{Access, Break, Gap, Place, Record, Survey};
use archive::{Base, Branch, Log, catalog, inspect, restore};
use numbering::{EtcdTerm, LogIndex};
use objects::Store;
use proto::command::Archived;
use state::log_version::WITH_ARCHIVE;
use tracing::{info, warn};

use super::{Findings, REPEATED_AFTER, RevisionTimes, ledger, report_gap};
use crate::node::Node;
use crate::raft::Feature;

/// The position of the leader of this term.
pub(super) async fn place(
    node: &Node,
    store: &Store,
    moments: &RevisionTimes,
    term: EtcdTerm,
) -> Result<Place> {
    // The state then contains everything that earlier leaders recorded.
    node.linearizable_view().await?;
    ensure!(ledger::turn(node) == Some(term), "the leader has changed");
    // The progress cannot be recorded while a member does not know its command. So nothing is uploaded either.
    if node.raft().supports(Feature::ArchiveProgress) {
        node.check_log_version(WITH_ARCHIVE).await?;
    }
    let mut last_revision = None;
    if let Some(Archived { branch, index, complete_until }) = ledger::read(node).await? {
        let branch = Branch { cluster_id: node.cluster_id(), id: branch };
        match continued(node, store, branch, Record { index, complete_until }).await? {
            Ok((place, gap)) => {
                gap.into_iter().for_each(report_gap);
                return Ok(place);
            }
            Err(reason) => warn!(%branch, %reason, "the branch of the archive cannot be continued"),
        }
        let periods = catalog::periods(store).await?;
        let ours = periods.iter().rfind(|period| period.branch.cluster_id == node.cluster_id());
        last_revision = ours.map(|period| period.to.revision);
    }
    check_owner(node, store).await?;
    let branch = Branch { cluster_id: node.cluster_id(), id: rand::random() };
    info!(%branch, url = store.url(), "a new branch of the archive begins");
    let now = moments.note(node.reader());
    if let Some(from) = last_revision.filter(|from| *from < now.revision) {
        report_gap(Gap { from, to: now.revision });
    }
    let place = Place::begin(branch, now);
    ledger::write(node, term, branch, place.first_record()).await?;
    Ok(place)
}

/// Tries the store and the keys after the start, until they work. So a wrong setting shows during a rolling restart, and
/// not only when the member leads.
pub(super) async fn rehearse(node: &Node, store: &Store, findings: &Findings) -> Infallible {
    loop {
        let tried = async {
            let Some(recorded) = ledger::read(node).await? else { return check_owner(node, store).await };
            let branch = Branch { cluster_id: node.cluster_id(), id: recorded.branch };
            let (bases, logs) = inspect::newest(store, branch).await?;
            keys_fit(store, &bases, &logs).await.map(drop)
        };
        let error = tried.await.err().map(|error| format!("{error:#}"));
        findings.lock().rehearsal.clone_from(&error);
        let Some(error) = error else { return std::future::pending().await };
        // A leader reports its uploads.
        if ledger::turn(node).is_none() {
            warn!(error, "this member cannot use the archive: if it leads, nothing is archived");
        }
        tokio::time::sleep(REPEATED_AFTER).await;
    }
}

/// The position in the recorded branch.
async fn continued(
    node: &Node,
    store: &Store,
    branch: Branch,
    record: Record,
) -> Result<Result<(Place, Option<Gap>), Break>> {
    let (bases, logs) = inspect::newest(store, branch).await?;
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
async fn keys_fit(store: &Store, bases: &[Base], logs: &[Log]) -> Result<bool> {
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
async fn check_owner(node: &Node, store: &Store) -> Result<()> {
    let bases = catalog::all_bases(store).await?;
    let owners: Vec<u64> = bases.iter().map(|base| base.name.branch.cluster_id).collect();
    let own = node.cluster_id();
    if let Some(other) = owners.first().filter(|_| !owners.contains(&own)) {
        bail!(
            "the archive belongs to the cluster {other:x}, and this is {own:x}: set --archive to another URL"
        );
    }
    Ok(())
}
