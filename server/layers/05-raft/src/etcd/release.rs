//! The releases of etcd that a member can follow.

use std::fmt;

use anyhow::{Context, ensure};
use datadir::Member;
use futures::future::join_all;
use net::dial::Dialer;
use serde::Deserialize;
use snapshot::schema::Version;
use tokio::time::timeout;

use super::transport::client::{VERSION, header};
use crate::transport::http::PROGRAM;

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
    /// The first release of a cluster version that checks all rights and alarms. It stands in while no member names one.
    ///
    /// # Errors
    /// When the version is unknown.
    pub fn of_cluster(version: &str) -> anyhow::Result<Self> {
        let Self { minor, .. } = Self::parse(version)?;
        Ok(Self { minor, patch: [36, 14, 1][minor as usize - 5] })
    }

    /// Checks whether Quorate can vote beside this release.
    ///
    /// # Errors
    /// Names the release that it needs.
    pub fn check_voting(self, has_users: bool) -> anyhow::Result<()> {
        let (patch, fault) = match (self.minor, has_users) {
            (5, true) => (30, "skips some permission checks in transactions"),
            (6, true) => (11, "skips some permission checks in transactions"),
            (5, false) => (20, "can store a voter as a learner"),
            _ => return Ok(()),
        };
        ensure!(
            self.patch >= patch,
            "etcd {self} {fault}: upgrade all members to {} or later first",
            Self { patch, ..self }
        );
        Ok(())
    }

    /// The release in the headers of a message. `None`: the sender runs Quorate.
    pub(super) fn of_sender(headers: &http::HeaderMap) -> anyhow::Result<Option<Self>> {
        (!headers.contains_key(PROGRAM)).then(|| Self::parse(header(headers, VERSION))).transpose()
    }

    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let known = match text.parse() {
            Ok(Version { major: 3, minor: minor @ 5..=7, patch, .. }) => {
                u32::try_from(patch).ok().map(|patch| Self { minor: minor as u32, patch })
            }
            _ => None,
        };
        known.with_context(|| {
            format!("a member runs etcd {text:?}, and Quorate follows only 3.5, 3.6 and 3.7: upgrade the older program")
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
/// When a member that answers runs an unknown release, or one beside which this member cannot vote.
pub async fn check_cluster(
    members: &[Member],
    own: u64,
    learners_max: i64,
    dialer: &Dialer,
) -> anyhow::Result<()> {
    let learners: Vec<u64> =
        members.iter().filter(|member| member.is_learner).map(|member| member.id).collect();
    ensure!(
        learners.len() as i64 <= learners_max,
        "membership: too many learner members in cluster: set --max-learners as on the other members"
    );
    let urls = members.iter().filter(|member| member.id != own).flat_map(|member| &member.peer_urls);
    let releases = releases(urls, dialer).await?;
    releases
        .into_iter()
        .filter(|_| !learners.contains(&own))
        .try_for_each(|release| release.check_voting(false))
}

/// The releases of the members that answer at these peer URLs.
///
/// # Errors
/// When one of them is unknown.
pub async fn releases(urls: impl Iterator<Item = &String>, dialer: &Dialer) -> anyhow::Result<Vec<Release>> {
    let answers = join_all(urls.map(|url| timeout(dialer.request_time(), dialer.get(url, "/version")))).await;
    let versions = answers
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|answer| serde_json::from_slice(answer.body()).ok());
    versions.map(|Versions { etcdserver }| Release::parse(&etcdserver)).collect()
}
