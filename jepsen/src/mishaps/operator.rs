//! The operator of a cluster: does the steps of a script, and remembers which members it has asked for.
//!
//! The operator treats etcd and Quorate alike. A refusal or a timeout of the cluster is no error here, because the
//! outcome of the trial shows its cost. An error means that the tool itself has failed.

mod asking;
mod copies;
mod founding;
mod members;
mod probes;
mod processes;
mod recovery;
mod storage;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use tests::{Client, Cluster, KeyPair, Network, Options};

use super::outcome::AskedChange;
use super::script::{NEWCOMER, Role, Settings, Step};
use crate::client::{Address, Endpoints};
use crate::disk::Disk;
use crate::history::{Nanos, Operation};
use crate::say;
use crate::stopwatch::Stopwatch;
use copies::Copies;
pub use members::{Change, Patience};
pub use recovery::Recovery;

/// A cluster, and the operator's knowledge of it. Hosts and members have the same indexes.
pub struct Operator {
    /// The members end before the disks of their hosts are unmounted, because this field comes first.
    cluster: Cluster,
    hosts: Vec<Host>,
    settings: Settings,
    /// The certificate of the user `root`, if the cluster uses TLS.
    root: Option<KeyPair>,
    clock: Stopwatch,
    /// The requests with which the operator has tested the members.
    probes: Vec<Operation>,
    copies: Copies,
    /// The names of the members that have crashed.
    crashed: BTreeSet<char>,
    /// Each change that the script has asked for, and whether the cluster has refused it.
    changes: Vec<AskedChange>,
    /// The last leader that a step has found. A step names it while no member leads.
    last_leader: usize,
    /// False while the cluster is founded. The record begins afterwards.
    has_begun: bool,
}

/// The place of one member.
struct Host {
    name: char,
    client: Client,
    disk: Option<Disk>,
    listed: Listed,
    is_learner: bool,
    /// True if a promotion got no answer, so that the learner may have become a voter.
    may_be_promoted: bool,
    /// The member's ID, as the last list of members showed it.
    id: u64,
    /// True if nobody starts this member any more.
    is_retired: bool,
    /// The right options, while the member runs with wrong ones.
    right_options: Option<Options>,
    /// All peer URLs that the operator has given to this host.
    urls: Vec<String>,
    /// The ports of new peer URLs. The member listens there from its next start on.
    new_ports: Vec<u16>,
    /// `--initial-cluster` before the first step.
    old_list: String,
    /// The port of the member's page, if it has one.
    page_port: Option<u16>,
}

/// The operator's knowledge of a host's place in the list of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listed {
    Yes,
    No,
    /// A change got no answer, so it may take effect at any time.
    Unknown,
}

impl Operator {
    /// Does a step. Does nothing if the step names one member twice.
    pub async fn run(&mut self, step: &Step) -> Result<()> {
        let a = self.find(step.roles[0]).await;
        let b = self.find(step.roles[1]).await;
        match a.zip(b) {
            Some((a, b)) if a != b || !step.kind.words.contains("{b}") => {
                let names = Step { roles: [a, b].map(|at| Role::Named(self.hosts[at].name)), ..*step };
                self.note(&names.to_string());
                (step.kind.run)(self, a, b).await
            }
            _ => {
                self.note(&format!("not possible: {step}"));
                Ok(())
            }
        }
    }

    /// Returns true if the steps have forced a second history, or may have destroyed every copy of a write.
    pub fn has_given_up_writes(&self) -> bool {
        self.copies.has_given_up_writes()
    }

    /// The beginning of a restored or forced history, if the steps have given up none of its writes.
    pub fn whole_since(&self) -> Option<Nanos> {
        self.copies.whole_since()
    }

    /// The names of the members that have ended by a panic or a signal of their own.
    pub fn crashed(&mut self) -> Vec<String> {
        self.all().into_iter().for_each(|at| self.notice_crash(at));
        self.crashed.iter().map(char::to_string).collect()
    }

    /// The changes that the script has asked for, in their order.
    pub fn changes(&self) -> &[AskedChange] {
        &self.changes
    }

    /// The clock of the history.
    pub fn clock(&self) -> Stopwatch {
        self.clock
    }

    /// The addresses of all hosts that a script can name.
    pub fn endpoints(&self) -> Endpoints {
        self.all().into_iter().map(|at| self.address(at)).collect()
    }

    /// The indexes of all hosts that a script can name. The founder of an old cluster follows them.
    pub fn all(&self) -> Vec<usize> {
        (0..self.settings.names().len()).collect()
    }

    /// The indexes of all hosts except one.
    pub fn others(&self, but: usize) -> Vec<usize> {
        self.all().into_iter().filter(|at| *at != but).collect()
    }

    /// The index of the host that a step may add.
    pub fn newcomer(&self) -> usize {
        self.named(NEWCOMER).expect("each cluster has a host for a newcomer")
    }

    pub fn network(&self) -> &Network {
        self.cluster.network()
    }

    /// Lets a proxy answer all requests for a member's peer URL with this HTTP status.
    pub fn answer(&self, at: usize, status: u16) {
        for from in self.others(at) {
            self.network().answer(from, at, status);
        }
    }

    /// Replaces a member's certificate by an expired one, and breaks its connections, which have used the valid one.
    pub async fn expire_certificate(&self, at: usize) -> Result<()> {
        self.cluster.authority().issue_ending(&format!("m{at}"), 0)?;
        // The certificate is valid until the end of this second.
        tokio::time::sleep(Duration::from_secs(2)).await;
        for other in self.others(at) {
            self.network().break_all(at, other);
            self.network().break_all(other, at);
        }
        Ok(())
    }

    /// Copies the output of each start of each member into a directory.
    pub fn keep_logs(&self, dir: &Path) -> Result<()> {
        for (at, host) in self.hosts.iter().enumerate() {
            self.cluster[at].copy_logs(&dir.join(host.name.to_string()))?;
        }
        Ok(())
    }

    /// Prints a line of the trial's record.
    fn note(&self, text: &str) {
        if self.has_begun {
            say(format!("{:5.1} s  {text}", self.clock.began().elapsed().as_secs_f64()));
        }
    }

    fn address(&self, at: usize) -> Address {
        Address { url: self.cluster[at].client_url(), certificate: self.root.clone() }
    }

    fn named(&self, name: char) -> Option<usize> {
        self.hosts.iter().position(|host| host.name == name)
    }

    async fn find(&mut self, role: Role) -> Option<usize> {
        match role {
            Role::Leader => {
                // Otherwise a store would escape the step by having no leader.
                self.last_leader = self.leader().await.unwrap_or(self.last_leader);
                Some(self.last_leader)
            }
            Role::Named(name) => self.named(name),
        }
    }
}
