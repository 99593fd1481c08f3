//! A member without ports, for tests.

use std::sync::{Arc, Barrier, mpsc};
use std::time::Duration;

use proto::authpb;
use proto::command::auth_change::Change;
use proto::command::{AuthChange, command::Op};
use proto::etcdserverpb as pb;
pub use raft::test_raft::{CLUSTER, MEMBER};
use raft::{ApplySink, Opened, Timeouts, test_raft};
use state::auth::TokenChange;
use state::{Block, LeaseChange, LogId};
use tempfile::TempDir;
use watch::Hub;

use crate::auth::Auth;
use crate::lessor::Lessor;
use crate::{Credentials, Encoded, Node, Prefixes, Settings, Sink};

/// A member without peers. Its background tasks run only if the test starts them.
pub struct TestMember {
    /// The member.
    pub node: Node,
    holds: mpsc::Sender<Arc<Barrier>>,
    _dir: TempDir,
}

impl TestMember {
    /// The only member of its cluster. It leads, and has applied its whole log.
    pub async fn leading(change: impl FnOnce(&mut Settings)) -> Self {
        let member = Self::start(&[MEMBER], change);
        let mut status = member.node.raft().status_watch();
        status.wait_for(|status| status.leader == MEMBER).await.expect("the only member leads");
        member.node.linearizable_view().await.expect("it leads");
        member
    }

    /// The leader, with a learner that never starts. A member without others reads without consensus, this one does not.
    pub async fn with_learner() -> Self {
        let member = Self::leading(|_settings| {}).await;
        member.node.raft().change(raft::Change::Add(Self::learner())).await.expect("it leads");
        member
    }

    /// A learner that never starts.
    pub fn learner() -> state::Node {
        let peer_urls = vec!["http://127.0.0.1:1".to_owned()];
        state::Node { id: MEMBER + 1, name: "learner".into(), peer_urls, learner: true }
    }

    /// One of three members. The others never start, so there is no leader.
    pub fn without_leader() -> Self {
        Self::start(&[MEMBER, MEMBER + 1, MEMBER + 2], |_settings| {})
    }

    fn start(members: &[u64], change: impl FnOnce(&mut Settings)) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let (state, reader) =
            state::State::open(state::Options::new(dir.path().join("state"))).expect("a state");
        let lessor = Lessor::new(reader.leases());
        let views = reader.clone();
        let hub = Hub::start(Arc::new(move || views.view()), watch::Options::default()).expect("threads");
        let (holds, asked) = mpsc::channel();
        let auth = Auth::default();
        let mut settings = Settings {
            cluster_id: CLUSTER,
            member_id: MEMBER,
            request_bytes_max: 1_572_864,
            txn_ops_max: 128,
            timeouts: Timeouts::default(),
            quota_bytes: -1,
            prefixes: Prefixes::default(),
            request_memory: usize::MAX,
            long_write_rate: 0,
            compresses_writes: false,
            lease_checkpoint: false,
            slow_request: Duration::ZERO,
            strict_reconfig: true,
            learners_max: 1,
            serves_as_learner: false,
        };
        change(&mut settings);
        let prefixes = settings.prefixes.clone();
        let sink = Sink::new(hub.clone(), lessor.clone(), auth.clone(), reader.clone(), prefixes);
        let sink = HeldSink { sink, asked };
        let raft = test_raft::start(
            dir.path(),
            members,
            Opened { state, reader: reader.clone(), stands_in: None },
            sink,
        );
        Self { node: Node::new(raft, reader, hub, lessor, auth, settings), holds, _dir: dir }
    }

    /// Enables authentication. Returns the member for a client with a certificate of the user `root`.
    pub async fn enable_auth(&self) -> Node {
        let root = || "root".to_owned();
        for change in [
            Change::UserAdd(authpb::User { name: "root".into(), ..Default::default() }),
            Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
            Change::Enable(pb::AuthEnableRequest {}),
        ] {
            let command = Encoded::new(Op::Auth(AuthChange { change: Some(change) }));
            self.node.propose(command).await.expect("changed");
        }
        let common_name = Some("root".into());
        self.node.for_client(Credentials { common_name, ..Default::default() })
    }

    /// Stops the apply thread in the middle of the next entries: after readers see them, and before the watchers, the
    /// lessor and the proposers are notified.
    pub fn hold_apply(&self) -> Hold {
        let barrier = Arc::new(Barrier::new(2));
        self.holds.send(Arc::clone(&barrier)).expect("the apply thread runs");
        Hold(barrier)
    }

    /// Stops the member.
    pub async fn end(self) {
        self.node.hub().end();
        self.node.raft().clone().shutdown().await;
    }
}

/// A point at which the apply thread stops.
pub struct Hold(Arc<Barrier>);

impl Hold {
    /// Blocks until the apply thread has stopped there.
    pub fn reached(&self) {
        self.0.wait();
    }

    /// Lets the apply thread continue. Call [`reached`](Self::reached) first.
    pub fn release(self) {
        self.0.wait();
    }
}

/// A sink that stops the apply thread where a test asks for it.
struct HeldSink {
    sink: Sink,
    asked: mpsc::Receiver<Arc<Barrier>>,
}

impl ApplySink for HeldSink {
    fn applied(&mut self, blocks: Vec<Block>, lease_changes: Vec<LeaseChange>, applied: LogId) {
        if let Ok(barrier) = self.asked.try_recv() {
            barrier.wait();
            barrier.wait();
        }
        self.sink.applied(blocks, lease_changes, applied);
    }

    fn tokens_changed(&mut self, changes: Vec<TokenChange>) {
        self.sink.tokens_changed(changes);
    }

    fn replaced(&mut self, applied: LogId) {
        self.sink.replaced(applied);
    }
}
