//! Alarms: while one is active, the cluster refuses some commands.
//!
//! Alarms are raised and cleared through the log. So every member refuses the
//! same commands, from the same entry on.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use prost::Message;
use proto::command::command::Op;
use proto::etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction};

use crate::storage::{Batch, Column, Read, Storage};
use crate::{Fault, Refusal, txn};

/// The key of an alarm's row in the meta column: this prefix and an encoded `AlarmMember`, which is also the key in
/// etcd's alarm bucket. The value is empty.
const PREFIX: &[u8] = b"alarm/";
/// The key of [`Table::enforced_by_3_5`] in the meta column. The value is one byte.
const ENFORCED: &[u8] = b"etcd-3.5-alarm";

/// The active alarms.
#[derive(Debug)]
pub(crate) struct Table {
    /// The type of each alarm, and the member that it names.
    active: BTreeSet<(i32, u64)>,
    /// etcd 3.5 enforces only the type of alarm that it has raised last, and after the end of one type none. `None`: it has
    /// applied no such change, and enforces all.
    enforced_by_3_5: Option<i32>,
    published: Published,
}

/// The active alarms for readers, ordered by type and member.
pub(crate) type Published = Arc<ArcSwap<Vec<pb::AlarmMember>>>;

impl Table {
    pub(crate) fn load(storage: &Storage) -> Result<Self, Fault> {
        let mut active = BTreeSet::new();
        for row in rows(storage) {
            let alarm = pb::AlarmMember::decode(row?)
                .map_err(|e| Fault::Corrupt { what: "alarm", detail: e.to_string() })?;
            active.insert((alarm.alarm, alarm.member_id));
        }
        let enforced_by_3_5 =
            storage.get(Column::Meta, ENFORCED)?.and_then(|row| Some(i32::from(*row.first()?)));
        let table = Self { active, enforced_by_3_5, published: Published::default() };
        table.publish();
        Ok(table)
    }

    pub(crate) fn published(&self) -> Published {
        self.published.clone()
    }

    pub(crate) fn apply(&mut self, batch: &mut Batch, request: &pb::AlarmRequest) -> pb::AlarmResponse {
        let alarm = (request.alarm, request.member_id);
        let none = request.alarm == AlarmType::None as i32;
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                self.active.iter().filter(|(kind, _)| none || *kind == request.alarm).map(member).collect()
            }
            Ok(AlarmAction::Activate) if !none => {
                if self.active.insert(alarm) {
                    batch.put(Column::Meta, &row_key(&alarm), &[]);
                    self.publish();
                }
                vec![member(&alarm)]
            }
            Ok(AlarmAction::Deactivate) if self.active.remove(&alarm) => {
                batch.delete(Column::Meta, &row_key(&alarm));
                self.publish();
                vec![member(&alarm)]
            }
            _ => vec![],
        };
        pb::AlarmResponse { header: None, alarms }
    }

    /// Like [`Table::apply`], for an entry of etcd 3.5.
    pub(crate) fn apply_as_3_5(
        &mut self,
        batch: &mut Batch,
        request: &pb::AlarmRequest,
    ) -> pb::AlarmResponse {
        let is_active = |table: &Self| table.active.iter().any(|(kind, _)| *kind == request.alarm);
        let was_active = is_active(self);
        let response = self.apply(batch, request);
        if is_active(self) != was_active {
            let enforced =
                self.enforced_by_3_5.insert(if was_active { AlarmType::None as i32 } else { request.alarm });
            batch.put(Column::Meta, ENFORCED, &[*enforced as u8]);
        }
        response
    }

    /// The alarms that etcd 3.`minor` enforces.
    pub(crate) fn enforced_by(&self, minor: u32) -> Vec<pb::AlarmMember> {
        let only = self.enforced_by_3_5.filter(|_| minor == 5);
        self.active.iter().filter(|(kind, _)| only.is_none_or(|only| only == *kind)).map(member).collect()
    }

    /// Checks whether an active alarm forbids a command.
    pub(crate) fn check(&self, op: &Op) -> Result<(), Refusal> {
        if self.active.is_empty() { Ok(()) } else { check(&self.published.load(), op) }
    }

    fn publish(&self) {
        self.published.store(Arc::new(self.active.iter().map(member).collect()));
    }
}

/// Checks whether one of these alarms forbids a command.
pub(crate) fn check(active: &[pb::AlarmMember], op: &Op) -> Result<(), Refusal> {
    let is_active = |kind: AlarmType| active.iter().any(|alarm| alarm.alarm == kind as i32);
    let writes = match op {
        Op::Put(_)
        | Op::DeleteRange(_)
        | Op::Txn(_)
        | Op::Limited(_)
        | Op::EtcdEntry(_)
        | Op::Compaction(_)
        | Op::LeaseGrant(_)
        | Op::LeaseRevoke(_) => true,
        Op::LeaseCheckpoint(_)
        | Op::Alarm(_)
        | Op::Begin(_)
        | Op::MemberAttributes(_)
        | Op::ClusterVersion(_)
        | Op::Downgrade(_)
        | Op::Auth(_)
        | Op::Login(_)
        | Op::Archived(_)
        | Op::PrefixQuotas(_)
        | Op::Quota(_) => false,
    };
    if writes && is_active(AlarmType::Corrupt) {
        return Err(Refusal::Corrupt);
    }
    let grows = match op {
        Op::Put(_) | Op::LeaseGrant(_) => true,
        Op::Txn(request) => txn::cost(request) > 0,
        _ => false,
    };
    if grows && is_active(AlarmType::Nospace) {
        return Err(Refusal::NoSpace);
    }
    Ok(())
}

/// The keys of etcd's alarm bucket, in order.
pub(crate) fn rows(from: &impl Read) -> impl Iterator<Item = Result<Bytes, Fault>> {
    let rows = from.scan(Column::Meta, PREFIX, Some(b"alarm0"));
    rows.map(|row| row.map(|(key, _)| key.slice(PREFIX.len()..)))
}

/// Writes the row of an alarm. Only for a restore, which runs before any [`Table`] is loaded.
pub(crate) fn put(batch: &mut Batch, alarm: &pb::AlarmMember) {
    batch.put(Column::Meta, &row_key(&(alarm.alarm, alarm.member_id)), &[]);
}

fn member(&(alarm, member_id): &(i32, u64)) -> pb::AlarmMember {
    pb::AlarmMember { member_id, alarm }
}

fn row_key(alarm: &(i32, u64)) -> Vec<u8> {
    let mut key = PREFIX.to_vec();
    key.extend_from_slice(&member(alarm).encode_to_vec());
    key
}
