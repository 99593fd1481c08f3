//! One watch on a member, on a stream of its own.

use std::sync::Arc;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::Context;
use crate::grpc::caller::Caller;
use crate::grpc::namespace::{HasKeys, Namespace};

/// The watch. It ends when this is dropped.
pub struct MemberWatch {
    responses: Streaming<pb::WatchResponse>,
    /// The member ends the watch when this is dropped.
    requests: mpsc::Sender<pb::WatchRequest>,
    namespace: Arc<Namespace>,
}

impl MemberWatch {
    /// Creates the watch. Returns also the response to the request, which may be a refusal.
    ///
    /// # Errors
    /// When no member can be reached, or the member ends the stream.
    pub async fn open(
        context: &Context,
        caller: &Caller,
        mut request: pb::WatchCreateRequest,
    ) -> Result<(pb::WatchResponse, MemberWatch), Status> {
        request.convert(&context.namespace);
        let is_behind = request.start_revision != 0;
        // One request to create the watch, and one for its progress.
        let (requests, sent) = mpsc::channel(2);
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        requests.try_send(create).expect("the channel is empty");
        let mut client = WatchClient::new(context.upstream.clone()).max_decoding_message_size(usize::MAX);
        let responses = client.watch(caller.request(ReceiverStream::new(sent))).await?.into_inner();
        let mut watch = MemberWatch { responses, requests, namespace: Arc::clone(&context.namespace) };
        let created = watch.next().await?;
        if is_behind {
            // The answer shows when the watch is up to date. Then it can be shared.
            watch.ask_progress();
        }
        Ok((created, watch))
    }

    /// Waits for the next response.
    ///
    /// # Errors
    /// When the stream has ended.
    pub async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        let response = self.responses.message().await?;
        let mut response =
            response.ok_or_else(|| Status::unavailable("the member ended the watch stream"))?;
        response.convert(&self.namespace);
        Ok(response)
    }

    /// Asks for the progress: a response without events, as soon as the watch is up to date.
    pub fn ask_progress(&self) {
        let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        // If the channel is full, the member has not read the last request yet.
        self.requests.try_send(pb::WatchRequest { request_union: Some(request) }).ok();
    }
}
