//! The stream of keep-alives.
//!
//! Each response waits for a round trip to a quorum, but a client renews all its leases on one stream. So the requests that
//! have arrived together form a batch with one confirmation, and several batches wait at the same time.

use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, Stream, StreamExt};
use mutants::Mutant;
use node::grpc_status::code_and_text;
use node::peers::calls;
use node::{Failure, Node};
use numbering::{EtcdTerm, LeaseId};
use observe::metrics::METRICS;
use observe::spans;
use proto::etcdserverpb::{LeaseKeepAliveRequest as Request, LeaseKeepAliveResponse as Response};
use state::auth::Access;
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use crate::api::call::audit::Draft;
use crate::api::call::interceptor::{Answer, Call, failed_to_receive};
use crate::api::call::method::Method;
use crate::api::wire::body::{Pieces, stream};
use crate::api::wire::message::decode;
use crate::api::wire::message::{Messages, framed};

/// The most keep-alives in a batch.
const BATCH_MAX: usize = 128;
/// The batches of one stream that may wait at the same time.
const BATCHES_MAX: usize = 64;

/// Keeps a lease alive with each request of the stream. The audit log gets a line for the first response, and one for
/// an error.
pub fn keep_alive(call: &Call<'_>, messages: Messages, mut draft: Option<Draft>) -> Answer {
    let mut audit = move |failure: Option<&Failure>| match (&mut draft, failure) {
        (Some(draft), Some(failure)) => draft.write(code_and_text(failure).0),
        (Some(draft), None) if !draft.is_written() => draft.write(Code::Ok),
        _ => {}
    };
    let checked = call.check_stream().inspect_err(|failure| audit(Some(failure)))?;
    let answers = answers(checked.node().clone(), messages, call.method(), audit);
    Ok(stream(checked.over(Pieces::new(answers))))
}

/// The responses, in the order of the requests. The first error ends the stream.
fn answers(
    node: Node,
    messages: Messages,
    method: Method,
    mut audit: impl FnMut(Option<&Failure>),
) -> impl Stream<Item = Result<Bytes, Status>> {
    let renewals = Arc::new(Renewals::new(node));
    in_batches(renewals, requests(messages, method)).scan(false, move |failed, response| {
        audit(response.as_ref().err());
        let ends = std::mem::replace(failed, response.is_err());
        let answer = || response.map(|response| framed(&response)).map_err(Status::from);
        futures::future::ready((!ends).then(answer))
    })
}

/// Renews the requests in batches, and returns the responses in their order.
fn in_batches(
    renewals: Arc<Renewals>,
    requests: impl Stream<Item = Result<Request, Failure>>,
) -> impl Stream<Item = Result<Response, Failure>> {
    let mut requests = Box::pin(requests.fuse());
    let mut waiting = FuturesOrdered::new();
    let mut responses = Vec::new().into_iter();
    futures::stream::poll_fn(move |context| {
        while responses.len() == 0 {
            let mut batch = Vec::new();
            while waiting.len() < BATCHES_MAX
                && let Poll::Ready(Some(request)) = requests.poll_next_unpin(context)
            {
                if let (true, Ok(request)) = (waiting.is_empty() && batch.is_empty(), &request)
                    && let Some(response) = renewals.renew_alone(*request)
                {
                    return Poll::Ready(Some(Ok(response)));
                }
                batch.push(request);
                if batch.len() == BATCH_MAX {
                    waiting.push_back(Arc::clone(&renewals).renew(std::mem::take(&mut batch)));
                }
            }
            if !batch.is_empty() {
                waiting.push_back(Arc::clone(&renewals).renew(batch));
            }
            match ready!(waiting.poll_next_unpin(context)) {
                Some(batch) => responses = batch.into_iter(),
                None if requests.is_done() => return Poll::Ready(None),
                None => return Poll::Pending,
            }
        }
        Poll::Ready(responses.next())
    })
}

/// The requests, up to the first one that is invalid.
fn requests(messages: Messages, method: Method) -> impl Stream<Item = Result<Request, Failure>> {
    futures::stream::unfold(Some(Box::new(messages)), move |messages| async move {
        let mut messages = messages?;
        let request = match messages.next().await? {
            Ok(message) => {
                if let Some(series) = method.series() {
                    series.received.inc();
                }
                decode(message)
            }
            Err(invalid) => {
                failed_to_receive("lease-keepalive", &invalid);
                Err(invalid)
            }
        };
        let rest = request.is_ok().then_some(messages);
        Some((request.map_err(Failure::from), rest))
    })
}

/// The keep-alives of one stream.
struct Renewals {
    node: Node,
    /// A permit for each keep-alive that needs a call of its own. Such a call needs much more memory than a response.
    calls: Semaphore,
}

impl Renewals {
    fn new(node: Node) -> Self {
        Self { node, calls: Semaphore::new(BATCH_MAX) }
    }

    /// Renews a lease without a batch, if this member is the only one and need not wait.
    fn renew_alone(&self, request: Request) -> Option<Response> {
        self.node.raft().read_index_alone()?;
        let response = self.renew_here(request, Some(self.node.status().term)).now_or_never()?;
        response.ok().filter(|response| response.ttl > 0).inspect(|_| METRICS.storage.leases_renewed.inc())
    }

    /// The responses to a batch. They end early at a request that is refused.
    async fn renew(self: Arc<Self>, batch: Vec<Result<Request, Failure>>) -> Vec<Result<Response, Failure>> {
        let status = self.node.status();
        let term = (status.leader == self.node.member_id()).then_some(status.term);
        let mut responses = Vec::with_capacity(batch.len());
        for request in batch {
            responses.push(match request {
                Ok(request) => self.renew_here(request, term).await,
                Err(invalid) => Err(invalid),
            });
            if responses.last().is_some_and(Result::is_err) {
                break;
            }
        }
        let confirmed = match term.filter(|_| responses.iter().any(is_alive)) {
            Some(term) => self.node.confirm_leadership(term).await.is_ok(),
            None => false,
        };
        let is_open = |response: &Result<_, _>| response.is_ok() && !(confirmed && is_alive(response));
        let open: Vec<_> = responses.iter_mut().filter(|response| is_open(response)).collect();
        if !open.is_empty() {
            let _permits = self.calls.acquire_many(open.len() as u32).await;
            Box::pin(join_all(open.into_iter().map(|response| self.ask_leader(response)))).await;
        }
        METRICS.storage.leases_renewed.inc_by(responses.iter().filter(|one| is_alive(one)).count() as u64);
        responses
    }

    /// Checks a request, and renews the lease if this member leads in `term` and need not wait. The response is not
    /// confirmed yet. Its time to live is 0 if the lease was not renewed.
    async fn renew_here(&self, Request { id }: Request, term: Option<EtcdTerm>) -> Result<Response, Failure> {
        let _part = spans::part("lease_renew").number("id", id);
        self.node.check_lease(id, Access::Write).await?;
        // The header is created before the lease is renewed. So the lease still existed at the revision that the client
        // gets.
        let header = Some(self.node.header_now());
        let ttl = term.and_then(|term| self.node.lessor().renew_now(LeaseId::new(id), term));
        Ok(Response { header, id, ttl: ttl.unwrap_or(0) })
    }

    /// Completes a response with the answer of the leader, which may be this member.
    async fn ask_leader(&self, result: &mut Result<Response, Failure>) {
        let Ok(response) = result else { return };
        if mutants::on(Mutant::KeepAliveHere) && !self.node.is_leader() {
            response.ttl =
                self.node.lessor().time_to_live(LeaseId::new(response.id)).map_or(0, |lease| lease.granted);
            return;
        }
        match calls::lease_keep_alive(&self.node, Request { id: response.id }).await {
            Ok(answer) => response.ttl = answer.ttl,
            Err(failure) => *result = Err(failure),
        }
    }
}

fn is_alive(response: &Result<Response, Failure>) -> bool {
    response.as_ref().is_ok_and(|response| response.ttl > 0)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use node::test_member::TestMember;
    use numbering::LogIndex;
    use state::LeaseChange;

    use super::*;

    /// Regression: a leader without a quorum kept a lease alive, and the next leader let it expire.
    #[tokio::test]
    async fn only_a_leader_keeps_a_lease_alive() {
        let member = TestMember::without_leader();
        let lessor = member.node.lessor();
        lessor.apply(&[LeaseChange::Granted { id: LeaseId::new(5), ttl: 60, granted_at: LogIndex::new(1) }]);
        // The lessor learns of a lost leadership a moment later than the member.
        lessor.promote(member.node.status().term, Duration::ZERO);
        let renewals = Arc::new(Renewals::new(member.node.clone()));
        assert_eq!(renewals.renew(vec![Ok(Request { id: 5 })]).now_or_never(), None);
        member.end().await;
    }
}
