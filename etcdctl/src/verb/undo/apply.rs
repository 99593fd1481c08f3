//! Writes a plan, and finds out which of its keys are back.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ops::Range;

use bytes::Bytes;
use gocli::progress::Progress;
use gotext::quote;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;

use super::commands::Commands;
use super::history::{self, Events};
use super::plan::{Kind, Plan, Write};
use super::quota::{self, Room};
use super::rule::Rule;
use super::source::{self, SourceError, VALUES_AT_ONCE, Value};
use super::spool::Spool;
use super::{Context, kubernetes};
use crate::failure::Failure;
use crate::signals::Signals;

/// The result of one write of the plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The run has ended before it, or without its answer.
    Pending,
    /// This run has written the key, or found it written.
    Back,
    /// The key stays as it is, for this reason.
    NotBack(String),
}

/// The application of a plan.
pub struct Run<'a> {
    context: &'a Context<'a>,
    pub plan: &'a Plan,
    /// The cluster's revision before the first write.
    pub revision_before: i64,
    /// One for each write.
    pub outcomes: Vec<Outcome>,
    /// The positions of the writes whose keys have changed since the plan, as by an earlier run.
    outdated: Vec<usize>,
    /// The steps that are left for the operator.
    pub next_steps: Vec<String>,
    /// The reasons why the accident is not undone even if all keys of the plan are back. Each one is the end of a sentence.
    pub gaps: Vec<String>,
}

impl<'a> Run<'a> {
    /// Excludes the keys with this prefix that somebody has deleted since the plan. A guard cannot tell these from keys that have
    /// stayed absent.
    pub async fn prepare(
        context: &'a Context<'a>,
        plan: &'a Plan,
        prefix: &[u8],
    ) -> Result<Self, SourceError> {
        let revision_before = source::newest_revision(&context.client, prefix).await?;
        let mut deleted = HashSet::new();
        let events = Events::of_prefix(prefix).deletes();
        let note = |change: history::Change<'_>| {
            deleted.insert(change.key.to_vec());
        };
        history::scan(&context.client, &events, plan.revision, revision_before, note).await?;
        let outcome = |write: &Write| match write.kind() {
            Kind::Deleted if deleted.contains(&write.key[..]) => {
                Outcome::NotBack("somebody has written and deleted it since the plan".to_owned())
            }
            _ => Outcome::Pending,
        };
        let outcomes = plan.writes.iter().map(outcome).collect();
        let now = context.cluster.state(prefix, revision_before).await?;
        let is_outdated = |at: &usize| {
            let write = &plan.writes[*at];
            now.keys.get(&write.key).copied().unwrap_or_default() != write.guard
        };
        let outdated = (0..plan.writes.len()).filter(is_outdated).collect();
        Ok(Self {
            context,
            plan,
            revision_before,
            outcomes,
            outdated,
            next_steps: Vec::new(),
            gaps: Vec::new(),
        })
    }

    pub fn commands(&self) -> &Commands {
        &self.context.commands
    }

    /// Sends the transactions, and prints the result.
    pub async fn write(mut self, spool: &mut Spool) -> Result<(), Failure> {
        let error = self.send_plan(spool).await?;
        self.finish(error)
    }

    /// Sends the transactions. Fails if it refuses the plan. Returns the error that has interrupted it.
    pub async fn send_plan(&mut self, spool: &mut Spool) -> Result<Option<Failure>, Failure> {
        let report = &self.context.report;
        let has_work = self.outcomes.contains(&Outcome::Pending);
        self.judge_outdated(spool).await?;
        if let Room::Lacking(text) =
            quota::check(self.context, self.pending().map(|at| &self.plan.writes[at])).await
        {
            return Err(Failure::general(format!("this run has changed nothing: {text}")));
        }
        self.check_request_sizes(spool).await?;
        if has_work {
            report.beginning(self.plan, self.revision_before)?;
        }
        let mut signals = Signals::stop()?;
        Ok(tokio::select! {
            sent = self.send_all(spool) => sent.err(),
            _ = signals.received() => Some(Failure::general("a signal has ended the command")),
        })
    }

    /// Prints the result.
    pub fn finish(mut self, error: Option<Failure>) -> Result<(), Failure> {
        if self.outcomes.iter().any(|outcome| matches!(outcome, Outcome::NotBack(_))) {
            let command = self.context.commands.plan(Some(self.plan.past_revision));
            self.next_steps
                .insert(0, format!("A new plan shows the state of the keys that are not back:\n{command}"));
        }
        self.context.report.result(&self, error)
    }

    /// The positions of the writes that are still to be sent.
    fn pending(&self) -> impl Iterator<Item = usize> {
        (0..self.outcomes.len()).filter(|at| self.outcomes[*at] == Outcome::Pending)
    }

    /// Settles the writes whose guards would fail. The keys of an interrupted run must not count for the quota twice.
    async fn judge_outdated(&mut self, spool: &mut Spool) -> Result<(), Failure> {
        for positions in std::mem::take(&mut self.outdated).chunks(VALUES_AT_ONCE) {
            let refused = self.read_pending(positions.iter().copied(), spool)?;
            self.judge(&refused).await?;
        }
        Ok(())
    }

    /// Refuses the plan if a write is too large for a request. No member tells its limit. So this sends the largest writes, with a
    /// guard that never holds, until a member accepts one.
    async fn check_request_sizes(&mut self, spool: &mut Spool) -> Result<(), Failure> {
        let Context { client, flags, commands, .. } = self.context;
        let mut largest_first: Vec<usize> = self.pending().filter(|_| Rule::FitsRequest.holds()).collect();
        largest_first.sort_by_key(|at| Reverse(self.plan.writes[*at].request_bytes()));
        for at in largest_first {
            let write = Write { guard: i64::MAX, ..self.plan.writes[at].clone() };
            let value = write.value.map(|stored| spool.read(stored)).transpose()?;
            let probe = pb::TxnRequest { success: vec![guarded(&write, value)], ..Default::default() };
            let refusal = match client.txn_patiently(probe).await {
                Err(error) if error.is_too_large() => error,
                reply => return reply.map(drop).map_err(|error| source::failure(&error)),
            };
            if !flags.skip_too_large {
                return Err(Failure::general(format!(
                    "this run has changed nothing: {} needs a request of {} bytes ({refusal}). Raise --max-request-bytes of the \
                     members and of this command, or go on without such values:\n{} --skip-too-large",
                    quote(&write.key),
                    write.request_bytes(),
                    commands.apply(self.plan.past_revision, self.plan.revision)
                )));
            }
            self.outcomes[at] = Outcome::NotBack(refusal.to_string());
        }
        Ok(())
    }

    /// The pending writes among these positions, with their values.
    fn read_pending(
        &self,
        positions: impl Iterator<Item = usize>,
        spool: &mut Spool,
    ) -> Result<Vec<(usize, Option<Bytes>)>, Failure> {
        let mut pending = Vec::new();
        for at in positions.filter(|at| self.outcomes[*at] == Outcome::Pending) {
            let value = self.plan.writes[at].value.map(|stored| spool.read(stored)).transpose()?;
            pending.push((at, value));
        }
        Ok(pending)
    }

    async fn send_all(&mut self, spool: &mut Spool) -> Result<(), Failure> {
        let mut progress = Progress::counting("writing", "keys");
        let mut waiting = self.plan.transactions();
        waiting.reverse();
        while let Some(range) = waiting.pop() {
            progress.set(range.start as u64, self.plan.writes.len() as u64);
            let Some(refusal) = self.send(range.clone(), spool).await? else { continue };
            // The cluster has lower limits than usual.
            if range.len() > 1 {
                let middle = range.start.midpoint(range.end);
                waiting.extend([middle..range.end, range.start..middle]);
            } else {
                self.outcomes[range.start] = Outcome::NotBack(refusal);
            }
        }
        Ok(())
    }

    /// Sends one transaction. Returns the refusal, if the transaction is too large.
    async fn send(&mut self, range: Range<usize>, spool: &mut Spool) -> Result<Option<String>, Failure> {
        let sent = self.read_pending(range, spool)?;
        if sent.is_empty() {
            return Ok(None);
        }
        let success = sent.iter().map(|(at, value)| guarded(&self.plan.writes[*at], value.clone())).collect();
        let reply =
            match self.context.client.txn_patiently(pb::TxnRequest { success, ..Default::default() }).await {
                Err(error) if error.is_too_large() => return Ok(Some(error.to_string())),
                reply => reply.map_err(|error| source::failure(&error))?,
            };
        let mut refused = Vec::new();
        for ((at, value), response) in sent.into_iter().zip(reply.responses) {
            match response.response {
                Some(Response::ResponseTxn(reply)) if reply.succeeded => self.outcomes[at] = Outcome::Back,
                _ => refused.push((at, value)),
            }
        }
        for refused in refused.chunks(VALUES_AT_ONCE) {
            self.judge(refused).await?;
        }
        Ok(None)
    }

    /// A guard also fails after a write of an earlier run, or of an attempt whose answer was lost.
    async fn judge(&mut self, refused: &[(usize, Option<Bytes>)]) -> Result<(), Failure> {
        let keys: Vec<&Bytes> = refused.iter().map(|(at, _)| &self.plan.writes[*at].key).collect();
        let found = match source::read_values(&self.context.client, &keys, 0).await {
            Ok(found) => found,
            Err(SourceError::Other(failure)) => return Err(failure),
            Err(SourceError::Compacted(_)) => return Err(Failure::general(proto::refusal::COMPACTED)),
        };
        for ((at, old), new) in refused.iter().zip(found) {
            self.outcomes[*at] = match (old, new) {
                (None, None) => Outcome::Back,
                (Some(old), Some(new)) if self.is_same(old, &new) => Outcome::Back,
                (_, None) => Outcome::NotBack("somebody has deleted it since the plan".to_owned()),
                (_, Some(_)) => Outcome::NotBack("somebody has written it since the plan".to_owned()),
            };
        }
        Ok(())
    }

    fn is_same(&self, old: &[u8], new: &Value) -> bool {
        let is_same_object = || self.plan.has_objects && kubernetes::is_same_object(old, &new.bytes);
        !new.has_lease && (old == new.bytes || is_same_object())
    }
}

/// A write in a transaction of its own, so that a failed guard does not hold back the other keys.
fn guarded(write: &Write, value: Option<Bytes>) -> pb::RequestOp {
    let key = write.key.clone();
    let guard = pb::Compare {
        key: key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(write.guard)),
        ..Default::default()
    };
    let request = match value {
        Some(value) => Request::RequestPut(pb::PutRequest { key, value, ..Default::default() }),
        None => Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
    };
    let success = vec![pb::RequestOp { request: Some(request) }];
    let txn = pb::TxnRequest { compare: vec![guard], success, failure: Vec::new() };
    pb::RequestOp { request: Some(Request::RequestTxn(txn)) }
}
