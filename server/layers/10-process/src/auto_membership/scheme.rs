//! Stores the scheme of this member's peer URLs, after TLS between the members was turned on or off.

use config::Config;
use datadir::url::same_but_for_scheme;
use node::{Node, cluster};
use observe::repeats::Repeats;
use proto::etcdserverpb as pb;
use tokio::time::sleep;
use tracing::warn;

use crate::waiting::{PAUSE, REPEAT};

/// Returns when the stored URLs have the configured scheme. Other differences stay: they may mean a wrong data directory.
pub async fn update(config: &Config, node: &Node) {
    let id = node.member_id();
    let urls = config.peer_urls();
    let logged = Repeats::every(REPEAT);
    let is_outdated = |stored: &[String]| {
        stored != urls
            && stored.len() == urls.len()
            && stored.iter().zip(&urls).all(|(stored, url)| same_but_for_scheme(stored, url))
    };
    while node.reader().members().iter().any(|member| member.id == id && is_outdated(&member.peer_ur_ls)) {
        if let Err(failure) =
            cluster::update(node, pb::MemberUpdateRequest { id, peer_ur_ls: urls.clone() }).await
        {
            if logged.allow(&failure.to_string()) {
                warn!(%failure, "cannot store the new peer URLs of this member; trying again");
            }
            sleep(PAUSE).await;
        }
    }
}
