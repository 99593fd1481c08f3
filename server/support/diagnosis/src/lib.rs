//! Finds the problems of a cluster, and the next steps.
//!
//! `etcdctl doctor` and the server's page `/ui` describe each member in a [`Cluster`]. [`diagnose`] compares these facts
//! with fixed limits. It does no I/O, so both show the same findings for the same facts.
//!
//! ```text
//!   fact     known with its time, or unknown with the reason
//!   cluster, member, measures  the facts
//!   state    the state of a member: running, without a leader, not running, silent, not checked
//!   outage   a cluster in which no member knows a leader
//!   answers  members that do not answer, or do not serve
//!   evidence the facts that "healthy" needs, and members that were not checked
//!   histories  members that were restored or emptied beside others
//!   members  votes, changes of the leader, versions, lag
//!   following  a learner of an etcd cluster
//!   storage  alarms, the quota, different data, backups
//!   archive  its progress, the settings of the members, a suspect branch
//!   host     clocks and disks
//!   certificates  those of members, CAs and clients
//!   place    the commands for a pod of kubeadm or of the chart
//!   timing   the heartbeat interval and the election timeout
//! ```
//!
//! A check whose facts are unknown finds nothing. A cluster without a fault and without a warning is healthy: `evidence` warns
//! if a fact for that is missing.
//!
//! Each command in a finding works as it is printed: it has no placeholder, and no flag that an `ETCDCTL_` variable
//! can set, because both together are an error.

mod answers;
mod archive;
mod certificates;
mod clients;
mod cluster;
mod evidence;
mod fact;
mod following;
pub mod histogram;
mod histories;
mod host;
mod measures;
mod member;
mod members;
mod outage;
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
pub use cluster::{Cluster, Observer};
pub use fact::Fact;
pub use histories::OTHER_HISTORY;
pub use host::NO_DATABASE_FILE;
pub use measures::{Certificate, Clock, Disk, Flags, Hash, INTERVAL_SECONDS, LeaderChanges, Program, Space};
pub use member::Member;
pub use members::LAG_MIN;
pub use outage::newest_log;
pub use state::{State, Unchecked};
pub use timing::Timing;

/// The folder in which the packages and the image have the guides, at their paths in the repository.
pub const GUIDES: &str = "/usr/share/quorate";

/// The names of all checks.
pub const CHECKS: [&str; 29] = [
    "adoption",
    "alarm",
    "answer",
    "archive",
    "backup",
    "certificate",
    "client-certificate",
    "clock",
    "data",
    "database-file",
    "disk",
    "disk-space",
    "following",
    "history",
    "lag",
    "leader",
    "leader-changes",
    "not-checked",
    "peer",
    "peer-port",
    "quota",
    "request-memory",
    "settings",
    "size",
    "stranger",
    "timing",
    "unused-space",
    "version",
    "vote",
];

/// The urgency of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work, or data is in danger.
    Fault,
    /// Everything works, but something will fail, or can fail.
    Warning,
    /// A step that is useful, but not urgent.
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
        debug_assert!(CHECKS.contains(&check), "the metrics know each check");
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
    let mut findings = certificates::ended_own(cluster);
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
    findings.extend(certificates::check(cluster));
    findings.extend(clients::check(cluster));
    findings.extend(timing::check(cluster));
    findings.extend(evidence::check(cluster, &findings));
    findings.iter_mut().for_each(|finding| place::adapt(cluster, finding));
    findings.sort_by_key(|finding| finding.severity);
    findings
}
