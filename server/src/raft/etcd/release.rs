//! The releases of etcd that a member can follow.

use std::fmt;

use anyhow::{Context, ensure};
use datadir::Member;
use futures::future::join_all;
use serde::Deserialize;
use snapshot::schema::Version;
use tokio::time::timeout;

use crate::raft::peer::dial::Dialer;

/// A release `3.minor.patch` of etcd 3.5, 3.6 or 3.7.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    /// The second number.
    pub minor: u32,
    /// The third number.
    pub patch: u32,
}

/// The response to `/version`.
#[derive(Deserialize)]
pub(super) struct Versions {
    pub etcdserver: String,
}

impl Release {
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let known = match text.parse() {
            Ok(Version { major: 3, minor: minor @ 5..=7, patch, .. }) => {
                u32::try_from(patch).ok().map(|patch| Self { minor: minor as u32, patch })
            }
            _ => None,
        };
        known.with_context(|| {
            format!("a member runs etcd {text:?}, and Quorate follows only 3.5, 3.6 and 3.7: upgrade the older program, or remove this learner")
        })
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}

/// Checks whether the new member `own` can follow this cluster of etcd.
///
/// # Errors
/// When it was added as a voter, or a member that answers runs an unknown release.
pub async fn check_cluster(
    members: &[Member],
    own: u64,
    learners_max: i64,
    dialer: &Dialer,
) -> anyhow::Result<()> {
    let learners: Vec<u64> =
        members.iter().filter(|member| member.is_learner).map(|member| member.id).collect();
    ensure!(
        learners.contains(&own),
        "the other members run etcd, and beside etcd Quorate cannot vote yet: run `etcdctl member remove {own:x}`, and add this member again with --learner"
    );
    ensure!(
        learners.len() as i64 <= learners_max,
        "membership: too many learner members in cluster: set --max-learners as on the other members"
    );
    let urls = members.iter().filter(|member| member.id != own).flat_map(|member| &member.peer_urls);
    let answers = join_all(urls.map(|url| timeout(dialer.request_time(), dialer.get(url, "/version")))).await;
    for answer in answers.into_iter().flatten().flatten() {
        if let Ok(Versions { etcdserver }) = serde_json::from_slice(&answer.body) {
            Release::parse(&etcdserver)?;
        }
    }
    Ok(())
}
