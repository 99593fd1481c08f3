//! The values of an alignment in which a majority of the members outvotes the leader.
//!
//! Sound members of etcd can differ in these values, so the comparison before the last step leaves them out. But a wrong bit
//! in the leader's copy must not replace the right value of the others.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::authpb::Role;
use proto::raftpb::Alignment;

/// The corrections for one comparison. Each map leads from a value of the leader to that of the majority.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct Corrections {
    auth_revision: BTreeMap<u64, u64>,
    /// With the name of the user.
    passwords: BTreeMap<(Bytes, Bytes), (Bytes, Bytes)>,
    /// Encoded.
    roles: BTreeMap<Vec<u8>, Vec<u8>>,
    /// With the id of the lease.
    ttls: BTreeMap<(i64, i64), (i64, i64)>,
    remaining_times: BTreeMap<(i64, i64), (i64, i64)>,
}

impl Corrections {
    /// `all` has the values of each member at one log entry, also the `own` ones. They have the same users, roles and leases.
    pub fn new(own: &Alignment, all: &[Alignment]) -> Self {
        let passwords =
            |of: &Alignment| of.users.iter().map(|it| (it.name.clone(), it.password.clone())).collect();
        Self {
            auth_revision: outvoted(own, all, |of| vec![of.auth_revision]),
            passwords: outvoted(own, all, passwords),
            roles: outvoted(own, all, |of| of.roles.iter().map(Message::encode_to_vec).collect()),
            ttls: outvoted(own, all, |of| of.leases.iter().map(|it| (it.id, it.ttl)).collect()),
            remaining_times: outvoted(own, all, |of| {
                of.leases.iter().map(|it| (it.id, it.remaining)).collect()
            }),
        }
    }

    /// Corrects the leader's present values. A value stays if an entry has changed it since the comparison.
    pub(super) fn apply(&self, alignment: &mut Alignment) {
        if let Some((own, majority)) = self.auth_revision.first_key_value() {
            alignment.auth_revision = majority.wrapping_add(alignment.auth_revision.wrapping_sub(*own));
        }
        for user in &mut alignment.users {
            (_, user.password) = corrected(&self.passwords, (user.name.clone(), user.password.clone()));
        }
        for role in &mut alignment.roles {
            let encoded = corrected(&self.roles, role.encode_to_vec());
            *role = Role::decode(&encoded[..]).expect("this process has encoded it");
        }
        for lease in &mut alignment.leases {
            (_, lease.ttl) = corrected(&self.ttls, (lease.id, lease.ttl));
            (_, lease.remaining) = corrected(&self.remaining_times, (lease.id, lease.remaining));
        }
    }
}

fn outvoted<T: Ord + Clone>(
    own: &Alignment,
    all: &[Alignment],
    values: impl Fn(&Alignment) -> Vec<T>,
) -> BTreeMap<T, T> {
    let all: Vec<Vec<T>> = all.iter().map(&values).collect();
    let correct = |(at, own): (usize, T)| {
        let votes = || all.iter().filter_map(|values| values.get(at));
        let majority =
            votes().find(|value| 2 * votes().filter(|other| other == value).count() > all.len())?;
        (*majority != own).then(|| (own, majority.clone()))
    };
    values(own).into_iter().enumerate().filter_map(correct).collect()
}

fn corrected<T: Ord + Clone>(corrections: &BTreeMap<T, T>, value: T) -> T {
    corrections.get(&value).cloned().unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use proto::authpb::User;
    use proto::raftpb::alignment::Lease;

    use super::*;

    fn member(password: &'static str, ttl: i64, auth_revision: u64) -> Alignment {
        let users = vec![User { name: "root".into(), password: password.into(), ..User::default() }];
        Alignment {
            auth_revision,
            users,
            leases: vec![Lease { id: 1, ttl, remaining: 0 }],
            ..Alignment::default()
        }
    }

    /// The first member leads.
    fn aligned(all: &[Alignment], mut now: Alignment) -> Alignment {
        Corrections::new(&all[0], all).apply(&mut now);
        now
    }

    #[test]
    fn the_majority_decides_each_value_and_otherwise_the_leader() {
        let leader = member("damaged", 99, 7);
        let sound = member("right", 60, 5);
        assert_eq!(aligned(&[leader.clone(), sound.clone(), sound.clone()], leader.clone()), sound);
        let salted = [leader.clone(), member("salt 2", 60, 6), member("salt 3", 60, 5)];
        assert_eq!(aligned(&salted, leader.clone()), member("damaged", 60, 7));
        assert_eq!(aligned(&[leader.clone(), sound], leader.clone()), leader);
    }

    #[test]
    fn a_change_after_the_comparison_stays() {
        let all = [member("damaged", 60, 7), member("right", 60, 5), member("right", 60, 5)];
        assert_eq!(aligned(&all, member("changed", 60, 8)), member("changed", 60, 6));
    }
}
