//! The requests of a watch stream: reads them, and checks the rights and the memory for new watches.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures::Stream;
use node::{Failure, Invalid, Node, Permit};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use state::KeyRange;
use tonic::{Code, Status};
use watch::{Create, Item, Listeners};

use crate::api::call::audit::Draft;
use crate::api::call::interceptor::failed_to_receive;
use crate::api::call::method::Method;
use crate::api::wire::message::{Messages, decode};

/// A request after its checks.
#[derive(Default)]
pub struct Checked {
    pub request: pb::WatchRequest,
    /// The reason why the client may not watch the keys.
    pub refusal: Option<String>,
    /// The memory for the new watch.
    pub memory: Option<Permit>,
}

/// The memory that the watches of a stream hold.
#[derive(Default)]
pub struct Memory {
    /// For each create request without a response, in order. Only the response has the id of the watch.
    unanswered: VecDeque<Option<Permit>>,
    watches: BTreeMap<i64, Permit>,
}

impl Memory {
    /// Keeps the memory of a create request. `None`: the request is refused.
    pub fn requested(&mut self, memory: Option<Permit>) {
        self.unanswered.push_back(memory);
    }

    /// Follows the responses of the stream. A compacted watch keeps its id and its memory until its client cancels it.
    pub fn responded(&mut self, item: &Item) {
        match item {
            Item::Created { id, .. } => {
                self.watches.extend(self.unanswered.pop_front().flatten().map(|memory| (*id, memory)));
            }
            Item::Refused { .. } => drop(self.unanswered.pop_front()),
            Item::Canceled { id, .. } => drop(self.watches.remove(id)),
            _ => {}
        }
    }
}

/// The requests of a client, until it closes its side.
pub fn requests(
    node: Node,
    messages: Messages,
    method: Method,
) -> impl Stream<Item = Result<Checked, Status>> + Send {
    futures::stream::unfold((node, messages), move |(node, mut messages)| async move {
        let message = messages.next().await?;
        let message = message.inspect_err(|invalid| failed_to_receive("watch", invalid));
        if let Some(series) = method.series() {
            series.received.inc();
        }
        let request = message.and_then(decode).map_err(Status::from);
        let checked = match request {
            Ok(request) => Ok(check(&node, request).await),
            Err(status) => Err(status),
        };
        Some((checked, (node, messages)))
    })
}

/// Checks a request that creates a watch, and adds it to the audit log.
async fn check(node: &Node, request: pb::WatchRequest) -> Checked {
    let Some(RequestUnion::CreateRequest(create)) = &request.request_union else {
        return Checked { request, ..Checked::default() };
    };
    let memory = authorize_and_book(node, create).await;
    if node.auth().audit.is_some()
        && let Some(mut draft) = Draft::new(node, Method::Watch, &create.encode_to_vec().into()).await
    {
        draft.write(match memory {
            Ok(_) => Code::Ok,
            Err(Failure::Invalid(Invalid::NoMemory)) => Code::ResourceExhausted,
            Err(_) => Code::PermissionDenied,
        });
    }
    match memory.map_err(Status::from) {
        Ok(memory) => Checked { request, refusal: None, memory: Some(memory) },
        Err(status) => {
            // etcd 3.7: the text of Go's gRPC errors.
            let refusal = format!("rpc error: code = {:?} desc = {}", status.code(), status.message());
            Checked { request, refusal: Some(refusal), memory: None }
        }
    }
}

/// Checks the client's rights, and takes the memory for a watch. As in etcd, the rights count only at this moment.
async fn authorize_and_book(node: &Node, create: &pb::WatchCreateRequest) -> Result<Permit, Failure> {
    if node.auth_enabled() {
        node.check_read(&range(create)).await?;
    }
    let listener = if create.progress_notify { Listeners::ENTRY_BYTES } else { 0 };
    Ok(node.connection().take_for_watch(create.key.len() + create.range_end.len() + listener)?)
}

/// Converts a create request. Keys are copied, because they live longer than the buffer with the request.
pub fn create(request: &pb::WatchCreateRequest) -> Create {
    let filtered = |kind: FilterType| request.filters.contains(&i32::from(kind));
    Create {
        range: range(request),
        start_revision: request.start_revision,
        watch_id: request.watch_id,
        progress_notify: request.progress_notify,
        no_put: filtered(FilterType::Noput),
        no_delete: filtered(FilterType::Nodelete),
        prev_kv: request.prev_kv,
        fragment: request.fragment,
        small_responses: false,
    }
}

/// The keys of a watch. An empty key means the smallest one.
fn range(request: &pb::WatchCreateRequest) -> KeyRange {
    let key = match &request.key[..] {
        [] => Bytes::from_static(&[0]),
        key => Bytes::copy_from_slice(key),
    };
    KeyRange::parse(key, Bytes::copy_from_slice(&request.range_end))
}
