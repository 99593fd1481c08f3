use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

/// The step on a log with these terms, from index 1 on.
fn on(terms: &[u64], committed: usize, message: Message) -> Result<Step, Unfit> {
    let term_at = &|index: u64| terms.get(index as usize - 1).copied();
    step(message, &Log { term_at, last: terms.len() as u64, committed: committed as u64 })
}

/// The leader's entries after `after`, up to `last`.
fn append_of(terms: &[u64], after: usize, last: usize, commit: usize) -> Message {
    let entry = |at: usize| Entry { term: terms[at], index: at as u64 + 1, ..Entry::default() };
    Message {
        kind: Kind::Append.into(),
        term: terms[terms.len() - 1],
        index: after as u64,
        log_term: terms[..after].last().copied().unwrap_or(0),
        entries: (after..last).map(entry).collect(),
        commit: commit as u64,
        ..Message::default()
    }
}

/// Leaders overwrite each other's entries, and their messages are lost, late, repeated and merged.
#[test]
fn only_the_leaders_entries_are_acknowledged_and_committed() {
    seeds::run(300, &[], |seed| {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut leader = vec![1];
        let mut chosen = 1;
        let mut own = Vec::new();
        let mut committed = 0;
        for term in 2..8 {
            leader.truncate(random.random_range(chosen..=leader.len()));
            leader.extend(vec![term; random.random_range(1..6)]);
            chosen = random.random_range(chosen..=leader.len());
            let mut sent = Vec::new();
            let mut matched = 0;
            for _ in 0..random.random_range(0..12) {
                let after = random.random_range(0..=leader.len());
                sent.push(append_of(&leader, after, random.random_range(after..=leader.len()), chosen));
                let commit = chosen.min(matched) as u64;
                sent.push(Message { kind: Kind::Heartbeat.into(), term, commit, ..Message::default() });
                let mut message = sent.choose(random).unwrap().clone();
                merge(&mut message, &mut sent.choose(random).unwrap().clone());
                let end = end_of(&message).index as usize;
                match on(&own, committed, message).unwrap() {
                    Step::Append { previous, entries, commit } => {
                        assert_eq!(own[..previous.index as usize], leader[..previous.index as usize]);
                        for Entry { term, index, .. } in entries {
                            if own.get(index as usize - 1) != Some(&term) {
                                own.truncate(index as usize - 1);
                                own.push(term);
                            }
                        }
                        if let Some(EtcdLogId { term, index }) = commit {
                            committed = index as usize;
                            assert!(committed <= chosen && leader[committed - 1] == term);
                        }
                        matched = matched.max(end);
                    }
                    Step::Reject(hint) => {
                        assert!((matched.max(committed)..=own.len()).contains(&(hint.index as usize)))
                    }
                    Step::Install(_) => unreachable!(),
                }
                assert_eq!(own[..matched.max(committed)], leader[..matched.max(committed)]);
            }
        }
    });
}

/// A slow follower stored each repetition by itself, and never caught up.
#[test]
fn repeated_entries_are_stored_once() {
    let mut message = append_of(&[1; 5], 1, 3, 1);
    assert!(merge(&mut message, &mut append_of(&[1; 5], 1, 5, 1)));
    assert_eq!(message, append_of(&[1; 5], 1, 5, 1));
    assert!(matches!(on(&[1; 4], 1, message), Ok(Step::Append { entries, .. }) if entries.len() == 1));
}

#[test]
fn impossible_messages_have_no_step() {
    assert_eq!(on(&[1, 2, 2], 3, append_of(&[1, 3, 3, 3], 1, 4, 4)), Err(Unfit::Contradicts(2)));
    assert_eq!(on(&[1], 1, append_of(&[1, 3, 2, 3], 1, 4, 4)), Err(Unfit::Malformed));
    assert_eq!(on(&[1], 1, Message { term: 2, ..append_of(&[1, 3], 1, 2, 2) }), Err(Unfit::Malformed));
    let heartbeat = Message { kind: Kind::Heartbeat.into(), term: 2, commit: 3, ..Message::default() };
    assert_eq!(on(&[1, 2], 1, heartbeat), Err(Unfit::Lost(3)));
}
