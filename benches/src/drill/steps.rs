//! The steps of the drill.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use tests::{Client, Member, files};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::Drill;
use crate::mixed::until;
use crate::process::bytes_below;

/// The length of the step without maintenance.
const QUIET: Duration = Duration::from_secs(20);
/// The clients write for this time before each restart of all.
const BETWEEN_CRASHES: Duration = Duration::from_secs(3);
/// After this time without a response, the probe for the first write tries again.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);
/// The compaction leaves the watchers this many revisions.
const KEPT_REVISIONS: i64 = 1000;
/// The space counts as free when the disk space for each byte in use is at most so many times that before the compaction. Without
/// any freeing, it is about twice that.
const FREED_FACTOR: f64 = 1.3;
/// The drill fails if a member does not reach a goal within this time.
const PATIENCE: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    KillLeader,
    RollingRestart,
    RestartAll,
    Replacement,
    Repair,
    Snapshot,
    BaseBackup,
    Compaction,
    FreeSpace,
    Restore,
}

impl Step {
    /// The compaction comes late, so that the other steps have all the data. etcd has no repair and no archive.
    pub(super) fn all(is_ours: bool) -> impl Iterator<Item = Self> {
        let all = [
            Self::Nothing,
            Self::KillLeader,
            Self::RollingRestart,
            Self::RestartAll,
            Self::Replacement,
            Self::Repair,
            Self::Snapshot,
            Self::BaseBackup,
            Self::Compaction,
            Self::FreeSpace,
            Self::Restore,
        ];
        all.into_iter().filter(move |step| is_ours || !matches!(step, Self::Repair | Self::BaseBackup))
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Nothing => "no maintenance",
            Self::KillLeader => "kill of the leader, until the next write",
            Self::RollingRestart => "rolling restart",
            Self::RestartAll => "restart of all after `kill -9`, until the first write",
            Self::Replacement => "replacement of a member",
            Self::Repair => "repair of a lost file",
            Self::Snapshot => "`snapshot save`",
            Self::BaseBackup => "first base backup of the archive",
            Self::Compaction => "compaction of half the data",
            Self::FreeSpace => "until its disk space is free",
            Self::Restore => "restore of one member, until it serves",
        }
    }

    /// A row has the median of the turns' times, and the other figures of the last turn. Chance decides much of the time of an election.
    pub(super) fn turns(self) -> usize {
        if self == Self::RestartAll { 5 } else { 1 }
    }

    pub(super) fn has_running_members(self) -> bool {
        !matches!(self, Self::RestartAll | Self::Restore)
    }
}

impl Drill {
    /// The work before a step, which does not count.
    pub(super) async fn prepare(&mut self, step: Step) -> Result<()> {
        match step {
            Step::RollingRestart | Step::Replacement => self.all_serve_again().await?,
            Step::RestartAll => {
                self.all_serve_again().await?;
                sleep(BETWEEN_CRASHES).await;
                self.kill_all().await?;
            }
            Step::Snapshot => {
                // The repair has set the old state aside.
                let old_states =
                    (0..self.cluster.len()).map(|at| self.cluster[at].data_dir().join("member/damaged"));
                old_states.filter(|folder| folder.exists()).try_for_each(std::fs::remove_dir_all)?;
            }
            Step::Restore => {
                self.kill_all().await?;
                (0..self.cluster.len()).try_for_each(|at| self.cluster[at].wipe())?;
            }
            Step::BaseBackup => {
                if self.snapshot().exists() {
                    std::fs::remove_file(self.snapshot())?;
                }
                let flag = format!("--archive={}", self.archive());
                // The leader comes last, so that the backup begins only then.
                let leader = self.cluster.leader().await?;
                for at in self.cluster.others(&[leader]).into_iter().chain([leader]) {
                    self.cluster[at].options_mut().args.push(flag.clone());
                    self.stop(at).await?;
                    self.serve_again(at).await?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) async fn perform(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Nothing => sleep(QUIET).await,
            Step::KillLeader => self.kill_leader().await?,
            Step::RollingRestart => {
                for at in 0..self.cluster.len() {
                    self.stop(at).await?;
                    self.serve_again(at).await?;
                }
            }
            Step::RestartAll => {
                (0..self.cluster.len()).try_for_each(|at| self.cluster[at].spawn())?;
                first_write(&self.cluster.clients()).await?;
            }
            Step::Replacement => self.replace().await?,
            Step::Repair => self.repair().await?,
            Step::Snapshot => {
                let follower = self.follower().await?;
                let endpoint = self.cluster[follower].client_url();
                run(Command::new(&self.side.etcdctl)
                    .args(["--endpoints", &endpoint, "snapshot", "save"])
                    .arg(self.snapshot()))
                .await?;
            }
            Step::BaseBackup => {
                let is_complete = |member: &Member| {
                    member.metric("quorate_archive_complete_until_seconds").is_ok_and(|time| time > 0.0)
                };
                patiently(until(&mut self.cluster[0], is_complete)).await?;
            }
            Step::Compaction => self.compact().await?,
            Step::FreeSpace => self.free_space().await?,
            Step::Restore => self.restore().await?,
        }
        Ok(())
    }

    async fn kill_leader(&mut self) -> Result<()> {
        let leader = self.cluster.leader().await?;
        let others: Vec<Client> =
            self.cluster.others(&[leader]).into_iter().map(|at| self.cluster.client(at)).collect();
        self.clients.ignore(leader);
        self.cluster[leader].kill().await?;
        first_write(&others).await
    }

    async fn replace(&mut self) -> Result<()> {
        let at = self.follower().await?;
        let via = self.cluster.others(&[at])[0];
        let id = self.cluster.id(at).await?;
        self.stop(at).await?;
        self.cluster[at].wipe()?;
        self.cluster.remove(id, via).await?;
        self.cluster.add(at, false, via).await?;
        self.serve_again(at).await
    }

    async fn repair(&mut self) -> Result<()> {
        let at = self.follower().await?;
        self.stop(at).await?;
        let state = self.cluster[at].data_dir().join("member/snap/state");
        let table = files::list(&state)?.into_iter().find(|file| file.extension() == Some("sst".as_ref()));
        std::fs::remove_file(state.join(table.context("a table file")?))?;
        self.serve_again(at).await
    }

    async fn compact(&mut self) -> Result<()> {
        self.overhead_before = self.overhead().await?;
        let revision =
            self.cluster.client(0).status().await?.header.context("no header")?.revision - KEPT_REVISIONS;
        let request = pb::CompactionRequest { revision, physical: true };
        self.patient_client(0)?.kv.compact(request).await?;
        Ok(())
    }

    /// etcd needs a defragmentation of each member for that.
    async fn free_space(&mut self) -> Result<()> {
        for at in (0..self.cluster.len()).filter(|_| !self.side.server.is_ours()) {
            self.patient_client(at)?.maintenance.defragment(pb::DefragmentRequest {}).await?;
        }
        patiently(async {
            while self.overhead().await? > FREED_FACTOR * self.overhead_before {
                sleep(PROBE_TIMEOUT).await;
            }
            Ok(())
        })
        .await
    }

    /// Our member is restored from the archive, and etcd's from the snapshot.
    async fn restore(&mut self) -> Result<()> {
        let is_ours = self.side.server.is_ours();
        let source = if is_ours { self.archive().into() } else { self.snapshot() };
        let member = &mut self.cluster[0];
        member.options_mut().initial_cluster = None;
        member
            .options_mut()
            .args
            .retain(|flag| !flag.starts_with("--archive") && !flag.starts_with("--initial-cluster-state"));
        let mut restore = Command::from(member.restore(&self.side.etcdutl, &source));
        run(restore.args(is_ours.then_some("--to-time=now"))).await?;
        member.spawn()?;
        patiently(until(member, Member::is_ready)).await
    }

    async fn kill_all(&mut self) -> Result<()> {
        for at in 0..self.cluster.len() {
            self.clients.ignore(at);
            self.cluster[at].kill().await?;
        }
        Ok(())
    }

    async fn all_serve_again(&mut self) -> Result<()> {
        for at in 0..self.cluster.len() {
            self.serve_again(at).await?;
        }
        Ok(())
    }

    async fn stop(&mut self, at: usize) -> Result<()> {
        self.clients.ignore(at);
        self.cluster[at].terminate().await.map(drop)
    }

    /// Starts a member unless it runs, and counts its clients once it has accepted a write.
    async fn serve_again(&mut self, at: usize) -> Result<()> {
        self.clients.ignore(at);
        if !self.cluster[at].runs() {
            self.cluster[at].spawn()?;
        }
        patiently(until(&mut self.cluster[at], Member::is_ready)).await?;
        first_write(&[self.cluster.client(at)]).await?;
        self.clients.count(at);
        Ok(())
    }

    /// A client without a timeout.
    fn patient_client(&self, at: usize) -> Result<Client> {
        Ok(Client::on(Client::endpoint(&self.cluster[at].client_url(), None)?.connect_lazy()))
    }

    async fn follower(&mut self) -> Result<usize> {
        Ok((self.cluster.leader().await? + 1) % self.cluster.len())
    }

    /// The disk space of the members' states, for each byte of data in use.
    async fn overhead(&self) -> Result<f64> {
        let mut on_disk = 0;
        let mut in_use = 0;
        for at in 0..self.cluster.len() {
            on_disk += bytes_below(&self.cluster[at].data_dir().join("member/snap"))?;
            in_use += self.cluster.client(at).status().await?.db_size_in_use;
        }
        Ok(on_disk as f64 / in_use as f64)
    }

    fn snapshot(&self) -> PathBuf {
        self.backups.path().join("snapshot.db")
    }

    fn archive(&self) -> String {
        format!("file://{}", self.backups.path().display())
    }
}

/// Returns when one of these members has accepted a write.
async fn first_write(members: &[Client]) -> Result<()> {
    let began = Instant::now();
    for member in members.iter().cycle() {
        if let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, member.put("probe", "")).await {
            break;
        }
        ensure!(began.elapsed() < PATIENCE, "no write for {PATIENCE:?}");
        sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

async fn patiently(goal: impl Future<Output = Result<()>>) -> Result<()> {
    timeout(PATIENCE, goal).await.with_context(|| format!("not within {PATIENCE:?}"))?
}

async fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output().await?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
