//! The end of a mishap: all faults end, and the members must recover without a person.

use std::time::{Duration, Instant};

use anyhow::Result;
use proto::etcdserverpb as pb;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use super::probes::PAUSE;
use super::storage::run;
use super::{Listed, Operator};
use crate::mishaps::exceptions::{self, Advice, Exception};
use crate::mishaps::script::Feature;

/// How long members may take to recover: 30 election timeouts.
const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// The time between two starts of a member that keeps exiting.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// How long the members must serve. A member may be about to stop for a fault that has just ended.
const STEADY_FOR: Duration = Duration::from_secs(2);
/// How long a member may take from its start to its refusal.
const REFUSAL_TIME_MAX: Duration = Duration::from_secs(5);
/// A member that has exited so often is given up.
const STARTS_MAX: u32 = 10;

/// The state of the cluster after the recovery.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The members that accept writes.
    pub writable: Vec<usize>,
    /// The members that should serve, and do not.
    pub stuck: Vec<usize>,
    /// The members, as one that accepts writes lists them.
    list: Vec<pb::Member>,
}

impl Operator {
    /// Mends the network and the disks, renews the certificates, and corrects wrong flags.
    pub async fn end_faults(&mut self) -> Result<()> {
        self.note("all faults end");
        for at in self.all() {
            if self.settings.has(Feature::TlsAndUsers) {
                self.cluster.authority().issue(&format!("m{at}"))?;
            }
            if let Some(disk) = &self.hosts[at].disk {
                disk.heal();
            }
            if self.correct_options(at) || !self.hosts[at].new_ports.is_empty() {
                self.stop(at).await?;
            }
        }
        self.network().heal();
        Ok(())
    }

    /// Starts each member that has ended, again and again as systemd would, until all listed members serve.
    pub async fn recover(&mut self) -> Result<Recovery> {
        let deadline = Instant::now() + RECOVERY_MAX;
        let mut starts = vec![0; self.hosts.len()];
        let mut next_start = Instant::now();
        let mut settled_at: Option<Instant> = None;
        loop {
            if Instant::now() >= next_start {
                for at in self.all() {
                    starts[at] += u32::from(!self.cluster[at].runs());
                    self.start(at).await?;
                }
                next_start = Instant::now() + RESTART_PAUSE;
            }
            sleep(PAUSE).await;
            let recovery = self.examine().await;
            self.correct_old_lists(&recovery);
            let is_hopeless = |at: &usize| starts[*at] > STARTS_MAX;
            let lacks_list = !recovery.writable.is_empty() && recovery.list.is_empty();
            if lacks_list || !recovery.stuck.iter().all(is_hopeless) {
                settled_at = None;
            } else {
                settled_at.get_or_insert_with(Instant::now);
            }
            // One good round at the deadline is no recovery.
            if settled_at.map_or(Instant::now() > deadline, |at| at.elapsed() > STEADY_FOR) {
                let names = |members: &[usize]| self.names(members);
                self.note(&format!(
                    "writable: {}; stuck: {}",
                    names(&recovery.writable),
                    names(&recovery.stuck)
                ));
                return Ok(recovery);
            }
        }
    }

    /// Both stores refuse a new member whose `--initial-cluster` is older than the last change of the members. Without this
    /// correction, a store that has made such a change would lose against one that was unable to.
    fn correct_old_lists(&mut self, recovery: &Recovery) {
        for &at in &recovery.stuck {
            if !recovery.list.is_empty() && self.cluster[at].log().contains("error validating peerURLs") {
                self.set_initial_cluster(at, &recovery.list);
            }
        }
    }

    /// The differences between the list of members and the operator's requests, for people.
    pub fn wrong_entries(&self, recovery: &Recovery) -> Vec<String> {
        let mut wrong = Vec::new();
        for (at, host) in self.hosts.iter().enumerate() {
            let entries: Vec<_> =
                recovery.list.iter().filter(|entry| self.host_of(entry) == Some(at)).collect();
            let problem = match (host.listed, entries.as_slice()) {
                (_, [_, _, ..]) => "is listed twice",
                (Listed::Yes, []) if !recovery.list.is_empty() && !host.is_retired => "is not listed",
                (Listed::No, [_]) => "is still listed",
                (Listed::Yes, [entry]) if entry.is_learner && !host.is_learner => "is a learner",
                (Listed::Yes, [entry]) if !entry.is_learner && self.must_be_learner(at) => "is a voter",
                (Listed::Yes, [entry]) if !self.is_current(at, &entry.peer_ur_ls[0]) => "has an old peer URL",
                _ => continue,
            };
            wrong.push(format!("{} {problem}", host.name));
        }
        let strangers = recovery.list.iter().filter(|entry| self.host_of(entry).is_none());
        wrong.extend(strangers.map(|entry| format!("nobody has added {:?}", entry.peer_ur_ls)));
        wrong
    }

    /// Returns true if the cluster may list a member that nobody starts.
    pub fn lacks_member(&self) -> bool {
        self.hosts
            .iter()
            .any(|host| host.listed == Listed::Unknown || host.listed == Listed::Yes && host.is_retired)
    }

    /// The names of these members.
    pub fn names(&self, members: &[usize]) -> String {
        members.iter().map(|&at| self.hosts[at].name.to_string()).collect::<Vec<_>>().join(", ")
    }

    /// The first stuck member whose last start has logged the refusal of a listed exception.
    pub async fn find_exception(&self, recovery: &Recovery) -> Option<(usize, Exception)> {
        let of = |&at: &usize| {
            let exception = Exception::in_log(&self.cluster[at].log())?;
            let is_last = self.others(at).iter().all(|&other| self.hosts[other].listed == Listed::No);
            (is_last || exception.advice != Advice::Salvage).then_some((at, exception))
        };
        // That start may have just begun.
        let deadline = Instant::now() + REFUSAL_TIME_MAX;
        loop {
            let found = recovery.stuck.iter().find_map(of);
            if found.is_some() || recovery.stuck.is_empty() || Instant::now() > deadline {
                return found;
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns true if a member has refused writes for a full disk.
    pub fn has_refused_for_space(&self) -> bool {
        self.all().into_iter().any(|at| exceptions::refuses_for_space(&self.cluster[at].all_logs()))
    }

    /// Does for a stuck member what its log advises.
    pub async fn follow(&mut self, at: usize, advice: Advice, recovery: &Recovery) -> Result<()> {
        self.note(&format!("the operator follows the advice of {}", self.hosts[at].name));
        self.kill(at).await?;
        match advice {
            Advice::Salvage => self.salvage(at).await,
            _ if recovery.writable.is_empty() => self.continue_from_sound_member().await,
            Advice::Replace => self.replace(at).await,
            Advice::Repair => {
                run(Command::new(self.etcdutl(at)).arg("repair").arg(self.cluster[at].data_dir())).await
            }
        }
    }

    /// Forces a new cluster from the member with the longest log among those that have kept their data.
    async fn continue_from_sound_member(&mut self) -> Result<()> {
        let has_run = |at: usize| self.cluster[at].data_dir().join("member/snap/state").exists();
        let is_sound =
            |at: &usize| has_run(*at) && !self.copies.is_emptied(*at) && !self.hosts[*at].is_retired;
        let sound = self.all().into_iter().filter(is_sound);
        let Some(longest) = sound.max_by_key(|&at| log_end(&self.cluster[at].all_logs())) else {
            // An empty cluster is the way out only if the steps have destroyed the data.
            return if self.copies.has_given_up_writes() { self.begin_empty().await } else { Ok(()) };
        };
        // The advice is no excuse for a lost write.
        let copies = self.copies.clone();
        self.force_new_cluster(longest).await?;
        self.copies = copies;
        Ok(())
    }

    /// With `--auto-membership`, a learner asks for its own promotion.
    fn must_be_learner(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        host.is_learner && !host.may_be_promoted && !self.settings.has(Feature::AutoMembership)
    }

    /// Returns false if an acknowledged update has replaced this peer URL of a host.
    fn is_current(&self, at: usize, url: &str) -> bool {
        let acknowledged = self.cluster[at].peer_url();
        self.hosts[at].urls.iter().skip_while(|known| **known != acknowledged).any(|known| known == url)
    }

    async fn examine(&mut self) -> Recovery {
        let writable = self.writable().await;
        let mut list = Vec::new();
        if let Some(&via) = writable.first()
            && let Ok(Ok(response)) = timeout(RESTART_PAUSE, self.hosts[via].client.members(true)).await
        {
            list = response.members;
        }
        let mut stuck = Vec::new();
        for at in self.all() {
            let entry = list.iter().find(|entry| self.host_of(entry) == Some(at));
            let should_serve = match self.hosts[at].listed {
                Listed::Yes => true,
                Listed::No => false,
                Listed::Unknown => entry.is_some() || list.is_empty(),
            };
            let is_learner = entry.is_some_and(|entry| entry.is_learner) && self.hosts[at].is_learner;
            let serves = writable.contains(&at) || is_learner && self.follows(at).await;
            if should_serve && !self.hosts[at].is_retired && !serves {
                stuck.push(at);
            }
        }
        Recovery { writable, stuck, list }
    }
}

/// The term and the index of a member's last entry, which it logs while it has no leader.
fn log_end(log: &str) -> Option<(u64, u64)> {
    let (_, end) = log.rsplit_once("its log ends in term ")?;
    let (term, rest) = end.split_once(" at entry ")?;
    let index = rest.split(|letter: char| !letter.is_ascii_digit()).next()?;
    Some((term.parse().ok()?, index.parse().ok()?))
}
