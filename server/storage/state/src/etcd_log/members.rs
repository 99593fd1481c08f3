//! etcd's changes of the members. A change counts when it is applied, and is checked only then.

use prost::Message;
use proto::command::EtcdEntry;
use proto::raftpb::{MemberChange, member_change::Action};
use snapshot::schema::Member;

use super::Foreign;
use crate::Node;
use crate::members::Cluster;

/// The members after the entry. `None`: etcd refuses the change.
pub(crate) fn after(entry: &EtcdEntry, cluster: &Cluster) -> Result<Option<Vec<Node>>, Foreign> {
    let change = MemberChange::decode(entry.data.clone()).map_err(|_| Foreign::Unknown)?;
    let action = Action::try_from(change.action).map_err(|_| Foreign::Unknown)?;
    let id = change.member_id;
    let mut nodes: Vec<Node> = cluster.members.values().cloned().map(Into::into).collect();
    let known = nodes.extract_if(.., |node| node.id == id).next();
    if action == Action::Remove {
        return Ok(known.map(|_| nodes));
    }
    let named = Member::from_json(&change.context).ok().filter(|member| member.id == id);
    let Member { name, peer_urls, is_learner: learner, .. } = named.ok_or(Foreign::Unknown)?;
    let promotes = serde_json::from_slice(&change.context)
        .is_ok_and(|json: serde_json::Value| json["isPromote"] == true);
    let has_free_urls = nodes.iter().flat_map(|node| &node.peer_urls).all(|url| !peer_urls.contains(url));
    // etcd 3.5 has no flag for the limit.
    let learners_max = if entry.minor == 5 { 1 } else { entry.learners_max };
    let has_room = !learner || (nodes.iter().filter(|node| node.learner).count() as u64) < learners_max;
    nodes.push(match (action, known) {
        (Action::Update, Some(known)) if has_free_urls => Node { peer_urls, ..known },
        (Action::Update, _) => return Ok(None),
        (_, Some(known)) if promotes && known.learner => Node { learner: false, ..known },
        (_, None) if !promotes && has_free_urls && has_room && !cluster.removed.contains_key(&id) => {
            Node { id, name, peer_urls, learner }
        }
        _ => return Ok(None),
    });
    Ok(Some(nodes))
}
