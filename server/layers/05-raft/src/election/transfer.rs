//! Hands leadership over to another voter.
//!
//! Once openraft begins a transfer, the leader writes nothing until there is an election. So the transfer begins only
//! when the heir has answered a new probe, and has caught up.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base::error::Unavailable;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::engine::Reason;
use super::{Elections, facts};
use crate::consensus::{Consensus, has_caught_up};
use crate::status::Leader;
use crate::transport::probes::Answer;
use crate::types::Vote;
use crate::types::preference::Candidacy;

impl Elections {
    /// Returns when this member has heard from `to` as the leader.
    pub async fn hand_over(&self, to: u64) -> Result<(), Unavailable> {
        let vote = self.leading_vote()?;
        if to == self.consensus.config.member_id {
            return Ok(());
        }
        self.until_ready(to).await?;
        self.transfer(to, vote).await
    }

    /// Asks another voter whether it can take the leadership. Asks an unfit voter again, for up to `transfer_time`.
    ///
    /// An older answer is not enough: the voter may have restarted with damaged data since. It would then refuse the
    /// transfer, and the writes would stand still until that times out.
    pub async fn candidacy(&self, heir: u64) -> Result<Candidacy, Unavailable> {
        let deadline = Instant::now() + self.transfer_time();
        loop {
            self.leading_vote()?;
            let candidacy = self.until_ready(heir).await?.candidacy();
            if candidacy != Candidacy::Unfit || Instant::now() >= deadline {
                return Ok(candidacy);
            }
            sleep(self.consensus.config.timeouts.retry_pause()).await;
        }
    }

    /// Carries a transfer of the engine out.
    pub(super) async fn give_way(self: Arc<Self>, heir: u64, reason: Reason) {
        let transferee = format!("{heir:x}");
        let handing_over = async {
            let vote = self.leading_vote()?;
            // The engine has decided from an older answer. The heir may have begun to stop since.
            if self.until_ready(heir).await?.is_unfit && !reason.is_urgent() {
                self.engine.lock().transfer_is_cancelled();
                return Ok(());
            }
            tracing::warn!(transferee, "{reason}: handing over the leadership");
            self.transfer(heir, vote).await
        };
        if let Err(error) = handing_over.await {
            tracing::warn!(transferee, %reason, %error, "leadership transfer failed");
        }
    }

    /// The time limit for each of the two phases of a transfer: the wait until the heir is ready, and the heir's election.
    pub fn transfer_time(&self) -> Duration {
        facts(&self.consensus).transfer_time()
    }

    fn leading_vote(&self) -> Result<Vote, Unavailable> {
        let Consensus { status, config, .. } = &*self.consensus;
        let is_leading =
            |vote: &Vote| status.leader() == Leader { id: config.member_id, term: vote.leader_id.term };
        Some(status.vote()).filter(is_leading).ok_or(Unavailable::NoLeader)
    }

    /// Waits until the heir is a voter, has caught up, and answers a new probe that shows no hanging disk. Returns that
    /// answer. A newly added member may become a voter only during this wait.
    async fn until_ready(&self, heir: u64) -> Result<Answer, Unavailable> {
        let consensus = &self.consensus;
        let timeouts = self.consensus.config.timeouts;
        let waiting = async {
            loop {
                let core = consensus.core();
                if core.voter_ids().any(|voter| voter == heir)
                    && has_caught_up(&core.metrics().borrow_watched(), heir)
                    && let Ok(link) = consensus.peers.link(heir)
                    && let Ok(answer) = consensus.transport().probe(&link).await
                    && answer.log_write < timeouts.hang()
                {
                    return answer;
                }
                sleep(timeouts.retry_pause()).await;
            }
        };
        timeout(self.transfer_time(), waiting).await.map_err(|_| Unavailable::TimedOut)
    }

    async fn transfer(&self, heir: u64, vote: Vote) -> Result<(), Unavailable> {
        let me = self.consensus.config.member_id;
        let mut changes = self.consensus.status.watch();
        let until = Instant::now() + self.transfer_time();
        self.engine.lock().transfer_begins(vote.leader_id.term, until.into_std());
        let new_leader = changes.wait_for(|status| status.leader != me && status.leader != 0);
        tokio::select! {
            status = timeout_at(until, new_leader) => match status {
                Ok(Ok(status)) if status.leader == heir => Ok(()),
                Ok(Ok(_)) | Err(_) => Err(Unavailable::TimedOut),
                Ok(Err(_closed)) => Err(Unavailable::Stopped),
            },
            never = self.ask_repeatedly(heir, vote) => match never {},
        }
    }

    /// Asks the heir to start an election, and again after each election timeout, in case the request was lost. `vote` is
    /// this leader's vote.
    async fn ask_repeatedly(&self, heir: u64, vote: Vote) -> Infallible {
        let consensus = &self.consensus;
        let timeouts = self.consensus.config.timeouts;
        let mut ask_at = Instant::now();
        while consensus.status.vote() == vote {
            // The call fails if this instance of openraft has ended. Another instance may replace it, so the next round
            // tries again.
            if Instant::now() >= ask_at && consensus.core().trigger().transfer_leader(heir).await.is_ok() {
                ask_at = Instant::now() + timeouts.election;
            }
            // openraft sends no heartbeats during a transfer. Without any, another voter would compete with the heir.
            consensus.heartbeats.send_empty(&consensus.transports, &vote, consensus.core().voter_ids());
            sleep(timeouts.heartbeat).await;
        }
        std::future::pending().await
    }
}
