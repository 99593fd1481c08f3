//! Keeps the identity file in line with the lineage in memory.

use std::convert::Infallible;
use std::time::Duration;

use base::threads;
use datadir::Format;
use histories::Lineage;
use tracing::{info, warn};

use super::Ancestry;

impl Ancestry {
    /// Records the flag of this start. `has_removed`: this start has removed other members by force. Their history then ends
    /// here, and the new one is on disk before this returns.
    ///
    /// The forced entry is on disk first. After a crash between the two, the member keeps its history, and still refuses the others as
    /// removed ones.
    pub(crate) fn start(
        &self,
        is_forced: bool,
        has_removed: bool,
        file: Option<&Format>,
    ) -> anyhow::Result<()> {
        self.learn(None);
        self.change(|lineage| {
            if has_removed {
                lineage.fork();
            }
            lineage.set_forced(is_forced);
        });
        match file {
            Some(file) if has_removed => file.set_lineage(self.lineage.lock().clone()),
            _ => Ok(()),
        }
    }

    /// Stores each change. `stored` is the lineage in the file, and `pause` the time between two tries.
    pub(crate) async fn keep_stored(
        &self,
        file: Option<Format>,
        mut stored: Lineage,
        pause: Duration,
    ) -> Infallible {
        loop {
            let applied = self.status.status().applied;
            self.learn(None);
            let lineage = self.lineage.lock().clone();
            if lineage == stored {
                tokio::select! {
                    () = self.changed.notified() => {}
                    Ok(()) = self.status.wait_applied(applied + 1), if !self.has_history() => {}
                }
            } else if let Err(error) = write(file.clone(), lineage.clone()).await {
                warn!(
                    error = format!("{error:#}"),
                    "cannot store the history of this member: check its disk"
                );
                tokio::time::sleep(pause).await;
            } else {
                if let Some(id) = lineage.pedigree.id().filter(|id| Some(*id) != stored.pedigree.id()) {
                    info!(history = format!("{:x}", id.0), origin = %lineage.pedigree.origin, "stored the history");
                }
                self.is_stored.send_replace(lineage.pedigree.history.is_some());
                stored = lineage;
            }
        }
    }
}

async fn write(file: Option<Format>, lineage: Lineage) -> anyhow::Result<()> {
    let Some(file) = file else { return Ok(()) };
    threads::blocking(move || file.set_lineage(lineage)).await?
}
