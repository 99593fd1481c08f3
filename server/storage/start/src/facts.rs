//! The facts from which a start decides.

use std::time::Duration;

use datadir::url::Url;
use datadir::{Disk, Forbidden, Founding, LoneLog, Marks, Member, Places, Rejoin};

use crate::census::Census;

/// All facts of one decision.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// The flags.
    pub intent: &'a Intent,
    /// The directory.
    pub survey: &'a Survey,
    /// The peers, as far as they were asked.
    pub census: &'a Census,
    /// The earlier steps of this process.
    pub memory: &'a Memory,
}

/// The flags that concern a start.
#[derive(Debug, Clone)]
pub struct Intent {
    /// `--name`.
    pub name: String,
    /// `--data-dir` and `--wal-dir`. Only texts use them.
    pub places: Places,
    /// `--initial-advertise-peer-urls`.
    pub peer_urls: Vec<String>,
    /// `--advertise-client-urls`.
    pub client_urls: Vec<String>,
    /// All URLs in `--initial-cluster`.
    pub configured_urls: Vec<String>,
    /// `--initial-cluster-state=existing`.
    pub expects_cluster: bool,
    /// `--auto-membership`.
    pub is_automatic: bool,
    /// `--initial-restore`.
    pub restores_backup: bool,
    /// `--adopt` or `--adopt-reversibly`.
    pub adopts: bool,
    /// `--force-new-cluster`.
    pub forces: bool,
    /// `--survivor`, if it names this member. It is due if the last process has seen that the majority is lost.
    pub survivor: Option<Survival>,
    /// `--max-learners`.
    pub learners_max: usize,
    /// `--election-timeout`.
    pub election_timeout: Duration,
}

/// The progress of `--survivor` on the member that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survival {
    /// The flag has not acted.
    Unused,
    /// The majority is lost. This start removes the other members.
    Due,
    /// The flag has acted.
    Done,
}

impl Intent {
    /// The progress of `--survivor`. `None`: it does not name this member.
    pub fn survival(&self, marks: &Marks) -> Option<Survival> {
        self.survivor.map(|survival| if marks.has_survived { Survival::Done } else { survival })
    }

    /// Returns true if a member with data removes all other members.
    pub fn continues_alone(&self, marks: &Marks) -> bool {
        self.forces || self.survival(marks) == Some(Survival::Due)
    }

    /// Returns true if the start needs [`Survey::data`] for this directory.
    pub fn inspects(&self, disk: &Disk, marks: &Marks) -> bool {
        matches!(disk, Disk::Own(_)) && (self.forces || !marks.is_removed)
    }
}

/// The content of the data directory.
#[derive(Debug, Clone)]
pub struct Survey {
    /// The kind of its files.
    pub disk: Disk,
    /// Its marks.
    pub marks: Marks,
    /// The state and the log, if the start [inspects](Intent::inspects) them.
    pub data: Option<Data>,
    /// The members in `member/covered`. `None`: that record is missing, damaged, or of another member.
    pub covered: Option<Vec<Member>>,
    /// The log that lies beside a blank directory.
    pub lone_log: Option<LoneLog>,
    /// The thing that keeps usable data from running.
    pub hold: Option<Hold>,
    /// The rule that forbids a repair with a new id now.
    pub repair_ban: Option<Forbidden>,
}

/// A fact about usable data that forbids a run, or a forced one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hold {
    /// The cluster has a later version than this program.
    NewerCluster {
        /// The version of this program.
        own: String,
        /// The version of the cluster.
        cluster: String,
    },
    /// The member has stopped following etcd, for this reason.
    GivenUp(String),
    /// The member moves from etcd, and its way back is open, or etcd's database is not imported yet.
    OpenMove,
}

/// The result of an inspection of the state and the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Data {
    /// The member has all that it has acknowledged.
    Usable {
        /// True if neither the state nor the log has an entry.
        is_empty: bool,
        /// True if the state has all entries of the log, as after a regular stop.
        is_current: bool,
        /// The members in the state. It has none before its first flush.
        members: Vec<Member>,
    },
    /// The log may lack a vote or an acknowledged entry. Raft must not run under this id. The text is the finding.
    LostLog(String),
    /// The operator must look at the files. The text is the finding.
    Unusable(String),
}

/// The results of earlier steps that no file records.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// The first members, after [`Step::Discover`](crate::Step::Discover).
    pub list: Option<List>,
    /// True if the member has got its id in this process, on a directory without data.
    pub is_new: bool,
    /// The facts of the last try to give up the id. The cluster may have removed it, and then no longer knows its role.
    pub retiring: Option<Rejoin>,
    /// The result of [`Step::Listen`](crate::Step::Listen), since the last pause.
    pub heard: Heard,
    /// The time since the first pause began.
    pub waited: Duration,
}

/// The calls that a lone member has heard on its peer port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Heard {
    /// It has not listened.
    #[default]
    NotYet,
    /// No cluster misses it.
    Nobody,
    /// A cluster misses it. The text describes the call.
    Caller(String),
}

/// The first members, from `--initial-cluster` or from discovery. This member's name is among them.
#[derive(Debug, Clone)]
pub struct List {
    /// Names and peer URLs, sorted by name.
    pub named: Vec<(String, Vec<Url>)>,
    /// The ids of a new cluster of these members, or etcd's text for flags that contradict each other.
    pub new_cluster: Result<Founding, String>,
    /// Tells whether two URLs lead to one address. The program's function may ask DNS.
    pub have_one_address: fn(&Url, &Url) -> bool,
}

impl List {
    /// The members with another name. They have no ids.
    pub(crate) fn others(&self, own_name: &str) -> Vec<Member> {
        let others = self.named.iter().filter(|(name, _)| name != own_name);
        others
            .map(|(name, urls)| Member {
                name: name.clone(),
                peer_urls: urls.iter().map(Url::to_string).collect(),
                ..Member::default()
            })
            .collect()
    }
}
