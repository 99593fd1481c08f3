//! Archives a random history, and compares restored states with the states that the history had.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use crate::support::generate::Generator;
use crate::support::world::World;
use archive::marks::{End, Fact, Mark, Members};
use archive::restore::{self, Request, Target};
use archive::{Branch, Error, Moment, Part, Suffix, catalog, save, time};
use objects::Store;
use prost::Message;
use proto::command::{Command, command::Op};
use proto::etcdserverpb::PutRequest;
use rand::RngExt;
use snapshot::bbolt::Database;
use snapshot::schema::Bucket;
use state::{EntryBody, Reader};

const BRANCH: Branch = Branch { cluster_id: 7, id: 9 };

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// The data of a state that a restore must bring back.
#[derive(Debug, PartialEq)]
struct Content {
    revision: i64,
    hash_kv: u32,
    /// All rows of the snapshot file, but not those of `meta`, which also has the progress of compactions.
    buckets: BTreeMap<&'static str, Rows>,
}

fn content(file: &Path) -> Content {
    let image = Database::open(file).expect("an image");
    let hash = snapshot::hash_kv::hash_kv(&image, 0, &mut |_, _| {}).expect("a hash");
    let buckets = Bucket::ALL.into_iter().filter(|bucket| !matches!(bucket, Bucket::Meta | Bucket::Key));
    let rows = buckets.map(|bucket| {
        let rows = image.bucket(bucket.name().as_bytes()).expect("read").expect("there");
        let rows =
            rows.rows().map(|row| row.expect("read")).map(|(key, value)| (key.to_vec(), value.to_vec()));
        (bucket.name(), rows.collect())
    });
    Content { revision: hash.hash_revision, hash_kv: hash.hash, buckets: rows.collect() }
}

/// The content of the living state.
fn current(reader: &Reader, dir: &Path) -> Content {
    // Compactions run in the background. The hash does not depend on their progress, unless no key is left.
    reader.wait_compacted(reader.view().compacted(), Duration::from_secs(60));
    let file = dir.join("living.db");
    save::file(reader, &file).expect("written");
    let content = content(&file);
    std::fs::remove_file(file).expect("removed");
    content
}

fn rows(buckets: &dyn snapshot::Buckets) -> Vec<[Vec<u8>; 3]> {
    let mut rows = Vec::new();
    for name in buckets.names().expect("read") {
        let mut add = |key: &[u8], value: &[u8]| {
            rows.push([name.clone(), key.into(), value.into()]);
            Ok(())
        };
        buckets.copy(&name, &mut add).expect("read");
    }
    rows
}

async fn restored(store: &Store, target: Target) -> Result<(Content, Moment), Error> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let request = Request { branch: None, target, is_checked: true };
    let restored = restore::state(store, request, dir.path(), &mut |_, _, _| {}).await;
    let (restored, state) = restored.map_err(|refusal| refusal.error)?;
    let direct = rows(&state);
    let file = state.into_file()?;
    assert!(
        direct == rows(&snapshot::bbolt::Database::open(&file).expect("an image")),
        "the file has other rows"
    );
    assert_eq!(std::fs::read_dir(dir.path()).expect("read").count(), 1, "temporary files are removed");
    Ok((content(&file), restored.at))
}

/// The states of a random history.
#[derive(Default)]
struct History {
    /// The state after each second.
    seconds: BTreeMap<u64, (Moment, Content)>,
    /// The HashKVs of each revision. A compaction changes the hash, but not the revision.
    hashes: BTreeMap<i64, BTreeSet<u32>>,
}

const SECONDS: u64 = 40;

/// Archives random commands in objects of random size, with a new state from time to time.
async fn archive(generator: &mut Generator, store: &Store) -> History {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut world = World::new(8 << 20);
    let mut history = History::default();
    let mut moments = Vec::new();
    let mut earlier_base = 0;
    let mut base = 0;
    let mut archived = 0;
    for second in 1..=SECONDS {
        for _ in 0..generator.rng.random_range(1..12) {
            let body = generator.entry(&world.model);
            world.append(vec![body]);
            let hash = world.reader().hash_kv(0).expect("read").expect("the current revision");
            history.hashes.entry(hash.current).or_default().insert(hash.hash);
        }
        let index = world.log.len() as u64;
        let revision = world.model.revision;
        let now = Moment { index, revision, time: second * 1000 };
        moments.push(now);
        history.seconds.insert(second, (now, current(world.reader(), dir.path())));
        if base > 0 && (second == SECONDS || generator.chance(40)) {
            // Two members may archive the same entries.
            let from = archived - generator.rng.random_range(0..3).min(archived);
            let part = Part::new(BRANCH, world.log[from..].to_vec(), moments.clone());
            // While a state is written, the entries still refer to the one before it.
            let named = if earlier_base > 0 && generator.chance(50) { earlier_base } else { base };
            save::log(store, named, part, now, Suffix::Log).await.expect("written");
            archived = world.log.len();
        }
        if base == 0 || generator.chance(10) {
            let written = save::base(store, BRANCH, world.reader().clone(), move || second * 1000).await;
            assert_eq!(written.expect("written").at, now);
            if base == 0 {
                archived = world.log.len();
            }
            earlier_base = base;
            base = index;
        }
    }
    history
}

#[test]
fn every_restored_state_is_one_that_the_cluster_had() {
    seeds::run(2, &[143_552_119, 56_354_992], |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut generator = Generator::new(seed);
            let (dir, store) = temporary_store();
            let history = archive(&mut generator, &store).await;
            let periods = catalog::periods(&store).await.expect("listed");
            assert_eq!(periods.len(), 1, "there is no gap: {periods:?}");
            for _ in 0..4 {
                let second = generator.rng.random_range(1..=SECONDS);
                let (moment, expected) = &history.seconds[&second];
                let (found, at) =
                    restored(&store, Target::Time(second * 1000 + 500)).await.expect("restored");
                assert_eq!((at.index, at.revision), (moment.index, moment.revision), "second {second}");
                assert_eq!(&found, expected, "second {second}");
            }
            let first = periods[0].from.revision;
            let last = periods[0].to.revision;
            for _ in 0..4 {
                let revision = generator.rng.random_range(first..=last);
                let (found, at) = restored(&store, Target::Revision(revision)).await.expect("restored");
                assert_eq!((found.revision, at.revision), (revision, revision));
                assert!(history.hashes[&revision].contains(&found.hash_kv), "revision {revision}");
            }
            let (found, _) = restored(&store, Target::Newest).await.expect("restored");
            assert_eq!(found, history.seconds[&SECONDS].1);
            let later = restored(&store, Target::Revision(last + 1)).await;
            assert!(matches!(later, Err(Error::TooLate { revision }) if revision == last));

            // A member marks the end of its branch. Without the mark, a state with no entries after it is refused.
            let Moment { index, time, .. } = history.seconds[&SECONDS].0;
            let mark = Mark { branch: BRANCH, fact: Fact::End(End { index, time }) };
            mark.save(&store, &Members::default()).await.expect("written");

            // The newest state and the entries after it stay.
            for base in catalog::bases(&store, BRANCH).await.expect("listed") {
                let file = std::fs::File::open(dir.path().join(base.name.to_string())).expect("there");
                file.set_modified(std::time::UNIX_EPOCH + Duration::from_millis(base.name.at.time))
                    .expect("ours");
            }
            archive::expire(&store, BRANCH, Duration::ZERO, &mut Default::default()).await.expect("removed");
            assert_eq!(catalog::bases(&store, BRANCH).await.expect("listed").len(), 1);
            let (found, _) = restored(&store, Target::Newest).await.expect("restored");
            assert_eq!(found, history.seconds[&SECONDS].1);
        });
    });
}

/// Archives a branch. It has a state at the first of the times, and one put at each further time.
async fn archive_puts(store: &Store, branch: Branch, times: &[u64]) {
    let mut world = World::new(8 << 20);
    let start = times[0];
    world.append(vec![EntryBody::Blank]);
    save::base(store, branch, world.reader().clone(), move || start).await.expect("written");
    for &time in &times[1..] {
        let put = Op::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
        world.append(vec![EntryBody::Command(Command::from(put).encode_to_vec().into())]);
        let now = Moment { index: world.log.len() as u64, revision: world.model.revision, time };
        let part = Part::new(branch, world.log[world.log.len() - 1..].to_vec(), vec![now]);
        save::log(store, 1, part, now, Suffix::Log).await.expect("written");
    }
}

fn temporary_store() -> (tempfile::TempDir, Store) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let store = Store::open(&format!("file://{}", dir.path().display())).expect("a store");
    (dir, store)
}

/// Regression: a clock was behind for a while. A restore to an earlier, correct time gave the state after the mistake.
#[tokio::test]
async fn a_time_that_the_clock_showed_twice_is_refused() {
    let (_dir, store) = temporary_store();
    archive_puts(&store, BRANCH, &[100_000, 110_000, 120_000, 5_000, 130_000]).await;
    let found = restored(&store, Target::Time(115_000)).await;
    assert!(matches!(found, Err(Error::ClockSetBack { first: 2, last: 4, .. })), "{found:?}");
    assert_eq!(restored(&store, Target::Time(135_000)).await.expect("restored").1.revision, 5);
}

/// Regression: the newest state came from an abandoned branch, because its member's clock was ahead.
#[tokio::test]
async fn a_branch_from_the_future_is_not_the_newest() {
    let (_dir, store) = temporary_store();
    let tomorrow = time::now() + 86_400_000;
    archive_puts(&store, BRANCH, &[tomorrow, tomorrow + 1, tomorrow + 2]).await;
    // The times of files have a coarse resolution.
    tokio::time::sleep(Duration::from_millis(20)).await;
    archive_puts(&store, Branch { id: 1, ..BRANCH }, &[time::now(); 2]).await;
    let found = restored(&store, Target::Newest).await;
    assert!(matches!(&found, Err(Error::Suspect(suspect)) if suspect.branch.id == 1), "{found:?}");
}

/// Regression: a restored copy ran beside its original, with the same id. The newest state came from the copy.
#[tokio::test]
async fn branches_of_the_same_period_need_a_choice() {
    let (_dir, store) = temporary_store();
    archive_puts(&store, BRANCH, &[100_000, 110_000, 300_000]).await;
    archive_puts(&store, Branch { id: 1, ..BRANCH }, &[200_000, 210_000]).await;
    let found = restored(&store, Target::Newest).await;
    assert!(matches!(found, Err(Error::Overlap { .. })), "{found:?}");
    assert_eq!(restored(&store, Target::Time(110_500)).await.expect("before the copy").1.revision, 2);
}

/// Each problem has an error that names it.
#[tokio::test]
async fn missing_and_damaged_objects_are_named() {
    let (_dir, store) = temporary_store();
    let error = async |target| restored(&store, target).await.expect_err("refused").to_string();
    assert!(error(Target::Newest).await.contains("there is no archive"));

    let mut world = World::new(8 << 20);
    world.append(vec![EntryBody::Blank; 3]);
    save::base(&store, BRANCH, world.reader().clone(), time::now).await.expect("written");
    world.append(vec![EntryBody::Blank; 6]);
    let part = |range: std::ops::Range<usize>| Part::new(BRANCH, world.log[range].to_vec(), Vec::new());
    let end = Moment { index: 0, revision: 1, time: 1 };
    save::log(&store, 3, part(3..5), end, Suffix::Log).await.expect("written");
    save::log(&store, 3, part(7..9), end, Suffix::Log).await.expect("written");
    assert!(error(Target::Revision(9)).await.contains("the log entries from 6 to 7 are missing"));
    assert!(error(Target::Newest).await.contains("the log entries from 6 to 7 are missing"));
    assert!(error(Target::Time(1)).await.contains("the archive begins at"));

    let other = Branch { cluster_id: 8, id: 1 };
    let foreign = save::base(&store, other, world.reader().clone(), time::now).await.expect("written");
    let found = error(Target::Newest).await;
    assert!(found.contains("several clusters"), "{found}");
    let copy = tempfile::tempdir().expect("a temporary directory");
    let unknown =
        Request { branch: Some(Branch { cluster_id: 1, id: 1 }), target: Target::Newest, is_checked: true };
    let found = restore::state(&store, unknown, copy.path(), &mut |_, _, _| {})
        .await
        .map_err(|refusal| refusal.error);
    assert!(matches!(found, Err(Error::NoBranch { .. })), "{found:?}");
    store.remove(&foreign.to_string()).await.expect("removed");

    let damaged = save::log(&store, 3, part(5..8), end, Suffix::Log).await.expect("written").to_string();
    assert!(restored(&store, Target::Newest).await.is_ok());
    let mut content = store.read(&damaged).await.expect("read").to_vec();
    content.truncate(content.len() - 1);
    store.replace(&damaged, &content[..]).await.expect("written");
    let found = error(Target::Newest).await;
    assert!(found.contains(&damaged) && found.contains("cut off or damaged"), "{found}");
}
