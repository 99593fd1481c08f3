//! Members that follow a cluster of etcd.

use proto::insight::Following;

use crate::text::time;
use crate::{Cluster, Finding, Member, State};

const GUIDE: &str = "server/docs/migrate.md#try-quorate-as-a-learner";
const MOVING: &str = "server/docs/migrate.md#move-one-member-at-a-time";

/// The stage of a move, and the results of the comparisons with etcd.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    let has_etcd =
        cluster.members.iter().any(|member| member.following().is_none() && member.status.value().is_some());
    let finding = |member: &Member| {
        let following = member
            .following()
            .filter(|following| has_etcd || member.is_learner || !following.difference.is_empty())?;
        Some(describe(member, following, cluster.unix_seconds).of(member).see(GUIDE))
    };
    let stage = stage(cluster).map(|stage| stage.see(MOVING));
    stage.into_iter().chain(cluster.members.iter().filter_map(finding)).collect()
}

/// `None`: no voter has been replaced.
fn stage(cluster: &Cluster) -> Option<Finding> {
    const FINISH: &str = "etcdctl finish-adoption";
    let (moved, others): (Vec<&Member>, Vec<&Member>) =
        cluster.members.iter().partition(|member| member.following().is_some());
    if moved.iter().all(|member| member.is_learner) {
        return None;
    }
    let reports = || moved.iter().filter_map(|member| member.following());
    if reports().any(|following| following.is_sealed) {
        let fact = "The last step of the move from etcd was interrupted".to_owned();
        return Some(
            Finding::warning("adoption", fact, "Some members cannot go back. Repeat the step.").run([FINISH]),
        );
    }
    let fact = format!(
        "The cluster moves from etcd: Quorate answers on {} of {} members",
        moved.len(),
        cluster.members.len()
    );
    let back = "To go back, stop Quorate on a host, run `etcdutl undo-adoption`, and start etcd.";
    Some(match others.first() {
        _ if reports().any(|following| !following.difference.is_empty()) => {
            Finding::note("adoption", fact, back)
        }
        None => {
            Finding::note("adoption", fact, &format!("{back} Or finish the move, which closes this way."))
                .run([FINISH])
        }
        Some(_) if others.iter().any(|member| member.state() != State::Running) => {
            Finding::note("adoption", fact, "Replace no further member until all answer, and are checked.")
                .run(["etcdctl endpoint health --cluster"])
        }
        Some(next) => Finding::note(
            "adoption",
            fact,
            &format!(
                "Next, stop etcd on {}, and start Quorate with the same flags and --adopt-reversibly. {back}",
                next.label()
            ),
        ),
    })
}

fn describe(member: &Member, following: &Following, now: i64) -> Finding {
    let Following { release, same_revision, same_unix_seconds, difference, .. } = following;
    let label = member.label();
    if !difference.is_empty() {
        let advice = "Replace no further member. Compare the hashes, remove the members in the minority, and add new ones.";
        return Finding::fault("following", format!("{label} reports: {difference}"), advice)
            .run(["etcdctl endpoint hashkv --cluster"]);
    }
    if !member.is_learner && !following.outdated.is_empty() {
        let advice = "The members can come to differ. Upgrade etcd, or remove this member.";
        return Finding::fault("following", format!("{label} votes, but {}", following.outdated), advice);
    }
    let (data, when) = match same_revision {
        0 => (
            "it has not compared its data yet".to_owned(),
            "A large database waits for two compactions, or a pause of the writes. Ask again later."
                .to_owned(),
        ),
        revision => {
            let age = time(now.saturating_sub(same_unix_seconds.cast_signed()).max(0) as f64);
            (format!("same data at revision {revision}"), format!("It compared the hashes {age} ago."))
        }
    };
    let advice = match following.outdated.as_str() {
        "" if member.is_learner && *same_revision != 0 => {
            format!("{when} When you trust it, move the members to Quorate, one at a time.")
        }
        "" => when,
        outdated => format!("{when} Do not promote it, because {outdated}."),
    };
    Finding::note("following", format!("{label} follows etcd {release}; {data}"), &advice)
}
