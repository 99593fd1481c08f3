//! Random histories against a model. `undo` is killed at random moments, while another client writes.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const PREFIX: &str = "/p/";
const KEYS: u16 = 400;
const ROUNDS: usize = 4;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    History,
    File,
    Archive,
}

struct Trial {
    site: Site,
    random: StdRng,
    model: Model,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_result_is_the_past_except_for_later_writes() -> Result<()> {
    let seed = seeds::first();
    for program in both() {
        let archive = tempfile::tempdir()?;
        let mut sources = vec![Source::History, Source::File];
        let mut options = Options::new(program.clone());
        if program.is_ours() {
            options = options
                .arg(format!("--archive=file://{}", archive.path().display()))
                .arg("--archive-interval=100ms");
            sources.push(Source::Archive);
        }
        let site = Site::start(options).await?;
        std::os::unix::fs::symlink(archive.path(), site.dir.path().join("archive"))?;
        let mut trial = Trial { site, random: StdRng::seed_from_u64(seed), model: Model::new() };
        if program.is_ours() {
            tests::eventually("the archive begins", || {
                trial.site.run("etcdutl snapshot get archive a --to-time=now")
            })
            .await?;
        }
        for round in 0..ROUNDS {
            for source in &sources {
                let context = || format!("seed {seed}, {program:?}, {source:?}, round {round}");
                trial.run(*source, round & 1 != 0, round & 2 != 0).await.with_context(context)?;
            }
        }
    }
    Ok(())
}

impl Trial {
    async fn run(&mut self, source: Source, changed: bool, created: bool) -> Result<()> {
        self.change(300, 0.1).await?;
        let past = self.model.clone();
        let revision = self.site.revision().await?;
        if source == Source::File {
            self.site.run("rm -f past.db; etcdctl snapshot save past.db").await?;
        }
        self.change(400, 0.8).await?;
        let mut from = format!("--rev {revision}");
        if source == Source::Archive {
            let export =
                format!("rm -f past.db; etcdutl snapshot export archive past.db --to-revision={revision}");
            tests::eventually("the archive has the past", || self.site.run(&export)).await?;
        }
        if source != Source::History {
            self.site.compact().await?;
            from = "--from past.db".to_owned();
        }
        let line = format!("etcdctl undo --prefix {PREFIX} {from} --changed={changed} --created={created}");
        // A low limit makes many transactions, between which a kill can fall.
        let apply = self.site.plan(&format!("{line} --max-request-bytes=3000")).await?;

        let mut expected = self.model.clone();
        expected.retain(|key, _| !created || past.contains_key(key));
        expected.extend(past.into_iter().filter(|(key, _)| changed || !self.model.contains_key(key)));
        let planned = |key: &Vec<u8>| expected.get(key) != self.model.get(key);
        let planned: Vec<Vec<u8>> = (0..KEYS).map(key).filter(planned).collect();
        let mut later = Model::new();
        for _ in 0..3 {
            let mut running =
                self.site.command(&apply).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
            for _ in 0..self.random.random_range(0..4) {
                tokio::time::sleep(Duration::from_millis(self.random.random_range(0..60))).await;
                let key = key(self.random.random_range(0..KEYS));
                let value = format!("later {}", self.random.random::<u64>()).into_bytes();
                self.site.client.put(key.clone(), value.clone()).await?;
                later.insert(key, value);
            }
            running.kill().await?;
        }
        let last = self.site.try_run(&apply).await?;
        let lost = planned.iter().filter(|key| later.contains_key(*key)).count();
        let verdict = if lost == 0 { "Complete".to_owned() } else { format!("back, and {lost} not.") };
        ensure!(
            last.status == i32::from(lost > 0) && last.last_line().contains(&verdict),
            "{lost} lost: {last:#?}"
        );

        expected.extend(later);
        let found = self.site.client.list(PREFIX).await?.kvs;
        self.model = found.iter().map(|kv| (kv.key.to_vec(), kv.value.to_vec())).collect();
        let differs = (0..KEYS).map(key).find(|key| self.model.get(key) != expected.get(key));
        ensure!(differs.is_none(), "the key {differs:?} differs");
        Ok(())
    }

    /// Puts and deletes random keys.
    async fn change(&mut self, count: usize, share_of_deletes: f64) -> Result<()> {
        for _ in 0..count {
            let key = key(self.random.random_range(0..KEYS));
            if self.random.random_bool(share_of_deletes) {
                self.model.remove(&key);
                self.site.delete(key).await?;
            } else {
                let value: Vec<u8> =
                    (0..self.random.random_range(0..40)).map(|_| self.random.random()).collect();
                self.model.insert(key.clone(), value.clone());
                self.site.client.put(key, value).await?;
            }
        }
        Ok(())
    }
}

/// The keys contain each byte, and some are prefixes of others.
fn key(number: u16) -> Vec<u8> {
    let [high, low] = number.to_be_bytes();
    [PREFIX.as_bytes(), &[low], &vec![0; high.into()]].concat()
}
