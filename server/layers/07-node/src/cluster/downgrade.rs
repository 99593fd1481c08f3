//! Prepares a downgrade of the cluster by one minor version.
//!
//! The log contains the target version. Once it is committed, the leader lowers the cluster's version
//! (`process::version`), and the version of the storage follows. Members of the higher version cannot join any more.
//! Any member can check a request, after it has caught up with the leader.
//!
//! The order of the checks is etcd 3.7's: `version.Manager` and `EtcdServer.Downgrade`.

use config::version::Version;
use futures::future::BoxFuture;
use proto::command::Downgrade;
use proto::command::command::Op;
use proto::etcdserverpb::downgrade_request::DowngradeAction as Action;
use tracing::warn;

use crate::{Encoded, Failure, Node};

/// The reason why a downgrade is not prepared or cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DowngradeError {
    /// The target is not a version.
    #[error("wrong downgrade target version format")]
    BadFormat,
    /// The target is not one minor version below the cluster's.
    #[error("invalid downgrade target version")]
    BadTarget,
    /// The cluster has no version yet.
    #[error("cluster version not found during downgrade")]
    NoVersion,
    /// A downgrade is already being prepared.
    #[error("cluster has a downgrade job in progress")]
    InProgress,
    /// There is no downgrade to cancel.
    #[error("no inflight downgrade job")]
    NotInProgress,
    /// The action is neither validate, enable nor cancel.
    #[error("unknown method")]
    UnknownAction,
}

/// Validates, enables or cancels a downgrade. Returns the version of the cluster.
///
/// # Errors
/// When the request is refused, or the cluster does not answer. A failed cancel is only logged, as in etcd.
pub fn downgrade<'a>(
    node: &'a Node,
    action: i32,
    target: &'a str,
) -> BoxFuture<'a, Result<Version, Failure>> {
    Box::pin(async move {
        match Action::try_from(action) {
            Ok(Action::Validate) => {
                let target = Version::parse_target(target).ok_or(DowngradeError::BadFormat)?;
                // The response contains the version from before the check.
                let version = cluster_version(node)?;
                validate(node, target).await?;
                Ok(version)
            }
            Ok(Action::Enable) => {
                enable(node, target).await.inspect_err(|error| warn!(%error, "reject downgrade request"))?;
                cluster_version(node)
            }
            Ok(Action::Cancel) => {
                if let Err(error) = cancel(node).await {
                    warn!(%error, "failed to cancel downgrade");
                }
                cluster_version(node)
            }
            Err(_) => Err(DowngradeError::UnknownAction.into()),
        }
    })
}

async fn enable(node: &Node, target: &str) -> Result<(), Failure> {
    let target = Version::parse_target(target).ok_or(DowngradeError::BadFormat)?;
    validate(node, target).await?;
    set(node, target.to_string()).await
}

/// Cancels the downgrade.
///
/// # Errors
/// When there is no downgrade, or the cluster does not answer.
pub async fn cancel(node: &Node) -> Result<(), Failure> {
    node.linearizable_view().await?;
    if !node.reader().downgrade().enabled {
        return Err(DowngradeError::NotInProgress.into());
    }
    set(node, String::new()).await
}

async fn validate(node: &Node, target: Version) -> Result<(), Failure> {
    node.linearizable_view().await?;
    if Some(target) != cluster_version(node)?.one_below() {
        return Err(DowngradeError::BadTarget.into());
    }
    if node.reader().downgrade().enabled {
        return Err(DowngradeError::InProgress.into());
    }
    Ok(())
}

async fn set(node: &Node, target_version: String) -> Result<(), Failure> {
    let command = Encoded::new(Op::Downgrade(Downgrade { target_version }));
    node.propose(command).await.map(|_applied| ())
}

fn cluster_version(node: &Node) -> Result<Version, Failure> {
    let version = node.reader().cluster_version();
    Ok(version.as_deref().and_then(Version::parse).ok_or(DowngradeError::NoVersion)?)
}
