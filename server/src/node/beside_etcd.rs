//! The requests of a member that follows etcd, where they differ from those of other members.

use bytes::Bytes;
use prost::Message;
use proto::command::{Command, command::Op};
use proto::etcdserverpb as pb;
use state::{answer, txn};
use tokio::time::timeout;

use super::{Applied, Failure, Node, ask, read_failure};
use crate::base::error::Unavailable;
use crate::raft::etcd::{Etcd, Proposal, Unsupported};

impl Node {
    /// Proposes an entry to etcd's leader, and waits until this member has applied it.
    ///
    /// # Errors
    /// Those of [`Node::propose`].
    pub async fn propose_to_etcd(&self, etcd: &Etcd, proposal: Proposal) -> Result<Applied, Failure> {
        self.applied(ask(self.raft(), || etcd.propose(proposal.clone()))).await
    }

    /// The next step, if this member follows etcd and was promoted.
    pub fn promotion_problem(&self) -> Option<String> {
        self.raft().etcd()?;
        let id = self.member_id();
        self.reader().members().iter().any(|member| member.id == id && !member.is_learner).then(|| {
            format!("this member was promoted, but Quorate cannot vote beside etcd yet: run `etcdctl member remove {id:x}` before you stop any member")
        })
    }

    pub(super) async fn submit_to_etcd(&self, etcd: &Etcd, command: Bytes) -> Result<Applied, Failure> {
        let command = Command::decode(command).expect("this member has encoded or checked it");
        if let Some(Op::Txn(request)) = &command.op
            && etcd.release().is_none_or(|release| release.minor < 7)
        {
            self.check_revisions(request).await?;
        }
        self.propose_to_etcd(etcd, Proposal::of_command(command)?).await
    }

    /// Before 3.7, etcd executes the writes of a transaction even if one of its ranges names a missing revision.
    async fn check_revisions(&self, request: &pb::TxnRequest) -> Result<(), Failure> {
        if txn::ranges(&request.success).chain(txn::ranges(&request.failure)).any(|range| range.revision != 0)
        {
            let (view, request) = (self.linearizable_view().await?, request.clone());
            self.connection()
                .blocking(move || answer::len_after(&view, &request))
                .await
                .map_err(read_failure)??;
        }
        Ok(())
    }

    pub(super) async fn promote_in_etcd(&self, etcd: &Etcd, id: u64) -> Result<(), Failure> {
        if id == self.member_id() {
            return Err(Unsupported::Vote.into());
        }
        let promoted =
            timeout(self.settings().request_timeout(), etcd.promote(id, self.credentials.token.clone()));
        let promoted = promoted.await.map_err(|_elapsed| Unavailable::TimedOut)?;
        promoted.map_err(|status| Failure::Relayed { code: status.code(), text: status.message().to_owned() })
    }
}
