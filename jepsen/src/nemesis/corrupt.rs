//! Damages the files of a stopped member.
//!
//! The member must not serve wrong data, or vote without what it acknowledged. Each time another kind of state file is damaged,
//! so that a short run covers all kinds.
//!
//! Quorate must repair itself: the nemesis only starts it again when it ends, as systemd would. On simulated disks, the power
//! fails once during the repair. etcd is replaced, as an operator would do.

use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use proto::etcdserverpb::{DefragmentRequest, HashKvRequest};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::whom::one_of;
use super::{Injected, Nemesis};
use crate::cluster::Cluster;
use crate::disk::Loss;

const SECTOR: usize = 512;
/// The longest time a member may take to start or to refuse.
const START_MAX: Duration = Duration::from_secs(15);
/// The longest time a member may take to write its state to files.
const FLUSH_MAX: Duration = Duration::from_secs(10);
/// The longest time a member may take to repair itself.
const REPAIR_MAX: Duration = Duration::from_secs(90);
/// The power fails within this many milliseconds after a member has logged its damage.
const POWER_FAILS_WITHIN_MS: u64 = 400;
/// The flag that lets a member get a new id. Other nemeses change the members themselves, so only a damaged one has it.
const AUTO_MEMBERSHIP: &str = "--auto-membership";

/// The files to damage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Files {
    /// The Raft log.
    Log,
    /// The files of the state.
    Data,
}

/// The kinds of state files: how their names begin or end.
const KINDS: [&str; 4] = [".sst", "MANIFEST-", "CURRENT", "OPTIONS-"];

/// Damages these files, of one member at a time.
pub struct Corrupt {
    files: Files,
    hit: Option<Hit>,
    /// Counts the damaged state files. The kind changes each time, and after all kinds the damage changes
    /// between flipped bits and zeroed sectors.
    turn: Option<usize>,
}

/// The damaged member.
struct Hit {
    at: usize,
    /// True if all members are Quorate.
    repairs: bool,
    /// Its list of repairs before the damage.
    before: Vec<u8>,
    is_table: bool,
}

impl Corrupt {
    pub fn new(files: Files) -> Corrupt {
        Corrupt { files, hit: None, turn: None }
    }

    /// Chooses the files: all segments of the log, or one state file of the next kind. The flag means to zero a sector.
    fn choose(&mut self, data_dir: &Path, rng: &mut StdRng) -> Result<(Vec<PathBuf>, bool)> {
        let member = data_dir.join("member");
        let mut found = Vec::new();
        if self.files == Files::Log {
            walk(&member.join("wal"), &mut found)?;
            found.retain(|path| {
                path.extension().is_some_and(|end| end == "seg" || end == "log" || end == "wal")
                    && !path.ends_with("not-for-etcd.wal")
            });
            found.sort();
            return Ok((found, rng.random_bool(0.5)));
        }
        walk(&member.join("snap"), &mut found)?;
        found.sort();
        let turn = self.turn.get_or_insert_with(|| rng.random_range(0..KINDS.len()));
        for _ in KINDS {
            let kind = KINDS[*turn % KINDS.len()];
            let torn = (*turn / KINDS.len()) % 2 == 1;
            *turn += 1;
            let is_one = |path: &&PathBuf| {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                name.starts_with(kind) || name.ends_with(kind)
            };
            let of_kind: Vec<PathBuf> = found.iter().filter(is_one).cloned().collect();
            if !of_kind.is_empty() {
                return Ok((vec![one_of(&of_kind, rng).clone()], torn));
            }
        }
        Ok((Vec::new(), false))
    }

    /// Zeroes a sector or flips a bit, where the file is not empty; describes the damage. If the member `knows_its_end`, the
    /// end of a log may be hit too, or the whole file.
    fn damage(
        &self,
        path: &Path,
        torn: bool,
        knows_its_end: bool,
        rng: &mut StdRng,
    ) -> Result<Option<String>> {
        let mut bytes = Vec::new();
        File::open(path)?.read_to_end(&mut bytes)?;
        let mut sectors: Vec<Range<usize>> = Vec::new();
        for start in (0..bytes.len()).step_by(SECTOR) {
            let sector = start..bytes.len().min(start + SECTOR);
            if bytes[sector.clone()].iter().any(|byte| *byte != 0) {
                sectors.push(sector);
            }
        }
        // etcd takes damage there for a write that did not complete.
        if self.files == Files::Log && !knows_its_end {
            sectors.truncate(sectors.len() * 3 / 4);
        }
        if sectors.is_empty() {
            return Ok(None);
        }
        let file = File::options().write(true).open(path).with_context(|| path.display().to_string())?;
        let sector = one_of(&sectors, rng).clone();
        let start = sector.start;
        if self.files == Files::Log && knows_its_end && rng.random_bool(0.5) {
            return Ok(Some(match torn {
                true => file.set_len(start as u64).map(|()| format!("cut at {start}"))?,
                false => std::fs::remove_file(path).map(|()| "removed".to_owned())?,
            }));
        }
        if torn {
            file.write_all_at(&vec![0; sector.len()], start as u64)?;
            return Ok(Some(format!("sector at {start} zeroed")));
        }
        let set: Vec<usize> = sector.filter(|&at| bytes[at] != 0).collect();
        let at = *one_of(&set, rng);
        let bit = rng.random_range(0..8);
        file.write_all_at(&[bytes[at] ^ (1 << bit)], at as u64)?;
        Ok(Some(format!("bit {bit} of byte {at} flipped")))
    }
}

#[async_trait]
impl Nemesis for Corrupt {
    fn unfit(&self, cluster: &Cluster) -> Option<String> {
        if cluster.len() < 3 {
            return Some("no other member could replace the damaged one".to_owned());
        }
        let unchecked = self.files == Files::Data && !cluster.program().is_ours();
        unchecked.then(|| "etcd's pages have no checksums".to_owned())
    }

    async fn begin(&mut self, cluster: &mut Cluster, rng: &mut StdRng) -> Result<Injected> {
        let at = *one_of(&cluster.all(), rng);
        let repairs = cluster.all().into_iter().all(|at| cluster.member(at).options().program.is_ours())
            && cluster.program().is_ours()
            && cluster.voters().contains(&at);
        if self.files == Files::Data {
            // Data in memory cannot be damaged, so it is written to files first. If that fails, the old files
            // are damaged.
            timeout(FLUSH_MAX, write_files(cluster, at)).await.ok();
        }
        // After a kill, a member does not know the last second of its log.
        let knows_its_end =
            self.files == Files::Log && cluster.program().is_ours() && cluster.awake().contains(&at);
        let knows_its_end = knows_its_end && cluster.terminate(at).await.is_ok();
        cluster.kill(at).await?;
        let mut broken = Vec::new();
        let (paths, torn) = self.choose(&cluster.data_dir(at), rng)?;
        for path in paths {
            if let Some(how) = self.damage(&path, torn, knows_its_end, rng)? {
                let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                broken.push(format!("{name}: {how}"));
                // A power cut must not undo the damage.
                File::open(&path).ok().iter().try_for_each(File::sync_all)?;
                File::open(path.parent().context("a folder")?)?.sync_all()?;
            }
        }
        ensure!(!broken.is_empty(), "member {at} has no file to damage");
        let before = list_of_repairs(cluster, at);
        let is_table = broken[0].contains(".sst");
        self.hit = Some(Hit { at, repairs, before, is_table });
        if repairs {
            let flags = &mut cluster.member_mut(at).options_mut().args;
            flags.push("--max-repairs-per-day=1000000".to_owned());
            flags.extend((self.files == Files::Log).then(|| AUTO_MEMBERSHIP.to_owned()));
        }
        if repairs && cluster.has_disks() {
            cluster.try_start(at, Duration::ZERO).await?;
            let has_noticed = |cluster: &Cluster| {
                let log = cluster.member(at).log();
                log.contains("data is damaged") || log.contains("ready to serve")
            };
            let began = Instant::now();
            while !has_noticed(cluster) && began.elapsed() < START_MAX {
                sleep(Duration::from_millis(10)).await;
            }
            sleep(Duration::from_millis(rng.random_range(0..POWER_FAILS_WITHIN_MS))).await;
            let loss = if rng.random_bool(0.5) { Loss::All } else { Loss::Torn };
            cluster.crash(&[at], loss, rng).await?;
        }
        // A refusal must not destroy the evidence.
        let mut refusal = cluster.try_start(at, START_MAX).await?;
        if refusal.is_some() {
            refusal = cluster.try_start(at, START_MAX).await?;
        }
        let started = match refusal {
            Some(why) => format!("it refuses to start: {why}"),
            None => "it starts".to_owned(),
        };
        let kind = match self.files {
            Files::Log => "corrupt-log",
            Files::Data => "corrupt-data",
        };
        Ok(Injected::new(kind, format!("member {at}, {}; {started}", broken.join(", "))))
    }

    async fn end(&mut self, cluster: &mut Cluster) -> Result<()> {
        let Some(Hit { at, repairs, before, is_table }) = self.hit.take() else { return Ok(()) };
        if repairs {
            let repaired = timeout(REPAIR_MAX, until_repaired(cluster, at)).await;
            repaired.with_context(|| {
                format!("member {at} has not repaired itself:\n{}", cluster.log_tail(at))
            })??;
            cluster.member_mut(at).options_mut().args.retain(|flag| flag != AUTO_MEMBERSHIP);
            // No read may have needed the bad block yet. A later write that needs it would end the member.
            let is_repaired = list_of_repairs(cluster, at) != before;
            cluster.repairs += usize::from(is_repaired);
            if !is_table || is_repaired {
                return cluster.start_again(at).await;
            }
        }
        cluster.remove(at).await?;
        cluster.replace(at, false).await
    }
}

fn list_of_repairs(cluster: &Cluster, at: usize) -> Vec<u8> {
    std::fs::read(cluster.data_dir(at).join("member/repairs")).unwrap_or_default()
}

/// Returns when a member reads all its data, and votes.
async fn until_repaired(cluster: &mut Cluster, at: usize) -> Result<()> {
    loop {
        cluster.try_start(at, START_MAX).await?;
        let mut client = cluster.client(at);
        let reads = async {
            client.maintenance.hash_kv(HashKvRequest::default()).await?;
            let members = client.members(true).await?;
            let id = members.header.unwrap_or_default().member_id;
            ensure!(members.members.iter().any(|member| member.id == id && !member.is_learner), "no vote");
            cluster.votes(id)
        };
        if let Ok(Ok(())) = timeout(START_MAX, reads).await {
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Makes a Quorate member write its state to files, and waits for the end. 1.0.0-rc.1 responds before that.
async fn write_files(cluster: &Cluster, at: usize) -> Result<()> {
    let finished = || cluster.member(at).log().matches("finished defragment").count();
    let before = finished();
    cluster.client(at).maintenance.defragment(DefragmentRequest {}).await?;
    while finished() == before {
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn walk(folder: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        match path.is_dir() {
            true => walk(&path, found)?,
            false => found.push(path),
        }
    }
    Ok(())
}
