//! Gathers the facts for [`start::decide`] from the flags and the disk. It changes nothing.

use std::fs;
use std::time::Duration;

use config::Config;
use config::value::ClusterState;
use config::version::Version;
use datadir::mixed::{GIVEN_UP, SEALED, Waiting};
use datadir::url::Url;
use datadir::{Cause, DataDir, Disk, Founding, Member, Places, Repairs, new_cluster, own_urls};
use numbering::LogIndex;
use raft::transport::http::listed;
use recovery::{Accepts, Covered, Unusable, Usable};
use start::{Data, Hold, Intent, List, Survey};

use crate::auto_membership::survivor;
use crate::discovery;

/// The flags that concern a start.
pub(super) fn intent(config: &Config, places: &Places) -> Intent {
    let flags = &config.flags;
    Intent {
        name: flags.name.clone(),
        places: places.clone(),
        peer_urls: config.peer_urls(),
        client_urls: config.client_urls(),
        configured_urls: config
            .initial_cluster
            .iter()
            .flat_map(|(_, urls)| urls)
            .map(Url::to_string)
            .collect(),
        expects_cluster: flags.initial_cluster_state == ClusterState::Existing,
        is_automatic: flags.auto_membership,
        restores_backup: !flags.initial_restore.is_empty(),
        adopts: flags.adopt || flags.adopt_reversibly,
        forces: flags.force_new_cluster,
        survivor: survivor::progress(config),
        learners_max: usize::try_from(flags.max_learners).unwrap_or(0),
        election_timeout: Duration::from_millis(flags.election_timeout),
    }
}

/// The first members, from the flags or by discovery.
///
/// # Errors
/// When they cannot be found, or this member is not among them.
pub(super) async fn list(config: &Config) -> anyhow::Result<List> {
    let flags = &config.flags;
    let named = discovery::members(config).await?;
    own_urls(&named, &flags.name).map_err(anyhow::Error::msg)?;
    let advertised = &flags.initial_advertise_peer_urls.0;
    let new_cluster = new_cluster(&named, &flags.name, &flags.initial_cluster_token, advertised);
    Ok(List { named, new_cluster, have_one_address: Url::has_address_of })
}

/// A survey, and the parts of it that only the steps need.
pub(crate) struct Surveyed {
    pub survey: Survey,
    /// The state and the log, if the survey has [`Survey::data`].
    pub stored: Option<Result<Usable, Unusable>>,
    pub repairs: Repairs,
}

/// Reads the directory. `inspect` reads the state and the log of the member with this id.
///
/// # Errors
/// If a file cannot be read.
pub(crate) fn survey(
    dir: &DataDir,
    intent: &Intent,
    repairs_per_day_max: usize,
    inspect: impl FnOnce(u64, Accepts) -> Result<Usable, Unusable>,
) -> anyhow::Result<Surveyed> {
    let places = dir.places();
    let (disk, marks) = dir.survey()?;
    let repairs = Repairs::open(places.clone(), repairs_per_day_max);
    let own = match &disk {
        Disk::Own(own) => Some(own),
        Disk::Emptied(emptied) => Some(&emptied.former),
        _ => None,
    };
    let covered = own.and_then(|own| Covered::read(&places.member, own.identity.member_id));
    let covered: Option<Vec<Member>> =
        covered.map(|covered| covered.nodes().into_iter().map(member).collect());
    let accepts = match () {
        () if intent.continues_alone(&marks) => Accepts::LostEnd,
        () if marks.wants_repair => Accepts::MissingFiles,
        () => Accepts::Damage,
    };
    let own = own.filter(|_| intent.inspects(&disk, &marks));
    let stored = own.map(|own| inspect(own.identity.member_id, accepts));
    let data = stored.as_ref().map(|stored| match stored {
        Ok(usable) => usable_data(usable),
        Err(lost @ Unusable::NeedsNewId { .. }) => Data::LostLog(lost.to_string()),
        Err(other) => Data::Unusable(other.to_string()),
    });
    let hold = match (own, &stored) {
        (Some(own), Some(Ok(usable))) => hold(places, own, usable, covered.is_some())?,
        _ => None,
    };
    let lone_log = (disk == Disk::Blank).then(|| recovery::lone_log(places)).flatten();
    let repair_ban = repairs.allow(Cause::LostLog).err();
    Ok(Surveyed {
        survey: Survey { disk, marks, data, covered, lone_log, hold, repair_ban },
        stored,
        repairs,
    })
}

fn usable_data(Usable { state, log, stands_in, .. }: &Usable) -> Data {
    Data::Usable {
        is_empty: stands_in.is_none()
            && state.applied().index == LogIndex::NONE
            && log.state().last.is_none(),
        is_current: log.state().last.is_none_or(|last| last.position.log_index() <= state.applied().index),
        members: state.members().iter().cloned().map(listed).collect(),
    }
}

/// `is_covered`: the directory has the record that only a member of Quorate's protocol writes.
fn hold(places: &Places, own: &Founding, usable: &Usable, is_covered: bool) -> anyhow::Result<Option<Hold>> {
    let newer = usable.state.cluster_version().filter(|it| Version::parse(it) > Some(Version::own()));
    if let Some(cluster) = newer {
        return Ok(Some(Hold::NewerCluster { own: Version::own().to_string(), cluster: cluster.to_owned() }));
    }
    if !own.follows_etcd {
        return Ok(None);
    }
    let folder = places.mixed_dir();
    if let Ok(reason) = fs::read_to_string(folder.join(GIVEN_UP)) {
        return Ok(Some(Hold::GivenUp(reason)));
    }
    let is_sealed = is_covered || folder.join(SEALED).try_exists()?;
    let is_open = !is_sealed || Waiting::find(&folder, usable.state.applied().index.get())?.is_some();
    Ok(is_open.then_some(Hold::OpenMove))
}

fn member(node: state::Node) -> Member {
    Member {
        id: node.id,
        name: node.name,
        peer_urls: node.peer_urls,
        is_learner: node.learner,
        ..Member::default()
    }
}
