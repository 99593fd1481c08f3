//! `--namespace`: adds a prefix to the keys in requests, and removes it from the keys in responses.
//!
//! Only messages with keys are decoded. The proxy forwards all others as they are.

use bytes::{Bytes, BytesMut};
use client::api::{framed, put_prefix};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;
use proto::{v3electionpb as election, v3lockpb as lock};
use tonic::Status;

/// The keys that the clients of this proxy see.
#[derive(Clone, Debug, Default)]
pub struct Namespace {
    /// The prefix of these keys in the cluster.
    pub prefix: Bytes,
    /// `--experimental-serializable-ordering`: all reads are linearizable.
    pub orders_reads: bool,
}

/// Converts a message. The result has the gRPC prefix.
pub type Conversion = fn(&Namespace, Bytes) -> Result<Bytes, Status>;

impl Namespace {
    /// How the request and the response of a method change. `None`: they do not.
    pub fn conversions(&self, path: &str) -> Option<(Conversion, Conversion)> {
        if self.prefix.is_empty() && !self.orders_reads {
            return None;
        }
        let (service, method) = path.strip_prefix('/')?.split_once('/')?;
        Some(match (service, method) {
            ("etcdserverpb.KV", "Range") => (convert::<pb::RangeRequest>, convert::<pb::RangeResponse>),
            ("etcdserverpb.KV", "RangeStream") => {
                (convert::<pb::RangeRequest>, convert::<pb::RangeStreamResponse>)
            }
            ("etcdserverpb.KV", "Put") => (convert::<pb::PutRequest>, convert::<pb::PutResponse>),
            ("etcdserverpb.KV", "DeleteRange") => {
                (convert::<pb::DeleteRangeRequest>, convert::<pb::DeleteRangeResponse>)
            }
            ("etcdserverpb.KV", "Txn") => (convert::<pb::TxnRequest>, convert::<pb::TxnResponse>),
            ("etcdserverpb.Lease", "LeaseTimeToLive") => (keep, convert::<pb::LeaseTimeToLiveResponse>),
            ("v3lockpb.Lock", "Lock") => (convert::<lock::LockRequest>, convert::<lock::LockResponse>),
            ("v3lockpb.Lock", "Unlock") => (convert::<lock::UnlockRequest>, keep),
            ("v3electionpb.Election", "Campaign") => {
                (convert::<election::CampaignRequest>, convert::<election::CampaignResponse>)
            }
            ("v3electionpb.Election", "Proclaim") => (convert::<election::ProclaimRequest>, keep),
            ("v3electionpb.Election", "Leader" | "Observe") => {
                (convert::<election::LeaderRequest>, convert::<election::LeaderResponse>)
            }
            ("v3electionpb.Election", "Resign") => (convert::<election::ResignRequest>, keep),
            _ => return None,
        })
    }

    /// Adds the prefix to a key. An empty key stays empty, so that the member refuses it.
    pub fn add(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.add_always(key);
        }
    }

    /// Adds the prefix to the end of a range. The end of the key space becomes the end of the namespace.
    pub fn add_to_end(&self, end: &mut Bytes) {
        match &end[..] {
            b"\0" => *end = self.end(),
            _ => self.add(end),
        }
    }

    /// Removes the prefix from a key.
    pub fn remove(&self, key: &mut Bytes) {
        if key.starts_with(&self.prefix) {
            *key = key.slice(self.prefix.len()..);
        }
    }

    fn add_always(&self, key: &mut Bytes) {
        *key = [&self.prefix[..], key].concat().into();
    }

    /// The first key after the namespace.
    fn end(&self) -> Bytes {
        let mut end = self.prefix.to_vec();
        while let Some(last) = end.pop() {
            if last < u8::MAX {
                end.push(last + 1);
                return end.into();
            }
        }
        Bytes::from_static(b"\0")
    }
}

fn convert<M: Message + Default + HasKeys>(namespace: &Namespace, message: Bytes) -> Result<Bytes, Status> {
    let mut message = M::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    message.convert(namespace);
    Ok(framed(&message))
}

/// Only adds the gRPC prefix to a message.
pub fn keep(_namespace: &Namespace, message: Bytes) -> Result<Bytes, Status> {
    let mut bytes = BytesMut::with_capacity(message.len() + client::api::PREFIX_LEN);
    put_prefix(&mut bytes, message.len());
    bytes.extend_from_slice(&message);
    Ok(bytes.freeze())
}

/// A message with keys. A request gets the prefix, a response loses it.
pub trait HasKeys {
    /// Converts the keys.
    fn convert(&mut self, namespace: &Namespace);
}

/// Implements [`HasKeys`]: `Message: |message, namespace| conversion;`.
macro_rules! keys {
    ($($message:ty: |$this:ident, $namespace:ident| $convert:expr;)*) => {
        $(impl HasKeys for $message {
            fn convert(&mut self, $namespace: &Namespace) {
                let $this = self;
                $convert;
            }
        })*
    };
}

keys! {
    pb::RangeRequest: |request, namespace| {
        namespace.add(&mut request.key);
        namespace.add_to_end(&mut request.range_end);
        request.serializable &= !namespace.orders_reads;
    };
    pb::PutRequest: |request, namespace| namespace.add(&mut request.key);
    pb::DeleteRangeRequest: |request, namespace| {
        namespace.add(&mut request.key);
        namespace.add_to_end(&mut request.range_end);
    };
    pb::Compare: |compare, namespace| {
        namespace.add(&mut compare.key);
        namespace.add_to_end(&mut compare.range_end);
    };
    pb::TxnRequest: |request, namespace| {
        request.compare.convert(namespace);
        request.success.convert(namespace);
        request.failure.convert(namespace);
    };
    pb::RequestOp: |operation, namespace| match &mut operation.request {
        Some(Request::RequestRange(request)) => request.convert(namespace),
        Some(Request::RequestPut(request)) => request.convert(namespace),
        Some(Request::RequestDeleteRange(request)) => request.convert(namespace),
        Some(Request::RequestTxn(request)) => request.convert(namespace),
        None => {}
    };
    pb::WatchCreateRequest: |request, namespace| {
        // An empty key means the first one.
        if request.key.is_empty() {
            request.key = Bytes::from_static(b"\0");
        }
        namespace.add(&mut request.key);
        namespace.add_to_end(&mut request.range_end);
    };
    lock::LockRequest: |request, namespace| namespace.add_always(&mut request.name);
    lock::UnlockRequest: |request, namespace| namespace.add(&mut request.key);
    election::CampaignRequest: |request, namespace| namespace.add_always(&mut request.name);
    election::LeaderRequest: |request, namespace| namespace.add_always(&mut request.name);
    election::ProclaimRequest: |request, namespace| request.leader.add_prefix(namespace);
    election::ResignRequest: |request, namespace| request.leader.add_prefix(namespace);

    KeyValue: |kv, namespace| namespace.remove(&mut kv.key);
    pb::RangeResponse: |response, namespace| response.kvs.convert(namespace);
    pb::RangeStreamResponse: |response, namespace| response.range_response.convert(namespace);
    pb::PutResponse: |response, namespace| response.prev_kv.convert(namespace);
    pb::DeleteRangeResponse: |response, namespace| response.prev_kvs.convert(namespace);
    pb::TxnResponse: |response, namespace| response.responses.convert(namespace);
    pb::ResponseOp: |operation, namespace| match &mut operation.response {
        Some(Response::ResponseRange(response)) => response.convert(namespace),
        Some(Response::ResponsePut(response)) => response.convert(namespace),
        Some(Response::ResponseDeleteRange(response)) => response.convert(namespace),
        Some(Response::ResponseTxn(response)) => response.convert(namespace),
        None => {}
    };
    pb::WatchResponse: |response, namespace| for event in &mut response.events {
        event.kv.convert(namespace);
        event.prev_kv.convert(namespace);
    };
    pb::LeaseTimeToLiveResponse: |response, namespace| {
        // Clients of other namespaces may have attached keys, too.
        response.keys.retain(|key| key.starts_with(&namespace.prefix));
        response.keys.iter_mut().for_each(|key| namespace.remove(key));
    };
    lock::LockResponse: |response, namespace| namespace.remove(&mut response.key);
    election::CampaignResponse: |response, namespace| if let Some(leader) = &mut response.leader {
        namespace.remove(&mut leader.name);
        namespace.remove(&mut leader.key);
    };
    election::LeaderResponse: |response, namespace| response.kv.convert(namespace);
}

impl<M: HasKeys> HasKeys for Vec<M> {
    fn convert(&mut self, namespace: &Namespace) {
        self.iter_mut().for_each(|message| message.convert(namespace));
    }
}

impl<M: HasKeys> HasKeys for Option<M> {
    fn convert(&mut self, namespace: &Namespace) {
        self.iter_mut().for_each(|message| message.convert(namespace));
    }
}

/// The key of a leader, which is in requests and in responses.
trait LeaderKey {
    fn add_prefix(&mut self, namespace: &Namespace);
}

impl LeaderKey for Option<election::LeaderKey> {
    fn add_prefix(&mut self, namespace: &Namespace) {
        if let Some(leader) = self {
            namespace.add_always(&mut leader.name);
            namespace.add(&mut leader.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::request_op::Request;

    use super::*;

    fn namespace(prefix: &'static [u8]) -> Namespace {
        Namespace { prefix: Bytes::from_static(prefix), orders_reads: false }
    }

    #[test]
    fn ranges_end_with_the_namespace() {
        for (prefix, start, end, new_start, new_end) in [
            (&b"a/"[..], &b"k"[..], &b""[..], &b"a/k"[..], &b""[..]),
            (b"a/", b"k", b"l", b"a/k", b"a/l"),
            (b"a/", b"\0", b"\0", b"a/\0", b"a0"),
            (b"a\xff", b"k", b"\0", b"a\xffk", b"b"),
            (b"\xff\xff", b"k", b"\0", b"\xff\xffk", b"\0"),
            (b"", b"k", b"\0", b"k", b"\0"),
            (b"a/", b"", b"", b"", b""),
        ] {
            let mut request = pb::RangeRequest {
                key: Bytes::from_static(start),
                range_end: Bytes::from_static(end),
                ..Default::default()
            };
            request.convert(&namespace(prefix));
            assert_eq!((&request.key[..], &request.range_end[..]), (new_start, new_end), "{prefix:?}");
        }
    }

    #[test]
    fn nested_transactions_are_converted() {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let compare = vec![pb::Compare { key: "c".into(), ..Default::default() }];
        let inner = pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }],
            ..Default::default()
        };
        let inner = pb::RequestOp { request: Some(Request::RequestTxn(inner)) };
        let mut outer = pb::TxnRequest { compare, failure: vec![inner], ..Default::default() };
        outer.convert(&namespace(b"n/"));
        let text = format!("{outer:?}");
        assert!(text.contains("n/k") && text.contains("n/c"), "{text}");
    }

    #[test]
    fn only_methods_with_keys_are_converted() {
        let namespace = namespace(b"n/");
        assert!(namespace.conversions("/etcdserverpb.KV/Put").is_some());
        assert!(namespace.conversions("/etcdserverpb.KV/Compact").is_none());
        assert!(Namespace::default().conversions("/etcdserverpb.KV/Put").is_none());
    }
}
