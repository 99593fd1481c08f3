//! The answers of the peers.

use std::collections::BTreeMap;

use datadir::Member;
use histories::Pedigree;
use numbering::{EtcdTerm, LogIndex};

/// The answer at one peer URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    /// Nobody answers, or the member is still starting. The text is the cause. It may have any data.
    Silent(String),
    /// A member that does not run says that it has no data.
    Waiting(Vacancy),
    /// A member runs.
    Running(Cluster),
}

/// The statement of a member that has no data, and does not run yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vacancy {
    /// The number of the new cluster that it would found. `None`: it founds none.
    pub offer: Option<u64>,
    /// True: it has `--auto-membership`, and so never votes under an old id in an existing cluster.
    pub is_automatic: bool,
}

/// A running cluster, as one of its members describes it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// Its id.
    pub id: u64,
    /// Its history.
    pub pedigree: Pedigree,
    /// The id of the member that has answered, if it tells it.
    pub answering: Option<u64>,
    /// Its members, ordered by id.
    pub members: Vec<Member>,
    /// True if it speaks etcd's peer protocol.
    pub is_of_etcd: bool,
    /// True if the member has no keys, and knows no member that has served clients.
    pub is_unused: bool,
    /// True if the member serves clients, or is about to. Only a member with `--auto-membership` reports this.
    pub is_serving: bool,
    /// True if the member is a cluster of one, and refuses clients because another cluster misses it.
    pub gives_way: bool,
    /// True if the member runs with `--force-new-cluster`.
    pub is_forced: bool,
    /// The term and the index of the last entry in the member's log, if it tells them.
    pub log_end: Option<(EtcdTerm, LogIndex)>,
}

/// A request for a census.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Question {
    /// The peer URLs to ask, all at once.
    pub urls: Vec<String>,
    /// The end of the census.
    pub until: Until,
}

/// The end of a census. It also ends at its time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// Each peer has answered.
    AllAnswer,
    /// One peer answers with a cluster, and the others have had a moment to answer too.
    OneRuns,
    /// The same, but the start fails without such an answer. So a silent peer gets etcd's longer limit, and a warning.
    OneRunsOrExit,
}

/// The answers by peer URL. A missing URL was not asked, or the census ended before its answer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Census(pub BTreeMap<String, Peer>);

impl Census {
    /// The answer of the member with these URLs: the first one that is not silence. `None`: it has to be asked.
    pub fn of(&self, urls: &[String]) -> Option<&Peer> {
        static WITHOUT_URL: Peer = Peer::Silent(String::new());
        let answers: Vec<&Peer> = urls.iter().filter_map(|url| self.0.get(url)).collect();
        let answer = answers.iter().copied().find(|peer| !matches!(peer, Peer::Silent(_)));
        let is_complete = answers.len() == urls.len();
        answer.or_else(|| is_complete.then(|| answers.first().copied().unwrap_or(&WITHOUT_URL)))
    }

    /// The answer of each member, or the question that is still open.
    ///
    /// # Errors
    /// If a member has to be asked.
    pub fn of_all<'a>(&'a self, members: &'a [Member]) -> Result<Vec<(&'a Member, &'a Peer)>, Question> {
        let answers = members.iter().map(|member| Some((member, self.of(&member.peer_urls)?)));
        answers.collect::<Option<_>>().ok_or_else(|| self.open(urls_of(members), Until::AllAnswer))
    }

    /// The clusters at these URLs.
    pub(crate) fn running(&self, urls: &[String]) -> Result<Vec<&Cluster>, Question> {
        let answers: Option<Vec<&Peer>> = urls.iter().map(|url| self.0.get(url)).collect();
        let answers = answers.ok_or_else(|| self.open(urls.to_vec(), Until::AllAnswer))?;
        Ok(answers.into_iter().filter_map(Peer::cluster).collect())
    }

    /// The cluster of the first member that runs. `None`: all were asked, and none runs.
    pub(crate) fn first_running(
        &self,
        members: &[Member],
        until: Until,
    ) -> Result<Option<&Cluster>, Question> {
        let found = members.iter().find_map(|member| self.of(&member.peer_urls)?.cluster());
        match found {
            None if self.of_all(members).is_err() => Err(self.open(urls_of(members), until)),
            found => Ok(found),
        }
    }

    /// Like [`Self::first_running`], but a newcomer counts only if no member has a history. It may have been restored by mistake,
    /// and the vote of a new member would give it a majority.
    pub(crate) fn to_join(&self, members: &[Member], until: Until) -> Result<Option<&Cluster>, Question> {
        let has_history = |cluster: &&Cluster| cluster.pedigree.history.is_some();
        let first = self.first_running(members, until)?;
        if first.as_ref().is_none_or(has_history) {
            return Ok(first);
        }
        self.of_all(members)?;
        let mut clusters = members.iter().filter_map(|member| self.of(&member.peer_urls)?.cluster());
        Ok(clusters.find(has_history).or(first))
    }

    /// The first member that has answered that the member with this id has run.
    pub(crate) fn witness<'a>(&self, members: &'a [Member], member_id: u64) -> Option<&'a Member> {
        let cluster_of = |member: &Member| self.of(&member.peer_urls).and_then(Peer::cluster);
        members.iter().find(|member| cluster_of(member).is_some_and(|it| it.lists_as_started(member_id)))
    }

    fn open(&self, mut urls: Vec<String>, until: Until) -> Question {
        urls.retain(|url| !self.0.contains_key(url));
        Question { urls, until }
    }
}

impl Peer {
    /// Its cluster, if it runs.
    pub fn cluster(&self) -> Option<&Cluster> {
        if let Self::Running(cluster) = self { Some(cluster) } else { None }
    }

    /// Returns true if it has no data, and will get a new id in any existing cluster.
    pub fn has_lost_its_vote(&self) -> bool {
        matches!(self, Self::Waiting(Vacancy { is_automatic: true, .. }))
    }

    /// The number of the new cluster that it would found, or has just founded.
    pub(crate) fn offer(&self) -> Option<u64> {
        match self {
            Self::Waiting(Vacancy { offer, .. }) => *offer,
            Self::Running(cluster) if cluster.is_unused => Some(cluster.id),
            _ => None,
        }
    }
}

impl Cluster {
    /// Returns true if it lists this member with client URLs. Each member publishes them at its first start, and a restore
    /// removes them.
    pub(crate) fn lists_as_started(&self, member_id: u64) -> bool {
        self.members.iter().any(|member| member.id == member_id && !member.client_urls.is_empty())
    }

    /// Returns false if it lists this member, and has never seen it run.
    pub(crate) fn may_have_seen_run(&self, member_id: u64) -> bool {
        self.lists_as_started(member_id) || self.members.iter().all(|member| member.id != member_id)
    }

    /// Returns true if it lists a member with one of these URLs.
    pub(crate) fn lists_any(&self, urls: &[String]) -> bool {
        self.members.iter().any(|member| urls.iter().any(|url| member.has_url(url)))
    }
}

pub(crate) fn urls_of<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<String> {
    members.into_iter().flat_map(|member| member.peer_urls.clone()).collect()
}

pub(crate) fn without(members: &[Member], member_id: u64) -> Vec<Member> {
    members.iter().filter(|member| member.id != member_id).cloned().collect()
}
