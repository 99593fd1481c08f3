//! Compares the state machine with a simple model: all kinds of commands, compactions, groups of any size, crashes and
//! restarts.

use crate::support::generate::Generator;
use crate::support::world::{End, World, check_range};
use numbering::{LeaseId, LogIndex};
use rand::RngExt;

/// So little that index pages and rows are evicted and loaded again all the time.
const LITTLE_MEMORY: usize = 256 << 10;
const MUCH_MEMORY: usize = 64 << 20;

fn run(seed: u64, steps: usize) {
    let mut generator = Generator::new(seed);
    let memory = if generator.chance(50) { LITTLE_MEMORY } else { MUCH_MEMORY };
    let mut world = World::new(memory);
    let mut held = None;
    for _ in 0..steps {
        let bodies = (0..generator.rng.random_range(1..12)).map(|_| generator.entry(&world.model));
        let bodies = bodies.collect();
        world.append(bodies);
        match generator.rng.random_range(0..40) {
            0 => world.flush(),
            1..4 => {
                held = None;
                let end = [End::Clean, End::Dropped, End::Crash][generator.rng.random_range(0..3)];
                world.reopen(end, &mut generator);
                world.check(&mut generator);
            }
            4..14 => world.check(&mut generator),
            14 => held = Some((world.reader().view(), world.model.clone())),
            15..20 => {
                // A view does not change as long as it is held, even after a compaction.
                if let Some((view, model)) = &held {
                    let request = generator.range(model.revision);
                    check_range(view, model, &request, &mut generator);
                }
            }
            _ => {}
        }
    }
    drop(held);
    world.check_all(&mut generator);
}

#[test]
fn state_matches_the_model() {
    seeds::run(12, &[], |seed| run(seed, 120));
}

/// Writes enough keys for many index pages, then deletes most of them.
#[test]
fn many_keys() {
    use proto::command::{Command, command::Op};
    use proto::etcdserverpb as pb;
    use state::EntryBody;

    let body = |op| EntryBody::Command(prost::Message::encode_to_vec(&Command::from(op)).into());
    seeds::run(2, &[], |seed| {
        let mut generator = Generator::new(seed);
        let mut world = World::new(LITTLE_MEMORY);
        let mut numbers: Vec<u32> = (0..3000).collect();
        for at in (1..numbers.len()).rev() {
            numbers.swap(at, generator.rng.random_range(0..=at));
        }
        for group in numbers.chunks(150) {
            let put = |n: &u32| pb::PutRequest {
                key: format!("/registry/pods/{n:05}").into(),
                value: format!("{n}").into(),
                ..Default::default()
            };
            world.append(group.iter().map(|n| body(Op::Put(put(n)))).collect());
            world.check(&mut generator);
        }
        world.reopen(End::Crash, &mut generator);
        for group in numbers.chunks(100) {
            let delete = |n: &u32| pb::DeleteRangeRequest {
                key: format!("/registry/pods/{n:05}").into(),
                ..Default::default()
            };
            let deletes = group[10..].iter().map(|n| body(Op::DeleteRange(delete(n))));
            let revision = world.model.revision - 5;
            let compaction = body(Op::Compaction(pb::CompactionRequest { revision, physical: false }));
            world.append(deletes.chain([compaction]).collect());
            world.check(&mut generator);
        }
        world.reopen(End::Clean, &mut generator);
        world.check(&mut generator);
    });
}

/// Regression: a client revoked an expired lease and granted its id again. A leader that had not applied this yet then
/// revoked the new lease.
#[test]
fn an_expiry_revokes_only_the_grant_that_it_names() {
    use proto::command::{Command, command::Op};
    use proto::etcdserverpb as pb;
    use state::EntryBody;

    let body = |op| EntryBody::Command(prost::Message::encode_to_vec(&Command::from(op)).into());
    let grant = || body(Op::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 }));
    let revoke = || Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 });
    let expiry = |lease_granted_at| {
        let command = Command { op: Some(revoke()), lease_granted_at, ..Default::default() };
        EntryBody::Command(prost::Message::encode_to_vec(&command).into())
    };
    let mut world = World::new(MUCH_MEMORY);
    let mut generator = Generator::new(1);
    world.append(vec![grant(), body(revoke()), grant(), expiry(1)]);
    assert_eq!(world.reader().lease(LeaseId::new(7)).map(|lease| lease.granted_at), Some(LogIndex::new(3)));
    world.reopen(End::Clean, &mut generator);
    world.append(vec![expiry(1)]);
    assert_eq!(world.reader().lease(LeaseId::new(7)).map(|lease| lease.granted_at), Some(LogIndex::new(3)));
    world.append(vec![expiry(3)]);
    assert_eq!(world.reader().lease(LeaseId::new(7)), None);
}
