//! The identity of a member, and the first members of a new cluster.
//!
//! All members of a new cluster compute the same ids from `--initial-cluster`
//! and the token. The checks, their order and their error texts are etcd's.

use std::collections::BTreeMap;

use histories::{Lineage, Origin, Pedigree};
use serde::{Deserialize, Serialize};
use snapshot::directory::Position;

use crate::ids;
use crate::url::{Url, same_but_for_scheme};

/// Names and peer URLs of members, sorted by name.
pub type Named = [(String, Vec<Url>)];

/// The ids of a member and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's id.
    pub member_id: u64,
}

/// The record of a member's first start.
///
/// The ids are stored because the flags `--initial-*` apply only to the first start. The members are stored for the case that the
/// process ends before its first log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founding {
    /// The ids of the member and its cluster.
    pub identity: Identity,
    /// The first members of a new cluster. Empty if this member joined an existing cluster.
    pub founders: Vec<Member>,
    /// The other members of the existing cluster that this member joined. Empty in a new cluster.
    pub peers: Vec<Member>,
    /// The last entry of the log with which this cluster continued a cluster of etcd. `None`: it did not continue one.
    pub adopted: Option<Position>,
    /// True if the member joined a running cluster of etcd, or replaced a member in it.
    pub follows_etcd: bool,
    /// The history of its cluster. Only this part changes after the first start.
    pub lineage: Lineage,
}

impl Founding {
    /// The record of a member that joins a cluster of this server, which has this history.
    pub fn of_joiner(identity: Identity, peers: Vec<Member>, pedigree: Pedigree) -> Self {
        let lineage = Lineage::of(pedigree);
        Self { identity, founders: Vec::new(), peers, adopted: None, follows_etcd: false, lineage }
    }

    /// Draws the history if this member founds its cluster alone. It then needs no entry in the log for that.
    pub fn begin_if_alone(&mut self) {
        if self.founders.len() == 1 {
            self.lineage.pedigree = Pedigree::draw(self.lineage.pedigree.origin);
        }
    }

    /// Returns true if the member began without data, and got it from other members of this server.
    pub fn has_joined(&self) -> bool {
        !self.peers.is_empty() && !self.follows_etcd
    }
}

/// A member in the format of `/members` on the peer port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The member's id.
    pub id: u64,
    /// The URLs for other members.
    #[serde(rename = "peerURLs", default)]
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner, which has no vote.
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    /// The member's name. Empty until its first start.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The URLs for clients. Empty until its first start.
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
}

impl Member {
    /// Returns true if the member has this peer URL, with any scheme.
    pub fn has_url(&self, url: &str) -> bool {
        self.peer_urls.iter().any(|own| same_but_for_scheme(own, url))
    }
}

/// Parses `name=url,name=url2,…`. Returns each name with its URLs, sorted by name.
pub fn parse_initial_cluster(text: &str) -> Result<Vec<(String, Vec<Url>)>, String> {
    let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let (name, url) = item.split_once('=').unwrap_or((item, ""));
        members.entry(name.trim().to_owned()).or_default().push(Url::parse(url)?);
    }
    for urls in members.values_mut() {
        urls.sort();
    }
    Ok(members.into_iter().collect())
}

/// Computes the ids of a new cluster and of its member with this name. The checks and their order are etcd's.
///
/// # Errors
/// etcd's text if the members, the name and the advertised URLs contradict each other.
pub fn new_cluster(members: &Named, name: &str, token: &str, advertised: &[Url]) -> Result<Founding, String> {
    check_advertised(name, advertised, own_urls(members, name)?)?;
    check_duplicates(members)?;
    let founders: Vec<Member> = members
        .iter()
        .map(|(name, urls)| {
            let peer_urls: Vec<String> = urls.iter().map(Url::to_string).collect();
            let id = ids::member_id(&peer_urls, token, None);
            Member { id, name: name.clone(), peer_urls, ..Member::default() }
        })
        .collect();
    let all: Vec<u64> = founders.iter().map(|member| member.id).collect();
    let own = founders.iter().find(|member| member.name == name).map_or(0, |member| member.id);
    let identity = Identity { cluster_id: ids::cluster_id(&all), member_id: own };
    let lineage = Lineage::of(Pedigree::newcomer(Origin::Empty));
    Ok(Founding { identity, founders, peers: Vec::new(), adopted: None, follows_etcd: false, lineage })
}

/// The peer URLs of the member with this name.
///
/// # Errors
/// etcd's text if there is no such member.
pub fn own_urls<'a>(members: &'a Named, name: &str) -> Result<&'a [Url], String> {
    let own = members.iter().find(|(member, _)| member == name).map(|(_, urls)| &urls[..]);
    own.ok_or_else(|| format!("couldn't find local name {name:?} in the initial cluster configuration"))
}

/// Refuses a cluster in which two members have the same URL.
///
/// # Errors
/// etcd's text, which lists all members.
pub fn check_duplicates(members: &Named) -> Result<(), String> {
    let mut urls: Vec<&Url> = members.iter().flat_map(|(_, urls)| urls).collect();
    urls.sort();
    if urls.windows(2).any(|pair| pair[0] == pair[1]) {
        let mut members: Vec<String> = members
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
            .collect();
        members.sort();
        return Err(format!("initial cluster {} has duplicate url", members.join(",")));
    }
    Ok(())
}

/// The member's URLs in --initial-cluster and its advertised URLs must be equal, by text or by resolved address.
fn check_advertised(name: &str, advertised: &[Url], own_urls: &[Url]) -> Result<(), String> {
    let missing = |from: &[Url], of: &[Url]| -> Vec<String> {
        from.iter()
            .filter(|url| !of.iter().any(|other| url.has_address_of(other)))
            .map(Url::to_string)
            .collect()
    };
    let listed = |urls: &[Url]| urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",");
    let texts = advertised.iter().map(Url::as_str).collect::<Vec<_>>().join(",");
    let not_advertised = missing(own_urls, advertised);
    if !not_advertised.is_empty() {
        let not_advertised: Vec<String> = not_advertised.iter().map(|url| format!("{name}={url}")).collect();
        return Err(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={texts} (resolved urls: {texts:?} != {:?})",
            not_advertised.join(","),
            own_urls.iter().map(Url::as_str).collect::<Vec<_>>().join(","),
        ));
    }
    let not_listed = missing(advertised, own_urls);
    if !not_listed.is_empty() {
        return Err(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            not_listed.join(","),
            listed(own_urls)
        ));
    }
    Ok(())
}
