//! Keeps a member from serving clients while another member of `--initial-cluster` serves another cluster.
//!
//! That happens when volumes of two clusters meet. Both would be behind one address, and nobody can tell which data is right.
//! A member announces itself before it asks the others. So of two that start together and reach each other, one sees the other.

use config::Config;
use diagnosis::GUIDES;
use futures::future::join_all;
use net::dial::Dialer;
use node::Node;
use observe::repeats::Repeats;
use raft::transport::http::PeerHttp;
use start::{Cluster, Peer};
use tokio::time::sleep;
use tracing::warn;

use crate::census;
use crate::waiting::{PAUSE, REPEAT};

/// Returns when no configured member that answers serves another cluster.
pub async fn until_none(config: &Config, node: &Node, dialer: &Dialer, http: &PeerHttp) {
    let logged = Repeats::every(REPEAT);
    loop {
        http.set_serving(true);
        let Some((name, url)) = find(config, node, dialer).await else { return };
        http.set_serving(false);
        while stays_rival(&census::of_one(&[url.to_owned()], dialer).await, node) {
            if logged.allow(name) {
                warn!(
                    "this member serves no clients, because {name} serves another cluster: remove the data of the wrong \
                     one; see {GUIDES}/server/docs/helm.md#the-volumes-belong-to-two-clusters"
                );
            }
            sleep(PAUSE).await;
        }
    }
}

/// The name and the URL of a rival.
async fn find<'a>(config: &'a Config, node: &Node, dialer: &Dialer) -> Option<(&'a str, &'a str)> {
    let members = node.reader().members();
    let contacts = node.raft().contacts();
    // A peer that answers Raft's probes is in this cluster. Its name may still have an old address, which would not answer.
    let answers = |id| contacts.iter().any(|contact| contact.id == id && contact.active_since.is_some());
    let is_known = |name: &str| {
        name == config.flags.name || members.iter().any(|member| member.name == name && answers(member.id))
    };
    let unknown = config.initial_cluster.iter().filter(|(name, _)| !is_known(name));
    let urls = unknown.flat_map(|(name, urls)| urls.iter().map(move |url| (name.as_str(), url.as_str())));
    let asked = urls.map(async |(name, url)| {
        let peer = census::of_one(&[url.to_owned()], dialer).await;
        peer.cluster().filter(|other| other.is_serving && is_rival(other, node)).map(|_| (name, url))
    });
    join_all(asked).await.into_iter().flatten().next()
}

/// A rival that is slow, or restarts, is still one.
fn stays_rival(peer: &Peer, node: &Node) -> bool {
    !peer.has_lost_its_vote() && peer.cluster().is_none_or(|other| is_rival(other, node))
}

fn is_rival(other: &Cluster, node: &Node) -> bool {
    // A restored cluster can have the id of the old one, but none of its members.
    let members = node.reader().members();
    let shares_a_member = other.members.iter().any(|other| members.iter().any(|own| own.id == other.id));
    let is_foreign = other.id != node.cluster_id() || !shares_a_member;
    // If both gave way, nobody would serve.
    is_foreign && !other.gives_way
}
