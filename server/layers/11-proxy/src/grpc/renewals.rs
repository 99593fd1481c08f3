//! Renewals of leases. Clients that renew the same lease at the same time share one request to a member.
//!
//! A client may only share a request that has not been sent yet. Otherwise the lease could expire earlier than the
//! client expects. So at most two renewals of a lease exist: one is sent, and all new requests wait for the next.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::lease_client::LeaseClient;
use tokio::time::timeout;
use tonic::Status;

use super::caller::Caller;
use super::upstream::Upstream;

/// The time limit for a response from a member. Then another member is asked.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many members are asked.
const ATTEMPTS_MAX: usize = 3;

type Response = Result<pb::LeaseKeepAliveResponse, Status>;

/// The identity of the caller, and the lease.
type Key = (Vec<u8>, i64);

/// The renewals that have no response yet.
pub struct Renewals {
    upstream: Upstream,
    last: Mutex<HashMap<Key, Renewal>>,
}

#[derive(Clone)]
struct Renewal {
    response: Shared<BoxFuture<'static, Response>>,
    is_sent: Arc<AtomicBool>,
}

impl Renewals {
    /// Sends renewals to these members.
    pub fn new(upstream: Upstream) -> Arc<Renewals> {
        Arc::new(Renewals { upstream, last: Mutex::default() })
    }

    /// Renews a lease. Like a member, responds with a time to live of 0 if there is no such lease.
    pub fn renew(self: &Arc<Self>, caller: &Caller, lease: i64) -> impl Future<Output = Response> + use<> {
        let key = (caller.identity(), lease);
        let mut last = self.last.lock();
        let before = last.get(&key).cloned();
        if let Some(waiting) = before.as_ref().filter(|renewal| !renewal.is_sent.load(Ordering::Relaxed)) {
            return waiting.response.clone();
        }
        let is_sent = Arc::new(AtomicBool::new(false));
        let renewals = Arc::clone(self);
        let caller = caller.clone();
        let sent = Arc::clone(&is_sent);
        let entry = key.clone();
        let response = async move {
            if let Some(before) = before {
                // Only its end matters here. Its own clients get the error.
                before.response.await.ok();
            }
            sent.store(true, Ordering::Relaxed);
            let response = renewals.send(&caller, lease).await;
            let mut last = renewals.last.lock();
            if last.get(&entry).is_some_and(|last| Arc::ptr_eq(&last.is_sent, &sent)) {
                last.remove(&entry);
            }
            response
        };
        let response = response.boxed().shared();
        // Continues when all clients have disconnected, so that the entry is removed.
        tokio::spawn(response.clone());
        last.insert(key, Renewal { response: response.clone(), is_sent });
        response
    }

    async fn send(&self, caller: &Caller, lease: i64) -> Response {
        for _ in 0..ATTEMPTS_MAX {
            if let Ok(response) = timeout(RESPONSE_TIMEOUT, self.send_once(caller, lease)).await {
                return response;
            }
        }
        Err(Status::unavailable("no member answered the renewal of a lease in time"))
    }

    async fn send_once(&self, caller: &Caller, lease: i64) -> Response {
        let request = futures::stream::iter([pb::LeaseKeepAliveRequest { id: lease }]);
        let mut client = LeaseClient::new(self.upstream.clone());
        let mut responses = client.lease_keep_alive(caller.request(request)).await?.into_inner();
        let response = responses.message().await?;
        response.ok_or_else(|| Status::unavailable("the member ended the stream without a response"))
    }
}
