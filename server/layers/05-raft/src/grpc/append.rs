//! Sends entries and heartbeats to a follower. Each has a stream of its own, whose answers come in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use mutants::Mutant;
use net::dial::progress::REPLACED;
use numbering::LogPosition;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::keepalive::with_pulses;
use super::{Grpc, wire};
use crate::replication::inflights::{Inflights, limit_in_flight};
use crate::status::divergence;
use crate::transport::connections::{Connection, ConnectionKind};
use crate::transport::link::Link;
use crate::transport::peers::{HEARTBEATS_HEADER, OMITS_RESPONSES_HEADER};
use crate::transport::{Answers, Append, Heartbeat};
use crate::types::{OpenraftLogId, new_log_id};

impl Grpc {
    pub(super) async fn send_entries(
        &self,
        link: Arc<Link>,
        input: BoxStream<'static, Append>,
    ) -> Result<Answers, Status> {
        let connection = self.peers.connection(&link, ConnectionKind::Append)?;
        let mut client = connection.client();
        let moving = Arc::clone(&link);
        let mut replaced = Box::pin(async move {
            moving.connections.replaced(ConnectionKind::Append, &connection).await;
            Status::cancelled(REPLACED)
        });
        let inflights = Arc::new(Inflights::new(Arc::clone(&link), self.peers.timeouts().linger()));
        let (assumed_sender, assumed) = mpsc::unbounded_channel();
        let honest_sender = assumed_sender.clone();
        let term = Arc::new(AtomicU64::new(0));
        let sent_term = Arc::clone(&term);
        let sent = link.sent.clone();
        let omits_responses = Arc::new(AtomicBool::new(false));
        let may_omit = Arc::clone(&omits_responses);
        let sending = Arc::clone(&inflights);
        let mut is_first = true;
        // When openraft drops the answers, the requests must end too. Otherwise the stream stays open, and a connection
        // has only few streams.
        let (answers_open, answers_dropped) = oneshot::channel::<()>();
        let requests =
            limit_in_flight(input, Arc::clone(&inflights)).take_until(answers_dropped).map(move |request| {
                sent_term.store(request.vote.leader_id().term, Ordering::Relaxed);
                let mut request = wire::append_request(request);
                // Such a request only reports that entries are committed. Its response would tell the leader nothing,
                // except for the first one: openraft waits for it.
                request.omit_response =
                    request.entries.is_empty() && !is_first && may_omit.load(Ordering::Relaxed);
                is_first = false;
                if request.omit_response {
                    sending.leave();
                }
                sent.inc_by(request.encoded_len() as u64);
                if mutants::on(Mutant::AnswerBeforeCommit) {
                    let last = request.entries.last().map(|entry| (entry.term, entry.index));
                    let last = last.or(request.previous.map(|previous| (previous.term, previous.index)));
                    let last = last.map(|(term, index)| new_log_id(term, LogPosition::new(index)));
                    if mutant_assumes(last) {
                        assumed_sender.send(Ok(Ok(last))).ok();
                    }
                }
                request
            });
        let requests = self.peers.senders().relay(requests);
        let (response, pulses) = tokio::select! {
            opened = with_pulses(&link, client.clone(), client.append(link.request(requests))) => opened,
            status = &mut replaced => return Err(status),
        };
        let response = response?;
        omits_responses.store(response.metadata().contains_key(OMITS_RESPONSES_HEADER), Ordering::Relaxed);
        let mut answers = response.into_inner();
        if mutants::on(Mutant::AnswerBeforeCommit) {
            tokio::spawn(async move {
                let _answers_open = answers_open;
                while let Ok(Some(answer)) = answers.message().await {
                    inflights.answered();
                    let answer = wire::to_append_response(answer);
                    if !matches!(answer, Ok(Ok(last)) if mutant_assumes(last)) {
                        honest_sender.send(answer).ok();
                    }
                }
            });
            return Ok(Box::pin(UnboundedReceiverStream::new(assumed)));
        }
        let peers = self.peers.clone();
        let failing = Arc::clone(&link);
        let answers = answers.map(move |answer| {
            let _open = (&answers_open, &pulses);
            inflights.answered();
            let answer = answer?;
            link.received.inc_by(answer.encoded_len() as u64);
            link.record_progress(term.load(Ordering::Relaxed), wire::to_append_response(answer)?)
        });
        let answers =
            answers.inspect_err(move |status| peers.failed(&failing, ConnectionKind::Append, status));
        Ok(fail_when(answers.boxed(), replaced))
    }

    /// Ends when another connection takes the place of this one. The next heartbeat then opens a new stream.
    pub(super) async fn send_heartbeats(
        &self,
        link: &Link,
        heartbeats: mpsc::Receiver<Heartbeat>,
    ) -> Result<(), Status> {
        let connection = self.peers.connection(link, ConnectionKind::Control)?;
        tokio::select! {
            ended = self.send_heartbeats_over(&connection, link, heartbeats) => ended,
            () = link.connections.replaced(ConnectionKind::Control, &connection) => Ok(()),
        }
    }

    /// Each heartbeat gets exactly one answer: none has `omit_response`. So the order names the heartbeat of an answer.
    async fn send_heartbeats_over(
        &self,
        connection: &Connection,
        link: &Link,
        heartbeats: mpsc::Receiver<Heartbeat>,
    ) -> Result<(), Status> {
        let unanswered = Arc::new(Mutex::new(VecDeque::new()));
        let sending = Arc::clone(&unanswered);
        let bytes = link.sent.clone();
        let requests =
            ReceiverStream::new(heartbeats).map(move |Heartbeat { request, fingerprints, sent }| {
                let mut request = wire::append_request(request);
                request.fingerprints = fingerprints.into_iter().map(divergence::encode).collect();
                bytes.inc_by(request.encoded_len() as u64);
                sending.lock().push_back(sent);
                request
            });
        let mut requests = link.request(requests);
        requests.metadata_mut().insert(HEARTBEATS_HEADER, MetadataValue::from_static("true"));
        let mut answers = connection.client().append(requests).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            link.received.inc_by(answer.encoded_len() as u64);
            let sent = unanswered
                .lock()
                .pop_front()
                .ok_or_else(|| Status::internal("an answer without a heartbeat"))?;
            let answer = link.record_progress(sent.term, wire::to_append_response(answer)?)?;
            // A member that has lost its log may have lost a vote too.
            if !link.has_lost_log() {
                self.heartbeats.answered(link.id, sent, answer);
            }
        }
        Ok(())
    }
}

/// True if [`Mutant::AnswerBeforeCommit`] answers for the follower. It spares the first entries: streams break while a cluster
/// begins, and a follower that missed those entries would never start.
fn mutant_assumes(last: Option<OpenraftLogId>) -> bool {
    last.is_some_and(|last| last.index > 50)
}

/// Passes the answers on, until `failure` gives an error. openraft then sends the unanswered entries again.
fn fail_when(
    mut answers: Answers,
    failure: impl Future<Output = Status> + Send + Unpin + 'static,
) -> Answers {
    let mut failure = failure.fuse();
    let answers = futures::stream::poll_fn(move |context| match answers.poll_next_unpin(context) {
        Poll::Pending => failure.poll_unpin(context).map(|status| Some(Err(status))),
        answer => answer,
    });
    answers.boxed()
}
