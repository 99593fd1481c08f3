//! `member join`: makes this host a member, as a new one or in the place of a dead one.
//!
//! ```text
//!   settings ─► lock, prove the address ─► ask the cluster ─► plan ─► remove the old member ─► add ─► old files aside, new ID
//!   └──────────────────────── changes nothing ───────────────────┘
//! ```
//!
//! The command stores the new ID in the data directory. So the start needs no `--initial-cluster`, and no setting changes.

mod plan;
mod survey;

use std::time::{Duration, Instant};

use datadir::reset::{Note, Past};
use datadir::{Disk, Founding, Identity, Member, Places};
use etcdutl::host::{Host, Location, old_data_line, with_causes};
use proto::etcdserverpb as pb;

use self::plan::{Applicant, Refusal};
use self::survey::{Survey, listed};
use super::keep::{PATIENCE, PAUSE, may_pass};
use crate::client::{CallError, Client};
use crate::failure::Failure;
use crate::globals::Globals;
use crate::output::print_line;

/// The help text.
pub const ABOUT: &str = "Makes this host a member of a running cluster: as a new one, or in the place of a dead one. Run it on that
host, as root, while its member is stopped. Then start the member.

The command reads the host's settings as etcd.service does. It removes a member only if this host has
its peer URL, and it does not answer. It keeps old data in a folder member.before-TIME. The new member
gets its vote by itself, at the latest when it has caught up.

Without endpoints and certificates, the command takes those in the settings. With authentication, it
needs a user with the role root: set ETCDCTL_USER.";

/// How long the other members may take to notice that the old one has stopped. They need a few election timeouts.
const SILENCE_WITHIN: Duration = Duration::from_secs(20);

const OTHER_HISTORY: &str =
    "That data has another history than this cluster, and may be the last copy of some writes.
Keep it until you have checked the cluster's keys. `etcdutl snapshot salvage` makes a backup of it.\n";

/// The flags of `member join`.
#[derive(Debug, clap::Args)]
pub struct Join {
    #[arg(long, help = "join without a vote (default with --serve-as-learner in the settings)")]
    learner: bool,
    #[command(flatten)]
    location: Location,
    #[arg(hide = true)]
    words: Vec<std::ffi::OsString>,
}

impl Join {
    /// Changes the membership and the data directory, and prints the next step.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        if !self.words.is_empty() {
            return Err(Failure::args(
                "member join takes no arguments: the name and the URLs come from this host's settings",
            ));
        }
        let host = self.location.read()?;
        let applicant = Applicant::of(&host, self.learner);
        let reset = host.claim()?;
        let past = reset.past().map_err(with_causes)?;
        let _quiet = gocli::log::quiet();
        let client = survey::connect(&host, globals).await?;
        let (survey, old) = judge(&host, &client, &applicant).await?;
        if old.as_ref().is_some_and(|old| awaits_start(&past, reset.places(), &survey, old)) {
            return print_line(format!(
                "This host has joined already. Nothing was changed.\nNext, {}",
                host.start_advice()
            ));
        }

        let caution = if has_other_history(&past, &survey) { OTHER_HISTORY } else { "" };
        let added = replace(&client.client, &applicant, old.as_ref()).await.map_err(|error| {
            Failure::general(format!("cannot add this member: {error}\nIts data is unchanged. Run `etcdctl doctor`, and then repeat this command."))
        })?;
        let member_id = added.member.map_or(0, |member| member.id);
        let peers = added.members.into_iter().map(listed).filter(|member| member.id != member_id).collect();
        let founding = Founding::of_joiner(
            Identity { cluster_id: survey.cluster_id, member_id },
            peers,
            survey.pedigree,
        );
        let old_data = reset.join(founding, &note(past, survey.generation)).map_err(|error| {
            Failure::general(format!("{error:#}\nThe cluster lists this member, but its directory is not ready. Mend that, and repeat this command."))
        })?;

        let role = if applicant.is_learner { "a learner" } else { "a voter" };
        print_line(format!(
            "Added {} to the cluster {:x} as {role}, with the ID {member_id:x}.\n{}{caution}\nNext, {}",
            applicant.name.escape_debug(),
            survey.cluster_id,
            old_data_line(old_data.as_deref()),
            host.start_advice()
        ))
    }
}

/// Asks the cluster until the plan stands. Returns the member to remove.
async fn judge(
    host: &Host,
    client: &survey::Connected,
    applicant: &Applicant,
) -> Result<(Survey, Option<Member>), Failure> {
    let began = Instant::now();
    loop {
        let survey = Survey::take(host, client).await?;
        match applicant.plan(&survey).map(Option::<&Member>::cloned) {
            Ok(old) => return Ok((survey, old)),
            Err(Refusal::Answers(_)) if began.elapsed() < SILENCE_WITHIN => tokio::time::sleep(PAUSE).await,
            Err(refusal) => return Err(Failure::general(format!("{refusal}\nNothing was changed."))),
        }
    }
}

/// Returns true if an earlier run has given this directory the ID of the listed member, which has not started since.
fn awaits_start(past: &Past, places: &Places, survey: &Survey, listed: &Member) -> bool {
    let identity = Identity { cluster_id: survey.cluster_id, member_id: listed.id };
    let has_id = matches!(&past.disk, Disk::Own(own) if own.identity == identity && own.lineage.pedigree == survey.pedigree);
    has_id && listed.name.is_empty() && !places.has_files_of_state()
}

/// Returns true if the directory has served a cluster that this one does not continue, as before a restore.
fn has_other_history(past: &Past, survey: &Survey) -> bool {
    let Disk::Own(own) = &past.disk else { return false };
    own.lineage.pedigree.id().is_some_and(|id| Some(id) != survey.pedigree.id())
}

/// Removes the old member, and adds the new one. A leader refuses both for five seconds after a member has connected.
async fn replace(
    client: &Client,
    applicant: &Applicant,
    old: Option<&Member>,
) -> Result<pb::MemberAddResponse, CallError> {
    let began = Instant::now();
    loop {
        match next_change(client, applicant, old).await {
            Ok(Some(added)) => return Ok(added),
            Ok(None) => {}
            Err(error) if may_pass(&error) && began.elapsed() < PATIENCE => tokio::time::sleep(PAUSE).await,
            Err(error) => return Err(error),
        }
    }
}

/// A member with these URLs that has never started is left from an addition whose response was lost.
async fn next_change(
    client: &Client,
    applicant: &Applicant,
    old: Option<&Member>,
) -> Result<Option<pb::MemberAddResponse>, CallError> {
    let list = client.member_list(client.deadline(), pb::MemberListRequest { linearizable: true }).await?;
    let mut members = list.members.into_iter().map(listed);
    let is_old = |member: &Member| old.is_some_and(|old| old.id == member.id);
    if let Some(member) = members.find(|it| is_old(it) || it.name.is_empty() && applicant.has_url_of(it)) {
        client.member_remove(client.deadline(), pb::MemberRemoveRequest { id: member.id }).await?;
        // The membership has changed, whether or not anybody reads this.
        print_line(format!("Removed the member {}, which had this host's peer URL.", plan::title(&member)))
            .ok();
        return Ok(None);
    }
    let request =
        pb::MemberAddRequest { peer_ur_ls: applicant.peer_urls.clone(), is_learner: applicant.is_learner };
    client.member_add(client.deadline(), request).await.map(Some)
}

/// A later restore must know the cluster's generation, and the backup with which that has begun.
fn note(past: Past, generation: u64) -> Note {
    let source = past.note.filter(|note| note.generation == generation).map(|note| note.source);
    Note { source: source.unwrap_or_default(), generation, generation_before: generation }
}
