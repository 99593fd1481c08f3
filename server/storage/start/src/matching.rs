//! Compares `--initial-cluster` with the members of a running cluster. The checks and their texts are etcd's.

use datadir::Member;
use datadir::url::Url;

use crate::census::Cluster;
use crate::facts::List;

/// Matches each member of the cluster with one of the list. Returns the id of the one with this name.
pub(crate) fn own_id(list: &List, cluster: &Cluster, own_name: &str) -> Result<u64, String> {
    match_members(list, &cluster.members, own_name)
        .map_err(|reason| format!("error validating peerURLs {}: {reason}", go_format(cluster)))
}

fn match_members(list: &List, existing: &[Member], own_name: &str) -> Result<u64, String> {
    if list.named.len() != existing.len() {
        return Err("member count is unequal".to_owned());
    }
    let mut own = None;
    let mut rest: Vec<&(String, Vec<Url>)> = list.named.iter().collect();
    for member in existing {
        let mut reason = String::new();
        let at = rest.iter().position(|(_, urls)| match check_equal(list, &member.peer_urls, urls) {
            Ok(()) => true,
            Err(error) => {
                reason = error;
                false
            }
        });
        let Some(at) = at else {
            return Err(format!(
                "PeerURLs: no match found for existing member ({:x}, [{}]), last resolver error ({reason})",
                member.id,
                member.peer_urls.join(" ")
            ));
        };
        if rest.swap_remove(at).0 == own_name {
            own = Some(member.id);
        }
    }
    own.ok_or_else(|| format!("no member has the name {own_name:?}"))
}

/// Checks that two lists contain the same URLs, with the same text or the same address.
fn check_equal(list: &List, existing: &[String], configured: &[Url]) -> Result<(), String> {
    let texts: Vec<&str> = configured.iter().map(Url::as_str).collect();
    let existing_texts: Vec<&str> = existing.iter().map(String::as_str).collect();
    if existing.len() != configured.len() {
        return Err(format!("len({}) != len({})", quoted(&existing_texts), quoted(&texts)));
    }
    let mut urls = existing
        .iter()
        .map(|url| Url::parse(url).map_err(|_| format!("failed to parse string to URL: {url:?}")))
        .collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    for url in &urls {
        if !configured.iter().any(|other| (list.have_one_address)(url, other)) {
            let other = texts.first().copied().unwrap_or_default();
            return Err(format!("resolved urls: {:?} != {other:?}", url.as_str()));
        }
    }
    Ok(())
}

/// The cluster in the format in which Go prints etcd's `RaftCluster`.
fn go_format(known: &Cluster) -> String {
    let members: Vec<String> = known
        .members
        .iter()
        .map(|member| {
            format!(
                "&{{ID:{:x} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
                member.id,
                member.peer_urls.join(" "),
                member.is_learner,
                member.name,
                member.client_urls.join(" ")
            )
        })
        .collect();
    format!("{{ClusterID:{:x} Members:[{}] RemovedMemberIDs:[]}}", known.id, members.join(" "))
}

fn quoted(urls: &[&str]) -> String {
    let urls: Vec<String> = urls.iter().map(|url| format!("{url:?}")).collect();
    format!("[{}]", urls.join(" "))
}
