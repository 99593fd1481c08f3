//! The rule for a member that is a cluster by itself, at the address of another cluster's member.
//!
//! Under kubeadm, the flags of a member often name only that member. On an empty disk it then founds a cluster, and asks
//! nobody. But its former peers still call it.

use mutants::{Rule, breaks};

use crate::lineage::{Lineage, Origin};
use crate::meeting::{Claim, Standing};

/// A restored member serves when no leader has called it for this number of election timeouts.
pub const TIMEOUTS_OF_SILENCE: u32 = 5;
/// No call closes a history that is older than this.
const YOUNG_SECONDS: u64 = 24 * 60 * 60;

/// A call on the peer port, for any cluster and any member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The id of the caller's cluster.
    pub cluster_id: u64,
    /// The id of the caller.
    pub from: u64,
    /// The id of the member that it expects.
    pub to: u64,
    /// The URL that it has dialled. After a change in DNS, that URL may belong to another host.
    pub url: String,
    /// A client URL that the expected member has published. Empty: none.
    pub client_url: String,
    /// Its claim.
    pub claim: Claim,
}

/// The only voter of a cluster, or a member that is about to become one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoneMember {
    /// The id of its cluster.
    pub cluster_id: u64,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Its client URLs.
    pub client_urls: Vec<String>,
    /// Its lineage.
    pub lineage: Lineage,
}

impl LoneMember {
    /// Returns true if the call shows that this member must not serve its store. `now` is in seconds since 1970.
    pub fn is_challenged_by(&self, call: &Call, now: u64) -> bool {
        if breaks(Rule::LoneGivesWay) {
            return false;
        }
        let Lineage { pedigree, was_challenged, .. } = &self.lineage;
        let is_young = pedigree.history.is_none_or(|it| now.saturating_sub(it.since) < YOUNG_SECONDS);
        // A mistyped peer URL in another cluster must not close this member. That cluster's clients do not come here.
        let has_its_place = self.peer_urls.contains(&call.url) && self.client_urls.contains(&call.client_url);
        let is_missed = call.claim.receiver == Standing::HasRun && has_its_place;
        let is_from_outside = call.claim.pedigree.id() != pedigree.id();
        let is_outdated = match pedigree.origin {
            Origin::Empty => true,
            // Without a leader, the old cluster accepts no writes. With another id, clients can tell the two apart.
            Origin::Restore(_) => call.claim.leads && call.cluster_id == self.cluster_id,
            Origin::Unknown | Origin::Force | Origin::Etcd => false,
        };
        (is_young || *was_challenged) && is_missed && is_from_outside && is_outdated
    }
}

impl Call {
    /// The caller and its cluster, for people. `now` is in seconds since 1970.
    pub fn describe(&self, now: u64) -> String {
        let Self { cluster_id, from, url, claim, .. } = self;
        let history = claim.pedigree.describe(now);
        format!(
            "member {from:x} of the cluster {cluster_id:x}, which {history}, expects one of its members at {url}"
        )
    }
}
