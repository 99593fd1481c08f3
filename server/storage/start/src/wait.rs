//! The reasons why a member waits, each with its advice.

use datadir::{IF_MAJORITY_LOST, Places};
use diagnosis::GUIDES;
use histories::RUNBOOK;

use crate::refusal::{as_emptied, if_emptied};

/// A reason why the member asks again later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    /// It has `--auto-membership` and no data, and can neither found nor join.
    Empty(Obstacle),
    /// It was emptied, and the members at these URLs are silent.
    Emptied(String),
    /// It was emptied, would join, and no cluster runs.
    EmptiedJoiner,
    /// It was restored as a cluster of one, and its old cluster still has a leader. The text describes the call.
    OldLeader(String),
    /// It has `--force-new-cluster` again, and the voters at these URLs are silent. It waits this number of seconds for them.
    ForcedAgain(String, u64),
    /// Its log is damaged, for this reason, and the others have not removed it.
    Unrepaired(String, Obstacle),
    /// It has given up its id, and has no new one. The text is the folder of its old files.
    WithoutId(String, Obstacle),
}

/// The thing that keeps a member from its next step.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// The member was removed.
    #[error(
        "no other member answers with a cluster, and the folder member.removed may have the last copy of the data"
    )]
    OldFiles,
    /// The flags allow only a join.
    #[error(
        "no other member answers with a cluster, and --initial-cluster-state=existing forbids a new cluster"
    )]
    NoCluster,
    /// The directory has this mark, but the flag is gone.
    #[error(
        "no other member answers with a cluster, and {0} shows an unfinished restore: set --initial-restore again"
    )]
    UnfinishedRestore(String),
    /// These members do not agree to a new cluster, each with the cause.
    #[error("a new cluster needs all its members, but lacks {}", .0.join(", "))]
    MissingFounders(Vec<String>),
    /// The member with this name is the first one of the list.
    #[error("{0} restores the backup: read its log")]
    OtherRestores(String),
    /// A forced cluster lacks the member with this name.
    #[error(
        "a member runs with --force-new-cluster, but {0} may still have the data of the old cluster: if the forced \
         member's data counts, start that member again without the flag; otherwise stop it, start the old members, and run \
         `etcdctl doctor`"
    )]
    LeftBehind(String),
    /// etcd's members give no ids.
    #[error(
        "the other members run etcd: start without --auto-membership, after `etcdctl member add --learner`"
    )]
    Etcd,
    /// The settings of a running member were copied.
    #[error("a running member has this member's URL {0}")]
    UrlInUse(String),
    /// All running peers have another cluster id. This is one.
    #[error("the other members belong to another cluster, {0:x}")]
    OtherCluster(u64),
    /// No peer runs.
    #[error("no other member answers")]
    Silence,
    /// The last step has failed, for this reason.
    #[error("{0}")]
    Failed(String),
}

impl Wait {
    /// The text for the operator of the member with these files.
    pub fn explain(&self, places: &Places) -> String {
        match self {
            Self::Empty(obstacle) => format!(
                "this member has no data, and waits: {obstacle}; see {GUIDES}/server/docs/helm.md#a-volume-is-lost"
            ),
            Self::Emptied(urls) => format!(
                "{}: it waits until the members at {urls} answer that they are empty too; {}",
                as_emptied(places),
                if_emptied()
            ),
            Self::EmptiedJoiner => {
                format!("{}: it waits until another member runs; {}", as_emptied(places), if_emptied())
            }
            Self::OldLeader(call) => format!(
                "this member was restored alone, and waits, because its old cluster has another history and a leader: {call}; to go back \
                 to the snapshot, stop the old members; to keep their data, replace this member; see {GUIDES}/{RUNBOOK}"
            ),
            Self::ForcedAgain(urls, seconds) => format!(
                "--force-new-cluster was set at the last start too, so it may have been forgotten: this member waits up to {seconds} s \
                 for the voters at {urls}, and removes them if they stay silent; if they have their data, stop this member, and remove the flag"
            ),
            Self::Unrepaired(_, obstacle) => format!(
                "this member has not repaired itself: {obstacle}; if the others serve the data that counts, replace this member, see {GUIDES}/server/docs/runbooks.md#replace-a-dead-member; {IF_MAJORITY_LOST}; if it has the last copy, stop it and run `{}`",
                places.salvage_command()
            ),
            Self::WithoutId(old_files, obstacle) => format!(
                "this member has given up its id, and waits for a new one: {obstacle}; its old files are in {old_files}"
            ),
        }
    }
}
