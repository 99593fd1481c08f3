//! The data of the page, as JSON: all members, their last ten minutes, the largest prefixes, and the findings.
//!
//! All viewers share one answer, for a second. So many requests cost little, and cause no load on the other members.

use std::time::{Duration, Instant};

use base::clock::unix_time;
use base::error::Unavailable;
use bytes::Bytes;
use diagnosis::{Cluster, Finding, Member, diagnose};
use futures::future::join_all;
use node::Node;
use node::insight::history::INTERVAL_SECONDS;
use node::insight::{INSIGHT, Split};
use node::reads::long_read::blocking;
use observe::hidden;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::insight::{Health, Interval};
use proto::peer::Method;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::events::{Event, Events, with_repairs};

/// How long an answer is used again.
const AGE_MAX: Duration = Duration::from_secs(1);
/// How long the sizes by prefix are used again. Their measurement reads some keys.
const SIZES_AGE_MAX: Duration = Duration::from_secs(30);
/// The timeout of a question to another member.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The number of intervals in a plot.
const INTERVALS: u64 = 120;
/// The number of prefixes.
const PREFIXES_MAX: usize = 12;
/// The parts of a prefix: `/registry/pods/` has two.
const PREFIX_DEPTH: usize = 2;

/// Collects the data.
#[derive(Default)]
pub struct Collector {
    /// The events since the member's start.
    pub events: Events,
    last: Mutex<Last>,
}

#[derive(Default)]
struct Last {
    /// With and without the names of keys.
    answers: [Option<(Instant, Bytes)>; 2],
    sizes: Option<(Instant, Vec<Prefix>)>,
}

#[derive(Serialize)]
struct Data {
    cluster: String,
    /// The name of the member that answers.
    by: String,
    revision: i64,
    findings: Vec<Finding>,
    members: Vec<Row>,
    /// The newest first.
    events: Vec<Event>,
    /// The end of the last interval in all plots, in seconds since 1970.
    plots_end: u64,
    /// `None`: their names are hidden.
    prefixes: Option<Vec<Prefix>>,
    /// The newest second that the archive can restore, since 1970.
    restorable_until: Option<u64>,
    keys: u64,
}

/// A member.
#[derive(Serialize)]
struct Row {
    id: String,
    name: String,
    role: &'static str,
    /// The reason, if it does not answer.
    error: Option<String>,
    /// The version of Quorate.
    version: String,
    /// The version of etcd with the same interface.
    etcd_version: String,
    lag: u64,
    used: i64,
    quota: i64,
    disk_free: Option<u64>,
    certificates: Vec<End>,
    plots: Plots,
}

/// The end of a certificate.
#[derive(Serialize)]
struct End {
    used_for: String,
    unix_seconds: i64,
}

/// One value for each interval, the oldest first. `None`: the member did not run.
#[derive(Default, Serialize)]
struct Plots {
    writes: Vec<Option<f64>>,
    reads: Vec<Option<f64>>,
    write_ms: Vec<Option<f64>>,
    log_sync_ms: Vec<Option<f64>>,
    lag: Vec<Option<f64>>,
}

#[derive(Clone, Serialize)]
struct Prefix {
    prefix: String,
    keys: u64,
    bytes: u64,
}

impl Collector {
    /// The data as JSON. It contains names of keys and the URL of the archive only if `shows_keys` is true.
    pub async fn json(&self, node: &Node, shows_keys: bool) -> Bytes {
        let mut last = self.last.lock().await;
        if let Some((at, answer)) = &last.answers[usize::from(shows_keys)]
            && at.elapsed() < AGE_MAX
        {
            return answer.clone();
        }
        if shows_keys && last.sizes.as_ref().is_none_or(|(at, _)| at.elapsed() > SIZES_AGE_MAX) {
            last.sizes = Some((Instant::now(), prefixes(node).await));
        }
        let prefixes = last.sizes.as_ref().filter(|_| shows_keys).map(|(_, prefixes)| prefixes.clone());
        let data = collect(node, prefixes, self.events.list()).await;
        let answer = Bytes::from(serde_json::to_vec(&data).expect("the keys are strings"));
        last.answers[usize::from(shows_keys)] = Some((Instant::now(), answer.clone()));
        answer
    }
}

/// The largest prefixes.
async fn prefixes(node: &Node) -> Vec<Prefix> {
    let split = Split::new(b"/", PREFIX_DEPTH).expect("a valid depth");
    let view = node.serializable_view();
    let sizes = match blocking(move || INSIGHT.measure(&view, &split)).await {
        Ok(sizes) => sizes.largest.by_bytes,
        Err(fault) => {
            node::read_failure(fault);
            Vec::new()
        }
    };
    let prefix = |size: node::insight::Size| Prefix {
        prefix: text(&size.prefix),
        keys: size.keys,
        bytes: size.bytes_estimate,
    };
    sizes.into_iter().take(PREFIXES_MAX).map(prefix).collect()
}

/// A prefix or a name as one line of text.
pub(super) fn text(prefix: &[u8]) -> String {
    match std::str::from_utf8(prefix) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => prefix.escape_ascii().to_string(),
    }
}

/// Asks all members at the same time. Without `prefixes`, the data has no other names either.
async fn collect(node: &Node, prefixes: Option<Vec<Prefix>>, events: Vec<Event>) -> Data {
    let mut listed = node.reader().members();
    listed.sort_by(|one, other| one.name.cmp(&other.name));
    let shows_names = prefixes.is_some();
    let reports = join_all(listed.iter().map(|member| report(node, member, shows_names))).await;
    let (mut members, health): (Vec<Member>, Vec<Option<Health>>) = reports.into_iter().unzip();
    let recent: Vec<&[Interval]> =
        health.iter().map(|health| health.as_ref().map_or(&[][..], |health| &health.recent[..])).collect();
    let now = unix_time().as_secs();
    let plots_end = now / INTERVAL_SECONDS * INTERVAL_SECONDS;
    let before = applied_before(&recent, now);
    for member in &mut members {
        // A member of etcd does not report its progress on the peer port.
        if let Ok(status) = &member.status
            && status.header.is_some()
        {
            member.lag = before.saturating_sub(status.raft_applied_index);
        }
    }
    let rows = members.iter().zip(&recent).map(|(member, own)| row(member, plots(own, &recent, plots_end)));
    let rows = rows.collect();
    let alarms = node.reader().alarms();
    let events = with_repairs(events, &members);
    let unix_seconds = i64::try_from(now).unwrap_or(i64::MAX);
    let cluster = Cluster { members, alarms, unix_seconds, ..Cluster::default() };
    let view = node.serializable_view();
    Data {
        cluster: format!("{:x}", node.cluster_id()),
        by: listed
            .iter()
            .find(|member| member.id == node.member_id())
            .map_or_else(String::new, |m| m.name.clone()),
        revision: view.revision(),
        findings: diagnose(&cluster),
        members: rows,
        events,
        plots_end,
        prefixes,
        restorable_until: cluster.restorable_until(),
        keys: view.keys(),
    }
}

/// The report of one member. This member is asked directly, the others over the peer connections.
async fn report(node: &Node, listed: &pb::Member, shows_names: bool) -> (Member, Option<Health>) {
    let asked = unix_time().as_secs_f64();
    let (status, health) = if listed.id == node.member_id() {
        let node = node.clone();
        let reports = blocking(move || (node.reported_status(), node.health())).await;
        (Ok(reports.0), Ok(reports.1))
    } else {
        tokio::join!(ask(node, listed.id, Method::Status), ask(node, listed.id, Method::Health))
    };
    let answered = unix_time().as_secs_f64();
    let mut member = Member::new(listed, status);
    member.endpoint = listed.peer_ur_ls.first().cloned().unwrap_or_default();
    member.needs_defrag = node.needs_defrag(listed.id);
    let health: Option<Health> =
        health.ok().map(|health| if shows_names { health } else { without_names(health) });
    if let Some(health) = &health {
        member.add_health(health, asked, answered);
    }
    (member, health)
}

/// Hides the texts that can name a key or the archive. The findings stay, without these details.
fn without_names(mut health: Health) -> Health {
    let mut texts = vec![&mut health.damage, &mut health.repair_obstacle];
    texts.extend(health.repairs.iter_mut().map(|repair| &mut repair.reason));
    texts.extend(health.following.as_mut().map(|following| &mut following.difference));
    if let Some(archive) = &mut health.archive {
        texts.extend([&mut archive.url, &mut archive.error]);
        texts.extend(archive.overdue.iter_mut().map(|duty| &mut duty.error));
    }
    for text in texts.into_iter().filter(|text| !text.is_empty()) {
        *text = hidden::name(text.as_bytes());
    }
    health
}

async fn ask<A: Message + Default>(node: &Node, member: u64, method: Method) -> Result<A, String> {
    match timeout(
        TIMEOUT.max(node.settings().timeouts.election),
        node.raft().call(member, method, Bytes::new()),
    )
    .await
    {
        Ok(Ok(answer)) => A::decode(answer).map_err(|error| error.to_string()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_elapsed) => Err(Unavailable::TimedOut.to_string()),
    }
}

/// The highest log position that any member had applied at the end of an interval, at least a second ago.
fn applied_before(recent: &[&[Interval]], now: u64) -> u64 {
    let all = recent.iter().copied().flatten();
    all.filter(|interval| interval.end_unix_seconds < now).map(|interval| interval.applied).max().unwrap_or(0)
}

fn row(member: &Member, plots: Plots) -> Row {
    let status = member.status.as_ref().ok();
    let certificates = member.certificates.iter();
    Row {
        id: format!("{:x}", member.id),
        name: member.label(),
        role: match status {
            None => "silent",
            Some(status) if status.leader == member.id => "leader",
            Some(_) if member.is_learner => "learner",
            Some(_) => "follower",
        },
        error: member.status.as_ref().err().cloned(),
        version: member.build.clone(),
        etcd_version: status.map(|status| status.version.clone()).unwrap_or_default(),
        lag: member.lag,
        used: status.map_or(0, |status| status.db_size_in_use),
        quota: status.map_or(0, |status| status.db_size_quota),
        disk_free: member.space.map(|space| space.free),
        certificates: certificates
            .map(|certificate| End { used_for: certificate.used_for.clone(), unix_seconds: certificate.end })
            .collect(),
        plots,
    }
}

/// The plots of a member. `all`: the intervals of all members. The one that has applied most of them does not lag.
fn plots(own: &[Interval], all: &[&[Interval]], end: u64) -> Plots {
    let at = |intervals: &[Interval], end: u64| {
        intervals.iter().find(|interval| interval.end_unix_seconds == end).copied()
    };
    let mut plots = Plots::default();
    for age in (0..INTERVALS).rev() {
        let end = end.saturating_sub(age * INTERVAL_SECONDS);
        let interval = at(own, end);
        let first = all.iter().filter_map(|other| Some(at(other, end)?.applied)).max().unwrap_or(0);
        let value = |of: &dyn Fn(&Interval) -> f64| {
            interval.as_ref().map(|interval| (of(interval) * 100.0).round() / 100.0)
        };
        plots.writes.push(value(&|interval| interval.writes as f64 / INTERVAL_SECONDS as f64));
        plots.reads.push(value(&|interval| interval.reads as f64 / INTERVAL_SECONDS as f64));
        plots.write_ms.push(value(&|interval| interval.write_seconds * 1e3));
        plots.log_sync_ms.push(value(&|interval| interval.log_sync_seconds * 1e3));
        plots.lag.push(value(&|interval| first.saturating_sub(interval.applied) as f64));
    }
    plots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plots_show_the_lag_behind_the_first_member() {
        let interval = |end_unix_seconds, applied| Interval {
            end_unix_seconds,
            applied,
            writes: 10,
            ..Interval::default()
        };
        let first = [interval(95, 500), interval(100, 900)];
        let second = [interval(100, 700)];
        let plots = plots(&second, &[&first, &second], 100);
        assert_eq!(plots.lag.len() as u64, INTERVALS);
        assert_eq!(plots.lag[plots.lag.len() - 2..], [None, Some(200.0)]);
        assert_eq!(plots.writes.last(), Some(&Some(2.0)));
        assert_eq!(applied_before(&[&first, &second], 100), 500);
        assert_eq!(applied_before(&[&first, &second], 101), 900);
    }

    #[test]
    fn prefixes_are_one_line_of_text() {
        assert_eq!(text("/größe/".as_bytes()), "/größe/");
        assert_eq!(text(b"/a\n\xff/"), "/a\\n\\xff/");
    }
}
