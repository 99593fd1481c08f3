//! Writers whose writes can all be checked afterwards.
//!
//! Each key is written only once. So the key's version shows if a write was applied twice, and a missing key or a wrong
//! value shows if a write was lost or changed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tests::{Client, Cluster, eventually};
use tokio::task::JoinHandle;

use super::within;

/// How long a writer waits for a response before it uses the next member.
const WRITE_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
struct Seen {
    acknowledged: BTreeMap<String, i64>,
    last: Option<Instant>,
    gap: Duration,
}

/// Running writers.
pub struct Load {
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
    prefix: &'static str,
}

/// The acknowledged writes.
pub struct Written {
    /// The revision of each key.
    pub acknowledged: BTreeMap<String, i64>,
    /// The longest time between two acknowledgements, over all writers.
    pub gap: Duration,
    prefix: &'static str,
}

impl Load {
    /// Starts writers through all these members. After a failed write, a writer uses the next member.
    pub fn start(clients: Vec<Client>, prefix: &'static str) -> Load {
        Load::with_timeout(clients, prefix, WRITE_MAX)
    }

    /// As [`Load::start`], with another timeout for a write.
    pub fn with_timeout(clients: Vec<Client>, prefix: &'static str, wait: Duration) -> Load {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = (0..2 * clients.len()).map(|writer| {
            let clients = clients.clone();
            let seen = Arc::clone(&seen);
            let stop = Arc::clone(&stop);
            tokio::spawn(async move {
                let mut via = writer;
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let key = format!("{prefix}{writer}/{number:06}");
                    match within(wait, clients[via % clients.len()].put(key.clone(), key.clone())).await {
                        Ok(header) => {
                            let mut seen = seen.lock().expect("the lock is not poisoned");
                            seen.acknowledged.insert(key, header.revision);
                            let now = Instant::now();
                            let gap = seen.last.map_or(Duration::ZERO, |last| now - last);
                            seen.gap = seen.gap.max(gap);
                            seen.last = Some(now);
                        }
                        Err(_) => {
                            via += 1;
                            tokio::time::sleep(Duration::from_millis(20)).await;
                        }
                    }
                    // This rate keeps writes in progress all the time, and leaves CPU time for other tests.
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            })
        });
        Load { tasks: tasks.collect(), seen, stop, prefix }
    }

    /// Waits until `more` further writes are acknowledged.
    pub async fn wait_for_writes(&self, more: usize) -> Result<()> {
        let count = || self.seen.lock().expect("the lock is not poisoned").acknowledged.len();
        let before = count();
        eventually("writes are acknowledged", || async {
            ensure!(count() >= before + more, "{} of {more} writes", count() - before);
            Ok(())
        })
        .await
    }

    /// Stops the writers.
    pub async fn finish(self) -> Result<Written> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await?;
        }
        let seen = std::mem::take(&mut *self.seen.lock().expect("the lock is not poisoned"));
        Ok(Written { acknowledged: seen.acknowledged, gap: seen.gap, prefix: self.prefix })
    }
}

impl Written {
    /// Checks that each of these members has every acknowledged write, once and at its revision. Returns all writes of
    /// the load in order, including writes without a response.
    pub async fn check(&self, cluster: &Cluster, members: &[usize]) -> Result<Vec<(i64, String)>> {
        let mut lists: Vec<Vec<(i64, String)>> = Vec::new();
        for &at in members {
            let client = cluster.client(at);
            let list = eventually("a linearizable list", || async { Ok(client.list(self.prefix).await?) });
            let list = list.await.with_context(|| format!("from member {at}"))?;
            let mut found = BTreeMap::new();
            for kv in list.kvs {
                let key = String::from_utf8(kv.key.to_vec())?;
                ensure!(kv.value == key.as_bytes(), "member {at}: {key} is {:?}", kv.value);
                ensure!(kv.version == 1, "member {at}: {key} was written {} times", kv.version);
                found.insert(key, kv.mod_revision);
            }
            for (key, revision) in &self.acknowledged {
                let there = found.get(key);
                ensure!(
                    there == Some(revision),
                    "member {at}: {key} was acknowledged at revision {revision}, is there at {there:?}"
                );
            }
            let mut in_order: Vec<(i64, String)> = found.into_iter().map(|(key, at)| (at, key)).collect();
            in_order.sort_unstable();
            lists.push(in_order);
        }
        ensure!(lists.windows(2).all(|pair| pair[0] == pair[1]), "members differ in what was written");
        lists.pop().context("no members were asked")
    }
}
