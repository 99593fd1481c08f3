//! Finds the member that continues an etcd cluster whose members have stopped.
//!
//! ```text
//!   n1   last entry: term 7, index 90   ─┐
//!   n2   last entry: term 7, index 94   ─┼─► n2 continues alone ─► n1 and n3 join it, and get its state
//!   n3   last entry: term 6, index 99   ─┘
//! ```
//!
//! The members stopped one after the other, so their logs end at different entries. etcd acknowledged only entries that
//! a majority had. By Raft's rule for elections, the log with the last entry of the highest term has all of these
//! entries, and the longest one if several logs end in this term. So a member continues only if its own log is the
//! newest among all voters. After [`WAIT_FOR_ALL`], a majority whose data does not differ is enough: one of its logs has those entries too.
//!
//! Each report also names the newest log that its member has reached. A member continues only if a majority names it. So it does not
//! continue beside a majority that cannot reach it.
//!
//! A late voter could still find another majority. But the member that continues draws a new history, and serves clients only when a
//! majority has joined it ([`super::copies`]). Each voter joins one history, so at most one of them ever serves.
//!
//! All members must find the same one, but the logs can end with different lists of members. So these count as voters
//! too: a member that only uncommitted entries remove, and one that got its vote in its own log only. A restart changes
//! nothing, because the logs stay as they are.
//!
//! A member with damaged data must not continue ([`super::trust`]). Each member judges only itself, and reports that it stands
//! back. The others pass over it only then. So two members never both continue, even if they see different voters.
//!
//! The other members wait until one of them runs. They give up their data only if that member reports that the cluster
//! continued with a log that is not older than their own, or that a majority has joined. The further entries were then never committed.

mod choice;
pub(super) mod stopped;

use std::time::{Duration, Instant};

use adoption::member_name;
use anyhow::{Context, ensure};
use datadir::Identity;
use futures::future::join_all;
use http::StatusCode;
use net::dial::Dialer;
use observe::repeats::{Repeats, without_current_time};
use raft::transport::http::{ADOPTION, PeerHttp};
use serde::{Deserialize, Serialize};
use snapshot::directory::{LogEnd, Position, Restored};
use snapshot::schema::Member;
use tokio::time::timeout;
use tracing::warn;

use self::choice::Step;
use self::stopped::{Answer, Decision, Stopped, StoppedCluster};
use super::trust::{Evidence, quorum};
use crate::census::cluster_at;
use crate::systemd;
use crate::waiting::{PAUSE, REPEAT};

/// The time limit for the answer of a member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Members that start at the same time find each other within this time. Only later, the log names the missing ones.
const USUAL_WAIT: Duration = Duration::from_secs(2);
/// The members wait so long for a voter that does not answer. With all reports, they can tell a damaged member from a sound one.
const WAIT_FOR_ALL: Duration = Duration::from_secs(10);

/// The report of a member to the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    cluster_id: u64,
    member_id: u64,
    state: MemberState,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum MemberState {
    Stopped(Stopped),
    Running {
        /// The last entry of the log with which the cluster continued.
        adopted: Position,
        /// The members that have a vote now, and have run.
        voters: Vec<u64>,
    },
}

/// The answer to [`ADOPTION`] of a running member whose cluster continued with etcd's log up to `adopted`.
pub(crate) fn running_report(identity: Identity, adopted: Position, voters: Vec<u64>) -> String {
    let Identity { cluster_id, member_id } = identity;
    to_json(&Report { cluster_id, member_id, state: MemberState::Running { adopted, voters } })
}

fn to_json(report: &Report) -> String {
    serde_json::to_string(report).expect("numbers")
}

impl StoppedCluster {
    /// The cluster of a stopped member. `is_forced`: the member does not wait for members that do not answer.
    pub(super) fn new(restored: &Restored, end: &LogEnd, evidence: Evidence, is_forced: bool) -> Self {
        let Restored { cluster_id, member_id, ref members } = *restored;
        let is_voter = members.iter().any(|member| member.id == member_id && !member.is_learner);
        let stopped = Stopped { last: end.last, is_voter, evidence, stands_back: false, supports: None };
        let members = members.iter().chain(&end.removed).cloned().collect();
        Self { cluster_id, member_id, stopped, members, is_forced, takes_majority: false }
    }

    /// The answer to [`ADOPTION`].
    fn report(&self) -> String {
        let state = MemberState::Stopped(self.stopped.clone());
        to_json(&Report { cluster_id: self.cluster_id, member_id: self.member_id, state })
    }

    /// Waits until this member can continue the cluster, or another one has done so.
    ///
    /// # Errors
    /// If this member can neither continue nor join the others without a loss of data.
    pub(super) async fn decide(&mut self, dialer: &Dialer, http: &PeerHttp) -> anyhow::Result<Decision> {
        let began = Instant::now();
        let logged = Repeats::every(REPEAT);
        http.set_adoption(self.report());
        loop {
            self.takes_majority |= began.elapsed() > WAIT_FOR_ALL;
            let this = &*self;
            let others = this.members.iter().filter(|member| member.id != this.member_id);
            let answers =
                join_all(others.map(|member| async move { (member, this.ask(member, dialer).await) })).await;
            if let Some(join) = self.join(&answers)? {
                return Ok(join);
            }
            let step = match self.step(&answers)? {
                decided @ Step::Decided(_) => self.lacks_support(&answers).map_or(decided, Step::Wait),
                step => step,
            };
            self.stopped.supports = self.favourite(&answers);
            self.stopped.stands_back |= matches!(step, Step::StandBack(_));
            http.set_adoption(self.report());
            match step {
                Step::Decided(decision) => return Ok(decision),
                Step::StandBack(doubt) => {
                    warn!(reason = %doubt, "this member does not continue the cluster: it will get the data of a healthy member, and keeps the files of etcd");
                    continue;
                }
                Step::Wait(text) | Step::Disputed(text)
                    if began.elapsed() <= USUAL_WAIT || !logged.allow(&without_current_time(&text)) => {}
                Step::Wait(text) | Step::Disputed(text) => {
                    warn!("{text}");
                    systemd::notify(&format!("STATUS={text}"));
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask(&self, member: &Member, dialer: &Dialer) -> Answer {
        let mut missing = "it has no peer URL".to_owned();
        for url in &member.peer_urls {
            missing = match timeout(ANSWER_TIMEOUT, self.ask_at(url, member.id, dialer)).await {
                Ok(Ok(answer)) => return answer,
                Ok(Err(error)) => format!("{error:#}"),
                Err(_elapsed) => format!("no answer in time from {url}"),
            };
        }
        Answer::Missing(missing)
    }

    async fn ask_at(&self, url: &str, member_id: u64, dialer: &Dialer) -> anyhow::Result<Answer> {
        let got = dialer.get(url, ADOPTION).await?;
        if got.status() == StatusCode::SERVICE_UNAVAILABLE {
            return Ok(Answer::Busy(format!("the member at {url} is starting")));
        }
        let mut continued = None;
        if got.status().is_success() {
            let Report { cluster_id, member_id: id, state } = serde_json::from_slice(got.body())?;
            ensure!(
                (cluster_id, id) == (self.cluster_id, member_id),
                "at {url} is the member {id:x} of the cluster {cluster_id:x}"
            );
            match state {
                MemberState::Stopped(stopped) => return Ok(Answer::Stopped(stopped)),
                MemberState::Running { adopted, voters } => continued = Some((adopted, voters)),
            }
        }
        let running = cluster_at(url, dialer).await?;
        if running.is_of_etcd {
            return Ok(Answer::Busy(format!("etcd still runs at {url}")));
        }
        ensure!(running.id == self.cluster_id, "a member of another cluster runs at {url}");
        let (adopted, voters) = continued.unzip();
        Ok(Answer::Runs {
            adopted,
            voters: voters.unwrap_or_default(),
            members: running.members,
            pedigree: running.pedigree,
        })
    }

    /// Returns true if these members are a majority of the voters in this member's log.
    fn is_majority(&self, ids: &[u64]) -> bool {
        let voters = || self.members.iter().filter(|member| !member.is_learner);
        voters().filter(|voter| ids.contains(&voter.id)).count() >= quorum(voters().count())
    }

    /// Decides to join the running members. `None`: no member runs.
    ///
    /// # Errors
    /// If the cluster lacks data of this member, or this member cannot join.
    fn join(&self, answers: &[(&Member, Answer)]) -> anyhow::Result<Option<Decision>> {
        let own = self.own().map_or_else(|| format!("{:x}", self.member_id), member_name);
        let mut decision = None;
        for (member, answer) in answers {
            let Answer::Runs { adopted, voters, members, pedigree } = answer else { continue };
            let other = member_name(member);
            ensure!(
                !self.is_forced,
                "{other} runs already, so {own} must not continue alone: start {own} without --force-new-cluster, or stop {other} first"
            );
            let adopted = adopted.with_context(|| {
                format!("{other} runs, but did not continue this cluster of etcd, so {own} keeps its data and does not join: stop {other}, and start it with --adopt on the data directory of its etcd")
            })?;
            ensure!(
                adopted >= self.stopped.last || self.is_majority(voters),
                "{other} runs with older data than {own}, so {own} keeps its data and does not join: to continue with the data of {own}, stop all members, and start each with --adopt on the files of its etcd; to give this data up, move the data directory of {own} away, remove the member, and add it as a new one"
            );
            ensure!(
                members.iter().any(|member| member.id == self.member_id),
                "{other} has continued the cluster without {own}: move the data directory of {own} away, and add it as a new member"
            );
            ensure!(
                !voters.contains(&self.member_id),
                "{own} has joined {other} before, and has a vote, but its directory has the old files of etcd again. It could vote twice: move its data directory away, remove the member, and add it as a new one"
            );
            let others = members.iter().filter(|member| member.id != self.member_id);
            decision.get_or_insert_with(|| Decision::Join {
                peers: others.cloned().collect(),
                adopted,
                pedigree: *pedigree,
            });
        }
        Ok(decision)
    }
}

#[cfg(test)]
mod tests;
