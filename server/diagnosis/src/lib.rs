//! Finds the problems of a cluster, and the next steps.
//!
//! `etcdctl doctor` and the server's page `/ui` describe each member in a [`Cluster`]. [`diagnose`] compares these facts
//! with fixed limits. It does no I/O, so both show the same findings for the same facts.
//!
//! ```text
//!   facts    the known facts about the members
//!   members  members that do not answer, votes, the leader, versions, lag
//!   storage  alarms, the quota, different data, backups
//!   host     clocks, disks, certificates
//!   timing   the heartbeat interval and the election timeout
//! ```

mod clients;
mod facts;
pub mod histogram;
mod host;
mod members;
mod storage;
#[cfg(test)]
mod tests;
pub mod text;
mod timing;

use serde::Serialize;

pub use facts::{
    Certificate, Clock, Cluster, Disk, Flags, Hash, INTERVAL_SECONDS, LeaderChanges, Member, Space,
};
pub use members::GONE_SECONDS;
pub use timing::Timing;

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
    /// The chapter of the documentation with all steps. Empty if there is none.
    pub guide: &'static str,
}

impl Finding {
    fn new(severity: Severity, check: &'static str, fact: String, advice: &str) -> Self {
        let (member, commands) = (String::new(), Vec::new());
        Self { severity, check, member, fact, advice: advice.to_owned(), commands, guide: "" }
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

    fn see(mut self, guide: &'static str) -> Self {
        self.guide = guide;
        self
    }
}

/// All findings about a cluster. The most urgent ones come first.
pub fn diagnose(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = members::check(cluster);
    findings.extend(storage::check(cluster));
    findings.extend(host::check(cluster));
    findings.extend(clients::check(cluster));
    findings.extend(timing::check(cluster));
    findings.sort_by_key(|finding| finding.severity);
    findings
}
