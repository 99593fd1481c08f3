//! Reads a range: takes a view, selects the rows, and returns the response.

use mutants::Mutant;
use node::grpc_status::check_answer_len;
use node::insight::INSIGHT;
use node::{Failure, Invalid, Node, read_failure};
use observe::metrics::METRICS;
use observe::spans;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use state::Fault;
use state::auth::Access;
use state::mvcc::{Query, Rows, View};

use crate::api::call::interceptor::Answer;
use crate::api::call::timing::READING;
use crate::api::responses::cost::RangeMemory;
use crate::api::responses::range_response::{self, Frame};
use crate::api::responses::read_thread::Thread;

/// Parses a request.
///
/// # Errors
/// The first rule that the request breaks.
pub fn parse(request: &pb::RangeRequest) -> Result<Query, Failure> {
    Query::from_request(request).map_err(|invalid| Invalid::Request(invalid).into())
}

/// Reads a range, and returns the response.
pub async fn read(node: &Node, mut query: Query, serializable: bool) -> Answer {
    let connection = node.connection();
    let view = view_for(node, &query, serializable).await?;
    if !serializable && query.revision <= 0 {
        // For a consistent list, kube-apiserver now waits until its watch reports this revision.
        node.hub().prompt(&connection.listeners, query.range.start(), view.revision());
    }
    let header = node.header(mutate(&mut query, serializable, view.revision()));
    let thread = Thread::of(&view, &query)?;
    // The selection needs memory itself, but only its result shows the size of the response. So the read waits for an
    // estimated amount first, and `fit` corrects the amount afterwards.
    let memory = RangeMemory::take(connection, thread, &view, &query).await?;
    let part = spans::part("read");
    let rows = select(node, thread, view, query).await?;
    drop(part);
    let frame = Frame::new(&header, rows.more, rows.count);
    check_answer_len(frame.len(rows.encoded_len()))?;
    let memory = memory.fit(connection, &rows).await;
    range_response::respond(node, frame, rows, thread, memory).await
}

/// Reads the first key of a range, linearizably.
pub async fn first(node: &Node, query: Query) -> Result<(pb::ResponseHeader, Option<KeyValue>), Failure> {
    let view = view_for(node, &query, false).await?;
    let header = node.header(view.revision());
    let thread = Thread::of(&view, &query)?;
    let rows = select(node, thread, view, Query { limit: 1, ..query }).await?;
    let _memory = node.connection().take_for_response(rows.encoded_len()).await;
    let kv = first_of(rows).map_err(read_failure)?;
    Ok((header, kv))
}

/// Counts the read in the metrics, checks the permission for its keys, and returns a view. Unless `serializable` is set,
/// this first waits until the member has applied all writes that were acknowledged before the call.
pub async fn view_for(node: &Node, query: &Query, serializable: bool) -> Result<View, Failure> {
    METRICS.storage.ranges.inc();
    INSIGHT.read(query.range.start());
    node.view(serializable, |users, caller| users.check_keys(caller, Access::Read, &query.range)).await
}

/// Finds the rows of a query in the index. The values for the response are read later, from the returned `Rows`.
async fn select(node: &Node, thread: Thread, view: View, query: Query) -> Result<Rows, Failure> {
    let timed = READING.start();
    let selected = thread.run(node.connection(), move || view.range(&query)).await;
    timed.end(selected.map_err(read_failure).and_then(|rows| Ok(rows?)))
}

fn first_of(mut rows: Rows) -> Result<Option<KeyValue>, Fault> {
    let row = rows.next_chunk(1)?.and_then(|rows| rows.into_iter().next());
    let corrupt = |error: prost::DecodeError| Fault::Corrupt { what: "row", detail: error.to_string() };
    row.map(KeyValue::decode).transpose().map_err(corrupt)
}

/// Returns the revision for the header, which is `now` unless a mutant is on. A mutant is a deliberate bug that the tests
/// must find: these two make some requests read an old revision.
fn mutate(query: &mut Query, serializable: bool, now: i64) -> i64 {
    let old = (now - 3).max(1);
    match serializable {
        _ if query.revision != 0 => now,
        true if mutants::sometimes(Mutant::OldSerializable, 4) => {
            query.revision = old;
            old
        }
        false if mutants::sometimes(Mutant::StaleRead, 20) => {
            query.revision = old;
            now
        }
        _ => now,
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;
    use http_body_util::BodyExt;
    use node::Encoded;
    use node::test_member::TestMember;
    use proto::command::command::Op;
    use state::KeyRange;

    use super::*;
    use crate::api::wire::message::PREFIX_LEN;

    /// A client may begin a watch after the revision in the header. If the rows had another revision, it would miss a
    /// change or get one twice.
    #[tokio::test]
    async fn the_header_has_the_revision_of_the_rows() {
        let member = TestMember::with_learner().await;
        let query = Query::all(KeyRange::Single("k".into()));
        let mut read = Box::pin(read(&member.node, query, false));
        assert!(poll!(&mut read).is_pending());
        let put = Op::Put(pb::PutRequest { key: "k".into(), ..Default::default() });
        member.node.propose(Encoded::new(put)).await.expect("applied");
        let body = read.await.expect("a view").into_body().collect().await.expect("a message").to_bytes();
        let response = pb::RangeResponse::decode(&body[PREFIX_LEN..]).expect("a response");
        assert_eq!(response.kvs[0].mod_revision, 2);
        assert_eq!(response.header.expect("a header").revision, 2);
        member.end().await;
    }
}
