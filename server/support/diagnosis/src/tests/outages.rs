//! The findings for each combination of the members' states.

use super::*;

const FORCE: &str = "--force-new-cluster";
const STATES: [State; 9] = [
    State::Running,
    State::NoLeader,
    State::NotServing,
    State::Waiting,
    State::Corrupt,
    State::NotRunning,
    State::Silent,
    State::NotReachable,
    State::NotChecked,
];

fn cluster_of(states: &[State]) -> Cluster {
    let model = healthy();
    let member = |(id, state): (u64, &State)| {
        let mut member = Member { id, name: format!("n{id}"), ..model.members[0].clone() };
        member.endpoint = format!("http://127.0.0.1:{id}");
        // Every witness has missed the others for more than a day.
        edit(&mut member.health).silent_peers = silent_for(100_000, &[1, 2, 3, 4, 5]);
        match state {
            State::Running => {}
            State::NoLeader => edit(&mut member.status).leader = 0,
            State::NotServing => member.serving = known(Err("too slow".into())),
            State::NotChecked => {
                lose(&mut member, State::NotChecked);
                member.unchecked = Some(Unchecked::Login);
            }
            _ => lose(&mut member, *state),
        }
        assert_eq!(member.state(), *state);
        member
    };
    Cluster { members: (1..).zip(states).map(member).collect(), ..healthy() }
}

fn standing(cluster: &mut Cluster, at: usize) -> &mut Standing {
    health(cluster, at).standing.as_mut().unwrap()
}

#[test]
fn no_combination_of_states_gets_advice_without_evidence() {
    let combinations = (0..9 * 9 * 9).map(|number: usize| [1, 9, 81].map(|place| STATES[number / place % 9]));
    let views = [(Observer::Client, true), (Observer::Client, false), (Observer::Member(1), true)];
    for (states, (observer, is_listed)) in combinations.flat_map(|states| views.map(|view| (states, view))) {
        let mut cluster = Cluster { observer, ..cluster_of(&states) };
        cluster.members.iter_mut().for_each(|member| member.is_listed = is_listed);
        let findings = diagnose(&cluster);
        let text = format!("{states:?} {observer:?} {is_listed} {findings:#?}");
        let number = |wanted: &[State]| states.iter().filter(|state| wanted.contains(state)).count();

        let is_healthy = findings.iter().all(|finding| finding.severity == Severity::Note);
        assert_eq!(is_healthy, number(&[State::Running]) == 3 && is_listed, "{text}");
        if text.contains(FORCE) {
            let may_serve = 3 - number(&[State::NoLeader, State::NotRunning]);
            assert!(may_serve < 2 && is_listed && observer == Observer::Client, "{text}");
        }
        // A removal needs a majority, and the directory of any member may be the last copy of the data.
        assert!(!text.contains("member remove") || number(&[State::Running]) > 0, "{text}");
        for (member, _) in cluster.members.iter().zip(states).filter(|(_, state)| *state != State::NotRunning)
        {
            let about =
                format!("{:?}", Vec::from_iter(findings.iter().filter(|it| it.member == member.name)));
            assert!(!about.contains("systemctl start") && !about.contains("Start it"), "{text}");
        }
    }
}

/// Regression: a host that was cut off was told that the majority is lost, and to force a new cluster.
#[test]
fn an_observer_that_reaches_nobody_may_be_cut_off() {
    for states in [[State::Silent; 3], [State::Silent, State::Silent, State::NoLeader]] {
        let findings = diagnose(&cluster_of(&states));
        assert!(findings[0].advice.contains("may be cut off"), "{findings:#?}");
        assert!(!format!("{findings:?}").contains(FORCE), "{findings:#?}");
        findings.iter().for_each(check_advice);
    }
}

/// Regression: a firewall that rejects looked like a majority that is down.
#[test]
fn a_refusal_by_another_host_is_no_evidence() {
    let mut cluster = cluster_of(&[State::NotRunning, State::NotRunning, State::NoLeader]);
    assert!(diagnose(&cluster)[0].advice.contains(FORCE));
    cluster
        .members
        .iter_mut()
        .for_each(|member| member.asked_at = format!("https://10.0.0.{}:2379", member.id));
    let advice = &diagnose(&cluster)[0].advice;
    assert!(
        advice.contains("may be cut off")
            && advice.contains("n3 has the newest log")
            && !advice.contains(FORCE),
        "{advice}"
    );
}

#[test]
fn a_lost_majority_continues_from_the_newest_log_of_its_history() {
    use State::{NoLeader, NotRunning};
    let advice = |change: fn(&mut Cluster)| {
        let mut cluster = cluster_of(&[NoLeader, NoLeader, NotRunning, NotRunning, NotRunning]);
        change(&mut cluster);
        let first = diagnose(&cluster).remove(0);
        assert!(first.fact.contains("of 5 voting members answer"), "{first:?}");
        check_advice(&first);
        assert_eq!(newest_log(&cluster).is_some(), first.advice.contains(FORCE), "{first:?}");
        first.advice
    };
    assert!(advice(|c| standing(c, 0).log_index = 51).contains("new cluster from n1"));
    let later_term = |c: &mut Cluster| {
        standing(c, 0).log_index = 90;
        standing(c, 1).log_term = 3;
    };
    assert!(advice(later_term).contains("new cluster from n2"));
    let restored = |c: &mut Cluster| *standing(c, 1) = Standing { log_term: 9, ..Standing::default() };
    assert!(advice(restored).contains("new cluster from n1"));
    assert!(advice(|c| standing(c, 1).history = Some(8)).contains("The logs cannot be compared"));
    assert!(advice(|c| lose(&mut c.members[1], State::Waiting)).contains("unknown for n2"));
}

/// Regression: the page called such a cluster healthy.
#[test]
fn a_cluster_that_has_not_formed_waits_for_its_members() {
    let mut cluster = cluster_of(&[State::NoLeader, State::NotRunning, State::NotRunning]);
    *standing(&mut cluster, 0) = Standing { is_starting: true, ..Standing::default() };
    health(&mut cluster, 0).silent_peers = silent_for(5, &[2, 3]);
    let findings = diagnose(&cluster);
    assert_eq!(
        findings[0].fact,
        "The cluster has not formed yet, as seen by n1: it waits for n2 (off) and n3 (off)"
    );
    assert_eq!(findings.len(), 1, "{findings:#?}");
    assert!(!format!("{findings:?}").contains(FORCE), "{findings:#?}");
    assert_eq!(diagnose(&Cluster::default())[0].severity, Severity::Fault);
}

/// Regression: a founder that had never started might "hang", although its host refused its peers.
#[test]
fn the_peers_know_that_a_member_without_a_client_url_does_not_run() {
    let mut cluster = cluster_of(&[State::Running, State::Running, State::Silent]);
    cluster.members[2].asked_at.clear();
    cluster.believe_witnesses();
    assert_eq!(cluster.members[2].state(), State::NotRunning);
}

#[test]
fn a_member_that_its_peers_hear_is_not_dead() {
    let mut cluster = healthy();
    silence(&mut cluster.members[1]);
    cluster.believe_witnesses();
    assert_eq!(cluster.members[1].state(), State::NotReachable);
}
