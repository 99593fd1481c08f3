//! Steps that change the list of members.

use std::time::{Duration, Instant};

use anyhow::Result;
use proto::etcdserverpb as pb;
use tests::free_port;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::processes::{EXISTING, with_port};
use super::{Listed, Operator};
use crate::mishaps::outcome::{AskedChange, Reply};
use crate::mishaps::script::Feature;

/// How long the operator repeats a change. A cluster refuses changes until its members have been connected for 5 s.
const REPEAT_FOR: Duration = Duration::from_secs(9);
/// How long the cluster may accept no writes after a change, such as the removal of its leader.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(3);
/// How long the operator waits for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// How long an impatient client waits for the answer.
const ABANDON_AFTER: Duration = Duration::from_millis(150);
/// The delay of all links during a call that is abandoned. It makes the change last longer than the client waits.
const SLOW_LINK: Duration = Duration::from_millis(200);

/// A request about one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Add { is_learner: bool },
    Promote,
    Update { url: String },
    Remove,
    Lead,
}

/// The behaviour of the client that asks for a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Patience {
    Waits,
    /// It gives its first call up before the answer, and calls again at once.
    Abandons,
}

impl Operator {
    pub async fn add_newcomer(&mut self, is_learner: bool, patience: Patience) -> Result<()> {
        self.add(self.newcomer(), is_learner, patience).await
    }

    pub async fn add_and_start_newcomer(&mut self, is_learner: bool, patience: Patience) -> Result<()> {
        self.add_newcomer(is_learner, patience).await?;
        self.start_and_wait(self.newcomer()).await
    }

    /// Adds a host that is no member, and prepares its first start on an empty directory.
    pub(super) async fn add(&mut self, at: usize, is_learner: bool, patience: Patience) -> Result<()> {
        if self.hosts[at].listed != Listed::No {
            return Ok(());
        }
        self.retire(at).await?;
        self.correct_options(at);
        match self.change(at, Change::Add { is_learner }, patience).await {
            Reply::Done => self.hosts[at].listed = Listed::Yes,
            Reply::Refused => return Ok(()),
            Reply::Unknown => self.hosts[at].listed = Listed::Unknown,
        }
        self.hosts[at].is_learner = is_learner;
        let Some(members) = self.list_with(at).await else { return Ok(()) };
        self.set_initial_cluster(at, &members);
        self.cluster[at].options_mut().args.push(EXISTING.to_owned());
        self.cluster[at].wipe()?;
        self.hosts[at].is_retired = false;
        Ok(())
    }

    /// Gives a host these members as its `--initial-cluster`.
    pub(super) fn set_initial_cluster(&mut self, at: usize, members: &[pb::Member]) {
        let name_of = |url: &String| self.host_with(url).map_or('?', |at| self.hosts[at].name);
        let urls = members.iter().flat_map(|member| &member.peer_ur_ls);
        let list: Vec<String> = urls.map(|url| format!("{}={url}", name_of(url))).collect();
        self.cluster[at].options_mut().initial_cluster = Some(list.join(","));
    }

    pub async fn promote_learners(&mut self, patience: Patience) {
        for at in self.all() {
            if !self.hosts[at].is_learner || self.hosts[at].listed != Listed::Yes {
                continue;
            }
            match self.change(at, Change::Promote, patience).await {
                Reply::Done => self.hosts[at].is_learner = false,
                Reply::Unknown => self.hosts[at].may_be_promoted = true,
                Reply::Refused => {}
            }
        }
    }

    /// Removes a member. Its host starts it again like each other member, unless it would then join by itself.
    pub async fn remove(&mut self, at: usize, patience: Patience) -> Result<()> {
        if self.hosts[at].listed == Listed::No {
            return Ok(());
        }
        match self.change(at, Change::Remove, patience).await {
            Reply::Done => self.hosts[at].listed = Listed::No,
            Reply::Refused => return Ok(()),
            Reply::Unknown => self.hosts[at].listed = Listed::Unknown,
        }
        let voters = self.hosts.iter().filter(|host| host.listed == Listed::Yes && !host.is_learner);
        self.copies.shrink_to(voters.count());
        if self.settings.has(Feature::AutoMembership) && self.hosts[at].listed == Listed::No {
            self.retire(at).await?;
        }
        Ok(())
    }

    /// Removes a member, and adds its host again. Does not start the new member.
    pub async fn replace(&mut self, at: usize) -> Result<()> {
        self.remove(at, Patience::Waits).await?;
        self.add(at, self.hosts[at].is_learner, Patience::Waits).await
    }

    /// Replaces a member, and starts the new one.
    pub async fn replace_and_start(&mut self, at: usize) -> Result<()> {
        let old_id = self.hosts[at].id;
        self.replace(at).await?;
        self.start_and_wait(at).await?;
        if self.hosts[at].id != old_id && self.cluster[at].runs() && self.cluster[at].is_ready() {
            self.copies.refill(at);
        }
        Ok(())
    }

    /// Gives a member a peer URL at which nothing listens until its next start.
    pub async fn update(&mut self, at: usize, patience: Patience) {
        if self.hosts[at].listed != Listed::Yes {
            return;
        }
        let port = free_port();
        let url = with_port(&self.cluster[at].peer_url(), port);
        let reply = self.change(at, Change::Update { url: url.clone() }, patience).await;
        if reply == Reply::Refused {
            return;
        }
        self.hosts[at].new_ports.push(port);
        self.hosts[at].urls.push(url.clone());
        if reply == Reply::Done {
            let old = self.cluster[at].peer_url();
            let right_options = self.hosts[at].right_options.as_mut();
            for options in right_options.into_iter().chain([self.cluster[at].options_mut()]) {
                options.initial_cluster =
                    options.initial_cluster.as_ref().map(|list| list.replace(&old, &url));
                options.peer_url = Some(url.clone());
            }
        }
    }

    /// Asks for a change, and repeats the call while the cluster is not ready for it.
    pub async fn change(&mut self, at: usize, change: Change, mut patience: Patience) -> Reply {
        let deadline = Instant::now() + REPEAT_FOR;
        let mut reply = Reply::Refused;
        let mut last = "no member runs".to_owned();
        let mut turn = 0;
        if patience == Patience::Abandons {
            self.network().delay(SLOW_LINK);
        }
        while Instant::now() < deadline {
            let Some(via) = self.member_to_ask(at, &change, turn).await else { break };
            let limit = if patience == Patience::Abandons { ABANDON_AFTER } else { ANSWER_MAX };
            let status = match timeout(limit, self.call(via, at, &change)).await {
                Ok(Ok(())) => {
                    reply = Reply::Done;
                    break;
                }
                Ok(Err(status)) => status,
                Err(_) if patience == Patience::Abandons => {
                    patience = Patience::Waits;
                    reply = Reply::Unknown;
                    continue;
                }
                Err(_) => Status::deadline_exceeded("no answer"),
            };
            status.message().clone_into(&mut last);
            if reply == Reply::Unknown && change.has_happened(&status) {
                reply = Reply::Done;
                break;
            }
            if !is_refusal(&status) {
                reply = Reply::Unknown;
            } else if !may_pass(&status) {
                break;
            }
            turn += 1;
            sleep(Duration::from_millis(200)).await;
        }
        self.network().delay(Duration::ZERO);
        let words = format!("{} {}", change.verb(), self.hosts[at].name);
        self.note(&match reply {
            Reply::Done => format!("    {words}: done"),
            Reply::Refused => format!("    {words}: refused: {last}"),
            Reply::Unknown => format!("    {words}: may have happened: {last}"),
        });
        let has_changed_quorum =
            reply == Reply::Done && matches!(change, Change::Add { .. } | Change::Remove);
        let has_cost_the_quorum =
            self.has_begun && has_changed_quorum && !self.wait_for_writes(ELECTION_TIME_MAX).await;
        self.changes.push(AskedChange { words, reply, has_cost_the_quorum });
        reply
    }

    /// The members as one of them knows them. Remembers their IDs.
    pub(super) async fn read_list(&mut self, via: usize) -> Option<Vec<pb::Member>> {
        let list = timeout(ANSWER_MAX, self.hosts[via].client.members(false)).await.ok()?.ok()?.members;
        for member in &list {
            if let Some(at) = self.host_of(member) {
                self.hosts[at].id = member.id;
            }
        }
        Some(list)
    }

    /// The host of a listed member.
    pub(super) fn host_of(&self, member: &pb::Member) -> Option<usize> {
        self.host_with(member.peer_ur_ls.first()?)
    }

    /// The value of `--initial-cluster` for these hosts.
    pub(super) fn initial_cluster(&self, hosts: &[usize]) -> String {
        let entry = |&at: &usize| format!("{}={}", self.hosts[at].name, self.cluster[at].peer_url());
        hosts.iter().map(entry).collect::<Vec<_>>().join(",")
    }

    fn host_with(&self, url: &String) -> Option<usize> {
        self.hosts.iter().position(|host| host.urls.contains(url))
    }

    /// The list of members, from a member that knows this host under a new ID.
    async fn list_with(&mut self, at: usize) -> Option<Vec<pb::Member>> {
        let old_id = self.hosts[at].id;
        let leader = self.leader().await;
        for via in leader.into_iter().chain(self.awake()) {
            let list = self.read_list(via).await.unwrap_or_default();
            if list.iter().any(|member| self.host_of(member) == Some(at) && member.id != old_id) {
                return Some(list);
            }
        }
        None
    }

    /// Chooses the member for a call: first the leader, then each other voter in turn. Reads the current IDs there.
    async fn member_to_ask(&mut self, at: usize, change: &Change, turn: usize) -> Option<usize> {
        let mut candidates = self.awake();
        candidates.retain(|&other| !self.hosts[other].is_learner && !self.hosts[other].is_retired);
        let leader = self.leader().await;
        candidates.sort_by_key(|&other| Some(other) != leader);
        // A member may stop before it has answered the call for its own removal.
        if *change == Change::Remove && candidates.len() > 1 {
            candidates.retain(|&other| other != at);
        }
        let turn = if *change == Change::Lead { 0 } else { turn };
        let via = *candidates.get(turn % candidates.len().max(1))?;
        if !matches!(change, Change::Add { .. }) {
            self.read_list(via).await;
        }
        Some(via)
    }

    async fn call(&self, via: usize, at: usize, change: &Change) -> Result<(), Status> {
        let mut client = self.hosts[via].client.clone();
        let id = self.hosts[at].id;
        match change.clone() {
            Change::Add { is_learner } => {
                let peer_ur_ls = vec![self.cluster[at].peer_url()];
                client.cluster.member_add(pb::MemberAddRequest { peer_ur_ls, is_learner }).await.map(drop)
            }
            Change::Promote => client.cluster.member_promote(pb::MemberPromoteRequest { id }).await.map(drop),
            Change::Update { url } => client
                .cluster
                .member_update(pb::MemberUpdateRequest { id, peer_ur_ls: vec![url] })
                .await
                .map(drop),
            Change::Remove => client.cluster.member_remove(pb::MemberRemoveRequest { id }).await.map(drop),
            Change::Lead => {
                client.maintenance.move_leader(pb::MoveLeaderRequest { target_id: id }).await.map(drop)
            }
        }
    }
}

impl Change {
    fn verb(&self) -> &'static str {
        match self {
            Change::Add { is_learner: false } => "add the voter",
            Change::Add { is_learner: true } => "add the learner",
            Change::Promote => "promote",
            Change::Update { .. } => "update",
            Change::Remove => "remove",
            Change::Lead => "move the leadership to",
        }
    }

    /// Returns true if this error shows that an earlier call has made the change.
    fn has_happened(&self, status: &Status) -> bool {
        let texts: &[&str] = match self {
            Change::Add { .. } => &["Peer URLs already exists", "member ID already exist"],
            Change::Promote => &["can only promote a learner member"],
            Change::Remove => &["member not found"],
            Change::Update { .. } | Change::Lead => &[],
        };
        texts.iter().any(|text| status.message().ends_with(text))
    }
}

/// Returns true if the error proves that the call has changed nothing.
fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::FailedPrecondition | Code::NotFound | Code::InvalidArgument | Code::DataLoss
    ) || may_pass(status)
        || status.message().ends_with("not enough started members")
}

/// Returns true for a refusal that often ends after some seconds, or at another member.
fn may_pass(status: &Status) -> bool {
    const TEXTS: [&str; 7] = [
        "unhealthy cluster",
        "corrupt cluster",
        "in sync with leader",
        "not leader",
        "not ready to lead",
        "tcp connect error",
        "ID already exist",
    ];
    TEXTS.iter().any(|text| status.message().contains(text))
}
