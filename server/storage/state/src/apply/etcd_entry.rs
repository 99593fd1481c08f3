//! Applies an entry of etcd's log by etcd's rules.
//!
//! The state changes as on an etcd member that has not proposed the entry.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use numbering::{LeaseId, LogIndex};
use prost::Message;
use proto::command::command::Op;
use proto::command::{Archived, AuthChange, Caller, EtcdEntry};
use proto::raftpb::{Alignment, EntryKind, alignment, request::Body};
use tracing::warn;

use super::{Changes, State};
use crate::auth::{self, AuthError, Regrant};
use crate::error::Stop;
use crate::etcd_log::rules::{self, Rules};
use crate::etcd_log::{self, Foreign, members, permissions};
use crate::txn::Checks;
use crate::{Fault, LeaseChange, LogId, Refusal, Response, alarm, archived};

impl State {
    pub(super) fn etcd_entry(
        &mut self,
        log_id: LogId,
        entry: &EtcdEntry,
        changes: &mut Changes<'_>,
    ) -> Result<Response, Stop> {
        self.at_etcd_entry = true;
        if log_id.index == LogIndex::new(1) {
            auth::put_defaults(self.mvcc.batch());
        }
        if entry.kind == EntryKind::MemberChange as i32 {
            let nodes =
                members::after(entry, &self.members.published().load()).map_err(|why| self.unknown(why))?;
            // The first encoded membership marks the end of the adoption.
            self.members.set(self.mvcc.batch(), log_id, Bytes::new(), nodes.ok_or(Refusal::MemberChange)?);
            return Ok(Response::Done);
        }
        if entry.kind != EntryKind::Normal as i32 {
            return Err(self.unknown(Foreign::Unknown).into());
        }
        etcd_log::with_decoded(entry.data.clone(), |decoded| match decoded {
            Ok(Some((_, Body::Alignment(alignment)))) => Ok(self.align(log_id.index, alignment, changes)),
            Ok(Some((caller, body))) => self.etcd_request(log_id.index, entry, &caller, body, changes),
            Ok(None) => Ok(Response::Done),
            Err(write @ Foreign::V2(_)) => {
                static SKIPPED: AtomicU64 = AtomicU64::new(1);
                if SKIPPED.fetch_add(1, Ordering::Relaxed).is_power_of_two() {
                    warn!("{write}");
                }
                Ok(Response::Done)
            }
            Err(why @ Foreign::Unknown) => Err(self.unknown(why).into()),
        })
    }

    fn etcd_request(
        &mut self,
        index: LogIndex,
        entry: &EtcdEntry,
        caller: &Caller,
        mut body: Body,
        changes: &mut Changes<'_>,
    ) -> Result<Response, Stop> {
        let rules = Rules { minor: entry.minor, patch: entry.patch };
        match &mut body {
            Body::LeaseGrant(grant) => grant.ttl = grant.ttl.max(entry.lease_ttl_min),
            // etcd does not read the hash for such a user, so an invalid one is no error.
            Body::UserChangePassword(change)
                if self.auth.users().password_hash(&change.name) == Err(AuthError::NoPassword) =>
            {
                change.hashed_password.clear();
            }
            _ => {}
        }
        let Some(mut op) = etcd_log::op(body) else { return Ok(Response::Done) };
        let whole = entry.is_own.then(|| op.clone());
        if let Op::Txn(txn) = &mut op
            && !rules.keeps_ranges()
        {
            rules::drop_ranges(txn);
        }
        self.check_as_etcd(rules, caller, &op)?;
        rules::drop_response(&mut op);
        let Some(whole) = whole else {
            // The response to a transaction may be nested too deeply for the stack of another thread.
            let response = self.execute_as_etcd(rules, index, op, changes)?;
            return Ok(if matches!(response, Response::Txn(_)) { Response::Done } else { response });
        };
        match self
            .check_caller(caller, &whole)
            .and_then(|()| self.execute_as_etcd(rules, index, whole, changes))
        {
            // The refusal may concern only the reads. Then the other members execute the writes.
            Err(Stop::Refused(refusal)) => match self.execute_as_etcd(rules, index, op, changes) {
                Ok(_) => Err(Refusal::ResponseLost.into()),
                Err(Stop::Refused(_)) => Err(refusal.into()),
                failed => failed,
            },
            answered => answered,
        }
    }

    /// Checks alarms and rights.
    fn check_as_etcd(&mut self, rules: Rules, caller: &Caller, op: &Op) -> Result<(), Stop> {
        let alarms = self.alarms.enforced_by(rules.minor);
        match op {
            _ if alarms.is_empty() => {}
            Op::Txn(txn) if !rules.limits_nested_puts() => {
                let mut counted = txn.clone();
                rules::drop_nested(&mut counted);
                alarm::check(&alarms, &Op::Txn(counted))?;
            }
            _ => alarm::check(&alarms, op)?,
        }
        if !alarms.is_empty() && !rules.checks_rights_in_alarm() {
            return Ok(());
        }
        self.check_rights(|users, first_key| permissions::check(rules, users, caller, op, first_key))
    }

    fn execute_as_etcd(
        &mut self,
        rules: Rules,
        index: LogIndex,
        op: Op,
        changes: &mut Changes<'_>,
    ) -> Result<Response, Stop> {
        match op {
            Op::Auth(AuthChange { change: Some(change) }) => {
                let regrant = Regrant::ReplacesFirst { checks_range: rules.checks_permission_range() };
                changes.tokens.extend(self.auth.change(self.mvcc.batch(), change, index, regrant)?);
                Ok(Response::Done)
            }
            Op::Alarm(request) if rules.minor == 5 => {
                Ok(Response::Alarm(self.alarms.apply_as_3_5(self.mvcc.batch(), &request)))
            }
            // A token of etcd names the entry before its login.
            Op::Login(_) => self.command(index - 1, op, LogIndex::NONE, &Checks::default(), changes),
            op => self.command(index, op, LogIndex::NONE, &Checks::default(), changes),
        }
    }

    fn align(&mut self, index: LogIndex, alignment: Alignment, changes: &mut Changes<'_>) -> Response {
        for &alignment::Lease { id, ttl, remaining } in &alignment.leases {
            let id = LeaseId::new(id);
            if let Some(lease) = self.leases.align(self.mvcc.batch(), id, ttl, remaining) {
                let granted = LeaseChange::Granted { id, ttl, granted_at: lease.granted_at };
                changes.leases.extend([
                    LeaseChange::Revoked { id },
                    granted,
                    LeaseChange::Checkpointed { id, remaining },
                ]);
            }
        }
        if let Some(progress) = Archived::decode(alignment.archived.clone()).ok().filter(|it| it.branch != 0)
        {
            archived::put(self.mvcc.batch(), &progress);
        }
        self.auth.align(self.mvcc.batch(), alignment, index);
        Response::Done
    }

    fn unknown(&self, reason: Foreign) -> Fault {
        Fault::EtcdEntry { index: self.applied.index + 1, revision: self.mvcc.revision(), reason }
    }
}
