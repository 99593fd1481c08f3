//! Members with the same log have equal pieces, whatever their stored rows look like.

use std::time::Duration;

use crate::support::generate::Generator;
use crate::support::world::{End, World};
use bytes::Bytes;
use prost::Message;
use proto::command::{Command, command::Op};
use proto::data_check::{Part, Span, Table};
use proto::etcdserverpb as pb;
use rand::RngExt;
use state::{EntryBody, PinnedRows};

const TABLES: [Table; 4] = [Table::Records, Table::Index, Table::Leases, Table::Users];
/// The compaction of a member with this pause stands still after its first step.
const FOR_EVER: Duration = Duration::from_secs(3600);

fn command(op: Op) -> EntryBody {
    EntryBody::Command(Command::from(op).encode_to_vec().into())
}

fn put(key: &'static str) -> EntryBody {
    command(Op::Put(pb::PutRequest { key: key.into(), ..Default::default() }))
}

/// All parts of a table. With `has_time` false, each piece has one row.
fn parts(pinned: &PinnedRows, table: Table, exact: bool, has_time: bool) -> Vec<Part> {
    let mut parts = Vec::new();
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let span = Span { table: table.into(), from: from.clone(), exact, cost_max: 16 << 10 };
        let piece = pinned.piece(&span, || has_time).expect("read");
        assert_eq!(piece.damage, None);
        assert!(piece.until.as_ref().is_none_or(|until| *until > from), "no progress in {table:?}");
        parts.extend(piece.parts);
        next = piece.until;
    }
    parts
}

#[test]
fn pieces_do_not_depend_on_groups_restarts_or_the_progress_of_compactions() {
    seeds::run(4, &[], |seed| {
        let mut generator = Generator::new(seed);
        let mut first = World::new(8 << 20);
        let mut second = World::with_pause(256 << 10, FOR_EVER);
        let mut records_differed = false;
        for round in 0..12 {
            let from = first.log.len();
            for _ in 0..40 {
                let body = generator.entry(&first.model);
                // The older records of this key move to the history column.
                first.append(vec![body, put("often"), put("often"), put("often")]);
            }
            if round % 4 == 3 {
                let revision = first.reader().view().revision() - generator.rng.random_range(0..100);
                first.append(vec![command(Op::Compaction(pb::CompactionRequest {
                    revision,
                    physical: false,
                }))]);
            }
            first.append(vec![command(PinnedRows::marker())]);
            let index = first.state().applied().index;
            // The marker is in the middle of the second member's group.
            first.append(vec![put("later")]);
            second.append(first.log[from..].iter().map(|entry| entry.body.clone()).collect());
            let [one, other] = [&first, &second].map(|world| world.reader().take_marked().expect("a marker"));
            assert_eq!((one.applied(), other.applied()), (index, index));
            for table in TABLES {
                assert_eq!(parts(&one, table, true, true), parts(&other, table, true, false), "{table:?}");
                let equal = parts(&one, table, false, true) == parts(&other, table, false, true);
                assert!(equal || table == Table::Records, "{table:?}");
                records_differed |= !equal;
            }
            drop((one, other));
            assert!(first.reader().wait_compacted(first.reader().view().compacted(), FOR_EVER));
            if generator.chance(30) {
                second.reopen(End::Crash, &mut generator);
            }
        }
        assert!(records_differed, "the second member's compaction was never behind");
    });
}

/// Members of different builds compare these hashes.
#[test]
fn the_formula_does_not_change() {
    let mut world = World::new(8 << 20);
    let grant = command(Op::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 60 }));
    world.append(vec![put("a"), put("b"), put("a"), grant]);
    let pinned = world.reader().pin_rows().expect("read");
    let hashes = TABLES.iter().flat_map(|table| parts(&pinned, *table, false, true)).map(|part| part.hash);
    assert_eq!(
        hashes.collect::<Vec<_>>(),
        [3_650_769_999_181_367_565, 14_801_813_364_250_059_120, 1_830_942_695_381_744_592]
    );
}
