//! The state of the member for the HTTP endpoints. Until the node exists, health checks fail: the server is starting.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use base::shutdown::fatal;
use config::version::Version;
use datadir::Cause;
use net::http::{Checked, Health};
use node::Node;
use node::insight::INSIGHT;
use observe::metrics::METRICS;
use proto::etcdserverpb as pb;
use tokio::time::timeout;

/// The error of a read until the node exists.
const STARTING: &str = "etcdserver: server is starting";
/// The error of a member that cannot serve writes, or whose followers cannot.
const NOT_LINKED: &str = "the leader and its followers cannot call each other: check their peer URLs";

/// Answers the HTTP endpoints from the node, once it is set.
#[derive(Default)]
pub struct MemberHealth {
    node: OnceLock<Node>,
    is_serving: AtomicBool,
}

impl MemberHealth {
    /// Sets the node, once it exists.
    pub fn set(&self, node: Node) {
        self.node.get_or_init(|| node);
    }

    /// Lets the member be ready. Its client ports are about to open.
    pub fn set_serving(&self) {
        self.is_serving.store(true, Ordering::Relaxed);
    }
}

impl Health for MemberHealth {
    fn leader(&self) -> u64 {
        self.node.get().map_or(0, |node| node.status().leader)
    }

    fn alarms(&self) -> Vec<pb::AlarmMember> {
        self.node.get().map(|node| node.reader().alarms()).unwrap_or_default()
    }

    fn serializable_read(&self) -> Checked<'_> {
        Box::pin(async {
            let node = self.node.get().ok_or(STARTING)?;
            // This only takes a view and reads no data. So `/livez` does not wait for the disk.
            node.serializable_view();
            Ok(())
        })
    }

    fn linearizable_read(&self) -> Checked<'_> {
        Box::pin(async {
            let node = self.node.get().ok_or(STARTING)?;
            if node.status().is_fenced {
                return Err("this member is fenced: it cannot trust its data".to_owned());
            }
            if node.raft().disk_hangs() {
                return Err("the disk of the raft log hangs".to_owned());
            }
            let text = |failure| tonic::Status::from(failure).message().to_owned();
            let linked = timeout(node.settings().request_timeout(), node.raft().until_linked());
            let read = async { node.linearizable_view().await.map_err(text) };
            tokio::try_join!(biased; read, async { linked.await.map_err(|_| NOT_LINKED.to_owned()) })?;
            // The only member of a cluster answers reads even if it cannot apply writes.
            node.applied_all().await.map_err(text)?;
            self.is_serving.load(Ordering::Relaxed).then_some(()).ok_or_else(|| STARTING.to_owned())
        })
    }

    fn damage(&self) -> Option<String> {
        // A fenced member fails the read, with its own text.
        let serving = self.node.get().filter(|node| !node.status().is_fenced)?;
        let finding = serving.raft().fence().finding()?;
        // Everybody may ask, and the reason for other data names a key.
        let differs = "its data differs from that of the other members: run `etcdctl doctor`";
        Some(if finding.cause == Cause::Outvoted { differs.to_owned() } else { finding.reason })
    }

    fn needs_login(&self) -> bool {
        self.node.get().is_none_or(Node::auth_enabled)
    }

    fn is_learner(&self) -> bool {
        self.node.get().is_some_and(|node| node.status().is_learner && !node.settings().serves_as_learner)
    }

    fn cluster_version(&self) -> Option<String> {
        self.node.get()?.reader().cluster_version()
    }

    fn storage_version(&self) -> Option<String> {
        self.node.get()?.storage_version()
    }

    fn raft_status(&self) -> serde_json::Value {
        self.node.get().map_or(serde_json::Value::Null, |node| node.raft().debug_status())
    }

    fn before_scrape(&self) {
        let Some(node) = self.node.get() else { return };
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let status = node.status();
        let server = &METRICS.server;
        server.has_leader.set(i64::from(status.leader != 0));
        server.is_leader.set(i64::from(node.is_leader()));
        server.is_learner.set(i64::from(status.is_learner));
        server.proposals_committed.set(signed(status.committed.get()));
        server.proposals_applied.set(signed(status.applied.get()));

        let storage = &METRICS.storage;
        let sizes = node.quota().sizes();
        storage.db_total_bytes.set(sizes.total);
        storage.db_total_bytes_before_3_5.set(sizes.total);
        storage.db_in_use_bytes.set(sizes.in_use);
        server.auth_revision.set(signed(node.reader().users().revision()));
        let view = node.serializable_view();
        storage.current_revision.set(view.revision());
        storage.compact_revision.set(view.compacted());
        storage.keys.set(signed(view.keys()));
        let watchers = node.hub().counts();
        storage.watch_streams.set(signed(watchers.streams as u64));
        storage.watchers.set(signed(watchers.watchers as u64));
        storage.slow_watchers.set(signed(watchers.slow as u64));

        let member = format!("{:x}", node.member_id());
        let known = &METRICS.network.known_peers;
        known.reset();
        for peer in node.reader().members() {
            known.with_label_values(&[member.as_str(), &format!("{:x}", peer.id)]).set(1);
        }
        server.cluster_version.reset();
        if let Some(version) = node.reader().cluster_version().as_deref().and_then(Version::parse) {
            server.cluster_version.with_label_values(&[version.short().as_str()]).set(1);
        }
        server.alarms.reset();
        for alarm in node.reader().alarms() {
            let of_member = format!("{:x}", alarm.member_id);
            server.alarms.with_label_values(&[of_member.as_str(), alarm.alarm().as_str_name()]).set(1);
        }
        update_own(node);
    }
}

/// Updates the gauges that etcd does not have.
fn update_own(node: &Node) {
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    let own = &METRICS.own;
    let status = node.status();
    let cause = node.raft().fence().finding().map(|finding| finding.cause);
    own.data_differs
        .set(i64::from(cause == Some(Cause::Outvoted) || node.raft().divergence().borrow().is_some()));
    own.data_damaged.set(i64::from(cause.is_some_and(Cause::is_damage)));
    own.snapshot_sent.set(signed(INSIGHT.snapshot_sent()));
    client::examination::update_certificates();
    own.fenced.set(i64::from(status.is_fenced));
    let repairs = node.raft().repairs().and_then(|repairs| Some(repairs.done().last()?.number));
    own.repairs.inc_by(repairs.unwrap_or(0).saturating_sub(own.repairs.get()));
    own.disk_full.set(i64::from(node.quota().is_disk_full()));
    own.log_disk_hangs.set(i64::from(node.raft().disk_hangs()));
    own.missing_entries.reset();
    for contact in node.raft().contacts().into_iter().filter(|_| node.is_leader()) {
        let missing = node.raft().log_end().1.since(contact.matched.unwrap_or_default());
        own.missing_entries.with_label_values(&[&format!("{:x}", contact.id)]).set(signed(missing));
    }
    let activity = node.reader().activity().unwrap_or_else(|fault| fatal(&fault));
    own.memtable_bytes.set(signed(activity.memtable_bytes));
    own.flushes.set(signed(activity.flushes));
    own.compactions.set(signed(activity.compactions));
    own.compaction_pending_bytes.set(signed(activity.compaction_pending_bytes));
    own.delays_writes.set(i64::from(activity.delays_writes));
}
