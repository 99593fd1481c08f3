//! Replaces a damaged state by that of another member (`docs/internals/decisions/0031-repairs.md`).
//!
//! ```text
//!   fence ─► rules allow it ─► a member lends its state ─► fetch ─► verify ─► the own log commits its last entry
//!         ─► the apply thread keeps the old files, applies the later entries, and switches ─► the fence is lifted
//! ```
//!
//! Raft runs all the time, so the member goes on voting and acknowledging. Until the switch, the old state is unchanged.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use base::threads::blocking;
use datadir::{Cause, Repairs};
use mutants::Rule;
use numbering::LogIndex;
use observe::repeats::Repeats;
use proto::peer as pb;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::consensus::Consensus;
use crate::grpc::fetch::Fetch;
use crate::storage::apply::Applier;
use crate::storage::receive_snapshot::ReceiveState;
use crate::transport::link::Link;

/// The same obstacle is logged at most once in this time.
const REPEAT: Duration = Duration::from_secs(60);
/// The longest pause between two attempts. The pause doubles with each attempt that wastes a checkpoint of a lender.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The parts that a repair uses.
pub(super) struct Repair {
    pub consensus: Arc<Consensus>,
    pub applier: Applier,
    /// Receives the files of the lender. They are kept apart from those of a Raft snapshot that the leader sends.
    pub receive: Arc<ReceiveState>,
}

/// The results of the attempts for one finding.
#[derive(Default)]
struct Attempts {
    /// The members whose files were damaged on arrival.
    suspects: BTreeSet<u64>,
    /// The number of transfers that a full or failing disk has ended, or that were complete but led to no repair.
    wasted: u32,
    /// The transfer that a broken link has interrupted.
    interrupted: Option<Transfer>,
}

/// A transfer from one member.
struct Transfer {
    lender: u64,
    /// The commit index of this member when the transfer began. The lent state must reach this entry. `_hold` stops
    /// purges, so the log keeps the later entries, which the new state must apply.
    at_least: LogIndex,
    _hold: Arc<()>,
    /// When its last bytes arrived.
    progressed_at: Option<Instant>,
}

impl Repair {
    /// Repairs the state whenever the fence is raised.
    pub async fn run(self) -> Infallible {
        let Consensus { config, status, .. } = &*self.consensus;
        let Some(repairs) = &config.repairs else { return std::future::pending().await };
        loop {
            self.clear().await;
            if status.fence.finding().is_none() {
                status.fence.until(true).await;
                // An operator's request (`etcdutl repair`) that exists now is older than this finding. Remove it, so that
                // it does not allow the repair of a fault that the operator has not seen.
                let repairs = repairs.clone();
                blocking(move || repairs.forget_request()).await.ok();
            }
            tokio::select! {
                () = self.until_repaired(repairs) => {}
                () = status.fence.until(false) => {}
            }
            status.fence.set_obstacle(String::new());
        }
    }

    async fn until_repaired(&self, repairs: &Repairs) {
        let Consensus { status, peers, .. } = &*self.consensus;
        let logged = Repeats::every(REPEAT);
        let mut attempts = Attempts::default();
        // The first obstacle is not logged: a member that has just started knows no peer yet, so its first attempt fails.
        let mut is_first = true;
        loop {
            let wasted = attempts.wasted;
            let Err(obstacle) = self.attempt(repairs, &mut attempts).await else { return };
            if !std::mem::take(&mut is_first) && logged.allow(&obstacle) {
                warn!("this member has not repaired itself: {obstacle}");
            }
            status.fence.set_obstacle(obstacle);
            let doublings = if attempts.wasted > wasted { wasted.min(16) } else { 0 };
            sleep((peers.timeouts().election * (1 << doublings)).min(PAUSE_MAX)).await;
        }
    }

    /// Asks one member after the other. The error names the obstacle and the next step.
    async fn attempt(&self, repairs: &Repairs, attempts: &mut Attempts) -> Result<(), String> {
        let Consensus { status, peers, .. } = &*self.consensus;
        let places = repairs.places();
        let salvage = format!("if it has the last copy, stop it and run `{}`", places.salvage_command());
        if peers.links().is_empty() {
            return Err(format!("it is the only member; {salvage}"));
        }
        if self.consensus.transport().is_mixed() {
            return Err("in a mixed cluster, no member can lend its state; replace this member".to_owned());
        }
        let cause = status.fence.finding().map_or(Cause::Damage, |finding| finding.cause);
        let rules = repairs.clone();
        // A fingerprint that differs from the leader's counts as outvoted, so the repair needs the operator's request.
        let cause = if status.fingerprints.diverged() { Cause::Outvoted } else { cause };
        if let Ok(Err(forbidden)) = blocking(move || rules.allow(cause)).await {
            return Err(format!("{forbidden}; `{}` allows one repair", places.repair_command()));
        }
        let mut links = peers.links();
        let interrupted = attempts.interrupted.as_ref().map(|transfer| transfer.lender);
        // The lender of an interrupted transfer comes first, and suspects come last. Within each group, the leader comes
        // last, because it has the most work.
        let leader = status.status().leader;
        links.sort_by_key(|link| {
            (Some(link.id) != interrupted, attempts.suspects.contains(&link.id), link.id == leader)
        });
        let mut refusals = Vec::new();
        for link in links {
            match self.repair_from(&link, attempts).await {
                Ok(()) => return Ok(()),
                Err(refusal) => refusals.push(format!("{}: {}", link.name(), refusal.message())),
            }
            // A transfer from another lender would start from the first byte. So, after recent progress, end this
            // attempt: the next one asks the same lender first. Recent means two request timeouts: one to notice the
            // broken link, and one to connect again.
            let progressed_at = attempts.interrupted.as_ref().and_then(|transfer| transfer.progressed_at);
            if progressed_at.is_some_and(|at| at.elapsed() < 2 * peers.timeouts().request()) {
                return Err(format!(
                    "its transfer is interrupted, and it tries again ({})",
                    refusals.join("; ")
                ));
            }
        }
        Err(format!("it gets no state from the other members ({}); {salvage}", refusals.join("; ")))
    }

    async fn repair_from(&self, link: &Link, attempts: &mut Attempts) -> Result<(), Status> {
        let Consensus { status, peers, retention, .. } = &*self.consensus;
        // Probe first, to skip an unreachable member quickly. The request for a checkpoint has a much longer time limit.
        self.consensus.transport().probe(link).await?;
        let interrupted = attempts.interrupted.take().filter(|transfer| transfer.lender == link.id);
        let mut transfer = interrupted.unwrap_or_else(|| Transfer {
            lender: link.id,
            _hold: retention.hold(),
            at_least: status.status().committed,
            progressed_at: None,
        });
        let at_least = transfer.at_least;
        let request = pb::LendRequest {
            history: Some(self.consensus.history(at_least).await),
            log_version: state::LOG_VERSION,
            verify: attempts.suspects.contains(&link.id) && transfer.progressed_at.is_none(),
            at_least: at_least.get(),
        };
        let fetched =
            Fetch { peers, link, receive: &self.receive, request }.run(&mut transfer.progressed_at).await;
        // A complete transfer counts too: the count is used only if the repair then fails.
        attempts.wasted += u32::from(fetched.as_ref().err().is_none_or(is_of_a_disk));
        let (files, last) = match fetched {
            Ok(fetched) => fetched,
            Err(error) if error.code() == Code::ResourceExhausted => {
                return Err(Status::resource_exhausted(format!("{}; free disk space", error.message())));
            }
            Err(error) => {
                let is_refusal = error.code() == Code::FailedPrecondition;
                attempts.interrupted = Some(transfer).filter(|_| !is_refusal);
                return Err(error);
            }
        };
        info!(peer = link.name(), applied_index = last, "fetched the state of another member, for a repair");
        if !mutants::breaks(Rule::VerifyRepair) {
            let receive = Arc::clone(&self.receive);
            let files = files.clone();
            let verified = blocking(move || receive.verified(files)).await.map_err(std::io::Error::other)?;
            verified.inspect_err(|_| _ = attempts.suspects.insert(link.id))?;
        }
        // The lender may be ahead of this member. Wait until this member's own log has committed the last entry of the
        // new state: the apply thread refuses the state before that.
        while self.applier.given().await?.index < LogIndex::new(last) {
            status
                .fence
                .set_obstacle(format!("it waits until a leader tells it that entry {last} is committed"));
            sleep(peers.timeouts().retry_pause()).await;
        }
        let repaired = self.applier.repair(files).await;
        self.clear().await;
        repaired.map_err(|error| Status::internal(format!("{error:#}")))
    }

    /// Removes the files of all transfers.
    async fn clear(&self) {
        let receive = Arc::clone(&self.receive);
        blocking(move || receive.clear()).await.ok();
    }
}

/// Returns true if one of the two disks has failed. A broken connection may have the same code, but its status has a source.
fn is_of_a_disk(error: &Status) -> bool {
    matches!(error.code(), Code::ResourceExhausted | Code::Internal) && error.source().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each broken connection doubled the pause before the next attempt.
    #[test]
    fn a_broken_connection_is_no_fault_of_a_disk() {
        let mut broken = Status::internal("h2 protocol error");
        broken.set_source(Arc::new(std::io::Error::from(std::io::ErrorKind::BrokenPipe)));
        assert_eq!(
            [broken, Status::internal("checkpoint: I/O error")].map(|it| is_of_a_disk(&it)),
            [false, true]
        );
    }
}
