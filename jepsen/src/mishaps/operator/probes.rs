//! Finds out which members lead and serve. The puts of these tests belong to the history.

use std::time::{Duration, Instant};

use futures::future::join_all;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::Operator;
use crate::client::Client;
use crate::history::{Action, Operation, Outcome, Put};
use crate::monitor::leads;

/// How long a member may take to answer. A put behind slow syncs needs more than a second.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The pause between two rounds of tests.
pub(super) const PAUSE: Duration = Duration::from_millis(250);
/// The first client number of the puts, which is also their first value. Each put has a number of its own.
const FIRST_PROBE: u32 = 900_000;

impl Operator {
    /// Waits until a member accepts a put. Returns false if none does within this time.
    pub async fn wait_for_writes(&mut self, limit: Duration) -> bool {
        let deadline = Instant::now() + limit;
        loop {
            sleep(PAUSE).await;
            if !self.writable().await.is_empty() {
                return true;
            }
            if Instant::now() > deadline {
                self.note("    no member accepts writes");
                return false;
            }
        }
    }

    /// The puts of all tests.
    pub fn probes(&self) -> &[Operation] {
        &self.probes
    }

    /// The revision of the last acknowledged put.
    pub fn last_revision(&self) -> i64 {
        let revision = |put: &Operation| match &put.outcome {
            Outcome::Done(answer) => Some(answer.revision),
            Outcome::Refused(_) | Outcome::Unknown(_) => None,
        };
        self.probes.iter().rev().find_map(revision).unwrap_or(0)
    }

    /// The member that calls itself the leader, in the latest term.
    pub(super) async fn leader(&mut self) -> Option<usize> {
        let awake = self.awake();
        let hosts = &self.hosts;
        let statuses = awake.into_iter().map(|at| async move {
            let status = timeout(ANSWER_MAX / 4, hosts[at].client.status()).await.ok()?.ok()?;
            leads(&status).then_some((status.raft_term, at))
        });
        join_all(statuses).await.into_iter().flatten().max().map(|(_, at)| at)
    }

    /// Sends a put to each member that is awake, and returns the members that acknowledge it.
    pub(super) async fn writable(&mut self) -> Vec<usize> {
        let endpoints = self.endpoints();
        let mut members = self.awake();
        members.retain(|&at| at < endpoints.len());
        let numbers = FIRST_PROBE + self.probes.len() as u32..;
        let puts = members.into_iter().zip(numbers).map(|(at, number)| {
            let rng = StdRng::seed_from_u64(0);
            let mut client = Client::new(number, 1, endpoints.clone(), ANSWER_MAX, self.clock, rng);
            client.stay_at(at);
            let put = Put { key: format!("probe/{number}"), value: number.to_string(), ..Put::default() };
            async move { client.execute(Action::Put(put)).await.clone() }
        });
        let puts = join_all(puts).await;
        let acknowledged = puts.iter().filter(|put| matches!(put.outcome, Outcome::Done(_)));
        let writable = acknowledged.map(|put| put.member).collect();
        self.probes.extend(puts);
        writable
    }

    /// Returns true if a member has one of the recent puts of [`Operator::writable`]. This is the test for a learner,
    /// because etcd's learners accept no writes.
    pub(super) async fn follows(&self, at: usize) -> bool {
        let acknowledged = self.probes.iter().rev().filter(|put| matches!(put.outcome, Outcome::Done(_)));
        let Some(Action::Put(put)) = acknowledged.take(self.hosts.len()).last().map(|put| &put.action) else {
            return false;
        };
        let read = self.hosts[at].client.get_serializable(put.key.clone());
        matches!(timeout(ANSWER_MAX, read).await, Ok(Ok(Some(_))))
    }
}
