//! The laws that hold for all facts.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::*;

const SIZES: RangeInclusive<usize> = 1..=3;

fn intents(size: usize) -> Vec<Intent> {
    let flags = (0..1 << 4).map(|bits: u8| Intent {
        expects_cluster: bits & 1 != 0,
        is_automatic: bits & 2 != 0,
        restores_backup: bits & 2 != 0 && bits & 4 != 0,
        adopts: bits & 2 == 0 && bits & 4 != 0,
        forces: bits & 8 != 0,
        ..intent(size)
    });
    let due = Intent { is_automatic: true, survivor: Some(Survival::Due), ..intent(size) };
    flags.chain([due]).collect()
}

fn marks(size: usize) -> Vec<Marks> {
    let cluster_id = founding(size).identity.cluster_id;
    let peer_urls = (1..size).map(url).collect();
    let rejoin =
        Rejoin { cluster_id, is_learner: false, own_urls: vec![url(0)], peer_urls, reason: String::new() };
    let none = Marks::default;
    vec![
        none(),
        Marks { is_removed: true, ..none() },
        Marks { has_set_aside: true, ..none() },
        Marks { awaits_backup: true, ..none() },
        Marks { has_survived: true, ..none() },
        Marks { wants_repair: true, ..none() },
        Marks { replaced: Some(Replaced { rejoin, old_files: "old".into() }), ..none() },
    ]
}

/// The directories, without marks. Each one with the member's own files has data.
fn surveys(size: usize) -> Vec<Survey> {
    let flaw = || Flaw("a flaw".to_owned());
    let own = founding(size);
    let covered = Some(own.founders.clone());
    let mut all = Vec::from(
        [
            Disk::Interrupted(Interrupted::ToEtcd),
            Disk::Unusable(flaw()),
            Disk::Snapshot(flaw()),
            Disk::RestoreBesideData(None),
            Disk::RestoreBesideData(Some(flaw())),
            Disk::Restored,
            Disk::OfEtcd(flaw()),
            Disk::Format1,
            Disk::Blank,
        ]
        .map(survey),
    );
    for (owner, is_whole) in [(1, true), (own.identity.member_id, true), (own.identity.member_id, false)] {
        all.push(Survey { lone_log: Some(LoneLog { owner, is_whole }), ..survey(Disk::Blank) });
    }

    let other_id = Founding { identity: Identity { member_id: 1, ..own.identity }, ..own.clone() };
    for (former, may_be_unmounted, covered) in [
        (&own, false, &covered),
        (&own, false, &None),
        (&own, true, &covered),
        (&other_id, false, &covered),
        (&other_id, true, &covered),
    ] {
        let emptied = Emptied { former: former.clone(), may_be_unmounted };
        all.push(Survey { covered: covered.clone(), ..survey(Disk::Emptied(emptied)) });
    }

    let joined = Founding::of_joiner(own.identity, own.founders[1..].to_vec(), Pedigree::ZERO);
    let forced = Founding { lineage: Lineage { was_forced: true, ..Lineage::default() }, ..own.clone() };
    let mixed = Founding { follows_etcd: true, ..joined.clone() };
    let renamed = vec![Member { name: "other".to_owned(), ..own.founders[0].clone() }];
    let lost = || Data::LostLog(String::new());
    for (own, data, covered, repair_ban) in [
        (&own, Data::Usable { is_empty: false, is_current: true, members: Vec::new() }, &covered, None),
        (&own, Data::Usable { is_empty: false, is_current: true, members: renamed }, &covered, None),
        (&joined, Data::Usable { is_empty: true, is_current: true, members: Vec::new() }, &None, None),
        (&own, Data::Unusable(String::new()), &covered, None),
        (&own, lost(), &covered, None),
        (&own, lost(), &covered, Some(Forbidden::Off)),
        (&forced, Data::Usable { is_empty: false, is_current: true, members: Vec::new() }, &covered, None),
        (&mixed, lost(), &None, None),
    ] {
        all.push(Survey {
            data: Some(data),
            covered: covered.clone(),
            repair_ban,
            ..survey(Disk::Own(own.clone()))
        });
    }
    let newer = Hold::NewerCluster { own: "3.7".to_owned(), cluster: "3.8".to_owned() };
    for hold in [newer, Hold::GivenUp(String::new()), Hold::OpenMove] {
        let data = Some(Data::Usable { is_empty: false, is_current: true, members: Vec::new() });
        all.push(Survey { data, hold: Some(hold), ..survey(Disk::Own(mixed.clone())) });
    }
    all
}

/// The answers that another member can give.
fn answers(size: usize) -> Vec<Peer> {
    let id = founding(size).identity.cluster_id;
    let empty = |offer, is_automatic| Peer::Waiting(Vacancy { offer, is_automatic });
    let mut awaiting = cluster(size, 1);
    awaiting.members[0].name.clear();
    let mut forced = Cluster { is_forced: true, ..cluster(size, 0) };
    forced.members = forced.members.split_off(size - 1);
    let running = [
        cluster(size, 0),
        awaiting,
        Cluster { is_unused: true, ..cluster(size, size) },
        Cluster { id: 7, ..cluster(size, 0) },
        Cluster { is_of_etcd: true, ..cluster(size, 1) },
        forced,
    ];
    let waiting = [empty(Some(id), true), empty(Some(id), false), empty(Some(!id), true), empty(None, true)];
    running.map(Peer::Running).into_iter().chain(waiting).chain([silent()]).collect()
}

/// The answers at each URL. At this member's own URL, nobody or a twin answers.
fn worlds(size: usize) -> Vec<Vec<Peer>> {
    let twin = Cluster { answering: Some(founding(size).identity.member_id), ..cluster(size, 0) };
    let mut worlds = vec![vec![silent()], vec![Peer::Running(twin)]];
    for _ in 1..size {
        let longer = worlds.iter().flat_map(|world| {
            answers(size).into_iter().map(move |peer| [world.clone(), vec![peer]].concat())
        });
        worlds = longer.collect();
    }
    worlds
}

/// One combination of facts, and the step that follows.
#[derive(Debug)]
struct Case<'a> {
    intent: &'a Intent,
    survey: &'a Survey,
    /// The answers of the other members, whether they were asked or not.
    others: &'a [Peer],
    census: Census,
    step: Step,
}

fn each_case(mut check: impl FnMut(&Case<'_>)) {
    for size in SIZES {
        let (list, worlds, marks) = (list(size), worlds(size), marks(size));
        for (intent, mut survey) in
            intents(size).iter().flat_map(|intent| surveys(size).into_iter().map(move |it| (intent, it)))
        {
            let data = survey.data.take();
            for marks in &marks {
                survey.data = data.clone().filter(|_| intent.inspects(&survey.disk, marks));
                survey.marks = marks.clone();
                for world in &worlds {
                    let (step, census) = settle(intent, &survey, &list, world);
                    let has_asked = !census.0.is_empty();
                    check(&Case { intent, survey: &survey, others: &world[1..], census, step });
                    if !has_asked {
                        break;
                    }
                }
            }
        }
    }
}

/// The variant of the step, and of its reason.
fn row(step: &Step) -> String {
    let text = format!("{step:?}");
    let has_reason = matches!(step, Step::Move(_) | Step::Wait(_) | Step::Refuse(_));
    let words = text.split(|letter: char| !letter.is_alphanumeric()).take(1 + usize::from(has_reason));
    words.collect::<Vec<_>>().join(" ")
}

/// The rows of "Steps that a restart does not undo" in `ARCHITECTURE.md`.
fn has_evidence(Case { intent, survey, others, census, step }: &Case<'_>) -> bool {
    let Survey { disk, marks, data, .. } = survey;
    let has_no_data = matches!(disk, Disk::Blank | Disk::Emptied(_));
    let running = || others.iter().filter_map(Peer::cluster);
    let all_agree = others.iter().all(|peer| peer.offer().is_some());
    let may_found = has_no_data && marks.replaced.is_none() && !(intent.is_automatic && marks.has_set_aside);
    match step {
        Step::Run(run) => {
            let is_due = intent.survivor == Some(Survival::Due) && !marks.has_survived;
            matches!(data, Some(Data::Usable { .. }))
                && run.is_alone == (intent.forces || is_due)
                && (intent.forces || !marks.is_removed)
                && survey.hold.as_ref().is_none_or(|hold| *hold == Hold::OpenMove && !run.is_alone)
        }
        Step::Found(next) => {
            let is_agreed = all_agree && !marks.awaits_backup && !intent.expects_cluster;
            may_found && (is_agreed || !intent.is_automatic) && may_take_id(survey, others, next)
        }
        Step::Join(next) => {
            let Identity { cluster_id, member_id } = next.identity;
            let is_awaited = running().any(|it| it.id == cluster_id && !it.may_have_seen_run(member_id));
            has_no_data && intent.expects_cluster && is_awaited && may_take_id(survey, others, next)
        }
        Step::Apply(application) => {
            let is_twin = census.0.get(&url(0)).is_some_and(|peer| peer.cluster().is_some());
            let is_allowed = match &marks.replaced {
                Some(replaced) => application.clusters.iter().all(|it| it.id == replaced.rejoin.cluster_id),
                None => intent.is_automatic && !matches!(disk, Disk::Emptied(it) if it.may_be_unmounted),
            };
            has_no_data && is_allowed && !is_twin && running().count() > 0
        }
        Step::Retire { rejoin, .. } => {
            matches!(data, Some(Data::LostLog(_)))
                && (intent.is_automatic || marks.wants_repair)
                && !intent.forces
                && survey.repair_ban.is_none()
                && running().any(|cluster| cluster.id == rejoin.cluster_id)
        }
        Step::Move(Move::Finish(interrupted)) => *disk == Disk::Interrupted(interrupted.clone()),
        Step::Move(Move::Upgrade) => *disk == Disk::Format1,
        Step::Move(Move::RestoreSnapshot) => matches!(disk, Disk::Snapshot(_)) && intent.forces,
        Step::Move(Move::AwaitBackup) => has_no_data && intent.restores_backup,
        Step::Move(Move::RestoreBackup) => may_found && all_agree && intent.restores_backup,
        Step::Move(Move::MakeWayForRestore) => *disk == Disk::RestoreBesideData(None),
        Step::Move(Move::Convert) => {
            *disk == Disk::Restored || matches!(disk, Disk::OfEtcd(_)) && intent.adopts
        }
        Step::Move(Move::SetAside) => marks.is_removed && intent.is_automatic && !intent.forces,
        Step::Move(Move::RecordRepair) => matches!(disk, Disk::Own(_)) && marks.replaced.is_some(),
        Step::IgnoreForce => {
            let has_majority = running().count() > 0 && 2 * (running().count() + 1) > others.len() + 1;
            has_majority && matches!(disk, Disk::Own(own) if own.lineage.was_forced)
        }
        Step::Discover | Step::Ask(_) | Step::Listen(..) | Step::Wait(_) | Step::Refuse(_) => true,
    }
}

/// An emptied member takes its old id only if each other member answers without its history.
fn may_take_id(survey: &Survey, others: &[Peer], next: &Founding) -> bool {
    let member_id = next.identity.member_id;
    let is_harmless = |peer: &Peer| {
        peer.offer().is_some() || peer.cluster().is_some_and(|cluster| !cluster.may_have_seen_run(member_id))
    };
    match &survey.disk {
        Disk::Emptied(it) if it.former.identity.member_id == member_id => {
            !it.may_be_unmounted && others.iter().all(is_harmless)
        }
        Disk::Emptied(it) if !next.founders.is_empty() && survey.covered.is_some() => {
            let former = it.former.identity;
            let has_old_data = |peer: &Peer| {
                let cluster = peer.cluster().filter(|it| it.id == former.cluster_id && !it.is_unused);
                cluster.is_some_and(|cluster| cluster.may_have_seen_run(former.member_id))
            };
            !others.iter().any(has_old_data)
        }
        _ => survey.lone_log.is_none_or(|log| log.owner == member_id && log.is_whole),
    }
}

#[test]
fn each_step_has_its_evidence_and_silence_counts_only_in_known_rows() {
    let mut reached = BTreeSet::new();
    let mut despite_silence = BTreeSet::new();
    each_case(|case| {
        assert!(has_evidence(case), "{case:#?}");
        assert!(!matches!(case.step, Step::Refuse(Refusal::Impossible(_))), "{case:#?}");
        let row = row(&case.step);
        let is_lasting = !matches!(case.step, Step::Wait(_) | Step::Refuse(_));
        if is_lasting && case.census.0.values().any(|peer| matches!(peer, Peer::Silent(_))) {
            let is_agreed = case.others.iter().all(|peer| !matches!(peer, Peer::Silent(_)));
            assert!(row != "Found" || !case.intent.is_automatic || is_agreed, "{case:#?}");
            despite_silence.insert(row.clone());
        }
        reached.insert(row);
    });
    // `ARCHITECTURE.md` explains each of these.
    assert_eq!(Vec::from_iter(despite_silence), ["Apply", "Found", "IgnoreForce", "Join", "Retire", "Run"]);
    // 6 steps, 9 moves, 6 waits and 17 refusals. `rows.rs` has `OldLeader`, `ForcedLearner`, `Missed`, `Impossible`, `Flags` and `TooManyLearners`.
    assert_eq!(reached.len(), 38, "{reached:#?}");
}

/// A refusal is a value, and has no access to the disk. So it can only follow a change that an earlier step has made. This
/// checks the steps that the flags allow: after them, no answer of the peers leads to a refusal.
#[test]
fn no_refusal_follows_a_step_that_prepares_a_start() {
    let worlds: Vec<_> = SIZES.map(worlds).collect();
    each_case(|Case { intent, survey, others, step, .. }| {
        let mut after = (*survey).clone();
        match step {
            Step::Move(Move::AwaitBackup) if survey.disk == Disk::Blank => after.marks.awaits_backup = true,
            Step::Move(Move::SetAside) => {
                after = Survey {
                    marks: Marks { has_set_aside: true, ..Marks::default() },
                    ..super::survey(Disk::Blank)
                };
            }
            _ => return,
        }
        let size = others.len() + 1;
        let list = list(size);
        for world in &worlds[size - 1] {
            let (next, _) = settle(intent, &after, &list, world);
            assert!(!matches!(next, Step::Refuse(_)), "{next:?} after {step:?} on {survey:?}");
        }
    });
}

#[test]
fn a_member_with_data_never_claims_to_be_empty() {
    for size in SIZES {
        let memory = Memory { list: Some(list(size)), ..Memory::default() };
        for (intent, survey) in
            intents(size).iter().flat_map(|it| surveys(size).into_iter().map(move |on| (it, on)))
        {
            let vacancy =
                vacancy(Facts { intent, survey: &survey, census: &Census::default(), memory: &memory });
            let is_empty = match &survey.disk {
                Disk::Emptied(emptied) => !emptied.may_be_unmounted,
                disk => *disk == Disk::Blank && intent.is_automatic,
            };
            assert_eq!(vacancy.is_some(), is_empty, "{intent:?} {survey:?}");
        }
    }
}
