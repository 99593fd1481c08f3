//! The members and the ID of a restored cluster.
//!
//! `--initial-cluster` never counts. In a cluster that has grown, each host has another list there.

use datadir::url::{Url, same_but_for_scheme};
use datadir::{Founding, new_cluster, parse_initial_cluster};
use snapshot::schema::Member;

use crate::host::Host;

/// The reason why this host cannot be a member.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("cannot use the list of members: {0}; name them as --members=NAME=PEER-URL,NAME=PEER-URL")]
    List(String),
    #[error(
        "this host is {own}, but the backup lists the voters {listed:?}. Nothing was changed.\n\
         Either name all members with --members, on each host. Or restore the listed ones, and then run `etcdctl member join` here."
    )]
    NotInBackup { own: String, listed: String },
    #[error("this host is {own}, which --members lacks. Nothing was changed.")]
    NotInFlag { own: String },
    #[error(
        "no member has a peer address of the saved cluster, so this would be a second cluster in the archive {url}. Nothing was changed.\n\
         On all hosts, set --archive to a new folder in {files}, or take that setting out. Then give this command the URL of the old archive, or a snapshot."
    )]
    OtherCluster { url: String, files: String },
}

/// `given` is the value of `--members`, and `saved` are the members in the backup. `archive_owner` is the ID of the cluster
/// that has written this host's archive.
pub(super) fn founding(
    host: &Host,
    given: Option<&str>,
    saved: &[Member],
    token: &str,
    archive_owner: Option<u64>,
) -> Result<Founding, Refusal> {
    let flags = &host.config.flags;
    let name = &flags.name;
    let own_urls = &flags.initial_advertise_peer_urls.0;
    let listed = given.map_or_else(|| voters(saved), str::to_owned);
    let members = parse_initial_cluster(&listed).map_err(Refusal::List)?;
    if !members.iter().any(|(listed, urls)| listed == name && are_same(urls, own_urls)) {
        let own = Vec::from_iter(own_urls.iter().map(|url| format!("{name}={url}"))).join(",");
        return Err(if given.is_some() {
            Refusal::NotInFlag { own }
        } else {
            Refusal::NotInBackup { own, listed }
        });
    }
    let mut founding = new_cluster(&members, name, token, own_urls).map_err(Refusal::List)?;
    // The archive has the new ID already if it was empty, and the other hosts have started.
    if let Some(owner) = archive_owner.filter(|owner| *owner != founding.identity.cluster_id) {
        let mut new_urls = founding.founders.iter().flat_map(|member| &member.peer_urls);
        let old_urls = Vec::from_iter(saved.iter().flat_map(|member| &member.peer_urls));
        if !new_urls.any(|new| old_urls.iter().any(|old| same_but_for_scheme(new, old))) {
            return Err(Refusal::OtherCluster { url: flags.archive.clone(), files: host.files.clone() });
        }
        founding.identity.cluster_id = owner;
    }
    Ok(founding)
}

/// The voters that have ever started, in the format of `--members`.
fn voters(saved: &[Member]) -> String {
    let voters = saved.iter().filter(|member| !member.is_learner && !member.name.is_empty());
    let pairs = voters.flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    let mut pairs = Vec::from_iter(pairs);
    pairs.sort();
    pairs.join(",")
}

fn are_same(listed: &[Url], own: &[Url]) -> bool {
    listed.len() == own.len() && own.iter().all(|url| listed.iter().any(|other| url.has_address_of(other)))
}
