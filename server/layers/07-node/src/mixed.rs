//! A member in a mixed cluster: the work that needs the adapter for etcd's protocol.
//!
//! Other code asks whether the cluster [is mixed](raft::Raft::is_mixed), or calls one of these methods.

pub mod adoption;
pub mod comparison;
mod routes;

use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use base::error::Unavailable;
use base::threads;
use bytes::Bytes;
use config::version::Version;
use datadir::mixed::ARCHIVED;
use numbering::{EtcdTerm, LogIndex};
use prost::Message;
use proto::command::Archived;
use proto::command::{Caller, Command, command::Op};
use proto::{etcdserverpb as pb, insight};
use raft::Change;
pub use raft::etcd::Unsupported;
use raft::etcd::{Etcd, Proposal};
use state::{response_limit, txn};
use tokio::time::timeout;

use crate::insight::INSIGHT;
use crate::{Applied, Failure, Node, ask, read_failure};

impl Node {
    /// The adapter, until the adoption is finished.
    fn etcd(&self) -> Option<&Arc<Etcd>> {
        self.raft().adapter().filter(|etcd| !etcd.is_finished())
    }

    /// The adapter, for a caller that has found a feature missing. It still works if the adoption has finished since.
    fn adapter(&self) -> &Arc<Etcd> {
        self.raft().adapter().expect("only etcd's protocol lacks a feature")
    }

    /// Returns when the state has all data of the snapshots that this member has received. `None`: it has them now.
    pub fn import(&self) -> Option<impl Future<Output = ()>> {
        self.etcd().filter(|etcd| etcd.is_importing()).map(|etcd| etcd.imported())
    }

    /// Whether a peer may call in Quorate's protocol. Such a call may prove that the adoption is finished.
    pub(super) async fn takes_own_protocol(&self) -> bool {
        match self.etcd() {
            Some(etcd) => Box::pin(etcd.follow_finished_peer()).await,
            None => true,
        }
    }

    /// The highest index in a simple token whose login this member has applied.
    pub(super) fn newest_token_index(&self) -> LogIndex {
        let applied = self.status().applied;
        // A token of etcd names the entry before its login.
        if self.raft().is_mixed() { applied.saturating_sub(1) } else { applied }
    }

    /// The directory for the progress of the archive, while the log cannot record it.
    pub fn local_progress_dir(&self) -> Option<PathBuf> {
        self.raft().is_mixed().then(|| self.adapter().dir())
    }

    /// The progress of the archive in that directory.
    ///
    /// # Errors
    /// If its file cannot be read.
    pub async fn local_progress(&self) -> anyhow::Result<Option<Archived>> {
        let Some(path) = self.local_progress_dir().map(|dir| dir.join(ARCHIVED)) else { return Ok(None) };
        let damaged = format!("{} is damaged: remove it, and a new branch begins", path.display());
        let (branch, index, complete_until) = match threads::blocking(move || std::fs::read(path)).await? {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => serde_json::from_slice(&text?).context(damaged)?,
        };
        Ok(Some(Archived { branch, index, complete_until }))
    }

    /// The version with which this member takes part in a decision about the cluster's version. `None`: it makes none.
    pub fn version_to_offer(&self, current: Option<Version>) -> Option<Version> {
        match self.etcd() {
            None => Some(Version::own()),
            // etcd's members decide, except for the first version of a new cluster.
            Some(_) if current > Some(Version::FIRST) => None,
            Some(etcd) => Version::parse(&etcd.release()?.to_string()),
        }
    }

    /// Whether a member keeps its deleted data until it is defragmented.
    pub fn needs_defrag(&self, member: u64) -> bool {
        self.etcd().is_some_and(|etcd| etcd.runs_etcd(member) == Some(true))
    }

    /// Whether etcd's corruption checks include a member. Those that run etcd have a comparison of their own, which spares them.
    pub async fn shares_corruption_checks(&self, member: u64) -> bool {
        match self.etcd() {
            Some(etcd) => etcd.runs_quorate(member).await,
            None => true,
        }
    }

    /// The progress of the move, for the doctor.
    pub(super) fn following(&self) -> Option<insight::Following> {
        let (release, is_sealed) = self.etcd().map(|etcd| (etcd.release(), etcd.is_sealed()))?;
        let outdated = release.and_then(|release| release.check_voting(self.auth_enabled()).err());
        Some(insight::Following {
            release: release.map(|release| release.to_string()).unwrap_or_default(),
            outdated: outdated.map(|error| error.to_string()).unwrap_or_default(),
            is_sealed,
            ..INSIGHT.following.lock().clone()
        })
    }

    /// Proposes a login to etcd's log.
    ///
    /// # Errors
    /// Those of [`Node::propose`].
    pub async fn submit_converted_login(&self, name: String, secret: String) -> Result<Applied, Failure> {
        self.propose_to_etcd(Proposal::of_login(name, secret)).await
    }

    /// Proposes a change of the members to a mixed cluster.
    pub(super) async fn submit_converted_change(&self, change: Change) -> Result<(), Failure> {
        self.propose_to_etcd(Proposal::of_change(change, &self.reader().members())?).await.map(drop)
    }

    async fn propose_to_etcd(&self, proposal: Proposal) -> Result<Applied, Failure> {
        self.applied(ask(self.raft(), || self.adapter().propose(proposal.clone(), None))).await
    }

    /// Proposes a command to etcd's log. With a `term`, the command is valid only while this member
    /// leads in it.
    pub(super) async fn submit_converted(
        &self,
        command: Bytes,
        term: Option<EtcdTerm>,
    ) -> Result<Applied, Failure> {
        let etcd = self.adapter();
        let mut command = Command::decode(command).expect("this member has encoded or checked it");
        let users = self.reader().users();
        // etcd's members act as root.
        if let Some(caller) = command.caller.as_mut().filter(|caller| caller.member) {
            *caller = Caller { name: "root".to_owned(), revision: users.revision(), member: false };
        }
        if let Some(Op::Txn(request)) = &command.op
            && etcd.release().is_none_or(|release| release.minor < 7)
        {
            self.check_revisions(request).await?;
        }
        let proposal = Proposal::of_command(command)?;
        match term {
            Some(_) => self.applied(etcd.propose(proposal, term)).await,
            None => self.propose_to_etcd(proposal).await,
        }
    }

    /// Before 3.7, etcd executes the writes of a transaction even if one of its ranges names a missing revision.
    async fn check_revisions(&self, request: &pb::TxnRequest) -> Result<(), Failure> {
        if txn::ranges(&request.success).chain(txn::ranges(&request.failure)).any(|range| range.revision != 0)
        {
            let view = self.linearizable_view().await?;
            let request = request.clone();
            self.connection()
                .blocking(move || response_limit::len_after(&view, &request))
                .await
                .map_err(read_failure)??;
        }
        Ok(())
    }

    /// Asks the leader of a mixed cluster to promote a learner: only it knows the progress.
    pub(super) async fn forward_promotion(&self, id: u64) -> Result<(), Failure> {
        let promoted = timeout(
            self.settings().request_timeout(),
            self.adapter().promote(id, self.credentials.token.clone()),
        );
        let promoted = promoted.await.map_err(|_elapsed| Unavailable::TimedOut)?;
        promoted.map_err(|status| Failure::Relayed { code: status.code(), text: status.message().to_owned() })
    }
}
