//! Single rows, with etcd's texts.

use numbering::{EtcdTerm, LogIndex};

use super::*;
use crate::survivor::{Verdict, judge};

fn refusal(intent: &Intent, list: &List, peer: Peer) -> String {
    match settle(intent, &survey(Disk::Blank), list, &[silent(), peer, silent()]).0 {
        Step::Refuse(refusal) => refusal.explain(&intent.places, &intent.name),
        step => panic!("{step:?}"),
    }
}

fn joiner() -> Intent {
    Intent { expects_cluster: true, ..intent(2) }
}

fn member(id: u64, at: usize, client_urls: &[&str]) -> Member {
    let client_urls = client_urls.iter().map(ToString::to_string).collect();
    Member { id, peer_urls: vec![url(at)], client_urls, ..Member::default() }
}

fn running(members: Vec<Member>) -> Peer {
    Peer::Running(Cluster { id: 0xc1, members, ..Cluster::default() })
}

#[test]
fn facts_that_contradict_each_other_are_rejected() {
    let data = Some(Data::Usable { is_empty: false, is_current: true, members: Vec::new() });
    let own = || survey(Disk::Own(founding(1)));
    let removed = Marks { is_removed: true, ..Marks::default() };
    for survey in [
        own(),
        Survey { data: data.clone(), ..survey(Disk::Blank) },
        Survey { data: data.clone(), marks: removed, ..own() },
        Survey { data, lone_log: Some(LoneLog { owner: 1, is_whole: true }), ..own() },
    ] {
        let (step, _) = settle(&intent(1), &survey, &list(1), &[]);
        assert!(matches!(step, Step::Refuse(Refusal::Impossible(_))), "{step:?}");
    }
}

#[test]
fn a_member_joins_under_the_ids_of_the_running_cluster() {
    let peer = running(vec![member(7, 1, &["url"]), member(8, 0, &[])]);
    let (step, _) = settle(&joiner(), &survey(Disk::Blank), &list(2), &[silent(), peer]);
    let identity = Identity { cluster_id: 0xc1, member_id: 8 };
    assert_eq!(step, Step::Join(Founding::of_joiner(identity, vec![member(7, 1, &["url"])], Pedigree::ZERO)));
}

/// Regression: it joined a member that was restored by mistake, and the two served the old snapshot.
#[test]
fn a_new_member_joins_a_newcomer_only_if_no_peer_has_a_history() {
    let peer = |own, pedigree| {
        let members = vec![member(5, 1, &[]), member(6, 2, &[]), member(own, 0, &[])];
        Peer::Running(Cluster { id: 0xc1, members, pedigree, ..Cluster::default() })
    };
    let restored = peer(7, Pedigree::newcomer(Origin::Restore(1)));
    let joiner = Intent { expects_cluster: true, ..intent(3) };
    for (third, expected) in [(peer(8, Pedigree::draw(Origin::Empty)), 8), (silent(), 7)] {
        let (step, _) = settle(&joiner, &survey(Disk::Blank), &list(3), &[silent(), restored.clone(), third]);
        assert!(matches!(&step, Step::Join(it) if it.identity.member_id == expected), "{step:?}");
    }
}

#[test]
fn a_member_that_does_not_fit_the_running_cluster_is_refused() {
    let peer = running(vec![member(7, 1, &["url"]), member(8, 9, &[])]);
    let shown = "error validating peerURLs {ClusterID:c1 Members:[&{ID:7 RaftAttributes:{PeerURLs:[http://m1:2380] IsLearner:false} Attributes:{Name: ClientURLs:[url]}} &{ID:8 RaftAttributes:{PeerURLs:[http://m9:2380] IsLearner:false} Attributes:{Name: ClientURLs:[]}}] RemovedMemberIDs:[]}";
    let advice = "--initial-cluster must have the members that `etcdctl member list` shows, and no others; \
                  if it lacks this member, run `etcdctl member join` on this host first";
    assert_eq!(
        refusal(&joiner(), &list(3), peer.clone()),
        format!("{shown}: member count is unequal; {advice}")
    );
    assert_eq!(
        refusal(&joiner(), &list(2), peer),
        format!(
            "{shown}: PeerURLs: no match found for existing member (8, [http://m9:2380]), last resolver error (resolved urls: \"http://m9:2380\" != \"http://m0:2380\"); {advice}"
        )
    );
}

#[test]
fn a_member_without_data_refuses_with_etcds_texts() {
    let own = founding(2).identity.member_id;
    let has_run = running(vec![member(7, 1, &["url"]), member(own, 0, &["url"])]);
    let learner = running(vec![Member { is_learner: true, ..member(7, 1, &[]) }, member(8, 0, &[])]);
    let mut twice = list(2);
    twice.named[1].1 = twice.named[0].1.clone();
    let bootstrapped = format!("member {own:x} has already been bootstrapped, but data has no data");
    for (intent, list, peer, text) in [
        (intent(2), list(2), has_run.clone(), bootstrapped.as_str()),
        (joiner(), list(2), has_run, &bootstrapped),
        (joiner(), list(2), silent(), "cannot fetch cluster info from peer urls: could not retrieve"),
        (joiner(), list(1), silent(), "cannot fetch cluster info from peer urls: could not retrieve"),
        (joiner(), twice, silent(), "initial cluster m0=http://m0:2380,m1=http://m0:2380 has duplicate url"),
        (Intent { learners_max: 0, ..joiner() }, list(2), learner, "membership: too many learner members"),
        (intent(2), List { new_cluster: Err("a text".to_owned()), ..list(2) }, silent(), "a text"),
    ] {
        let refusal = refusal(&intent, &list, peer);
        assert!(refusal.starts_with(text), "{refusal}");
    }
}

/// Regression: the first answer decided, although it came from a member that lagged.
#[test]
fn any_peer_that_has_seen_a_member_run_refuses_it() {
    let peers = [silent(), Peer::Running(cluster(3, 1)), Peer::Running(cluster(3, 0))];
    for intent in [intent(3), Intent { expects_cluster: true, ..intent(3) }] {
        let (step, _) = settle(&intent, &survey(Disk::Blank), &list(3), &peers);
        assert!(matches!(step, Step::Refuse(Refusal::Bootstrapped(_))), "{step:?}");
    }
}

/// Regression: it took the history from a member that lagged, and no later call could stop it.
#[test]
fn a_late_founder_stays_a_newcomer() {
    let lagging = Cluster { pedigree: Pedigree::draw(Origin::Empty), ..cluster(3, 1) };
    let (step, _) =
        settle(&intent(3), &survey(Disk::Blank), &list(3), &[silent(), Peer::Running(lagging), silent()]);
    assert!(
        matches!(&step, Step::Found(next) if next.founders.is_empty() && next.lineage.pedigree.history.is_none()),
        "{step:?}"
    );
}

fn with_data(own: Founding, members: Vec<Member>) -> Survey {
    let covered = Some(own.founders.clone());
    Survey {
        data: Some(Data::Usable { is_empty: false, is_current: true, members }),
        covered,
        ..survey(Disk::Own(own))
    }
}

#[test]
fn a_lone_member_listens_before_it_serves_a_new_store() {
    let step = |intent: &Intent, survey: &Survey, memory: Memory| {
        let memory = Memory { list: Some(list(1)), ..memory };
        decide(Facts { intent, survey, census: &Census::default(), memory: &memory })
    };
    let called = || Memory { heard: Heard::Caller("a call".to_owned()), ..Memory::default() };
    let blank = survey(Disk::Blank);
    let patient = Intent { election_timeout: Duration::from_secs(50), ..intent(1) };
    assert!(
        matches!(step(&patient, &blank, Memory::default()), Step::Listen(_, time) if time.as_millis() == 500)
    );
    assert!(matches!(step(&intent(1), &blank, called()), Step::Refuse(Refusal::Missed(..))));
    let local = Intent { peer_urls: vec!["http://localhost:2380".to_owned()], ..intent(1) };
    assert!(matches!(step(&local, &blank, Memory::default()), Step::Found(_)));

    let lone = |lineage| with_data(Founding { lineage, ..founding(1) }, Vec::new());
    let restored = lone(Lineage::of(Pedigree::draw(Origin::Restore(1))));
    assert!(matches!(step(&intent(1), &restored, called()), Step::Wait(Wait::OldLeader(_))));
    let Disk::Own(own) = restored.disk else { unreachable!() };
    let has_served = with_data(own, cluster(1, 0).members);
    assert!(matches!(step(&intent(1), &has_served, Memory::default()), Step::Run(_)));

    let challenged = lone(Lineage { was_challenged: true, ..Lineage::of(Pedigree::draw(Origin::Empty)) });
    assert!(matches!(step(&intent(1), &challenged, called()), Step::Refuse(Refusal::Missed(..))));
}

#[test]
fn a_repeated_force_is_ignored_only_beside_a_majority_of_its_history() {
    let pedigree = Pedigree::draw(Origin::Force);
    let same = || Peer::Running(Cluster { pedigree, ..cluster(3, 0) });
    let other = || Peer::Running(cluster(3, 0));
    let step = |was_forced, started: usize, waited: u64, peers: [Peer; 2]| {
        let own = Founding { lineage: Lineage { was_forced, ..Lineage::of(pedigree) }, ..founding(3) };
        let survey = with_data(own, cluster(3, 3 - started).members);
        let memory = Memory { waited: Duration::from_secs(waited), ..Memory::default() };
        let intent = Intent { forces: true, ..intent(3) };
        let peers = [&[silent()], &peers[..]].concat();
        settle_after(memory, &intent, &survey, &list(3), &peers).0
    };
    let forces = Step::Run(Run { is_alone: true, survival: None });
    assert_eq!(step(true, 3, 0, [same(), silent()]), Step::IgnoreForce);
    assert_eq!(step(false, 3, 0, [same(), same()]), forces, "the first time, as in etcd");
    assert_eq!(step(true, 3, 0, [other(), other()]), forces);
    assert!(matches!(step(true, 3, 59, [silent(), silent()]), Step::Wait(Wait::ForcedAgain(_, 60))));
    assert_eq!(step(true, 3, 60, [silent(), silent()]), forces);
    assert_eq!(step(true, 0, 0, [silent(), silent()]), forces, "the others have never started");
}

/// Regression: the learner acknowledged writes that were then lost. etcd's learner exits.
#[test]
fn a_learner_is_not_forced_beside_a_majority() {
    let mut own = Founding { lineage: Lineage::default(), ..founding(3) };
    own.founders[0].is_learner = true;
    let survey = with_data(own, Vec::new());
    let intent = Intent { forces: true, ..intent(3) };
    let voter = || Peer::Running(cluster(3, 0));
    let step = |last| settle(&intent, &survey, &list(3), &[silent(), voter(), last]).0;
    assert_eq!(step(voter()), Step::Refuse(Refusal::ForcedLearner));
    assert_eq!(step(silent()), Step::Run(Run { is_alone: true, survival: None }));
}

#[test]
fn a_survivor_needs_the_word_of_the_lost_voters_and_the_latest_log() {
    let ending = |index| Cluster { log_end: Some((EtcdTerm::new(2), LogIndex::new(index))), ..cluster(3, 0) };
    let lost = || Peer::Waiting(Vacancy { offer: None, is_automatic: true });
    let emptied = Peer::Waiting(Vacancy { offer: Some(1), is_automatic: false });
    let voter = Member { name: "m1".to_owned(), ..Member::default() };
    let own = || Peer::Running(ending(5));
    for (peers, progress, verdict) in [
        (vec![own(), lost(), lost()], Survival::Unused, Some(Verdict::Due { lost: 2, all: 3 })),
        (vec![own(), lost(), silent()], Survival::Unused, Some(Verdict::Unproven { lost: 1, all: 3 })),
        (vec![own(), lost(), emptied], Survival::Unused, Some(Verdict::Unproven { lost: 1, all: 3 })),
        (vec![own(), lost(), lost()], Survival::Done, Some(Verdict::Spent)),
        (vec![own()], Survival::Done, None),
        (
            vec![own(), Peer::Running(ending(6)), lost(), lost(), lost()],
            Survival::Unused,
            Some(Verdict::Behind("m1".to_owned())),
        ),
    ] {
        let voters: Vec<_> = peers.iter().map(|peer| (&voter, peer)).collect();
        assert_eq!(judge(&ending(5), &voters, progress), verdict);
    }
}
