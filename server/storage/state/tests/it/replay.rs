//! The same log gives the same state, for any grouping of its entries and after crashes at any point.

use crate::support::digest::Digest;
use crate::support::generate::Generator;
use crate::support::naive::Naive;
use crate::support::world::{End, World};
use numbering::LogIndex;
use rand::RngExt;
use state::apply::FINGERPRINT_INTERVAL;
use state::{Entry, EntryBody, LogId, Options, RowSum, State};

/// Applies a log in groups of at most `group_max` entries, and sometimes ends and reopens the state.
fn replay(
    log: &[EntryBody],
    memory: usize,
    group_max: usize,
    ends: &[End],
    generator: &mut Generator,
) -> World {
    let mut world = World::new(memory);
    let mut rest = log;
    while !rest.is_empty() {
        let (group, behind) = rest.split_at(generator.rng.random_range(1..=group_max).min(rest.len()));
        world.append(group.to_vec());
        rest = behind;
        if !ends.is_empty() && generator.chance(10) {
            world.reopen(ends[generator.rng.random_range(0..ends.len())], generator);
        } else if generator.chance(5) {
            world.flush();
        }
    }
    world
}

#[test]
fn same_log_same_state() {
    seeds::run(6, &[], |seed| {
        let mut generator = Generator::new(seed);
        // Useful commands depend on the current state. So the log is generated while the first state applies it.
        let mut first = World::new(8 << 20);
        for _ in 0..400 {
            let body = generator.entry(&first.model);
            first.append(vec![body]);
        }
        let log: Vec<_> = first.log.iter().map(|entry| entry.body.clone()).collect();
        let expected = Digest::of(&mut first);
        let mut unasked = World::new(8 << 20);
        unasked.state().apply_some(&mut first.log.iter().cloned(), usize::MAX, &|_| false).expect("applied");
        assert_eq!(
            unasked.state().fingerprint(),
            first.state().fingerprint(),
            "without the records of the replies"
        );
        drop(first);
        let mut all = replay(&log, 64 << 20, log.len(), &[], &mut generator);
        assert_eq!(Digest::of(&mut all), expected);
        for ends in [&[End::Crash][..], &[End::Clean, End::Dropped, End::Crash]] {
            let mut world = replay(&log, 256 << 10, 30, ends, &mut generator);
            assert_eq!(Digest::of(&mut world), expected);
            world.check_all(&mut generator);
        }
    });
}

/// Members start at different entries, so their sums over the rows begin at different entries.
#[test]
fn row_sums_keep_their_distance() {
    seeds::run(6, &[], |seed| {
        let mut generator = Generator::new(seed);
        let mut first = World::new(8 << 20);
        let mut second = World::new(256 << 10);
        let mut sums = vec![0u64];
        for _ in 0..400 {
            let body = generator.entry(&first.model);
            first.append(vec![body]);
            sums.push(first.state().fingerprint().rows.expect("a sum").value);
        }
        for group in first.log.chunks(generator.rng.random_range(2..30)) {
            second.append(group.iter().map(|entry| entry.body.clone()).collect());
            if generator.chance(20) {
                second.reopen(End::Crash, &mut generator);
            }
            let RowSum { since, value } = second.state().fingerprint().rows.expect("a sum");
            assert_eq!(value, sums[second.log.len()].wrapping_sub(sums[since.get() as usize]));
        }
    });
}

/// Entries that were applied before are skipped.
#[test]
fn entries_apply_once() {
    seeds::run(2, &[], |seed| {
        let mut generator = Generator::new(seed);
        let mut world = World::new(8 << 20);
        for _ in 0..30 {
            let bodies = (0..10).map(|_| generator.entry(&world.model)).collect();
            world.append(bodies);
            let log = world.log.clone();
            let again = log[generator.rng.random_range(0..log.len())..].to_vec();
            let len = again.len();
            let applied = world.state().apply(again).expect("apply");
            assert_eq!(applied.replies.len(), len);
            assert!(
                applied.blocks.is_empty()
                    && applied.lease_changes.is_empty()
                    && applied.token_changes.is_empty()
            );
        }
        world.check_all(&mut generator);
    });
}

/// If one command differs, the fingerprints differ from there on, even if all later commands are equal.
#[test]
fn a_different_command_changes_the_fingerprint() {
    // With this seed, the log begins with the entry of several founders.
    seeds::run(2, &[152_399_581], |seed| {
        let mut generator = Generator::new(seed);
        let bodies: Vec<_> = (0..60).map(|_| generator.entry(&Naive::default())).collect();
        let run = |bodies: &[EntryBody]| {
            let mut world = World::new(8 << 20);
            bodies.iter().for_each(|body| world.append(vec![body.clone()]));
            (world.state().fingerprint(), world.fingerprints)
        };
        let (last, all) = run(&bodies);
        // Founders may write different first entries, so their hash begins after it.
        let has_founders = matches!(&bodies[0], EntryBody::Membership { nodes, .. } if nodes.len() > 1);
        let first = usize::from(has_founders);
        for at in [first, generator.rng.random_range(first..bodies.len())] {
            let mut other = bodies.clone();
            other[at] = EntryBody::Command(proto_put());
            let (other_last, other_all) = run(&other);
            assert!(last.differs(other_last));
            for (index, fingerprint) in &all {
                assert_eq!(fingerprint.differs(other_all[index]), *index > at as u64, "entry {index}");
            }
        }
    });
}

fn proto_put() -> bytes::Bytes {
    use proto::command::{Command, command::Op};
    let put = proto::etcdserverpb::PutRequest { key: "other".into(), ..Default::default() };
    prost::Message::encode_to_vec(&Command::from(Op::Put(put))).into()
}

/// Members that group entries differently still report fingerprints for some common entries.
#[test]
fn fingerprints_at_the_interval_do_not_depend_on_the_grouping() {
    let run = |group: usize| {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (mut state, _) = State::open(Options::new(dir.path().join("db"))).expect("open");
        let entry = |index| Entry { log_id: LogId { term: 1, index }, body: EntryBody::Blank };
        let entries: Vec<_> = (1..=5000).map(LogIndex::new).map(entry).collect();
        let mut reported = Vec::new();
        for group in entries.chunks(group) {
            let applied = state.apply(group.to_vec()).expect("apply");
            assert_eq!(applied.fingerprints.last(), Some(&(state.applied().index, state.fingerprint())));
            reported.extend(applied.fingerprints);
        }
        assert!(reported.windows(2).all(|pair| pair[0].0 < pair[1].0));
        reported.retain(|(index, _)| {
            index.get().is_multiple_of(FINGERPRINT_INTERVAL) || *index == LogIndex::new(5000)
        });
        reported
    };
    let reported = run(5000);
    assert_eq!(
        reported.iter().map(|(index, _)| index.get()).collect::<Vec<_>>(),
        [1024, 2048, 3072, 4096, 5000]
    );
    assert_eq!(run(300), reported);
    assert_eq!(run(1024), reported);
}
