//! The rules of a start. In each function, the first row that fits decides.
//!
//! ```text
//!   decide ─┬─ an unfinished move, a removal, files of etcd or of an older format ─► move, or refuse
//!           ├─ own files ─┬─ usable ──────► with_usable_data ─► forced_again, listen_first
//!           │             └─ log is lost ─► with_lost_log
//!           └─ no data ───┬─ has given up its id ───────────► rejoin
//!                         ├─ --auto-membership ─────────────► found_or_apply ─┐
//!                         ├─ --initial-cluster-state=existing ─► join ────────┼─► before_first_id ─► listen_first
//!                         └─ --initial-cluster-state=new ────► found ─────────┘
//! ```
//!
//! A `?` after a look at the census means: if these peers were not asked yet, the next step is to ask them.
//! `survey.covered` is the list of members that the directory has recorded. An *offer* names the new cluster that an empty
//! member would found. A cluster is *unused* until it has keys or has served clients.
//!
//! Invariants
//!  1. Raft never runs under an id whose log may lack a vote or an acknowledged entry.
//!  2. The files of such a member stay as they are until a majority has committed its removal.
//!  3. A member that was removed never founds a cluster: its old files may be the last copy of the data.
//!  4. A silent peer may have any data. The rows that act in spite of it are marked SILENCE.

use std::time::Duration;

use datadir::{Disk, Emptied, Founding, Identity, Member, Rejoin, Replaced, check_duplicates};
use histories::{Lineage, LoneMember, Origin, TIMEOUTS_OF_SILENCE};
use mutants::Rule;

use crate::census::{Cluster, Peer, Question, Until, Vacancy, urls_of, without};
use crate::facts::{Data, Facts, Heard, Hold, Intent, List, Survey};
use crate::matching;
use crate::refusal::{NoRepair, Refusal};
use crate::step::{Application, Move, Run, Step};
use crate::wait::{Obstacle, Wait};

/// A repeated `--force-new-cluster` waits this number of election timeouts for silent voters. Their hosts may still boot.
const TIMEOUTS_BEFORE_FORCE: u32 = 60;
/// A lone member listens no longer than this at its first start. Peers try to connect every 100 ms.
const LISTEN_MAX: Duration = Duration::from_millis(500);
/// No other host can call this peer URL, which is the default.
const LOCAL_URL: &str = "http://localhost:2380";

/// A step, or the question that must be answered first.
type Decided = Result<Step, Question>;

/// The next step of a starting member.
pub fn decide(facts: Facts<'_>) -> Step {
    let Facts { intent, survey: Survey { disk, marks, data, .. }, .. } = facts;
    // --force-new-cluster revives a removed member: the rows for its own files decide, and its run deletes the mark.
    let stays_removed = marks.is_removed && !intent.forces;
    let decided = match disk {
        _ if data.is_some() != intent.inspects(disk, marks) => {
            impossible("data that does not fit its directory")
        }
        _ if facts.survey.lone_log.is_some() && *disk != Disk::Blank => impossible("a lone log beside data"),
        Disk::Interrupted(interrupted) => change(Move::Finish(interrupted.clone())),

        // A script for etcd has put other data into `snap` and `wal`.
        Disk::Snapshot(_) if intent.forces => change(Move::RestoreSnapshot),
        Disk::RestoreBesideData(None) => change(Move::MakeWayForRestore),
        Disk::Snapshot(flaw) | Disk::RestoreBesideData(Some(flaw)) => refuse(Refusal::Files(flaw.clone())),

        _ if stays_removed && intent.is_automatic => {
            match facts.memory.list.as_ref().map(|it| &it.new_cluster) {
                None => Ok(Step::Discover),
                Some(Err(text)) => refuse(Refusal::Flags(text.clone())),
                Some(Ok(_)) => change(Move::SetAside),
            }
        }
        _ if stays_removed => refuse(Refusal::Removed),

        Disk::Format1 => change(Move::Upgrade),
        Disk::Restored => change(Move::Convert),
        Disk::OfEtcd(_) if intent.adopts => change(Move::Convert),
        Disk::OfEtcd(flaw) | Disk::Unusable(flaw) => refuse(Refusal::Files(flaw.clone())),

        // The last step of a repair: `Retire`, `Finish` moves the files aside, `Apply` gets a new id, and then this one.
        Disk::Own(_) if marks.replaced.is_some() => change(Move::RecordRepair),
        Disk::Own(own) => match data {
            Some(Data::Usable { is_empty, members, .. }) => with_usable_data(facts, own, *is_empty, members),
            Some(Data::LostLog(reason)) => with_lost_log(facts, own, reason),
            Some(Data::Unusable(reason)) => refuse(Refusal::Damaged(reason.clone())),
            None => impossible("a member whose data was not inspected"),
        },

        Disk::Blank | Disk::Emptied(_) => without_data(facts),
    };
    decided.unwrap_or_else(Step::Ask)
}

/// The statement of this member to the peers that ask it, until its next step.
pub fn vacancy(Facts { intent, survey, memory, .. }: Facts<'_>) -> Option<Vacancy> {
    let new = memory.list.as_ref().and_then(|list| list.new_cluster.as_ref().ok());
    match &survey.disk {
        _ if survey.marks.replaced.is_some() => None,
        Disk::Emptied(Emptied { may_be_unmounted: true, .. }) => None,
        Disk::Blank | Disk::Emptied(_) if intent.is_automatic => {
            let new = new?;
            let offer = bar_to_founding(intent, survey).is_none().then(|| offer(intent, new));
            Some(Vacancy { offer, is_automatic: true })
        }
        Disk::Emptied(Emptied { former, .. }) => {
            let next = if intent.expects_cluster { former } else { new? };
            Some(Vacancy { offer: Some(next.identity.cluster_id), is_automatic: false })
        }
        _ => None,
    }
}

/// A member with all its data runs. It needs no peer for that.
fn with_usable_data(facts: Facts<'_>, own: &Founding, is_empty: bool, stored: &[Member]) -> Decided {
    let Facts { intent, survey, census, memory } = facts;
    let is_alone = intent.continues_alone(&survey.marks);
    let run = Step::Run(Run { is_alone, survival: intent.survival(&survey.marks) });
    // As in etcd, the first start ignores --force-new-cluster.
    if is_alone && own.has_joined() && is_empty && !memory.is_new {
        return refuse(Refusal::ForcedWithoutData(own.adopted.is_some()));
    }
    match &survey.hold {
        // A forced cluster would close the way back to etcd. Any other start continues the move.
        Some(Hold::OpenMove) if !is_alone => {}
        Some(hold) => return refuse(Refusal::Held(hold.clone())),
        None => {}
    }
    if memory.is_new {
        return Ok(run);
    }
    // Another --name may mean a copy of a running member's directory. The copy would vote under that id without its later
    // writes. SILENCE: a directory that was only moved or renamed runs, as in etcd.
    let Identity { cluster_id, member_id } = own.identity;
    let mut known = stored.iter().chain(survey.covered.iter().flatten()).chain(&own.founders);
    let owner = known.find(|member| member.id == member_id);
    if let Some(owner) = owner.filter(|owner| owner.name != intent.name)
        && census
            .running(&owner.peer_urls)?
            .iter()
            .any(|other| other.id == cluster_id && other.answering == Some(member_id))
    {
        return refuse(Refusal::Twin(member_id, owner.peer_urls.join(",")));
    }
    let members = survey.covered.as_deref().unwrap_or(if stored.is_empty() { &own.founders } else { stored });
    let other_voters: Vec<Member> =
        without(members, member_id).into_iter().filter(|it| !it.is_learner).collect();
    // etcd cannot force a cluster from a learner. So that slip must cost no write.
    if intent.forces && members.iter().any(|member| member.id == member_id && member.is_learner) {
        let running = count_running(own, &census.of_all(&other_voters)?);
        return if 2 * running > other_voters.len() { refuse(Refusal::ForcedLearner) } else { Ok(run) };
    }
    if intent.forces && own.lineage.was_forced {
        return forced_again(facts, own, &other_voters, stored, run);
    }
    let has_served = stored.iter().any(|member| !member.client_urls.is_empty());
    let is_new_restore = !has_served && matches!(own.lineage.pedigree.origin, Origin::Restore(_));
    let is_doubtful = is_new_restore || own.lineage.was_challenged;
    let is_lone = other_voters.is_empty() && !own.has_joined();
    Ok(if is_doubtful && is_lone && !is_alone { listen_first(facts, own, run) } else { run })
}

/// The last start had `--force-new-cluster` too. If the cluster has grown since, the flag was probably forgotten.
fn forced_again(
    facts: Facts<'_>,
    own: &Founding,
    others: &[Member],
    stored: &[Member],
    force: Step,
) -> Decided {
    let Facts { intent, survey, census, memory } = facts;
    let is_current = matches!(survey.data, Some(Data::Usable { is_current: true, .. }));
    let has_never_run =
        |id: u64| is_current && stored.iter().any(|it| it.id == id && it.client_urls.is_empty());
    let answers = census.of_all(others)?;
    let running = count_running(own, &answers);
    let silent = answers.iter().filter(|(it, peer)| matches!(peer, Peer::Silent(_)) && !has_never_run(it.id));
    let silent: Vec<&Member> = silent.map(|(member, _)| *member).collect();
    // With this member, so many others are a majority. A member that has no other voter means its flag.
    let needed = others.len().div_ceil(2).max(1);
    let patience = intent.election_timeout * TIMEOUTS_BEFORE_FORCE;
    Ok(if running >= needed && !mutants::breaks(Rule::ForceOnce) {
        Step::IgnoreForce
    } else if running + silent.len() >= needed && memory.waited < patience {
        Step::Wait(Wait::ForcedAgain(urls_of(silent).join(", "), patience.as_secs()))
    } else {
        // SILENCE: this looks like a second disaster.
        force
    })
}

/// The number of these members that run in this member's cluster and history.
fn count_running(own: &Founding, answers: &[(&Member, &Peer)]) -> usize {
    let clusters = answers.iter().filter_map(|(_, peer)| peer.cluster());
    let of_cluster = clusters.filter(|cluster| cluster.id == own.identity.cluster_id);
    of_cluster.filter(|cluster| cluster.pedigree.id() == own.lineage.pedigree.id()).count()
}

/// A member that is a cluster by itself has nobody to ask. But if it has run in another cluster, its peers still call it.
fn listen_first(Facts { intent, memory, .. }: Facts<'_>, own: &Founding, step: Step) -> Step {
    let origin = own.lineage.pedigree.origin;
    if !matches!(origin, Origin::Empty | Origin::Restore(_)) || intent.peer_urls == [LOCAL_URL] {
        return step;
    }
    match &memory.heard {
        Heard::NotYet => {
            let limit = match memory.waited.is_zero() || origin == Origin::Empty {
                true => LISTEN_MAX.min(intent.election_timeout / 2),
                false => intent.election_timeout * TIMEOUTS_OF_SILENCE,
            };
            let member = LoneMember {
                cluster_id: own.identity.cluster_id,
                peer_urls: intent.peer_urls.clone(),
                client_urls: intent.client_urls.clone(),
                // The age of a store that has never served does not count.
                lineage: Lineage { was_challenged: true, ..own.lineage.clone() },
            };
            Step::Listen(member, limit)
        }
        // SILENCE: the member serves until the first call.
        Heard::Nobody => step,
        Heard::Caller(call) if origin == Origin::Empty => Step::Refuse(Refusal::Missed(call.clone())),
        Heard::Caller(call) => Step::Wait(Wait::OldLeader(call.clone())),
    }
}

/// A member with a damaged log gives up its id, if the operator allows that (`decisions/0031-repairs.md`).
fn with_lost_log(facts: Facts<'_>, own: &Founding, reason: &str) -> Decided {
    let Facts { intent, survey, census, memory } = facts;
    let Identity { cluster_id, member_id } = own.identity;
    let is_wanted = intent.is_automatic || survey.marks.wants_repair;
    let mut rejoin = memory.retiring.clone().unwrap_or_else(|| as_stored(facts, own, reason));
    let has_peers = !rejoin.peer_urls.is_empty();
    let rule = match &survey.covered {
        _ if intent.continues_alone(&survey.marks) => Some(NoRepair::Forced),
        _ if !has_peers => Some(NoRepair::Alone),
        Some(members) if members.len() < 2 => Some(NoRepair::Alone),
        None if own.follows_etcd => Some(NoRepair::Mixed),
        _ if !is_wanted => Some(NoRepair::Unwanted),
        _ => survey.repair_ban.map(NoRepair::Banned),
    };
    if let Some(rule) = rule {
        return refuse(Refusal::Unrepaired { reason: reason.to_owned(), rule, has_peers });
    }
    match latest(&census.running(&rejoin.peer_urls)?, cluster_id) {
        Ok(cluster) => {
            learn_from(cluster, member_id, &mut rejoin);
            Ok(Step::Retire { rejoin, others: without(&cluster.members, member_id) })
        }
        Err(_) if mutants::breaks(Rule::RetireFirst) => Ok(Step::Retire { rejoin, others: Vec::new() }),
        Err(obstacle) => Ok(Step::Wait(Wait::Unrepaired(reason.to_owned(), obstacle))),
    }
}

/// A blank or emptied directory needs an id. Only now do the flags `--initial-*` count.
fn without_data(facts: Facts<'_>) -> Decided {
    let Facts { intent, survey, memory, .. } = facts;
    if let Some(replaced) = &survey.marks.replaced {
        return rejoin(facts, replaced);
    }
    let Some(list) = &memory.list else { return Ok(Step::Discover) };
    let step = match &list.new_cluster {
        _ if intent.expects_cluster && !intent.is_automatic => join_or_wait(facts, list)?,
        Err(text) => Step::Refuse(Refusal::Flags(text.clone())),
        Ok(new) if intent.is_automatic => found_or_apply(facts, list, new)?,
        Ok(new) => found(facts, list, new)?,
    };
    Ok(match before_first_id(facts, step)? {
        Step::Found(next) if next.founders.len() == 1 => {
            listen_first(facts, &next, Step::Found(next.clone()))
        }
        step => step,
    })
}

/// A member that has given up its id joins only the cluster that has removed it.
fn rejoin(facts: Facts<'_>, Replaced { rejoin, old_files }: &Replaced) -> Decided {
    let Facts { intent, census, .. } = facts;
    let old_files = old_files.display().to_string();
    if intent.forces {
        return refuse(Refusal::ForcedWithoutId(old_files));
    }
    let cluster = match latest(&census.running(&rejoin.peer_urls)?, rejoin.cluster_id) {
        Ok(cluster) => cluster.clone(),
        Err(obstacle) => return Ok(Step::Wait(Wait::WithoutId(old_files, obstacle))),
    };
    // With --auto-membership, a former voter also joins as a learner, and later asks for its own promotion.
    let is_learner = rejoin.is_learner || intent.is_automatic;
    let urls = rejoin.own_urls.clone();
    let application = Application { clusters: vec![cluster], urls, is_learner, was_removed: true };
    apply(facts, application, |obstacle| Wait::WithoutId(old_files, obstacle))
}

/// `--initial-cluster-state=new`: the ids follow from the flags.
fn found(facts: Facts<'_>, list: &List, new: &Founding) -> Decided {
    let member_id = new.identity.member_id;
    let others = list.others(&facts.intent.name);
    let first = facts.census.first_running(&others, Until::OneRuns)?;
    if let Some(witness) = facts.census.witness(&others, member_id) {
        return Ok(has_run(facts, member_id, witness));
    }
    Ok(match first {
        // SILENCE: the other founders often do not run yet. The member starts as a newcomer, which a later call can stop.
        None => Step::Found(new.clone()),
        Some(cluster) if cluster.is_of_etcd => Step::Refuse(Refusal::FounderBesideEtcd),
        // The members may have changed since the cluster began. So a late founder writes no first entry, and waits for the leader.
        Some(cluster)
            if cluster.id == new.identity.cluster_id
                && cluster.members.iter().any(|member| !member.client_urls.is_empty()) =>
        {
            // It finds the history in the leader's log. Until then, a peer that has missed the census can still stop it.
            let is_founded = cluster.pedigree.origin == Origin::Empty;
            let pedigree = if is_founded { new.lineage.pedigree } else { cluster.pedigree };
            Step::Found(Founding::of_joiner(new.identity, without(&cluster.members, member_id), pedigree))
        }
        Some(_) => Step::Found(new.clone()),
    })
}

/// An emptied member does not exit while no cluster runs: the first member begins anew only if all others answer.
fn join_or_wait(facts: Facts<'_>, list: &List) -> Decided {
    let Disk::Emptied(Emptied { may_be_unmounted: false, .. }) = facts.survey.disk else {
        return join(facts, list, Until::OneRunsOrExit);
    };
    Ok(match join(facts, list, Until::OneRuns)? {
        Step::Refuse(Refusal::NoCluster) if list.named.len() > 1 => Step::Wait(Wait::EmptiedJoiner),
        step => step,
    })
}

/// `--initial-cluster-state=existing`: the member takes the id that `etcdctl member add` has made. SILENCE: another peer may
/// know that the member has run.
fn join(facts: Facts<'_>, list: &List, until: Until) -> Decided {
    let Facts { intent, census, .. } = facts;
    if let Err(text) = check_duplicates(&list.named) {
        return refuse(Refusal::Flags(text));
    }
    let others = list.others(&intent.name);
    let Some(cluster) = census.to_join(&others, until)? else {
        return refuse(Refusal::NoCluster);
    };
    let member_id = match matching::own_id(list, cluster, &intent.name) {
        Ok(member_id) => member_id,
        Err(text) => return refuse(Refusal::OtherMembers(text)),
    };
    if let Some(witness) = census.witness(&others, member_id) {
        return Ok(has_run(facts, member_id, witness));
    }
    let peers = without(&cluster.members, member_id);
    if !cluster.is_of_etcd && peers.iter().filter(|peer| peer.is_learner).count() > intent.learners_max {
        return refuse(Refusal::TooManyLearners);
    }
    let founding =
        Founding::of_joiner(Identity { cluster_id: cluster.id, member_id }, peers, cluster.pedigree);
    Ok(Step::Join(Founding { follows_etcd: cluster.is_of_etcd, ..founding }))
}

/// `--auto-membership`: the member founds a cluster if all others would, and otherwise gets a new id from the one that runs.
fn found_or_apply(facts: Facts<'_>, list: &List, new: &Founding) -> Decided {
    let Facts { intent, survey, census, .. } = facts;
    // The leader would remove the old id, although its data may still exist.
    if let Disk::Emptied(Emptied { may_be_unmounted: true, .. }) = survey.disk {
        return refuse(Refusal::MaybeUnmounted);
    }
    if intent.restores_backup && !survey.marks.awaits_backup {
        return match survey.lone_log {
            Some(log) => refuse(Refusal::ForeignLog(log.owner)),
            None => change(Move::AwaitBackup),
        };
    }
    let others = list.others(&intent.name);
    let answers = census.of_all(&others)?;
    let mut used: Vec<&Cluster> = answers.iter().filter_map(|(_, peer)| peer.cluster()).collect();
    used.retain(|cluster| !cluster.is_unused);

    if used.is_empty() {
        let missing = missing_founders(&answers, offer(intent, new));
        let first = new.founders.first().map_or(&intent.name, |first| &first.name);
        return match bar_to_founding(intent, survey) {
            Some(obstacle) => wait_empty(obstacle),
            None if !missing.is_empty() => wait_empty(Obstacle::MissingFounders(missing)),
            None if !intent.restores_backup => Ok(Step::Found(new.clone())),
            // Only the member with the lowest name restores, so the members cannot restore different states.
            None if *first == intent.name => change(Move::RestoreBackup),
            None => wait_empty(Obstacle::OtherRestores(first.clone())),
        };
    }

    // `etcdctl member add` has added this voter. Its id needs no leader, which the cluster may lack until it runs.
    let was_removed = survey.marks.has_set_aside;
    if intent.expects_cluster
        && !was_removed
        && used.iter().all(|cluster| awaits_voter(cluster, intent))
        && let step @ Step::Join(_) = join(facts, list, Until::AllAnswer)?
    {
        return Ok(step);
    }

    // --force-new-cluster may be a mistake. Clients must not write to a history that the operator then gives up.
    for forced in used.iter().filter(|cluster| cluster.is_forced && !cluster.lists_any(&intent.peer_urls)) {
        let mut unlisted = answers.iter().filter(|(member, _)| !forced.lists_any(&member.peer_urls));
        if let Some((member, _)) = unlisted.find(|(_, peer)| !peer.has_lost_its_vote()) {
            return wait_empty(Obstacle::LeftBehind(member.name.clone()));
        }
    }

    // The list of one member may be out of date. And a member that serves no clients may have a rival.
    used.sort_by_key(|cluster| !cluster.is_serving);
    let clusters = used.into_iter().cloned().collect();
    let application = Application { clusters, urls: intent.peer_urls.clone(), is_learner: true, was_removed };
    apply(facts, application, Wait::Empty)
}

/// The last rules before a member without data stores an id (`decisions/0034-snap-and-wal.md`).
fn before_first_id(Facts { survey, census, .. }: Facts<'_>, step: Step) -> Decided {
    let next = match &step {
        Step::Found(next) | Step::Join(next) => Some(next),
        Step::Apply(_) => None,
        _ => return Ok(step),
    };
    let next_id = next.map(|next| next.identity.member_id);
    match survey.lone_log {
        Some(log) if Some(log.owner) != next_id => return refuse(Refusal::ForeignLog(log.owner)),
        Some(log) if !log.is_whole => return refuse(Refusal::LogWithoutState),
        _ => {}
    }
    let (Disk::Emptied(emptied), Some(next)) = (&survey.disk, next) else { return Ok(step) };

    let former_id = emptied.former.identity.member_id;
    let has_new_id = next_id != Some(former_id);
    let members = match &survey.covered {
        // An operator has added it to a running cluster.
        _ if has_new_id && next.founders.is_empty() => return Ok(step),
        _ if emptied.may_be_unmounted => return refuse(Refusal::MaybeUnmounted),
        None if has_new_id => return Ok(step),
        None => return refuse(Refusal::EmptiedWithoutMembers),
        Some(members) => without(members, former_id),
    };
    // It has forgotten its votes. So it takes its old id only if each former peer answers that it has no old data either. Under
    // a new id, it would still serve an empty store beside the old one.
    let is_former = |cluster: &Cluster| !has_new_id || cluster.id == emptied.former.identity.cluster_id;
    let mut with_data = Vec::new();
    let mut silent = Vec::new();
    for (member, peer) in census.of_all(&members)? {
        match peer {
            _ if peer.offer().is_some() => {}
            Peer::Running(cluster) if is_former(cluster) && cluster.may_have_seen_run(former_id) => {
                with_data.push(member);
            }
            Peer::Running(_) => {}
            // SILENCE: the new flags may mean that the old hosts are gone.
            _ if has_new_id => {}
            Peer::Silent(_) | Peer::Waiting(_) => silent.push(member),
        }
    }
    Ok(match (with_data.is_empty(), silent.is_empty()) {
        (false, _) => Step::Refuse(Refusal::EmptiedAlone(former_id, urls_of(with_data).join(", "))),
        (true, false) => Step::Wait(Wait::Emptied(urls_of(silent).join(", "))),
        (true, true) => step,
    })
}

/// A member that has lost its votes with its data could vote twice in one term.
fn has_run(facts: Facts<'_>, member_id: u64, witness: &Member) -> Step {
    Step::Refuse(match facts.survey.disk {
        Disk::Emptied(_) => Refusal::EmptiedAlone(member_id, witness.peer_urls.join(", ")),
        _ => Refusal::Bootstrapped(member_id),
    })
}

/// Applies for an id, if the leader may replace the members that have this member's URLs.
fn apply(facts: Facts<'_>, mut application: Application, wait: impl FnOnce(Obstacle) -> Wait) -> Decided {
    application.clusters.retain(|cluster| !cluster.is_of_etcd);
    if application.clusters.is_empty() {
        return Ok(Step::Wait(wait(Obstacle::Etcd)));
    }
    let listed = application.clusters.iter().flat_map(|cluster| &cluster.members);
    let former = urls_of(listed.filter(|member| application.urls.iter().any(|url| member.has_url(url))));
    // This process lists no members yet, so an answer comes from another one. SILENCE: without one, the former member is removed.
    Ok(match facts.census.running(&former)?.is_empty() {
        true => Step::Apply(application),
        false => Step::Wait(wait(Obstacle::UrlInUse(application.urls.join(",")))),
    })
}

/// The reason why a member with `--auto-membership` takes no part in a new cluster.
fn bar_to_founding(intent: &Intent, Survey { marks, .. }: &Survey) -> Option<Obstacle> {
    if marks.has_set_aside {
        Some(Obstacle::OldFiles)
    } else if intent.expects_cluster {
        Some(Obstacle::NoCluster)
    } else if marks.awaits_backup && !intent.restores_backup {
        Some(Obstacle::UnfinishedRestore(intent.places.initial_restore().display().to_string()))
    } else {
        None
    }
}

/// The number on which all founders must agree. A member that would restore never agrees with one that would begin empty.
fn offer(intent: &Intent, new: &Founding) -> u64 {
    if intent.restores_backup { !new.identity.cluster_id } else { new.identity.cluster_id }
}

/// The names of the members that do not make this offer, each with the cause.
fn missing_founders(answers: &[(&Member, &Peer)], offer: u64) -> Vec<String> {
    let missing = answers.iter().filter(|(_, peer)| peer.offer() != Some(offer));
    let described = missing.map(|(Member { name, .. }, peer)| match peer {
        Peer::Silent(cause) => format!("{name} ({cause})"),
        _ if peer.offer().is_some() => {
            format!("{name} (it has another --initial-cluster, token or --initial-restore)")
        }
        _ => format!("{name} (it takes no part in a new cluster: read its log)"),
    });
    described.collect()
}

/// Returns true if the cluster lists this member as a voter that has never started. A member that has joined by itself is a
/// learner until it has published its name.
fn awaits_voter(cluster: &Cluster, intent: &Intent) -> bool {
    let own = cluster.members.iter().find(|it| it.peer_urls.iter().any(|url| intent.peer_urls.contains(url)));
    !cluster.is_of_etcd && own.is_some_and(|own| !own.is_learner && own.name.is_empty())
}

/// Among the peers with this cluster id, the one whose log ends latest.
fn latest<'a>(running: &[&'a Cluster], cluster_id: u64) -> Result<&'a Cluster, Obstacle> {
    match running.iter().max_by_key(|cluster| (cluster.id == cluster_id, cluster.log_end)) {
        Some(cluster) if cluster.id == cluster_id => Ok(cluster),
        Some(cluster) => Err(Obstacle::OtherCluster(cluster.id)),
        None => Err(Obstacle::Silence),
    }
}

/// The member and its peers, as its files and flags know them.
fn as_stored(Facts { intent, survey, .. }: Facts<'_>, own: &Founding, reason: &str) -> Rejoin {
    let Identity { cluster_id, member_id } = own.identity;
    let listed = survey.covered.iter().flatten().find(|member| member.id == member_id);
    let own_urls = listed.map_or(&intent.peer_urls, |listed| &listed.peer_urls).clone();
    let mut peer_urls = match &survey.covered {
        Some(members) => urls_of(members),
        None => urls_of(own.founders.iter().chain(&own.peers)),
    };
    peer_urls.extend_from_slice(&intent.configured_urls);
    peer_urls.retain(|url| !own_urls.contains(url) && !intent.peer_urls.contains(url));
    peer_urls.sort();
    peer_urls.dedup();
    let is_learner = listed.is_some_and(|listed| listed.is_learner);
    Rejoin { cluster_id, is_learner, own_urls, peer_urls, reason: reason.to_owned() }
}

/// Updates the role and the URLs from the list of a running member.
fn learn_from(cluster: &Cluster, member_id: u64, rejoin: &mut Rejoin) {
    if let Some(own) = cluster.members.iter().find(|member| member.id == member_id) {
        rejoin.is_learner = own.is_learner;
        rejoin.own_urls.clone_from(&own.peer_urls);
    }
    let mut further = urls_of(&without(&cluster.members, member_id));
    further.retain(|url| !rejoin.peer_urls.contains(url));
    rejoin.peer_urls.append(&mut further);
}

fn change(change: Move) -> Decided {
    Ok(Step::Move(change))
}

fn refuse(refusal: Refusal) -> Decided {
    Ok(Step::Refuse(refusal))
}

fn impossible(facts: &'static str) -> Decided {
    refuse(Refusal::Impossible(facts))
}

fn wait_empty(obstacle: Obstacle) -> Decided {
    Ok(Step::Wait(Wait::Empty(obstacle)))
}
