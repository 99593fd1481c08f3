use crate::*;

const RESTORE: Origin = Origin::Restore(7);
const ORIGINS: [Origin; 5] = [Origin::Empty, RESTORE, Origin::Restore(8), Origin::Force, Origin::Etcd];
const NEEDS: [Need; 3] = [Need::Contact, Need::CallerLeads, Need::ReceiverLeads];
const DAY: u64 = 86_400;

fn begun(id: u64, origin: Origin) -> Pedigree {
    Pedigree { history: Some(History { id: HistoryId(id), since: DAY }), origin }
}

fn claim(pedigree: Pedigree, receiver: Standing) -> Claim {
    Claim { pedigree, leads: false, receiver }
}

fn all_claims() -> Vec<Claim> {
    let mut pedigrees = vec![Pedigree::ZERO];
    pedigrees.extend(ORIGINS.iter().flat_map(|origin| [begun(1, *origin), begun(2, *origin)]));
    pedigrees.extend(ORIGINS[..3].iter().map(|origin| Pedigree::newcomer(*origin)));
    let standings = [Standing::New, Standing::HasRun, Standing::Removed];
    pedigrees.iter().flat_map(|pedigree| standings.map(|standing| claim(*pedigree, standing))).collect()
}

#[test]
fn a_newcomer_meets_a_history() {
    use Meeting::{MayFollow, Stranger, WasEmptied};
    use Standing::{HasRun, New, Removed};
    for (situation, own, peer, standing, expected) in [
        ("a late founder", Origin::Empty, begun(1, Origin::Empty), New, MayFollow),
        ("a late founder beside an older release", Origin::Empty, Pedigree::ZERO, New, MayFollow),
        ("a late founder that was removed", Origin::Empty, begun(1, Origin::Force), Removed, MayFollow),
        ("an emptied founder", Origin::Empty, begun(1, Origin::Empty), HasRun, WasEmptied),
        ("a member that was not restored", Origin::Empty, begun(1, RESTORE), New, Stranger),
        ("the last member of a restore", RESTORE, begun(1, RESTORE), New, MayFollow),
        ("a second restore of one file", RESTORE, begun(1, RESTORE), HasRun, Stranger),
        ("the same, after a replacement", RESTORE, begun(1, RESTORE), Removed, Stranger),
        ("another file", Origin::Restore(8), begun(1, RESTORE), New, Stranger),
        ("a restore beside an older release", RESTORE, Pedigree::ZERO, New, Stranger),
    ] {
        let meeting = meet(&claim(Pedigree::newcomer(own), New), &[], &claim(peer, standing));
        assert_eq!(meeting, expected, "{situation}");
    }
}

#[test]
fn both_sides_of_a_meeting_agree() {
    for own in all_claims() {
        for peer in all_claims() {
            let mirrored = match meet(&own, &[], &peer) {
                Meeting::MayLead => Meeting::MayFollow,
                Meeting::MayFollow => Meeting::MayLead,
                Meeting::WasEmptied => Meeting::PeerWasEmptied,
                Meeting::PeerWasEmptied => Meeting::WasEmptied,
                same => same,
            };
            assert_eq!(meet(&peer, &[], &own), mirrored, "{own:?} {peer:?}");
        }
    }
}

#[test]
fn a_member_with_a_history_follows_only_that_history_and_never_stops() {
    for own in all_claims().iter().filter(|claim| claim.pedigree.history.is_some()) {
        for peer in all_claims() {
            let meeting = meet(own, &[], &peer);
            let is_same = own.pedigree.id() == peer.pedigree.id();
            assert_eq!(meeting.allows(Need::CallerLeads), is_same, "{own:?} {peer:?}");
            assert_eq!(meet(&peer, &[], own).allows(Need::ReceiverLeads), is_same, "{own:?} {peer:?}");
            assert_ne!(meeting, Meeting::WasEmptied);
        }
    }
}

#[test]
fn newcomers_found_a_cluster_only_on_the_same_data() {
    for (one, other) in ORIGINS.iter().flat_map(|one| ORIGINS.map(|other| (*one, other))) {
        let [own, peer] = [one, other].map(|origin| claim(Pedigree::newcomer(origin), Standing::New));
        assert_eq!(NEEDS.map(|need| meet(&own, &[], &peer).allows(need)), [one == other; 3]);
    }
}

/// Otherwise two members of the first history would be mere strangers, and take writes.
#[test]
fn a_member_that_is_forced_twice_stops_both_former_histories() {
    let mut lineage = Lineage::default();
    lineage.fork();
    let second = lineage.pedigree;
    lineage.fork();
    let own = claim(lineage.pedigree, Standing::New);
    let meeting = |peer| meet(&own, &lineage.formers, &claim(peer, Standing::HasRun));
    assert_eq!([Pedigree::ZERO, second].map(meeting), [Meeting::HasReplaced; 2]);
    assert_eq!(meeting(begun(1, RESTORE)), Meeting::Stranger);
    assert_eq!(meeting(lineage.pedigree), Meeting::Together);
}

#[test]
fn history_zero_stores_nothing() {
    let mut lineage = Lineage::of(Pedigree::newcomer(Origin::Empty));
    lineage.set_forced(true);
    lineage.begin(HistoryId::ZERO);
    lineage.set_forced(true);
    assert_eq!(lineage, Lineage::default());
}

#[test]
fn only_a_cluster_that_misses_its_member_challenges_a_young_lone_one() {
    let lone = |origin| LoneMember {
        cluster_id: 1,
        peer_urls: vec!["http://a".to_owned()],
        client_urls: vec!["http://c".to_owned()],
        lineage: Lineage::of(begun(1, origin)),
    };
    let leader = Claim { leads: true, ..claim(begun(2, Origin::Empty), Standing::HasRun) };
    let call = Call {
        cluster_id: 1,
        from: 2,
        to: 3,
        url: "http://a".to_owned(),
        client_url: "http://c".to_owned(),
        claim: leader,
    };
    let with = |claim| Call { claim, ..call.clone() };
    for (situation, call, of_empty, of_restored) in [
        ("the old leader", call.clone(), true, true),
        ("an old follower", with(Claim { leads: false, ..leader }), true, false),
        ("other ids", Call { cluster_id: 9, ..call.clone() }, true, false),
        ("a mistyped URL", Call { client_url: "http://d".to_owned(), ..call.clone() }, false, false),
        ("an outdated address", Call { url: "http://b".to_owned(), ..call.clone() }, false, false),
        (
            "a cluster that waits for a new member",
            with(Claim { receiver: Standing::New, ..leader }),
            false,
            false,
        ),
        ("its own learner", with(Claim { pedigree: begun(1, Origin::Empty), ..leader }), false, false),
    ] {
        let challenges = |origin| lone(origin).is_challenged_by(&call, DAY);
        assert_eq!([Origin::Empty, RESTORE].map(challenges), [of_empty, of_restored], "{situation}");
        assert_eq!([Origin::Force, Origin::Etcd, Origin::Unknown].map(challenges), [false; 3], "{situation}");
    }

    let mut old = lone(Origin::Empty);
    assert!(!old.is_challenged_by(&call, 2 * DAY));
    old.lineage.was_challenged = true;
    assert!(old.is_challenged_by(&call, 2 * DAY), "the age stops counting at the first challenge");
}
