use proptest::prelude::*;

use super::super::trust::Doubt;
use super::super::trust::tests::evidence;
use super::choice::newest;
use super::*;

impl StoppedCluster {
    /// The reason why the member waits. `None`: it continues.
    fn waits_for(&self, answers: &[(&Member, Answer)]) -> anyhow::Result<Option<String>> {
        Ok(match self.step(answers)? {
            Step::Decided(_) => None,
            Step::StandBack(doubt) => Some(doubt.to_string()),
            Step::Wait(text) | Step::Disputed(text) => Some(text),
        })
    }
}

fn member(id: u64, is_learner: bool) -> Member {
    Member { id, name: format!("n{id}"), is_learner, ..Member::default() }
}

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

/// Three voters and a learner. The log of `own` ends at index 90 of term 7.
fn cluster(own: u64, is_forced: bool) -> StoppedCluster {
    let members = (1..=4).map(|id| member(id, id == 4)).collect();
    let restored = Restored { cluster_id: 7, member_id: own, members };
    StoppedCluster::new(
        &restored,
        &LogEnd { last: at(7, 90), ..LogEnd::default() },
        evidence('a', &[]),
        is_forced,
    )
}

/// The answers of the members from `first` on.
fn answers<const N: usize>(
    cluster: &StoppedCluster,
    first: usize,
    answers: [Answer; N],
) -> Vec<(&Member, Answer)> {
    cluster.members[first - 1..].iter().zip(answers).collect()
}

fn stopped(term: u64, index: u64) -> Answer {
    Answer::Stopped(Stopped { last: at(term, index), is_voter: true, ..Stopped::default() })
}

/// A voter whose log ends in term 7. The own member has the data `a`.
fn with_data(data: char, index: u64, stands_back: bool) -> Answer {
    Answer::Stopped(Stopped {
        last: at(7, index),
        is_voter: true,
        evidence: evidence(data, &[]),
        stands_back,
        supports: None,
    })
}

/// Regression: the member with the newest log continued, although its data differed from that of the two others.
#[test]
fn a_damaged_member_stands_back_and_the_newest_sound_one_continues() {
    let first = cluster(1, false);
    let step = |second, third| first.step(&answers(&first, 2, [second, third])).unwrap();
    assert_eq!(step(with_data('b', 80, false), with_data('b', 80, false)), Step::StandBack(Doubt::Outvoted));
    assert!(matches!(step(with_data('a', 80, false), with_data('b', 95, false)), Step::Wait(_)));
    // The damaged member can join, although its log is longer.
    let continues = Step::Decided(Decision::Continue { adopted: at(7, 95), is_confirmed: true });
    assert_eq!(step(with_data('a', 80, false), with_data('b', 95, true)), continues);
    assert!(matches!(step(with_data('a', 91, false), with_data('b', 95, true)), Step::Wait(_)));
    assert!(matches!(step(with_data('a', 95, true), with_data('a', 95, true)), Step::Disputed(_)));
}

#[test]
fn only_a_person_decides_without_a_majority() {
    let all_differ = || [with_data('b', 80, false), with_data('c', 95, false)];
    let first = cluster(1, false);
    let forced = cluster(1, true);
    let text = first.waits_for(&answers(&first, 2, all_differ())).unwrap().unwrap();
    assert!(text.contains("n1, n2, n3") && text.contains("--force-new-cluster"), "{text}");
    assert_eq!(forced.waits_for(&answers(&forced, 2, all_differ())).unwrap(), None);
    let outvoted = answers(&forced, 2, [with_data('b', 81, false), with_data('b', 80, false)]);
    let refusal = forced.step(&outvoted).unwrap_err().to_string();
    assert!(refusal.contains("majority: start n2 with"), "{refusal}");
}

#[test]
fn the_report_of_an_earlier_build_is_understood() {
    let report = r#"{"Stopped":{"last":{"term":7,"index":90},"is_voter":true}}"#;
    let expected = MemberState::Stopped(Stopped { last: at(7, 90), is_voter: true, ..Stopped::default() });
    assert_eq!(serde_json::from_str::<MemberState>(report).unwrap(), expected);
}

#[test]
fn a_member_continues_only_with_the_newest_log_of_all_voters() {
    let missing = || Answer::Missing("no route to n3".into());
    let first = cluster(1, false);
    let waits_for = |second, third, learner| {
        first.waits_for(&answers(&first, 2, [second, third, learner])).expect("it waits")
    };
    let text = waits_for(stopped(7, 91), missing(), missing()).unwrap();
    assert!(text.starts_with("waiting for n3 (no route to n3): "), "{text}");
    assert!(text.contains("start n2 with --force-new-cluster"), "{text}");
    assert_eq!(waits_for(stopped(6, 99), stopped(7, 89), missing()), None);
    let text = waits_for(stopped(6, 99), stopped(7, 94), missing()).unwrap();
    assert_eq!(text, "n3 has the newest data: waiting until it runs");
    // Of two equal logs, only one continues.
    assert!(waits_for(stopped(7, 90), stopped(7, 1), missing()).is_some());
    // The log of the learner says that it has got its vote.
    let text = waits_for(stopped(6, 99), stopped(7, 89), stopped(7, 91)).unwrap();
    assert!(text.starts_with("n4 has the newest data"), "{text}");
    // A learner can lack any entry.
    let learner = cluster(4, false);
    let others = answers(&learner, 1, [stopped(1, 1), stopped(1, 1), stopped(1, 1)]);
    assert!(learner.waits_for(&others).unwrap().is_some());
}

/// Regression: one lost host kept the other two from serving.
#[test]
fn after_a_wait_a_majority_with_the_same_data_is_enough() {
    let missing = || Answer::Missing("no route".into());
    let mut first = cluster(1, false);
    assert!(first.waits_for(&answers(&first, 2, [with_data('a', 80, false), missing()])).unwrap().is_some());
    first.takes_majority = true;
    let continues = |second, third| first.waits_for(&answers(&first, 2, [second, third])).unwrap().is_none();
    assert!(continues(with_data('a', 80, false), missing()));
    assert!(!continues(with_data('a', 91, false), missing()), "the newest log continues");
    assert!(!continues(with_data('b', 80, false), missing()), "other data");
    assert!(continues(with_data('?', 80, false), missing()), "it has missed a compaction");
    assert!(!continues(with_data('!', 80, false), missing()), "its database cannot be read");
    assert!(
        !continues(with_data('a', 95, true), missing()),
        "a damaged member and the lost one may have a write"
    );
    assert!(!continues(with_data('a', 80, false), Answer::Busy("etcd still runs".into())));
    assert!(!continues(missing(), missing()));
}

/// Regression: a member that the others could not reach continued beside them, and stayed in a history of its own.
#[test]
fn a_member_continues_only_if_a_majority_has_reached_it() {
    let supporting = |supports| {
        Answer::Stopped(Stopped { last: at(7, 80), is_voter: true, supports, ..Stopped::default() })
    };
    let first = cluster(1, false);
    let reason = |second, third| first.lacks_support(&answers(&first, 2, [second, third].map(supporting)));
    assert!(reason(Some(3), Some(3)).unwrap().starts_with("waiting until n2 or n3 can reach this member"));
    assert!(reason(None, None).is_some(), "they have not asked yet");
    assert_eq!(reason(Some(1), Some(3)), None);
    let forced = cluster(1, true);
    assert_eq!(forced.lacks_support(&answers(&forced, 2, [None, None].map(supporting))), None);

    let favourite = |second, third| first.favourite(&answers(&first, 2, [second, third]));
    assert_eq!(favourite(with_data('a', 91, false), with_data('b', 95, true)), Some(2));
    assert_eq!(favourite(with_data('a', 80, false), Answer::Missing("no route".into())), Some(1));
}

/// The removal may be uncommitted. Then the removed member could continue too.
#[test]
fn a_member_that_the_end_of_the_log_removes_is_asked_too() {
    let restored = Restored { cluster_id: 7, member_id: 1, members: vec![member(1, false)] };
    let end = LogEnd { last: at(7, 90), removed: vec![member(2, false)], ..LogEnd::default() };
    let cluster = StoppedCluster::new(&restored, &end, Evidence::default(), false);
    assert!(cluster.waits_for(&answers(&cluster, 2, [stopped(8, 1)])).unwrap().is_some());
}

#[test]
fn a_forced_member_does_not_continue_beside_newer_data() {
    let forced = cluster(1, true);
    let missing = || Answer::Missing("no route".into());
    let waits_for = |second| forced.waits_for(&answers(&forced, 2, [second, missing(), missing()]));
    assert_eq!(waits_for(stopped(7, 89)).unwrap(), None);
    assert!(waits_for(stopped(7, 91)).unwrap_err().to_string().starts_with("n2 has newer data"));
    let text = waits_for(Answer::Busy("etcd still runs".into())).unwrap().unwrap();
    assert!(text.starts_with("waiting for n2 (etcd still runs)"), "{text}");
}

/// Regression: any running member counted as one that had continued the cluster. So members gave up their data
/// although the running one had started with an empty directory, or with older data.
#[test]
fn a_member_joins_only_a_cluster_that_has_its_data() {
    let runs = |adopted, voters: &[u64], ids: &[u64]| {
        let members = ids.iter().map(|id| datadir::Member { id: *id, ..Default::default() }).collect();
        Answer::Runs { adopted, voters: voters.to_vec(), members, pedigree: Default::default() }
    };
    let join = |is_forced, answer| {
        let third = cluster(3, is_forced);
        third.join(&answers(&third, 1, [answer, stopped(9, 9)]))
    };
    let newer = Some(at(7, 90));
    let peers = vec![datadir::Member { id: 1, ..Default::default() }];
    let joined = join(false, runs(newer, &[1], &[1, 3])).unwrap();
    assert_eq!(joined, Some(Decision::Join { peers, adopted: at(7, 90), pedigree: Default::default() }));
    let after_a_majority = join(false, runs(Some(at(7, 89)), &[1, 2], &[1, 2, 3]));
    assert!(after_a_majority.unwrap().is_some(), "its last entry was never committed");
    assert_eq!(join(false, stopped(9, 9)).unwrap(), None);
    for (is_forced, answer, reason) in [
        (false, runs(None, &[1], &[1, 3]), "n1 runs, but did not continue this cluster of etcd, so n3 keeps"),
        (false, runs(Some(at(7, 89)), &[1], &[1, 3]), "n1 runs with older data than n3"),
        (false, runs(newer, &[1], &[1, 2]), "n1 has continued the cluster without n3"),
        (false, runs(newer, &[1, 3], &[1, 3]), "could vote twice"),
        (true, runs(newer, &[1], &[1, 3]), "n3 must not continue alone"),
    ] {
        let refusal = join(is_forced, answer).unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
}

/// One term: a candidate, the voters that it asks, and for each of its entries the voters that store it.
type Round = (usize, [bool; 3], Vec<[bool; 3]>);

/// A model of Raft: a log is a list of terms.
#[derive(Debug, Default)]
struct Model {
    logs: [Vec<u64>; 3],
    /// The log up to the last entry that a majority had.
    acknowledged: Vec<u64>,
}

impl Model {
    fn last(&self, voter: usize) -> Position {
        let log = &self.logs[voter];
        Position { term: log.last().copied().unwrap_or(0), index: log.len() as u64 }
    }

    /// A majority elects the leader if their logs are not newer.
    fn elects(&self, leader: usize, asked: [bool; 3]) -> bool {
        let grants = |voter| voter == leader || asked[voter] && self.last(voter) <= self.last(leader);
        (0..3).filter(|voter| grants(*voter)).count() >= 2
    }

    /// The leader appends an entry. The logs of its followers become equal to its own.
    fn append(&mut self, term: u64, leader: usize, stored_by: [bool; 3]) {
        self.logs[leader].push(term);
        for follower in (0..3).filter(|voter| *voter != leader && stored_by[*voter]) {
            self.logs[follower] = self.logs[leader].clone();
            self.acknowledged = self.logs[leader].clone();
        }
    }

    fn newest(&self) -> &[u64] {
        let members = [0, 1, 2].map(|id| member(id, false));
        let reports = [0, 1, 2].map(|voter| (&members[voter], self.last(voter)));
        &self.logs[newest(&reports).expect("there are voters").id as usize]
    }
}

fn rounds() -> impl Strategy<Value = Vec<Round>> {
    let entries = prop::collection::vec(any::<[bool; 3]>(), 0..8);
    prop::collection::vec((0..3_usize, any::<[bool; 3]>(), entries), 0..20)
}

proptest! {
    /// The members can stop after any entry.
    #[test]
    fn the_newest_log_has_all_acknowledged_entries(rounds in rounds()) {
        let mut model = Model::default();
        for (term, (leader, asked, entries)) in (1..).zip(rounds) {
            if !model.elects(leader, asked) {
                continue;
            }
            for stored_by in entries {
                model.append(term, leader, stored_by);
                prop_assert!(model.newest().starts_with(&model.acknowledged), "{model:?}");
            }
        }
    }
}
