//! Runs in etcd's peer protocol: the faults of single messages, and etcd's entries in the terms of the oracle.

use std::time::Duration;

use prost::Message;
use proto::command::{Command, EtcdEntry, command::Op};
use proto::raftpb::{EntryKind, MemberChange, member_change::Action};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use server::base::simulation::LateCopies;
use server::raft::Timeouts;
use state::{EntryBody, etcd_log};

use crate::members::{List, Listed};
use crate::time::Nanos;

/// The release and the settings of the etcd that has founded the cluster.
pub fn rules(timeouts: Timeouts) -> EtcdEntry {
    let lease_ttl_min = timeouts.lease_ttl_min();
    EtcdEntry { minor: 7, patch: 3, lease_ttl_min, learners_max: 1, ..EtcdEntry::default() }
}

/// Replaces a share of the messages by up to three copies, each at most `delay_max` late.
pub fn late_copies(seed: u64, delay_max: Nanos) -> LateCopies {
    let mut random = StdRng::seed_from_u64(seed);
    let share = random.random_range(0.02..0.5);
    Box::new(move || {
        let copies = random.random_bool(share).then(|| random.random_range(0..=3))?;
        // Short delays are the most frequent ones.
        let delay = |_| Duration::from_nanos(random.random_range(0..=delay_max) >> random.random_range(0..8));
        Some((0..copies).map(delay).collect())
    })
}

/// An entry in a form that is the same on all members. A request of etcd becomes Quorate's command.
pub fn unwrapped(body: &EntryBody) -> EntryBody {
    let Some(EtcdEntry { kind, data, .. }) = of_etcd(body) else { return body.clone() };
    let decode = || etcd_log::with_decoded(data.clone(), |decoded| etcd_log::op(decoded.ok()??.1));
    let op = (kind == EntryKind::Normal as i32).then(decode).flatten();
    let op = op.unwrap_or(Op::EtcdEntry(EtcdEntry { kind, data, ..EtcdEntry::default() }));
    EntryBody::Command(Command::from(op).encode_to_vec().into())
}

/// Applies etcd's change of the members, and returns false if it must be refused. `None`: this is another entry.
pub fn change_members(body: &EntryBody, members: &mut List) -> Option<bool> {
    let entry = of_etcd(body).filter(|entry| entry.kind == EntryKind::MemberChange as i32)?;
    let change = MemberChange::decode(entry.data).ok()?;
    if change.action() != Action::Add {
        return Some(members.remove(&change.member_id).is_some());
    }
    let url = serde_json::from_slice::<datadir::Member>(&change.context).ok()?.peer_urls.concat();
    let is_new = members.iter().all(|(id, member)| *id != change.member_id && member.url != url);
    members.extend(is_new.then_some((change.member_id, Listed { url, is_learner: false })));
    Some(is_new)
}

/// Returns true for an entry in etcd's form that this member has not proposed.
pub fn is_of_another(body: &EntryBody) -> bool {
    of_etcd(body).is_some_and(|entry| !entry.is_own)
}

fn of_etcd(body: &EntryBody) -> Option<EtcdEntry> {
    let EntryBody::Command(bytes) = body else { return None };
    match Command::decode(bytes.clone()).ok()?.op? {
        Op::EtcdEntry(entry) => Some(entry),
        _ => None,
    }
}
