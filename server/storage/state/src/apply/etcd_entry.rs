//! Applies an entry of etcd's log by etcd's rules.
//!
//! The state changes as on an etcd member that has not proposed the entry.

use bytes::Bytes;
use proto::command::auth_change::Change;
use proto::command::command::Op;
use proto::command::{AuthChange, Caller, EtcdEntry};
use proto::raftpb::{EntryKind, request::Body};

use super::{Changes, State};
use crate::auth::{self, AuthError, Regrant};
use crate::error::Stop;
use crate::etcd_log::{self, Uncertain, members, rules};
use crate::txn::Checks;
use crate::{Fault, LogId, Refusal, Response};

impl State {
    pub(super) fn etcd_entry(
        &mut self,
        log_id: LogId,
        entry: &EtcdEntry,
        changes: &mut Changes<'_>,
    ) -> Result<Response, Stop> {
        self.at_etcd_entry = true;
        if log_id.index == 1 {
            auth::put_defaults(self.mvcc.batch());
        }
        if entry.kind == EntryKind::MemberChange as i32 {
            let nodes =
                members::after(entry, &self.members.published().load()).map_err(|why| self.uncertain(why))?;
            // The first encoded membership marks the end of the adoption.
            self.members.set(self.mvcc.batch(), log_id, Bytes::new(), nodes.ok_or(Refusal::MemberChange)?);
            return Ok(Response::Done);
        }
        let Some((caller, mut op)) = self.etcd_op(entry).map_err(|why| self.uncertain(why))? else {
            return Ok(Response::Done);
        };
        let whole = entry.is_own.then(|| op.clone());
        if let Op::Txn(txn) = &mut op
            && rules::drops_ranges(entry)
        {
            rules::drop_ranges(txn);
        }
        self.check_as_etcd(entry, &caller, &op)?;
        rules::drop_response(&mut op);
        let Some(whole) = whole else { return self.execute_as_etcd(log_id.index, op, changes) };
        let answered = self
            .check_caller(&caller, &whole)
            .and_then(|()| self.execute_as_etcd(log_id.index, whole, changes));
        match answered {
            // The refusal may concern only the reads. Then the other members execute the writes.
            Err(Stop::Refused(refusal)) => match self.execute_as_etcd(log_id.index, op, changes) {
                Ok(_) => Err(Refusal::ResponseLost.into()),
                Err(Stop::Refused(_)) => Err(refusal.into()),
                failed => failed,
            },
            answered => answered,
        }
    }

    /// The command in a normal entry. `None`: the entry changes nothing.
    fn etcd_op(&self, entry: &EtcdEntry) -> Result<Option<(Caller, Op)>, Uncertain> {
        if entry.kind != EntryKind::Normal as i32 {
            return Err(Uncertain::Unknown);
        }
        let Some((caller, mut body)) = etcd_log::decode(entry.data.clone())? else { return Ok(None) };
        if etcd_log::plain_password(&mut body).is_some() {
            return Err(Uncertain::PlainPassword);
        }
        match &mut body {
            Body::LeaseGrant(grant) => grant.ttl = grant.ttl.max(entry.lease_ttl_min),
            // etcd does not read the hash for such a user, so an invalid one is no error.
            Body::UserChangePassword(change)
                if self.reader.users().password_hash(&change.name) == Err(AuthError::NoPassword) =>
            {
                change.hashed_password.clear();
            }
            _ => {}
        }
        Ok(etcd_log::op(body).map(|op| (caller, op)))
    }

    /// Checks alarms and rights. Stops the member if etcd may decide differently.
    fn check_as_etcd(&mut self, entry: &EtcdEntry, caller: &Caller, op: &Op) -> Result<(), Stop> {
        let mut check = |op: &Op| {
            self.alarms.check(op)?;
            self.check_caller(caller, op)
        };
        let why = match (check(op), op) {
            (Err(Stop::Refused(Refusal::NoSpace)), Op::Txn(txn)) if !rules::limits_nested_puts(entry) => {
                check(&rules::checked_by_all(txn))?;
                Uncertain::Release("under the alarm NOSPACE")
            }
            (Err(Stop::Refused(Refusal::Auth(_))), Op::Txn(txn)) if !rules::checks_all_rights(entry) => {
                check(&rules::checked_by_all(txn))?;
                Uncertain::Release("for its rights")
            }
            (Ok(()), Op::Txn(txn)) if rules::has_backward_range(txn, &self.reader.users(), caller) => {
                Uncertain::BackwardRange(caller.name.clone())
            }
            (Ok(()), Op::Auth(AuthChange { change: Some(Change::RoleGrantPermission(grant)) })) => {
                let permissions = self.reader.users().permissions_of(&grant.name).unwrap_or_default();
                if grant.perm.as_ref().is_none_or(|new| !rules::depends_on_sort(&permissions, new)) {
                    return Ok(());
                }
                Uncertain::Regrant(grant.name.clone())
            }
            (checked, _) => return checked,
        };
        Err(self.uncertain(why).into())
    }

    fn execute_as_etcd(&mut self, index: u64, op: Op, changes: &mut Changes<'_>) -> Result<Response, Stop> {
        match op {
            Op::Auth(AuthChange { change: Some(change) }) => {
                changes.tokens.extend(self.auth.change(
                    self.mvcc.batch(),
                    change,
                    index,
                    Regrant::ReplacesFirst,
                )?);
                Ok(Response::Done)
            }
            // A token of etcd names the entry before its login.
            Op::Login(_) => self.command(index - 1, op, 0, &Checks::default(), changes),
            op => self.command(index, op, 0, &Checks::default(), changes),
        }
    }

    fn uncertain(&self, reason: Uncertain) -> Fault {
        Fault::EtcdEntry { index: self.applied.index + 1, revision: self.mvcc.revision(), reason }
    }
}
