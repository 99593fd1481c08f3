//! The reasons why a member does not start, each with its advice.

use datadir::{Flaw, Forbidden, IF_MAJORITY_LOST, IF_NOT_FOLLOWING, Places};
use diagnosis::GUIDES;

use crate::facts::Hold;

/// A reason why the member exits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// The facts contradict each other, so this program has a bug.
    Impossible(&'static str),
    /// The files are not those of a member that can start.
    Files(Flaw),
    /// The cluster has removed the member.
    Removed,
    /// The state or the log is unusable, for this reason.
    Damaged(String),
    /// The log is damaged, and the member may not get a new id.
    Unrepaired {
        /// The finding.
        reason: String,
        /// The rule that forbids the repair.
        rule: NoRepair,
        /// True if it knows other members.
        has_peers: bool,
    },
    /// The member would serve a new store by itself, but another cluster misses it. The text describes the call.
    Missed(String),
    /// The member with this id runs at this URL, on the original of this directory.
    Twin(u64, String),
    /// `--force-new-cluster` on a member that has joined, and has received nothing. True: it has moved from etcd in place.
    ForcedWithoutData(bool),
    /// `--force-new-cluster` on a member that has given up its id. The text is the folder of its old files.
    ForcedWithoutId(String),
    /// `--force-new-cluster` on a learner, while a majority of its voters runs.
    ForcedLearner,
    /// The flags contradict each other. The text is etcd's.
    Flags(String),
    /// The member with this id has run before, and its directory is blank.
    Bootstrapped(u64),
    /// The member with this id has run before, and was emptied. The members at these URLs know that.
    EmptiedAlone(u64, String),
    /// The member was emptied, or its disks are not mounted.
    MaybeUnmounted,
    /// The member was emptied, and does not know whom to ask.
    EmptiedWithoutMembers,
    /// The directory of the log has the log of the member with this id.
    ForeignLog(u64),
    /// The directory is blank, and the member's log continues a state.
    LogWithoutState,
    /// The data is usable, but must not run in this way.
    Held(Hold),
    /// A founder meets members of etcd.
    FounderBesideEtcd,
    /// A joining member reaches no cluster.
    NoCluster,
    /// `--initial-cluster` differs from the members of the cluster. The text is etcd's.
    OtherMembers(String),
    /// The cluster has more learners than `--max-learners`.
    TooManyLearners,
}

/// The rules that forbid a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoRepair {
    /// The operator wants this member's data.
    Forced,
    /// No other member has the data.
    Alone,
    /// etcd's members cannot give a new id.
    Mixed,
    /// Neither `--auto-membership` nor `etcdutl repair` has asked for it.
    Unwanted,
    /// `--max-repairs-per-day`.
    Banned(Forbidden),
}

impl Refusal {
    /// The text for the operator of the member with these files and this name.
    pub fn explain(&self, places: &Places, name: &str) -> String {
        let data_dir = places.data_dir().display();
        let replace = format!("{GUIDES}/server/docs/runbooks.md#replace-a-dead-member");
        match self {
            Self::Impossible(facts) => format!("the start has found {facts}: this is a bug, please report it"),
            Self::Files(flaw) => flaw.to_string(),
            Self::Removed => places.as_removed(),
            Self::Damaged(reason) => format!("{reason}; {}", places.if_damaged()),
            Self::Unrepaired { reason, rule, has_peers } => {
                let others = if *has_peers { format!("; {IF_MAJORITY_LOST}") } else { String::new() };
                let rule = rule.explain(places);
                format!("{reason}; it does not repair itself: {rule}{others}; {}", places.if_damaged())
            }
            Self::Missed(call) => format!(
                "a member at these URLs has already been bootstrapped, but {data_dir} lacks the data of its cluster: {call}; first check --data-dir, and \
                 that its disk is mounted; a member that lost its data directory must be removed from the cluster and added as a new one: see \
                 {replace}; if you mean to begin a new cluster, first remove that member from the old cluster, or stop the old members"
            ),
            Self::Twin(id, url) => format!(
                "{data_dir} is a copy of the data directory of member {id:x}, which runs at {url}: start {name} on its own directory; if that is lost, see {replace}"
            ),
            Self::ForcedWithoutData(has_moved) => {
                let last_resort = match has_moved {
                    true => format!(
                        "go back to etcd's files in the folder member.etcd: see {GUIDES}/server/docs/migrate.md#move-in-place"
                    ),
                    false => format!("restore a backup: see {GUIDES}/server/docs/backups.md#restore"),
                };
                format!(
                    "--force-new-cluster is set, but this member has not received the data of its cluster: start a member that has it; \
                     if all of those are lost, {last_resort}"
                )
            }
            Self::ForcedWithoutId(old_files) => format!(
                "--force-new-cluster is set, but this member has given up its id, because its log was damaged; use another member, \
                 or save the old files with `etcdutl snapshot salvage {old_files} salvaged.db`"
            ),
            Self::ForcedLearner => "--force-new-cluster is set on a learner, but a majority of its cluster runs: remove the flag; to continue from this \
                member alone, stop the others first"
                .to_owned(),
            Self::Flags(text) => text.clone(),
            Self::Bootstrapped(id) => format!(
                "member {id:x} has already been bootstrapped, but {data_dir} has no data: first check --data-dir, and that its disk is mounted; a member that lost its data directory must be removed from the cluster and added as a new one: see {replace}"
            ),
            Self::EmptiedAlone(id, urls) => format!(
                "member {id:x} has already been bootstrapped, but {}, and {urls} has its data: first check --data-dir, and that its disks are mounted; {}",
                empty_folders(places),
                if_emptied()
            ),
            Self::MaybeUnmounted => format!(
                "{}, but they may have disks of their own: first check --wal-dir, and that these disks are mounted; {}",
                as_emptied(places),
                if_emptied()
            ),
            Self::EmptiedWithoutMembers => format!(
                "{}, and the record of its cluster's members is missing; {}",
                as_emptied(places),
                if_emptied()
            ),
            Self::ForeignLog(owner) => format!(
                "{}: the log belongs to member {owner:x}, and this member would get another id: check --data-dir and --wal-dir; \
                 if you have added this member again, move its old log out of that directory",
                places.wal.display()
            ),
            Self::LogWithoutState => format!(
                "the raft log in {} continues a state, but {} has none: check --data-dir, and whether its disk is mounted; if that data is \
                 lost, replace this member, or restore a backup; see {GUIDES}/server/docs/runbooks.md#replace-a-dead-member",
                places.wal.display(),
                places.data_dir().display()
            ),
            Self::Held(Hold::NewerCluster { own, cluster }) => {
                format!("invalid downgrade; server version is lower than determined cluster version: {own} < {cluster}")
            }
            Self::Held(Hold::GivenUp(reason)) => format!(
                "this member has stopped following etcd: {reason}; remove it, and add a new one with an empty directory; {IF_NOT_FOLLOWING}"
            ),
            Self::Held(Hold::OpenMove) => "--force-new-cluster does not work during a move from etcd: run `etcdutl undo-adoption`, and then start with --force-new-cluster and --adopt".to_owned(),
            Self::FounderBesideEtcd => "the other members run etcd: run `etcdctl member add --learner`, and start this member with --initial-cluster-state=existing".to_owned(),
            Self::NoCluster => format!(
                "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs; the warnings above name the causes; if all members have lost their data, see {GUIDES}/server/docs/runbooks.md#no-member-runs; a new cluster needs --initial-cluster-state=new"
            ),
            Self::OtherMembers(text) => format!(
                "{text}; --initial-cluster must have the members that `etcdctl member list` shows, and no others; \
                 if it lacks this member, run `etcdctl member join` on this host first"
            ),
            Self::TooManyLearners => "membership: too many learner members in cluster".to_owned(),
        }
    }
}

impl NoRepair {
    fn explain(self, places: &Places) -> String {
        let command = format!("`{}` allows one repair, with a new id", places.repair_command());
        match self {
            Self::Forced => "--force-new-cluster is set".to_owned(),
            Self::Alone => "it is the only member".to_owned(),
            Self::Mixed => "a member of a mixed cluster must be replaced by hand".to_owned(),
            Self::Unwanted => format!("it has no --auto-membership; {command}"),
            Self::Banned(forbidden) => format!("{forbidden}; {command}"),
        }
    }
}

pub(crate) fn as_emptied(places: &Places) -> String {
    format!("this member has run before, and {}", empty_folders(places))
}

fn empty_folders(places: &Places) -> String {
    format!("{} and {} are empty", places.snap().display(), places.wal.display())
}

pub(crate) fn if_emptied() -> String {
    format!(
        "if its cluster goes on, remove this member and add it again, see {GUIDES}/server/docs/runbooks.md#replace-a-dead-member; \
         to give up all data of the cluster, stop all members, and move all files out of their data directories"
    )
}
