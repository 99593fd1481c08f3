//! Replaces the certificate authority of a running cluster.

use std::path::Path;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use tests::{Authority, Client, Cluster, KeyPair, Shape, eventually};

use crate::program;

/// Clients that write all the time, each time on a new connection.
struct Load {
    /// The certificate of the clients, and the authorities that they trust.
    files: Arc<Mutex<KeyPair>>,
    writes: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    clients: Vec<tokio::task::JoinHandle<Result<()>>>,
}

impl Load {
    fn start(cluster: &Cluster, members: &[usize], files: KeyPair) -> Load {
        let files = Arc::new(Mutex::new(files));
        let writes = Arc::default();
        let stop = Arc::default();
        let client = |at: &usize| {
            let url = cluster[*at].client_url();
            tokio::spawn(write_until(url, Arc::clone(&files), Arc::clone(&writes), Arc::clone(&stop)))
        };
        let clients = members.iter().map(client).collect();
        Load { files, writes, stop, clients }
    }

    /// Replaces the certificate of the clients, and waits until they have written with the new one.
    async fn use_files(&self, files: KeyPair) -> Result<()> {
        *self.files.lock().expect("no client panics") = files;
        let before = self.writes.load(Ordering::Relaxed);
        eventually("the clients go on writing", || async {
            let failed = self.clients.iter().any(|client| client.is_finished());
            ensure!(failed || self.writes.load(Ordering::Relaxed) > before + 10);
            Ok(())
        })
        .await
    }

    /// Ends the load. Returns an error if any request failed.
    async fn finish(self) -> Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await??;
        }
        Ok(())
    }
}

async fn write_until(
    url: String,
    files: Arc<Mutex<KeyPair>>,
    writes: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let current = files.lock().expect("no client panics").clone();
        let client = Client::connect(&url, Some(&current)).await.with_context(|| url.clone())?;
        client.put("k", "v").await.with_context(|| url.clone())?;
        writes.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Replaces a file in one step, as certificate managers do.
fn replace(path: &Path, content: &[u8]) -> Result<()> {
    let new = path.with_extension("new");
    std::fs::write(&new, content)?;
    Ok(std::fs::rename(new, path)?)
}

/// The steps of an operator: both authorities are trusted, then all certificates are replaced, then the old authority
/// is not trusted any more. No request may fail meanwhile, and no member needs a restart. One member restarts
/// nevertheless, because it and its peers then have to connect with the new certificates.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_authority_replaces_the_old_one_without_a_failed_request() -> Result<()> {
    let mut shape = Shape::new(program(), 3).with_tls();
    // On a busy machine, an election would let requests fail that have nothing to do with certificates.
    shape.heartbeat_ms = 200;
    shape.election_ms = 3000;
    let mut cluster = Cluster::start(shape).await?;
    // The test cannot finish the cluster as usual, because its clients trust only the old authority.
    cluster.hide_logs();
    let leader = cluster.leader().await?;
    let restarted = cluster.others(&[leader])[0];
    // All members use this file, on both ports.
    let trusted = cluster[0].options().tls.clone().context("TLS")?.ca;
    let new_dir = cluster.dir().join("new");
    let authority = Authority::new(&new_dir)?;
    let old_ca = std::fs::read(&trusted)?;
    let new_ca = std::fs::read(new_dir.join("ca.crt"))?;
    let both = cluster.dir().join("both.crt");
    std::fs::write(&both, [old_ca, new_ca.clone()].concat())?;
    let old_client = KeyPair { ca: both.clone(), ..cluster.authority().issue("client")? };
    let new_client = authority.issue("client")?;

    let load = Load::start(&cluster, &cluster.others(&[restarted]), old_client.clone());
    replace(&trusted, &std::fs::read(&both)?)?;
    load.use_files(KeyPair { ca: both.clone(), ..new_client.clone() }).await?;
    for at in 0..cluster.len() {
        let shown = cluster[at].options().tls.clone().context("TLS")?;
        let new = authority.issue(&format!("m{at}"))?;
        replace(&shown.cert, &std::fs::read(new.cert)?)?;
        replace(&shown.key, &std::fs::read(new.key)?)?;
    }
    load.use_files(new_client.clone()).await?;
    replace(&trusted, &new_ca)?;
    load.use_files(new_client.clone()).await?;

    cluster[restarted].terminate().await?;
    cluster[restarted].start_again().await?;
    let client = Client::connect(&cluster[restarted].client_url(), Some(&new_client)).await?;
    eventually("the restarted member reads from its peers", || async { Ok(client.get("k").await?) }).await?;
    load.finish().await?;
    for at in 0..cluster.len() {
        let refused = match Client::connect(&cluster[at].client_url(), Some(&old_client)).await {
            Ok(client) => client.get("k").await.is_err(),
            Err(_) => true,
        };
        ensure!(refused, "member {at} still accepts a certificate of the old authority");
    }
    Ok(())
}
