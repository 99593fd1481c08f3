//! Prints the findings, as text or as JSON.

use std::time::{Duration, UNIX_EPOCH};

use diagnosis::{Finding, Member, Severity, State, Timing, diagnose, newest_log, text};
use serde::Serialize;

use super::survey::Survey;
use crate::failure::Failure;
use crate::output;

/// The width of the text.
const WIDTH: usize = 100;
/// The indent of the lines after a fact.
const INDENT: usize = 9;

/// The findings, and a summary of the members.
#[derive(Debug, Serialize)]
pub struct Report {
    /// True if there is no fault and no warning.
    healthy: bool,
    /// The most urgent ones come first.
    findings: Vec<Finding>,
    members: Vec<Row>,
    /// The facts that could not be checked, with the reasons.
    not_checked: Vec<String>,
    /// False if only the given endpoints are known, and not all members.
    members_listed: bool,
    /// Without a leader: the member with the newest log, among those that answer. Absent if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    newest_log: Option<String>,
    /// Absent if no member reports a round trip.
    #[serde(skip_serializing_if = "Option::is_none")]
    timing: Option<Times>,
    /// The newest second that the archive can restore. Absent without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    restorable_until: Option<String>,
}

/// The measured times, and the flags that fit them.
#[derive(Debug, Serialize)]
struct Times {
    round_trip_seconds: f64,
    sync_seconds: Option<f64>,
    heartbeat_interval_ms: u64,
    election_timeout_ms: u64,
    #[serde(skip)]
    text: String,
}

impl Times {
    fn new(timing: Timing) -> Self {
        let fitting = timing.fitting();
        Self {
            round_trip_seconds: timing.round_trip,
            sync_seconds: timing.sync,
            heartbeat_interval_ms: fitting.heartbeat_ms,
            election_timeout_ms: fitting.election_ms,
            text: match fitting == timing.flags {
                true => format!("{}.\nThe present flags fit: {fitting}", timing.measured()),
                false => format!("{}.\nThese flags fit: {fitting}", timing.measured()),
            },
        }
    }
}

/// A member that was asked.
#[derive(Debug, Serialize)]
struct Row {
    id: String,
    name: String,
    endpoint: String,
    answers: bool,
    state: State,
    /// Whether it serves clients. `None`: unknown.
    serves: Option<bool>,
    /// The time of its status, in seconds since 1970.
    seen_unix_seconds: Option<u64>,
    is_leader: bool,
    version: String,
    revision: i64,
    /// The hash of its keys, if it was compared.
    hash: Option<u32>,
}

impl Row {
    fn new(member: &Member) -> Self {
        let status = member.status.value();
        let header = status.and_then(|status| status.header).unwrap_or_default();
        Self {
            id: format!("{:x}", member.id),
            name: member.name.clone(),
            endpoint: member.endpoint.clone(),
            answers: member.answers(),
            serves: member.serves(),
            seen_unix_seconds: member.status.unix_seconds().map(|seconds| seconds as u64),
            state: member.state(),
            is_leader: member.leads(),
            version: status.map(|status| status.version.clone()).unwrap_or_default(),
            revision: header.revision,
            hash: member.hash.value().map(|hash| hash.value),
        }
    }
}

impl Report {
    /// Diagnoses the cluster. `flags` are the user's flags for the connection, which the suggested commands need too.
    pub fn new(survey: Survey, flags: &[(&str, String)]) -> Self {
        let mut findings = diagnose(&survey.cluster);
        for command in findings.iter_mut().flat_map(|finding| &mut finding.commands) {
            *command = with_flags(command, flags);
        }
        Self {
            healthy: findings.iter().all(|finding| finding.severity == Severity::Note),
            findings,
            members: survey.cluster.members.iter().map(Row::new).collect(),
            members_listed: survey.cluster.is_listed(),
            newest_log: newest_log(&survey.cluster).map(Member::label),
            timing: Timing::of(&survey.cluster).map(Times::new),
            restorable_until: survey
                .cluster
                .restorable_until()
                .and_then(|seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds)))
                .map(|time| gocli::log::timestamp(time, false)),
            not_checked: survey.not_checked,
        }
    }

    /// The severity of the worst finding.
    pub fn worst(&self) -> Option<Severity> {
        self.findings.first().map(|finding| finding.severity)
    }

    /// Prints the report to stdout.
    pub fn print(&self, json: bool) -> Result<(), Failure> {
        match json {
            true => output::print_line(serde_json::to_string(self).map_err(Failure::general)?),
            false => output::write(self.text().as_bytes()),
        }
    }

    fn text(&self) -> String {
        let mut lines = Vec::new();
        for finding in &self.findings {
            add_finding(&mut lines, finding);
            lines.push(String::new());
        }
        lines.extend(self.timing.iter().map(|times| times.text.clone()));
        lines.extend(
            self.restorable_until.iter().map(|time| format!("The archive can restore up to {time}.")),
        );
        lines.push(self.summary());
        for reason in &self.not_checked {
            lines.extend(wrapped(&format!("Not checked: {}", text::printable(reason)), 0));
        }
        lines.join("\n") + "\n"
    }

    /// One line with the number of findings, the leader and the number of members.
    fn summary(&self) -> String {
        let of =
            |severity| self.findings.iter().filter(|finding| finding.severity == severity).count() as u64;
        let state = match (of(Severity::Fault), of(Severity::Warning)) {
            (0, 0) => "The cluster is healthy".to_owned(),
            (faults, 0) => text::count(faults, "fault", "faults"),
            (0, warnings) => text::count(warnings, "warning", "warnings"),
            (faults, warnings) => {
                format!(
                    "{}, {}",
                    text::count(faults, "fault", "faults"),
                    text::count(warnings, "warning", "warnings")
                )
            }
        };
        let members = self.members.len() as u64;
        let answering = self.members.iter().filter(|member| member.answers).count() as u64;
        let answer = match answering == members {
            _ if !self.members_listed => format!("{answering} of {members} endpoints answer"),
            true => format!(
                "{} {}",
                text::count(members, "member", "members"),
                if members == 1 { "answers" } else { "answer" }
            ),
            false => format!("{answering} of {members} members answer"),
        };
        let leader = match self.members.iter().find(|member| member.is_leader) {
            Some(leader) if self.members_listed => format!(", {} leads", text::printable(&leader.name)),
            _ => String::new(),
        };
        let compared = self.members.iter().filter(|member| member.hash.is_some()).count();
        let is_equal = compared > 1 && self.findings.iter().all(|finding| finding.check != "data");
        let data = if is_equal { format!(", {compared} members have the same data") } else { String::new() };
        format!("{state}: {answer}{leader}{data}")
    }
}

/// Adds the flags to a command of `etcdctl`. A command for one endpoint keeps that endpoint.
fn with_flags(command: &str, flags: &[(&str, String)]) -> String {
    let has_endpoint = command.starts_with("ETCDCTL_ENDPOINTS=");
    if !command.starts_with("ETCDCTL_") && !command.starts_with("etcdctl ") {
        return command.to_owned();
    }
    let flags =
        flags.iter().filter(|(name, _)| !has_endpoint || !["endpoints", "discovery-srv"].contains(name));
    let flags: String =
        flags.map(|(name, value)| format!(" --{name}={}", gotext::shell_word(value))).collect();
    let (head, words) = command.split_at(command.find(" -- ").unwrap_or(command.len()));
    format!("{head}{flags}{words}")
}

fn add_finding(lines: &mut Vec<String>, finding: &Finding) {
    let word = match finding.severity {
        Severity::Fault => "FAULT",
        Severity::Warning => "WARNING",
        Severity::Note => "NOTE",
    };
    let mut fact = wrapped(&finding.fact, INDENT);
    fact[0].replace_range(..INDENT, &format!("{word:<INDENT$}"));
    lines.extend(fact);
    lines.extend(wrapped(&finding.advice, INDENT));
    lines.extend(finding.commands.iter().map(|command| format!("{:INDENT$}  $ {command}", "")));
    if !finding.guide.is_empty() {
        lines.push(format!("{:INDENT$}All steps: {}", "", finding.guide));
    }
}

/// Breaks a text between words. No line is empty.
fn wrapped(text: &str, indent: usize) -> Vec<String> {
    let mut lines = vec![" ".repeat(indent)];
    for word in text.split(' ') {
        let last = lines.last_mut().expect("never empty");
        if last.chars().count() > indent && last.chars().count() + word.chars().count() >= WIDTH {
            lines.push(" ".repeat(indent) + word);
        } else {
            *last += if last.chars().count() > indent { " " } else { "" };
            *last += word;
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use diagnosis::{Cluster, Fact};
    use proto::etcdserverpb as pb;

    use super::*;

    #[test]
    fn commands_get_the_flags_of_the_doctor() {
        let flags = [("endpoints", "a:1,b:1".to_owned()), ("cacert", "my ca.crt".to_owned())];
        for (command, expected) in [
            ("etcdctl alarm disarm", "etcdctl alarm disarm --endpoints=a:1,b:1 --cacert='my ca.crt'"),
            ("etcdctl member add -- -x", "etcdctl member add --endpoints=a:1,b:1 --cacert='my ca.crt' -- -x"),
            (
                "ETCDCTL_ENDPOINTS=b:1 etcdctl defrag",
                "ETCDCTL_ENDPOINTS=b:1 etcdctl defrag --cacert='my ca.crt'",
            ),
            ("df -h", "df -h"),
        ] {
            assert_eq!(with_flags(command, &flags), expected);
        }
    }

    #[test]
    fn the_text_has_fact_advice_commands_and_guide() {
        let listed = |id, name: &str| pb::Member {
            id,
            name: name.into(),
            client_ur_ls: vec!["http://h:1".into()],
            ..Default::default()
        };
        let status = pb::StatusResponse { leader: 1, ..Default::default() };
        let member = |(id, name)| Member {
            serving: Fact::known(Ok(()), 0.0),
            ..Member::new(&listed(id, name), Fact::known(status.clone(), 0.0))
        };
        let mut members = Vec::from([(1, "a"), (2, "b"), (3, "c")].map(member));
        members[1].lose_status(State::NotRunning, "connection refused");
        let not_checked = vec!["the clock of a".to_owned()];
        let report =
            Report::new(Survey { cluster: Cluster { members, ..Cluster::default() }, not_checked }, &[]);
        assert_eq!(report.worst(), Some(Severity::Fault));
        assert_eq!(
            report.text(),
            "\
FAULT    b does not answer at http://h:1: connection refused
         Start it on its host, and read its log if it ends again. If its disk or its host is lost,
         replace it.
           $ systemctl start --no-block etcd
           $ journalctl -u etcd -n 50 --no-pager
         All steps: /usr/share/quorate/server/docs/runbooks.md#replace-a-dead-member

1 fault: 2 of 3 members answer, a leads
Not checked: the clock of a
"
        );
    }
}
