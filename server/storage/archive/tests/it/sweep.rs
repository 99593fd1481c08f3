//! Each request of a save, a restore, an upload and an expiry gets each fault of a link or a store, early and late.
//!
//! After a passing fault, the result must be right. A lasting fault must end the operation with the store's error. The
//! clock is paused, so the real time limits apply, and cost no time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::support::world::World;
use archive::restore::{self, Request, Target};
use archive::{Branch, Error, Moment, Part, Suffix, inspect, save};
use objects::Store;
use prost::Message as _;
use proto::command::{Command, command::Op};
use proto::etcdserverpb::PutRequest;
use state::EntryBody;
use tests::bucket::{Bucket, Fault, Objects, Ranges, When};
use tokio::time::Instant;

const BRANCH: Branch = Branch { cluster_id: 7, id: 9 };
const URL: &str = "s3://bucket";
/// Three parts, so two of them are sent at the same time.
const LARGE: usize = (16 << 20) + 1000;

const FAULTS: [Fault; 5] = [
    Fault::Reset,
    Fault::Down,
    Fault::Stall,
    Fault::Status(503, "SlowDown"),
    Fault::Status(403, "AccessDenied"),
];

/// Returns true if the error names the object and the fault. The answer to `HEAD` has only a status.
fn names(error: &str, fault: Fault) -> bool {
    error.starts_with(URL)
        && match fault {
            Fault::Reset | Fault::Down => error.contains("connection") || error.contains("broken pipe"),
            Fault::Stall => error.contains("no answer for 60 s"),
            Fault::Status(status, code) => {
                error.contains(code) || error.contains(&format!("answers {status}"))
            }
        }
}

fn store(bucket: &Bucket) -> Store {
    Store::with_variables(URL, bucket.variables()).expect("a store")
}

/// Runs some work, and lets the time pass quickly while no bytes move. Tokio's own leaps would overtake the sockets.
async fn with_clock<T>(bucket: &Bucket, work: impl Future<Output = T>) -> T {
    let clock = async {
        loop {
            if bucket.is_busy() {
                tokio::task::yield_now().await;
            } else {
                // Other threads may have work.
                std::thread::sleep(Duration::from_micros(100));
                tokio::time::advance(Duration::from_millis(500)).await;
            }
        }
    };
    tokio::select! {
        result = work => result,
        never = clock => never,
    }
}

/// Runs an operation with each fault at each of its requests. `is_right` judges its result and the objects afterwards.
async fn sweep<T>(
    before: &Objects,
    operation: impl AsyncFn(&Store) -> Result<T, Error>,
    is_right: impl Fn(T, &Objects) -> bool,
) {
    let run = async |hits: std::ops::Range<usize>, fault| {
        let bucket = Bucket::start(before.clone()).expect("a port");
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        bucket.fail(move |_| hits.contains(&counter.fetch_add(1, Relaxed)).then_some(fault));
        let result = with_clock(&bucket, operation(&store(&bucket))).await;
        let verdict =
            result.map(|result| is_right(result, &bucket.objects())).map_err(|error| error.to_string());
        (verdict, requests.load(Relaxed))
    };
    let (verdict, requests) = run(0..0, (Fault::Reset, When::Early)).await;
    assert!(verdict == Ok(true) && requests >= 4, "without a fault: {verdict:?} after {requests} requests");
    for request in 0..requests {
        for (fault, when) in FAULTS.into_iter().flat_map(|fault| [(fault, When::Early), (fault, When::Late)])
        {
            let case = format!("{fault:?}, {when:?}, request {request} of {requests}");
            assert_eq!(run(request..request + 1, (fault, when)).await.0, Ok(true), "passing: {case}");
            let (verdict, _) = run(request..usize::MAX, (fault, when)).await;
            // A save and an expiry end with a check, which may fail.
            let may_pass = request + 1 == requests && verdict == Ok(true);
            assert!(
                may_pass || verdict.as_ref().is_err_and(|error| names(error, fault)),
                "lasting: {case}: {verdict:?}"
            );
        }
    }
}

/// Bytes that differ from place to place, so that a part at a wrong place shows.
fn content(len: usize) -> Vec<u8> {
    let block: Vec<u8> = (0..65_521_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    let mut content = block.repeat(len / block.len() + 1);
    content.truncate(len);
    content
}

/// Applies a put, and returns its entry as a part of the archive, with its end.
fn put(world: &mut World, time: u64) -> (Part, Moment) {
    let put = Op::Put(PutRequest { key: format!("k{time}").into(), ..PutRequest::default() });
    world.append(vec![EntryBody::Command(Command::from(put).encode_to_vec().into())]);
    let now = Moment { index: world.log.len() as u64, revision: world.model.revision, time };
    (Part::new(BRANCH, world.log[world.log.len() - 1..].to_vec(), vec![now]), now)
}

/// An archive with this number of states, ten seconds apart. Two objects with one put follow each of them.
async fn archive(states: u64) -> (World, Objects) {
    let bucket = Bucket::start(Objects::default()).expect("a port");
    let mut world = World::new(8 << 20);
    let store = store(&bucket);
    let written_at = |name: String, time| {
        let content = bucket.objects().content(&name).expect("saved");
        bucket.objects().put(&name, content, UNIX_EPOCH + Duration::from_millis(time));
    };
    world.append(vec![EntryBody::Blank]);
    for time in (1..=states).map(|state| state * 10_000) {
        let base = save::base(&store, BRANCH, world.reader().clone(), move || time);
        let base = with_clock(&bucket, base).await.expect("saved");
        written_at(base.to_string(), time);
        for (part, end) in [1, 2].map(|later| put(&mut world, time + later)) {
            let log = with_clock(&bucket, save::log(&store, base.at.index, part, end, Suffix::Log))
                .await
                .expect("saved");
            written_at(log.to_string(), end.time);
        }
    }
    let objects = bucket.objects().clone();
    (world, objects)
}

/// The requests of `snapshot save`. The snapshot replaces another one of the same length.
#[tokio::test(start_paused = true)]
async fn a_save() {
    let content = content(LARGE);
    let mut before = Objects::default();
    before.put("a.db", vec![0; LARGE], SystemTime::now());
    let save = async |store: &Store| {
        let mut upload = store.upload("a.db");
        upload.write(&content).await?;
        Ok(upload.replace().await?)
    };
    sweep(&before, save, |(), after| after.content("a.db").is_some_and(|saved| saved == content)).await;
}

#[tokio::test(start_paused = true)]
async fn a_restore() {
    let (world, before) = archive(1).await;
    let expected = world.reader().hash_kv(0).expect("read").expect("the current revision").hash;
    let restore = async |store: &Store| {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let request = Request { branch: None, target: Target::Newest, is_checked: true };
        let restored = restore::state(store, request, dir.path(), &mut |_, _, _| {}).await;
        let (_, state) = restored.map_err(|refusal| refusal.error)?;
        let image = snapshot::bbolt::Database::open(&state.into_file()?).expect("an image");
        Ok(snapshot::hash_kv::hash_kv(&image, 0, &mut |_, _| {}).expect("a hash").hash)
    };
    sweep(&before, restore, |hash, _| hash == expected).await;
}

/// The leader uploads a state and entries, and reads both again.
#[tokio::test(start_paused = true)]
async fn an_upload() {
    let mut world = World::new(8 << 20);
    let (part, end) = put(&mut world, 1);
    let upload = async |store: &Store| {
        let base = save::base(store, BRANCH, world.reader().clone(), || 1).await?;
        let log = save::log(store, 0, part.clone(), end, Suffix::Log).await?;
        inspect::state(store, base).await?;
        Ok((restore::read(store, &log).await?.entries, [base.to_string(), log.to_string()]))
    };
    sweep(&Objects::default(), upload, |(entries, names), after| {
        entries == part.entries && after.names() == names
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_expiry() {
    let (_, before) = archive(2).await;
    let expire =
        async |store: &Store| archive::expire(store, BRANCH, Duration::ZERO, &mut Default::default()).await;
    let names = before.names();
    let kept = [1, 4, 5].map(|at| names[at].clone());
    sweep(&before, expire, |removed, after| removed == 3 && after.names() == kept).await;
}

/// Regression: a download was resumed only in its first 20 seconds.
#[tokio::test(start_paused = true)]
async fn a_download_goes_on_as_long_as_it_makes_progress() {
    for (ranges, breaks) in [(Ranges::Usual, 12), (Ranges::WithStatus200, 12), (Ranges::Ignored, 2)] {
        let content = content(1 << 16);
        let mut objects = Objects::default();
        objects.put("a.db", content.clone(), SystemTime::now());
        objects.ranges = ranges;
        let bucket = Bucket::start(objects).expect("a port");
        let mut left = 0..breaks;
        bucket.fail(move |_| left.next().map(|_| (Fault::Reset, When::Late)));
        assert!(
            with_clock(&bucket, store(&bucket).read("a.db")).await.expect("read") == content,
            "{ranges:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_does_not_join_two_objects() {
    let bucket = Bucket::start(Objects::default()).expect("a port");
    let mut left = 0..1;
    bucket.objects().put("a.db", vec![1; 1000], SystemTime::now());
    bucket.fail(move |_| left.next().map(|_| (Fault::Reset, When::Late)));
    let (_, pieces) = with_clock(&bucket, store(&bucket).get("a.db")).await.expect("begun");
    bucket.objects().put("a.db", vec![2; 1000], SystemTime::now());
    let read = with_clock(&bucket, futures::TryStreamExt::try_collect::<Vec<_>>(pieces)).await;
    assert_eq!(
        read.expect_err("refused").to_string(),
        "s3://bucket/a.db: it was replaced during the download: try again"
    );
}

/// A wrong endpoint and a failing upload of the log must show soon. A transfer must outlast the restart of a router.
#[tokio::test(start_paused = true)]
async fn an_outage_may_be_longer_once_the_store_has_worked() {
    for (has_worked, is_short, outlasts) in [(false, false, false), (true, true, false), (true, false, true)]
    {
        let bucket = Bucket::start(Objects::default()).expect("a port");
        let store = if is_short { store(&bucket).with_short_retries() } else { store(&bucket) };
        if has_worked {
            with_clock(&bucket, store.list("")).await.expect("listed");
        }
        let end = Instant::now() + Duration::from_secs(100);
        bucket.fail(move |_| (Instant::now() < end).then_some((Fault::Status(503, "SlowDown"), When::Early)));
        assert_eq!(with_clock(&bucket, store.list("")).await.is_ok(), outlasts);
        assert_eq!(
            store.last_failure().as_deref(),
            (!outlasts).then_some("s3://bucket: as planned (SlowDown)")
        );
    }
}
