//! Tries the store and the keys on every member. So a wrong setting shows during a rolling restart, and not only when the
//! member leads.
//!
//! A follower must also find the entries that the leader has recorded as archived. Otherwise the members do not share
//! their store, as with a `file://` path on each host's own disk.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Result, bail};
use archive::marks::{End, Fact};
use archive::{Branch, catalog, inspect, time};
use observe::metrics::METRICS;
use proto::command::Archived;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::marks::Writer;
use super::resume::{check_owner, keys_fit};
use super::{Findings, REPEATED_AFTER, ledger};

/// How often the member looks whether another rehearsal is due.
const SECOND: Duration = Duration::from_secs(1);

/// Rehearses after the start, after the first progress of each leader and each branch, and until it works.
pub(super) async fn run(writer: Writer<'_>, findings: &Findings) -> Infallible {
    loop {
        let era = findings.lock().era;
        let error = rehearse(writer).await.err().map(|error| format!("{error:#}"));
        findings.lock().rehearsal.clone_from(&error);
        let retry = error.as_ref().map(|_| Instant::now() + REPEATED_AFTER);
        // A leader reports its uploads.
        if let Some(error) = error.filter(|_| ledger::turn(writer.node).is_none()) {
            METRICS.own.archive_failures.inc();
            warn!(error, "this member cannot use the archive: if it leads, the archive does not go on");
        }
        while findings.lock().era == era && retry.is_none_or(|retry| Instant::now() < retry) {
            sleep(SECOND).await;
        }
    }
}

async fn rehearse(writer: Writer<'_>) -> Result<()> {
    let Writer { node, store, .. } = writer;
    let Some(recorded) = ledger::read(node).await? else { return check_owner(node, store).await };
    let branch = Branch { cluster_id: node.cluster_id(), id: recorded.branch };
    let (bases, logs) = inspect::newest(store, branch).await?;
    keys_fit(store, &bases, &logs).await?;
    let of_logs = logs.iter().map(|log| log.end.index);
    let reached = bases.last().map(|base| of_logs.fold(base.at.index, u64::max));
    if reached >= Some(recorded.index) || !is_binding(writer, recorded).await? {
        return Ok(());
    }
    let others = catalog::all_bases(store).await?;
    if others.iter().any(|base| base.name.branch.cluster_id == branch.cluster_id) {
        // Otherwise a restore from this folder would take its older objects for the newest ones.
        let end = End { index: recorded.index, time: recorded.complete_until.unwrap_or_else(time::now) };
        writer.save(branch, Fact::End(end)).await?;
    }
    bail!(
        "{} lacks objects that the leader has archived in the branch {branch}: all members must share one folder; for a \
         file:// URL, mount the same network file system on all hosts",
        store.url()
    )
}

/// Returns true if the store must have the recorded entries. A leader checks its own uploads, and a member that lags may know
/// only a branch that has expired.
async fn is_binding(Writer { node, .. }: Writer<'_>, recorded: Archived) -> Result<bool> {
    if recorded.complete_until == Some(0)
        || ledger::turn(node).is_some()
        || node.linearizable_view().await.is_err()
    {
        return Ok(false);
    }
    Ok(ledger::read(node).await?.is_some_and(|current| current.branch == recorded.branch))
}
