//! Members that follow a cluster of etcd.

use proto::insight::Following;

use crate::text::time;
use crate::{Cluster, Finding, Member};

const GUIDE: &str = "server/docs/beside-etcd.md";

/// One finding for each such member.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let finding = |member: &Member| {
        Some(describe(member, member.following.as_ref()?, cluster.unix_seconds).of(member).see(GUIDE))
    };
    cluster.members.iter().filter_map(finding).collect()
}

fn describe(member: &Member, following: &Following, now: i64) -> Finding {
    let Following { release, same_revision, same_unix_seconds } = following;
    let label = member.label();
    if member.is_listed && !member.is_learner {
        let fact = format!(
            "{label} was promoted, but Quorate cannot vote beside etcd yet: in an election it counts as a dead member"
        );
        let advice = "Remove it now, before you stop any member. You can then add it as a new learner.";
        return Finding::fault("vote", fact, advice).run([&format!("etcdctl member remove {:x}", member.id)]);
    }
    let (data, when) = match same_revision {
        0 => (
            "it has not compared its data yet".to_owned(),
            "A large database waits for two compactions, or a pause of the writes. ".to_owned(),
        ),
        revision => {
            let age = time(now.saturating_sub(same_unix_seconds.cast_signed()).max(0) as f64);
            (format!("same data at revision {revision}"), format!("It compared the hashes {age} ago. "))
        }
    };
    Finding::note(
        "following",
        format!("{label} follows etcd {release}; {data}"),
        &format!("{when}Do not promote it: it cannot vote."),
    )
}
