//! Makes sure that a write whose response would be too long changes nothing.
//!
//! The state machine counts the whole response if the command asks for it (`state::response_limit`). etcd's members do not
//! count. So in a mixed cluster, this member counts before it proposes the command.

use node::{Encoded, Failure, Node, read_failure};
use proto::command::Caller;
use proto::etcdserverpb as pb;
use proto::peer::MESSAGE_BYTES_MAX;
use state::auth::{Users, check_reads};
use state::{Refusal, View, response_limit};

/// False for most transactions: they return a few records at most. They need no [`guarded`] command.
pub fn is_possible(request: &pb::TxnRequest) -> bool {
    // With any limit for requests, a record was part of a message between members.
    response_limit::may_be_too_long(request, MESSAGE_BYTES_MAX)
}

/// The command to propose for a write. `request` is the write as a transaction.
///
/// # Errors
/// In a mixed cluster, when the response would be too long in the current state.
pub async fn guarded(node: &Node, command: Encoded, request: &pb::TxnRequest) -> Result<Encoded, Failure> {
    if !node.raft().is_mixed() {
        return Ok(command.checking_whole_answer());
    }
    if response_limit::may_be_too_long_in(request, node.reader().bytes_in_use()) {
        let allowed = |users: &Users, caller: &Caller| check_reads(users, caller, request);
        // The data and the rights of this member may be old. So only a linearizable view is a reason to refuse.
        if let Ok(view) = node.view(true, allowed).await
            && is_too_long(node, view, request).await?
            && is_too_long(node, node.view(false, allowed).await?, request).await?
        {
            return Err(Refusal::AnswerTooLong.into());
        }
    }
    Ok(command)
}

/// False also if the state machine would refuse the transaction for its revisions.
async fn is_too_long(node: &Node, view: View, request: &pb::TxnRequest) -> Result<bool, Failure> {
    let request = request.clone();
    let len = node.connection().blocking(move || response_limit::len_after(&view, &request)).await;
    Ok(len.map_err(read_failure)?.is_ok_and(|len| len > response_limit::BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use node::test_member::TestMember;
    use prost::Message;
    use proto::command::{Command, command::Op};
    use proto::etcdserverpb::request_op::Request;

    use super::*;

    fn gets(range: pb::RangeRequest, times: usize) -> pb::TxnRequest {
        let get = pb::RequestOp { request: Some(Request::RequestRange(range)) };
        pb::TxnRequest { success: vec![get; times], ..Default::default() }
    }

    fn one_key() -> pb::RangeRequest {
        pb::RangeRequest { key: "k".into(), ..Default::default() }
    }

    #[test]
    fn only_transactions_that_may_return_many_records_are_guarded() {
        let prefix = pb::RangeRequest { range_end: "l".into(), ..one_key() };
        for (range, times, possible) in [
            (one_key(), 31, false),
            (one_key(), 32, true),
            (pb::RangeRequest { limit: 1, ..prefix.clone() }, 2, false),
            (pb::RangeRequest { count_only: true, ..prefix.clone() }, 2, false),
            (prefix, 1, true),
        ] {
            assert_eq!(is_possible(&gets(range, times)), possible);
        }
    }

    #[tokio::test]
    async fn the_command_asks_for_the_whole_count() {
        let member = TestMember::leading(|_| {}).await;
        let request = gets(one_key(), 2500);
        let command = guarded(&member.node, Encoded::new(Op::Txn(request.clone())), &request)
            .await
            .expect("short enough");
        assert!(Command::decode(command.into_bytes()).expect("a command").checks_whole_answer);
        member.end().await;
    }
}
