//! The list of members by the committed entries, and the requests that change it.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::etcdserverpb as pb;
use server::node::{Failure, Node, cluster};

use crate::client::Answer;
use crate::net::Id;

/// A member in the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Its only peer URL.
    pub url: String,
    /// False for a voter, even if it still waits for its vote.
    pub is_learner: bool,
}

/// The members by id.
pub type List = BTreeMap<Id, Listed>;

/// The list of a membership in Quorate's own form.
pub fn list(nodes: &[state::Node]) -> List {
    nodes
        .iter()
        .map(|node| (node.id, Listed { url: node.peer_urls.concat(), is_learner: node.learner }))
        .collect()
}

/// A URL that two members have.
pub fn shared_url(list: &List) -> Option<&str> {
    let urls = || list.values().map(|member| member.url.as_str());
    urls().find(|url| urls().filter(|other| other == url).count() > 1)
}

/// A request of an operator.
#[derive(Debug, Clone)]
pub enum Change {
    /// Adds this member.
    Add(Listed),
    /// Removes a member.
    Remove(Id),
    /// Gives a member this URL.
    Update(Id, String),
    /// Gives a learner a vote.
    Promote(Id),
}

/// Sends the request. With `patience`, the operator gives up after this time.
pub async fn ask(node: &Node, change: Change, patience: Option<Duration>) -> Answer {
    let asking = async {
        match change {
            Change::Add(Listed { url, is_learner }) => {
                cluster::add(node, pb::MemberAddRequest { peer_ur_ls: vec![url], is_learner }).await.map(drop)
            }
            Change::Remove(id) => cluster::remove(node, pb::MemberRemoveRequest { id }).await.map(drop),
            Change::Update(id, url) => {
                cluster::update(node, pb::MemberUpdateRequest { id, peer_ur_ls: vec![url] }).await.map(drop)
            }
            Change::Promote(id) => cluster::promote(node, pb::MemberPromoteRequest { id }).await.map(drop),
        }
    };
    let answer = match patience {
        Some(patience) => tokio::time::timeout(patience, asking).await,
        None => Ok(asking.await),
    };
    match answer {
        Ok(Ok(())) => Answer::Done,
        Ok(Err(Failure::Reconfiguration(_))) => Answer::Refused,
        Ok(Err(Failure::Relayed { code, .. })) if is_refusal(code.into()) => Answer::Refused,
        Ok(Err(_)) => Answer::Unknown,
        Err(_elapsed) => Answer::Abandoned,
    }
}

/// True for the gRPC codes `NOT_FOUND` and `FAILED_PRECONDITION`.
fn is_refusal(code: i32) -> bool {
    code == 5 || code == 9
}
