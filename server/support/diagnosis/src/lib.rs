//! Finds the problems of a cluster, and the next steps.
//!
//! `etcdctl doctor` and the server's page `/ui` describe each member in a [`Cluster`]. [`diagnose`] compares these facts
//! with fixed limits. It does no I/O, so both show the same findings for the same facts.
//!
//! ```text
//!   facts    the known facts about the members
//!   state    the state of a member: running, without a leader, not running, not reachable, not checked
//!   answers  the majority, and members that do not answer
//!   histories  members that were restored or emptied beside others
//!   members  votes, changes of the leader, versions, lag
//!   following  a learner of an etcd cluster
//!   storage  alarms, the quota, different data, backups
//!   archive  its progress, the settings of the members, a suspect branch
//!   host     clocks, disks, certificates
//!   place    the commands for a pod of kubeadm or of the chart
//!   timing   the heartbeat interval and the election timeout
//! ```
//!
//! Each command in a finding works as it is printed: it has no placeholder, and no flag that an `ETCDCTL_` variable
//! can set, because both together are an error.

mod answers;
mod archive;
mod clients;
mod facts;
mod following;
pub mod histogram;
mod histories;
mod host;
mod members;
mod place;
mod state;
mod storage;
#[cfg(test)]
mod tests;
pub mod text;
mod timing;

use serde::Serialize;

pub use answers::GONE_SECONDS;
pub use answers::describe_repair;
pub use facts::{
    Certificate, Clock, Cluster, Disk, Flags, Hash, INTERVAL_SECONDS, LeaderChanges, Member, Space,
};
pub use histories::OTHER_HISTORY;
pub use host::NO_DATABASE_FILE;
pub use state::{State, Unchecked};
pub use timing::Timing;

/// The folder in which the packages and the image have the guides, at their paths in the repository.
pub const GUIDES: &str = "/usr/share/quorate";

/// The urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work, or data is in danger.
    Fault,
    /// Everything works, but something will fail, or can fail.
    Warning,
    /// Good to know. Nobody has to act.
    Note,
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The urgency.
    pub severity: Severity,
    /// The name of the check, for scripts.
    pub check: &'static str,
    /// The member. Empty if the finding is about the whole cluster.
    pub member: String,
    /// The problem, with figures.
    pub fact: String,
    /// The advice, as sentences.
    pub advice: String,
    /// The commands to run, in this order.
    pub commands: Vec<String>,
    /// The installed guide with all steps, as `FILE#CHAPTER`. Empty if there is none.
    pub guide: String,
}

impl Finding {
    fn new(severity: Severity, check: &'static str, fact: String, advice: &str) -> Self {
        let member = String::new();
        let commands = Vec::new();
        let guide = String::new();
        // Names, URLs and errors come from the members, and may contain escape codes of terminals.
        let fact = text::printable(&fact);
        let advice = text::printable(advice);
        Self { severity, check, member, fact, advice, commands, guide }
    }

    fn fault(check: &'static str, fact: String, advice: &str) -> Self {
        Self::new(Severity::Fault, check, fact, advice)
    }

    fn warning(check: &'static str, fact: String, advice: &str) -> Self {
        Self::new(Severity::Warning, check, fact, advice)
    }

    fn note(check: &'static str, fact: String, advice: &str) -> Self {
        Self::new(Severity::Note, check, fact, advice)
    }

    fn of(mut self, member: &Member) -> Self {
        self.member = member.label();
        self
    }

    fn run<const N: usize>(mut self, commands: [&str; N]) -> Self {
        self.commands = commands.map(str::to_owned).into();
        self
    }

    /// `guide` is a path in the repository.
    fn see(mut self, guide: &str) -> Self {
        self.guide = format!("{GUIDES}/{guide}");
        self
    }
}

/// All findings about a cluster. The most urgent ones come first.
pub fn diagnose(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = host::ended_own_certificate(cluster);
    findings.extend(histories::check(cluster));
    if histories::has_closed_a_member(cluster) {
        return findings;
    }
    findings.extend(answers::check(cluster));
    findings.extend(following::check(cluster));
    findings.extend(members::check(cluster));
    findings.extend(storage::check(cluster));
    findings.extend(archive::check(cluster));
    findings.extend(host::check(cluster));
    findings.extend(clients::check(cluster));
    findings.extend(timing::check(cluster));
    findings.iter_mut().for_each(|finding| place::adapt(cluster, finding));
    findings.sort_by_key(|finding| finding.severity);
    findings
}
