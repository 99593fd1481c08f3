//! openraft can change its voters by etcd's rule: an ordinary entry changes them once it is applied, and openraft then
//! restarts in the process, on the open log. `docs/decisions/0029-following-etcd.md` relies on this.

use std::collections::BTreeMap;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use tokio::time::timeout;

use super::*;

/// A command that begins with these bytes has a membership after them.
pub(super) const MEMBERS: &[u8] = b"members:";

/// The members that can be reached.
#[derive(Clone, Default)]
struct Net(Arc<Mutex<BTreeMap<u64, Inner>>>);

struct Wire(Net, u64);

impl RaftNetworkFactory<TypeConfig> for Net {
    type Network = Wire;

    async fn new_client(&mut self, target: u64, _: &types::OpenraftNode) -> Wire {
        Wire(self.clone(), target)
    }
}

fn down() -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&io::Error::other("down")))
}

impl Wire {
    fn target(&self) -> Option<Inner> {
        self.0.0.lock().get(&self.1).cloned()
    }
}

impl RaftNetworkV2<TypeConfig> for Wire {
    type SnapshotData = StateFiles;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.target().ok_or_else(down)?.append_entries(request).await.map_err(|_| down())
    }

    async fn vote(
        &mut self,
        mut request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A restarted leader campaigns as after a transfer.
        request.leadership_transfer = true;
        self.target().ok_or_else(down)?.vote(request).await.map_err(|_| down())
    }

    async fn full_snapshot(
        &mut self,
        _: types::Vote,
        _: Snapshot<types::Term, u64, types::OpenraftNode, StateFiles>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        unreachable!("no log is purged")
    }
}

fn membership(voters: &[u64]) -> Bytes {
    let nodes: BTreeMap<u64, types::OpenraftNode> =
        voters.iter().map(|id| (*id, Default::default())).collect();
    codec::encode_membership(&types::Membership::new(vec![nodes.keys().copied().collect()], nodes).unwrap())
}

async fn restart(net: &Net, id: u64, (_, log, suited): &(TempDir, LogStore, Suited)) -> Inner {
    let old = net.0.lock().remove(&id);
    if let Some(old) = old {
        old.shutdown().await.unwrap();
    }
    let config = openraft::Config {
        enable_elect: false,
        enable_leader_restore: Some(false),
        election_timeout_min: 60_000,
        election_timeout_max: 60_001,
        ..Default::default()
    };
    let core =
        Inner::new(id, Arc::new(config), net.clone(), log.clone(), suited.machine.clone()).await.unwrap();
    net.0.lock().insert(id, core.clone());
    core
}

/// The number of commands in the state after this one. `None`: it is not committed in time.
async fn write(core: &Inner, bytes: Bytes, limit: Duration) -> Option<i64> {
    let (answer, written) = oneshot::channel();
    core.wait(Some(PATIENCE)).state(openraft::ServerState::Leader, "leads").await.unwrap();
    let command = types::Command { origin: None, bytes };
    core.client_write_ff(command, Some(types::ResultSender::Channel(answer))).await.unwrap();
    Some(timeout(limit, written).await.ok()?.unwrap().unwrap().data.revision)
}

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn voters_change_by_a_restart_and_no_write_is_lost() {
    let (net, mut stores) = (Net::default(), BTreeMap::new());
    for id in 1..=3 {
        stores.insert(id, Builder.build().await.unwrap());
        restart(&net, id, &stores[&id]).await;
    }
    let mut leader = restart(&net, 1, &stores[&1]).await;
    leader.initialize(BTreeMap::from([(1, types::OpenraftNode::default())])).await.unwrap();
    for (writes, voters) in (1..).zip([&[1, 2][..], &[1, 2, 3], &[1, 3]]) {
        write(&leader, [MEMBERS, &membership(voters)].concat().into(), PATIENCE).await.unwrap();
        assert!(leader.voter_ids().ne(voters.iter().copied()), "openraft does not know the entry");
        for id in (1..=3).rev() {
            leader = restart(&net, id, &stores[&id]).await;
        }
        leader.trigger().elect(false).await.unwrap();
        // A leader takes writes once a quorum has answered it.
        let has_quorum = |metrics: &openraft::RaftMetrics<TypeConfig>| metrics.last_quorum_acked.is_some();
        leader.wait(Some(PATIENCE)).metrics(has_quorum, "has a quorum").await.unwrap();
        assert_eq!(write(&leader, "write".into(), PATIENCE).await, Some(writes));
        assert!(leader.voter_ids().eq(voters.iter().copied()));
    }
    net.0.lock().remove(&3);
    assert_eq!(
        write(&leader, "write".into(), Duration::from_millis(300)).await,
        None,
        "member 2 has no vote"
    );
}
