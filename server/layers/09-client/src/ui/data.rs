//! The data of the page, as JSON: all members, their last ten minutes, the largest prefixes, and the findings. An unknown figure
//! is `null`.

use std::time::Duration;

use base::clock::unix_time;
use bytes::Bytes;
use diagnosis::text::{key, printable};
use diagnosis::{Cluster, Fact, Finding, INTERVAL_SECONDS, Member, Program, State, diagnose};
use node::Node;
use node::insight::{INSIGHT, Latest, Split, nanos};
use observe::hidden;
use proto::insight::branch::Kind;
use proto::insight::{Branch, Health, Sizes};
use serde::Serialize;

use super::events::{Event, Events, with_repairs};
use super::plots::Plots;
use crate::examination::Examiner;
use crate::serve::knows_users;

/// The data of a member that can show nothing yet.
pub const STARTING: &str = r#"{"starting":true}"#;
/// How long a request waits for a new examination. It then gets the last one, with its age. So the page can tell a member that
/// hangs from one that waits for its peers.
const PATIENCE: Duration = Duration::from_millis(3500);

/// Collects the data.
#[derive(Default)]
pub struct Collector {
    /// The events since the member's start.
    pub events: Events,
    sizes: Latest<Sizes>,
}

#[derive(Serialize)]
struct Data {
    cluster: String,
    /// The name of the member that answers.
    by: String,
    /// The end of the examination, in seconds since 1970.
    unix_seconds: i64,
    /// The seconds since then.
    age: i64,
    /// `None`: this member has no leader, so its data may be old.
    revision: Option<i64>,
    keys: Option<u64>,
    findings: Vec<Finding>,
    members: Vec<Row>,
    /// The newest first.
    events: Vec<Event>,
    /// The tree of sizes. `None`: its names are hidden. Empty: the member still measures.
    prefixes: Option<Vec<Prefix>>,
    /// The seconds since that measurement.
    prefixes_age: Option<u64>,
    /// The newest second that the archive can restore, since 1970.
    restorable_until: Option<u64>,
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
    version: Option<String>,
    /// The version of etcd with the same interface.
    etcd_version: Option<String>,
    lag: Option<u64>,
    used: Option<i64>,
    quota: Option<i64>,
    disk_free: Option<u64>,
    certificates: Option<Vec<End>>,
    plots: Plots,
}

/// The end of a certificate.
#[derive(Serialize)]
struct End {
    used_for: String,
    unix_seconds: i64,
}

/// A row of the tree of sizes.
#[derive(Serialize)]
struct Prefix {
    prefix: String,
    level: u32,
    /// True for the keys of `prefix` that its other parts lack.
    is_rest: bool,
    keys: u64,
    /// All bytes, with those of the history.
    bytes: u64,
    history_bytes: u64,
}

impl Collector {
    /// The data as JSON. It contains names of keys and the URL of the archive only if `shows_keys` is true.
    pub async fn json(&self, examiner: &Examiner, shows_keys: bool) -> Bytes {
        let node = examiner.node();
        let split = Split::new(b"/", 1).expect("a valid depth");
        let sizes = async { if shows_keys { node.sizes(&self.sizes, split).await } else { None } };
        let (cluster, sizes) = tokio::join!(examiner.latest(PATIENCE), sizes);
        let Some(cluster) = cluster.filter(|cluster| may_show(node, cluster)) else { return STARTING.into() };
        let mut cluster = Cluster::clone(&cluster);
        for member in cluster.members.iter_mut().filter(|_| !shows_keys) {
            if let Fact::Known { value: health, .. } = &mut member.health {
                hide_names(health);
            }
        }
        let view = Some(node.serializable_view()).filter(|_| node.status().leader != 0);
        let own = cluster.members.iter().find(|member| member.id == node.member_id());
        let tree = sizes.iter().flat_map(|sizes| &sizes.tree);
        let data = Data {
            cluster: format!("{:x}", node.cluster_id()),
            by: own.map_or_else(|| "this member".to_owned(), Member::label),
            unix_seconds: cluster.unix_seconds,
            age: unix_time().as_secs().cast_signed() - cluster.unix_seconds,
            revision: view.as_ref().map(state::View::revision),
            keys: view.as_ref().map(state::View::keys),
            findings: diagnose(&cluster),
            members: cluster.members.iter().map(|member| row(member, &cluster)).collect(),
            events: with_repairs(self.events.list(), &cluster.members),
            prefixes: shows_keys.then(|| tree.map(prefix).collect()),
            prefixes_age: sizes
                .as_ref()
                .map(|sizes| nanos(INSIGHT.running()).saturating_sub(sizes.at_nanos) / 1_000_000_000),
            restorable_until: cluster.restorable_until(),
        };
        serde_json::to_vec(&data).expect("the keys are strings").into()
    }
}

/// A new member of a cluster with users has asked for no login, because it does not know these users yet.
fn may_show(node: &Node, cluster: &Cluster) -> bool {
    knows_users(node) || !cluster.members.iter().any(Member::has_history)
}

/// Hides the texts that can name a key, a client or the archive. The findings stay, without these details.
fn hide_names(health: &mut Health) {
    let mut texts = vec![&mut health.damage, &mut health.repair_obstacle];
    texts.extend(health.repairs.iter_mut().map(|repair| &mut repair.reason));
    texts.extend(health.following.as_mut().map(|following| &mut following.difference));
    texts.extend(health.client_certificates.iter_mut().flat_map(|it| [&mut it.r#use, &mut it.address]));
    if let Some(archive) = &mut health.archive {
        texts.extend([&mut archive.url, &mut archive.error]);
        texts.extend(archive.overdue.iter_mut().map(|duty| &mut duty.error));
    }
    for text in texts.into_iter().filter(|text| !text.is_empty()) {
        *text = hidden::name(text.as_bytes());
    }
}

fn row(member: &Member, cluster: &Cluster) -> Row {
    // The peer port of etcd tells only its version.
    let status = member.status.value().filter(|status| status.header.is_some());
    let end = |certificate: &diagnosis::Certificate| End {
        used_for: certificate.used_for.clone(),
        unix_seconds: certificate.end,
    };
    let plots_end = cluster.unix_seconds.unsigned_abs() / INTERVAL_SECONDS * INTERVAL_SECONDS;
    Row {
        id: format!("{:x}", member.id),
        name: member.label(),
        role: match member.state() {
            State::Corrupt => "fenced",
            _ if !member.answers() => "silent",
            State::Waiting => "starting",
            State::NoLeader => "no leader",
            _ if cluster.leader().is_some_and(|leader| leader.id == member.id) => "leader",
            _ if member.leads() => "former leader",
            _ if member.is_learner => "learner",
            _ => "follower",
        },
        error: member.status.reason().map(printable),
        version: match member.program.value() {
            Some(Program::Quorate(version)) => Some(printable(version)),
            Some(Program::Etcd) | None => None,
        },
        etcd_version: member.status.value().map(|status| printable(&status.version)),
        lag: member.lag.value().copied(),
        used: status.map(|status| status.db_size_in_use),
        quota: status.map(|status| status.db_size_quota),
        disk_free: member.space().map(|space| space.free),
        certificates: member.certificates.value().map(|certificates| certificates.iter().map(end).collect()),
        plots: Plots::of(member, &cluster.members, plots_end),
    }
}

fn prefix(branch: &Branch) -> Prefix {
    Prefix {
        prefix: key(&branch.name),
        level: branch.level,
        is_rest: branch.kind() == Kind::Rest,
        keys: branch.keys,
        bytes: branch.current_bytes + branch.history_bytes,
        history_bytes: branch.history_bytes,
    }
}
