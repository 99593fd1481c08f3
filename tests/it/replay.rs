//! The archive contains every state that a living cluster had: replays it, and compares HashKV with the cluster's.
//!
//! Meanwhile, members are killed. `ARCHIVE_REVISIONS=1000` compares more revisions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use archive::{Base, catalog, restore};
use objects::Store;
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::{self as pb, request_op::Request};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use snapshot::bbolt::Database;
use state::Reader;
use tests::{Client, Cluster, Program, Shape, eventually};
use tonic::{Code, Status};

use crate::archive::archived;
use crate::program;

/// The number of revisions to compare.
const REVISIONS: usize = 30;
/// The leader is killed at least this many times, and after this number of revisions.
const KILLS: usize = 3;
const KILLED_AFTER: usize = 50;
/// The number of revisions that are also restored with `etcdutl`.
const RESTORES: usize = 2;

/// A hash that a member of the living cluster computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Noted {
    revision: i64,
    /// The last compaction when the hash was computed. The hash depends on it.
    compacted: i64,
    hash: u32,
}

/// Sends requests of all kinds.
struct Load {
    clients: Vec<Client>,
    rng: StdRng,
    /// The number of requests.
    count: usize,
    leases: Vec<i64>,
    revision: i64,
}

impl Load {
    /// Repeats a request, each time with the next member, until it succeeds. A repeated request may find its own effect:
    /// such an error is a success.
    async fn send<T, F>(&self, request: impl Fn(Client) -> F) -> Result<Option<T>>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut next = self.clients.iter().cycle().skip(self.count % self.clients.len());
        eventually("a member answers", || {
            let response = request(next.next().expect("a cycle never ends").clone());
            async move {
                match response.await {
                    Ok(response) => Ok(Some(response.into_inner())),
                    Err(status) => match status.code() {
                        Code::NotFound | Code::FailedPrecondition | Code::OutOfRange => Ok(None),
                        _ => Err(status.into()),
                    },
                }
            }
        })
        .await
    }

    fn put(&mut self, lease: i64) -> pb::PutRequest {
        let key = self.rng.random_range(0..20);
        let len = self.rng.random_range(0..2000);
        pb::PutRequest {
            key: format!("k/{key:02}").into(),
            value: vec![b'v'; len].into(),
            lease,
            ..Default::default()
        }
    }

    async fn write(&mut self, put: pb::PutRequest) -> Result<()> {
        let put = &put;
        let response = self.send(|client| async move { client.kv.clone().put(put.clone()).await }).await?;
        self.revision = response.and_then(|response| response.header).map_or(self.revision, |h| h.revision);
        Ok(())
    }

    async fn grant(&mut self, ttl: i64) -> Result<i64> {
        let grant = pb::LeaseGrantRequest { ttl, id: 0 };
        let granted =
            self.send(|client| async move { client.lease.clone().lease_grant(grant).await }).await?;
        Ok(granted.context("a lease")?.id)
    }

    /// Sends the next request.
    async fn step(&mut self) -> Result<()> {
        self.count += 1;
        match self.count % 10 {
            1 => {
                let other = pb::PutRequest { key: "other".into(), ..self.put(0) };
                let delete = pb::DeleteRangeRequest { key: "other".into(), ..Default::default() };
                let other = match self.count % 20 {
                    1 => Request::RequestPut(other),
                    _ => Request::RequestDeleteRange(delete),
                };
                let success = [other, Request::RequestPut(self.put(0))];
                let success = success.map(|request| pb::RequestOp { request: Some(request) }).to_vec();
                let txn = &pb::TxnRequest { success, ..Default::default() };
                self.send(|client| async move { client.kv.clone().txn(txn.clone()).await }).await?;
            }
            2 => {
                let from = self.rng.random_range(0..20);
                let key = format!("k/{from:02}").into();
                let range_end = format!("k/{:02}", from + 3).into();
                let delete = &pb::DeleteRangeRequest { key, range_end, prev_kv: false };
                self.send(|client| async move { client.kv.clone().delete_range(delete.clone()).await })
                    .await?;
            }
            3 => {
                let lease = self.grant(600).await?;
                self.leases.push(lease);
                let put = self.put(lease);
                self.write(put).await?;
            }
            4 if self.leases.len() > 1 => {
                let revoke = pb::LeaseRevokeRequest { id: self.leases.remove(0) };
                self.send(|client| async move { client.lease.clone().lease_revoke(revoke).await }).await?;
            }
            5 => {
                // This lease expires.
                let lease = self.grant(1).await?;
                let put = self.put(lease);
                self.write(put).await?;
            }
            6 => {
                let name = format!("user-{}", self.count);
                let options = Some(UserAddOptions { no_password: true });
                let user = &pb::AuthUserAddRequest { name, options, ..Default::default() };
                self.send(|client| async move { client.auth.clone().user_add(user.clone()).await }).await?;
            }
            7 => {
                let compaction = pb::CompactionRequest { revision: self.revision - 5, physical: false };
                self.send(|client| async move { client.kv.clone().compact(compaction).await }).await?;
            }
            _ => {}
        }
        let put = self.put(0);
        self.write(put).await
    }

    /// The hash at the current revision.
    async fn note(&self) -> Result<Noted> {
        let request = pb::HashKvRequest { revision: self.revision };
        let noted = eventually("a member computes the hash", || async {
            let hash =
                self.send(|client| async move { client.maintenance.clone().hash_kv(request).await }).await?;
            // The member may not have this revision yet.
            hash.context("the revision is not there")
        });
        let pb::HashKvResponse { hash, compact_revision, hash_revision, .. } = noted.await?;
        ensure!(hash_revision == self.revision, "{hash_revision} instead of {}", self.revision);
        Ok(Noted { revision: hash_revision, compacted: compact_revision.max(0), hash })
    }
}

/// Writes until `count` hashes are noted. Kills the leader from time to time.
async fn run(cluster: &mut Cluster, load: &mut Load, count: usize) -> Result<Vec<Noted>> {
    let mut noted = Vec::new();
    let mut killed = None;
    let interval = KILLED_AFTER.min(count / KILLS);
    while noted.len() < count {
        if noted.len() % interval == interval / 2 {
            if let Some(at) = killed.take() {
                cluster[at].start_again().await?;
            }
            let leader = cluster.leader().await?;
            cluster[leader].kill().await?;
            killed = Some(leader);
        }
        load.step().await?;
        noted.push(load.note().await?);
    }
    if let Some(at) = killed {
        cluster[at].start_again().await?;
    }
    Ok(noted)
}

/// The base backups of the newest branch.
async fn bases(store: &Store) -> Result<Vec<Base>> {
    let branch = catalog::periods(store).await?.last().context("a period")?.branch;
    Ok(catalog::bases(store, branch).await?.into_iter().map(|base| base.name).collect())
}

/// Applies the entries of the newest branch to its first state, one after the other, and calls `visit` with each state.
async fn replay(store: &Store, dir: &Path, visit: &mut dyn FnMut(&Reader) -> Result<()>) -> Result<()> {
    let first = *bases(store).await?.first().context("a state")?;
    let file = dir.join("first.db");
    std::fs::write(&file, store.read(&first.to_string()).await?)?;
    let options = state::Options::new(dir.join("state"));
    state::snapshot::continue_from(options.clone(), &Database::open(&file)?)?;
    let (mut state, reader) = state::State::open(options)?;
    visit(&reader)?;
    for log in catalog::logs(store, first.branch).await? {
        ensure!(log.name.first <= state.applied().index.get() + 1, "entries before {} are missing", log.name);
        for entry in restore::read(store, &log.name).await?.entries {
            if entry.log_id.index > state.applied().index {
                state.apply(vec![entry])?;
                visit(&reader)?;
            }
        }
    }
    Ok(())
}

/// Restores the state with `etcdutl`, and returns its hash.
fn restored(archive: &Path, dir: &Path, revision: i64) -> Result<String> {
    let file = dir.join(format!("{revision}.db"));
    let export = ["snapshot", "export", "--to-revision", &revision.to_string()];
    let exported = Command::new(Program::etcdutl()).args(export).arg(archive).arg(&file).output()?;
    ensure!(exported.status.success(), "{exported:?}");
    let hash = Command::new(Program::etcdutl()).arg("hashkv").arg(&file).output()?;
    std::fs::remove_file(file)?;
    Ok(String::from_utf8(hash.stdout)?.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_has_every_state_of_a_living_cluster() -> Result<()> {
    if !program().is_ours() {
        return Ok(());
    }
    let count = std::env::var("ARCHIVE_REVISIONS").map_or(Ok(REVISIONS), |count| count.parse())?;
    let seed = seeds::first();
    println!("again: SEED={seed}");
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("archive");
    std::fs::create_dir(&archive)?;
    let shape = Shape::new(program(), 3).arg(format!("--archive=file://{}", archive.display()));
    let shape = shape.arg("--archive-interval=100ms").arg("--archive-base-interval=3s");
    let mut cluster = Cluster::start(shape).await?;
    let mut load = Load {
        clients: cluster.clients(),
        rng: StdRng::seed_from_u64(seed),
        count: 0,
        leases: Vec::new(),
        revision: 1,
    };
    load.step().await?;
    archived(&archive, 1, load.revision).await?;
    let noted = run(&mut cluster, &mut load, count).await?;
    archived(&archive, 1, load.revision).await?;
    cluster.finish().await?;

    let mut missing = noted.iter().copied().collect::<BTreeSet<_>>();
    let mut exact = Vec::new();
    let mut before = 0;
    let store = Store::open(&format!("file://{}", archive.display()))?;
    let bases = bases(&store).await?;
    let mut hashes_of_bases = BTreeMap::new();
    let mut visit = |reader: &Reader| -> Result<()> {
        let revision = reader.view().revision();
        let compacted = reader.view().compacted().max(0);
        let now: Vec<_> =
            missing.iter().filter(|n| n.revision <= revision && n.compacted == compacted).copied().collect();
        for noted in now {
            let hash = reader.hash_kv(noted.revision)??;
            ensure!(hash.hash == noted.hash, "{noted:?}, but the archive gives {hash:?}");
            missing.remove(&noted);
            if before < noted.revision && noted.revision == revision {
                exact.push(noted);
            }
        }
        if bases.iter().any(|base| base.at.index == reader.view().applied().index.get()) {
            hashes_of_bases.insert(revision, reader.hash_kv(revision)??.hash);
        }
        before = revision;
        Ok(())
    };
    replay(&store, dir.path(), &mut visit).await?;
    ensure!(missing.is_empty(), "the archive has no such states: {missing:?}");

    // `etcdutl` restores the first state with a revision, unless a base backup has that revision. A compaction between
    // these two states changes the hash.
    for _ in 0..RESTORES {
        let Noted { revision, hash, .. } = exact[load.rng.random_range(0..exact.len())];
        let hash = hashes_of_bases.get(&revision).copied().unwrap_or(hash);
        let found = restored(&archive, dir.path(), revision)?;
        ensure!(
            found.starts_with(&format!("{hash}, {revision}, ")),
            "{found} instead of {hash} at {revision}"
        );
    }
    println!("{} hashes are equal, {} revisions", noted.len(), load.revision);
    Ok(())
}
