//! The clients of the drill. At each member, some write, one lists and one watches. Each waits for its response, for up to
//! 30 s. A further task syncs a file of its own, which shows the pauses of the disk.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::Result;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use tests::{Client, Cluster};
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_stream::StreamExt as _;
use tonic::Status;

use crate::kubernetes::objects::Kind;
use crate::kubernetes::syncs;

const WRITERS_PER_MEMBER: usize = 4;
/// The pause of a writer. So all together send at most 120 puts a second.
const PUT_PAUSE: Duration = Duration::from_millis(100);
const LIST_PAUSE: Duration = Duration::from_secs(1);
/// The plain syncs are reported after this time.
const SYNC_ROUND: Duration = Duration::from_millis(200);
const PAGE: i64 = 100;
/// One of this many puts changes a pod. The others renew the lease of a node.
const PUTS_PER_POD: u32 = 4;
const NODES: usize = 1000;

/// The results of the requests to running members.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// A put that fails counts with the time that it has waited.
    pub longest_put: Duration,
    pub longest_sync: Duration,
    /// The number of failed requests with each message.
    pub errors: BTreeMap<String, u64>,
}

/// The clients end when this is dropped.
pub(super) struct Clients {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    seen: Mutex<Seen>,
    /// For each member, the number of its stops and starts. It is even while the member runs.
    epochs: [AtomicU64; 3],
    /// Each put holds this for reading.
    puts: RwLock<()>,
}

/// A client of one member.
struct Caller {
    client: Client,
    member: usize,
    shared: Arc<Shared>,
}

impl Clients {
    pub(super) fn start(cluster: &Cluster, pods: u64) -> Result<Self> {
        let shared = Arc::<Shared>::default();
        let mut tasks = JoinSet::new();
        for member in 0..cluster.len() {
            let caller = || {
                let client = Client::lazy(&cluster[member].client_url(), None)?;
                anyhow::Ok(Caller { client, member, shared: shared.clone() })
            };
            for _ in 0..WRITERS_PER_MEMBER {
                tasks.spawn(caller()?.write(pods as usize));
            }
            tasks.spawn(caller()?.list());
            tasks.spawn(caller()?.watch());
        }
        tasks.spawn(sync_repeatedly(shared.clone()));
        Ok(Self { shared, _tasks: tasks })
    }

    /// Stops to count the requests to a member, also those under way.
    pub(super) fn ignore(&self, member: usize) {
        self.shared.epochs[member].fetch_or(1, Ordering::SeqCst);
    }

    /// Counts the further requests to an ignored member.
    pub(super) fn count(&self, member: usize) {
        self.shared.epochs[member].fetch_add(1, Ordering::SeqCst);
    }

    /// The results since the last call.
    pub(super) fn take(&self) -> Seen {
        std::mem::take(&mut self.shared.seen.lock().expect("the lock is not poisoned"))
    }

    /// Like [`Clients::take`], but first waits for the puts that are under way.
    pub(super) async fn settle(&self) -> Seen {
        let _no_puts = self.shared.puts.write().await;
        self.take()
    }
}

async fn sync_repeatedly(shared: Arc<Shared>) {
    loop {
        let syncs = syncs::run(SYNC_ROUND).await.expect("the disk has room for a page");
        let longest =
            Duration::from_micros(syncs.latencies_us.iter().copied().max().unwrap_or_default().into());
        let mut seen = shared.seen.lock().expect("the lock is not poisoned");
        seen.longest_sync = seen.longest_sync.max(longest);
    }
}

impl Caller {
    async fn write(self, pods: usize) {
        loop {
            let (kind, count) =
                if rand::random_ratio(1, PUTS_PER_POD) { (Kind::Pod, pods) } else { (Kind::Lease, NODES) };
            let number = rand::random_range(0..count);
            let request =
                pb::PutRequest { key: kind.key(number), value: kind.value(number), ..Default::default() };
            let putting = self.shared.puts.read().await;
            let epoch = self.epoch();
            let sent = Instant::now();
            let result = self.client.kv.clone().put(request).await;
            self.record(epoch, "put", sent.elapsed(), result.err());
            drop(putting);
            sleep(PUT_PAUSE).await;
        }
    }

    async fn list(self) {
        loop {
            let folder = format!("{}/team-{}", Kind::Pod.folder(), rand::random_range(0..50));
            let key = format!("{folder}/").into();
            let request = pb::RangeRequest {
                key,
                range_end: format!("{folder}0").into(),
                limit: PAGE,
                ..Default::default()
            };
            let epoch = self.epoch();
            let result = self.client.kv.clone().range(request).await;
            self.record(epoch, "list", Duration::ZERO, result.err());
            sleep(LIST_PAUSE).await;
        }
    }

    async fn watch(self) {
        let mut next_revision = 0;
        loop {
            let epoch = self.epoch();
            let end = self
                .follow(&mut next_revision)
                .await
                .err()
                .unwrap_or_else(|| Status::aborted("the watch has ended"));
            self.record(epoch, "watch", Duration::ZERO, Some(end));
            sleep(LIST_PAUSE).await;
        }
    }

    async fn follow(&self, next_revision: &mut i64) -> Result<(), Status> {
        let create = pb::WatchCreateRequest {
            key: "/registry/".into(),
            range_end: "/registry0".into(),
            start_revision: *next_revision,
            prev_kv: true,
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut replies = self.client.watch.clone().watch(requests).await?.into_inner();
        while let Some(reply) = replies.message().await?.filter(|reply| !reply.canceled) {
            if let Some(last) = reply.events.last().and_then(|event| event.kv.as_ref()) {
                *next_revision = last.mod_revision + 1;
            }
        }
        *next_revision = 0;
        Ok(())
    }

    fn epoch(&self) -> u64 {
        self.shared.epochs[self.member].load(Ordering::SeqCst)
    }

    /// Counts a request that began in `epoch`, if its member has run all the time.
    fn record(&self, epoch: u64, call: &str, put_time: Duration, error: Option<Status>) {
        if epoch % 2 == 1 || epoch != self.epoch() {
            return;
        }
        let mut seen = self.shared.seen.lock().expect("the lock is not poisoned");
        seen.longest_put = seen.longest_put.max(put_time);
        if let Some(error) = error {
            *seen.errors.entry(format!("{call}: {}", error.message())).or_default() += 1;
        }
    }
}
