//! A whole member, without ports.

use std::cell::Cell;

use futures::poll;
use proto::command::command::Op;
use proto::peer::Method;
use raft::Change;

use crate::test_member::TestMember;
use crate::*;

fn put(value: &str) -> Encoded {
    let value = value.to_owned().into();
    Encoded::new(Op::Put(pb::PutRequest { key: "k".into(), value, ..Default::default() }))
}

/// As soon as a client has its reply, it may keep its new lease alive, or watch from the revision in the reply.
#[tokio::test]
async fn watchers_and_lessor_are_told_before_the_proposer() {
    let member = TestMember::leading(|_| {}).await;
    let hold = member.hold_apply();
    let mut proposal = Box::pin(member.node.propose(put("v")));
    assert!(poll!(&mut proposal).is_pending());
    hold.reached();
    assert_eq!(member.node.revision(), 2, "readers see it");
    assert!(poll!(&mut proposal).is_pending());
    hold.release();
    assert_eq!(proposal.await.expect("applied").revision, 2);
    member.end().await;
}

/// Reads share rounds. If a read joined the current round, it would miss writes acknowledged since that round began.
#[tokio::test]
async fn a_read_sees_every_write_acknowledged_before_it() {
    let member = TestMember::with_learner().await;
    let node = &member.node;
    let raft = member.node.raft();
    let first_hold = member.hold_apply();
    let second_hold = member.hold_apply();
    let first_put = raft.propose(put("1").into_bytes());
    first_hold.reached();
    let mut first_read = Box::pin(node.linearizable_view());
    assert!(poll!(&mut first_read).is_pending());
    // Requests for a read index are answered in order. So after the second answer, the first read has its index.
    raft.read_index().await.expect("it leads");
    let first_index = raft.read_index().await.expect("it leads");

    let second_put = raft.propose(put("2").into_bytes());
    while raft.read_index().await.expect("it leads") == first_index {}
    let mut second_read = Box::pin(node.linearizable_view());
    assert!(poll!(&mut second_read).is_pending());
    assert!(poll!(&mut first_read).is_pending(), "the first put is not applied yet");
    first_hold.release();
    assert!(first_read.await.expect("in time").revision() >= 2);
    assert!(poll!(&mut second_read).is_pending(), "the second put is not applied yet");
    second_hold.reached();
    second_hold.release();
    assert_eq!(second_read.await.expect("in time").revision(), 3);
    first_put.await.expect("applied");
    second_put.await.expect("applied");
    member.end().await;
}

/// Another member can apply an entry first and acknowledge it. A read that does not ask for the read index would miss
/// this entry.
#[tokio::test]
async fn only_a_member_without_others_reads_without_consensus() {
    let member = TestMember::leading(|_| {}).await;
    let raft = member.node.raft();
    while raft.read_index_alone().is_none() {
        tokio::task::yield_now().await;
    }
    let before = raft.read_index().await.expect("it leads");
    assert!(raft.read_index_alone().expect("it is alone") <= before);
    raft.change(Change::Add(TestMember::learner())).await.expect("it leads");
    assert_eq!(raft.read_index_alone(), None);
    raft.change(Change::Remove(TestMember::learner().id)).await.expect("it leads");
    while raft.read_index_alone().is_none() {
        tokio::task::yield_now().await;
    }
    assert!(raft.read_index_alone().expect("it is alone again") > before);
    member.end().await;
}

/// As in etcd: if a member applies entries too slowly, it refuses proposals. Otherwise it would run out of memory.
#[tokio::test]
async fn proposals_are_refused_while_too_much_is_not_applied() {
    let member = TestMember::leading(|_| {}).await;
    let raft = member.node.raft();
    let hold = member.hold_apply();
    let mut waiting = vec![raft.propose(put("first").into_bytes())];
    hold.reached();
    let applied = raft.status().applied;
    waiting.extend((0..=APPLY_BACKLOG_MAX).map(|_| raft.propose(put("more").into_bytes())));
    while raft.status().committed <= applied + APPLY_BACKLOG_MAX {
        raft.read_index().await.expect("it leads");
    }
    let refused = member.node.propose(put("too many")).await.expect_err("5,000 wait already");
    assert_eq!(refused, Unavailable::TooManyRequests.into());
    hold.release();
    for proposal in waiting {
        proposal.await.expect("applied");
    }
    member.node.propose(put("last")).await.expect("the backlog is short again");
    member.end().await;
}

/// The log may contain a proposal with an unknown result. If it were proposed again, its command could be applied
/// twice.
#[tokio::test]
async fn only_a_proposal_that_is_in_no_log_is_proposed_again() {
    let member = TestMember::leading(|_| {}).await;
    for unknown in [Unavailable::LeaderChanged, Unavailable::TimedOut, Unavailable::Stopped] {
        for refusals in 0..3 {
            let proposed = Cell::new(0);
            let propose = || {
                let before = proposed.replace(proposed.get() + 1);
                async move { Err::<Reply, _>(if before < refusals { Unavailable::NoLeader } else { unknown }) }
            };
            assert_eq!(ask(member.node.raft(), propose).await.err(), Some(unknown));
            assert_eq!(proposed.get(), refusals + 1, "{unknown} after {refusals} refusals");
        }
    }
    member.end().await;
}

/// After a lost answer, it is unknown whether the member was added. A second try could add it twice.
#[tokio::test]
async fn only_repeatable_requests_are_sent_again_after_a_lost_connection() {
    let member = TestMember::leading(|_| {}).await;
    for (repeats, expected) in [(true, Ok(())), (false, Err(Failure::ConnectionLost))] {
        let asked = Cell::new(false);
        let lost_once = || {
            let again = asked.replace(true);
            async move { if again { Ok(()) } else { Err(Failure::ConnectionLost) } }
        };
        let answer = peers::calls::at_leader(&member.node, Method::MemberAdd, &(), repeats, lost_once).await;
        assert_eq!(answer, expected);
    }
    member.end().await;
}

/// Two simultaneous removals were each considered safe, and together they cost the quorum.
#[tokio::test]
async fn membership_changes_take_turns() {
    let member = TestMember::leading(|_| {}).await;
    let under_way = member.node.shared.changing.lock().await;
    let request = pb::MemberRemoveRequest { id: 3 };
    let mut removal = Box::pin(cluster::remove_here(&member.node, &request, true));
    assert!(poll!(&mut removal).is_pending());
    drop(under_way);
    assert_eq!(removal.await, Err(Reconfiguration::NotFound.into()));
    member.end().await;
}
