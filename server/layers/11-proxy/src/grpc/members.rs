//! The list of members, as the clients of the proxy see it.
//!
//! Clients that update their endpoints from this list must not bypass the proxy. So it contains the proxies of the
//! cluster. They register their addresses under `--resolver-prefix`, in the form of etcd's client library.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tonic::Status;
use tracing::{info, warn};

use super::caller::{Caller, is_refused_without_login};
use super::flags::Flags;
use super::namespace::{HasKeys, Namespace};
use super::renewals::Renewals;
use super::upstream::Upstream;

/// The minimum time between two registrations.
const PAUSE: Duration = Duration::from_secs(1);

/// The proxies of a cluster.
pub struct Proxies {
    /// The address of this one.
    address: String,
    /// The prefix of the registrations, with a slash at the end. Empty: there are none.
    prefix: String,
    upstream: Upstream,
    namespace: Arc<Namespace>,
}

/// A registration (etcd 3.7: package client/v3/naming/endpoints).
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Registration {
    #[serde(default)]
    op: u8,
    addr: String,
    /// A [`Name`] as JSON.
    #[serde(default)]
    metadata: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Name {
    name: String,
}

impl Proxies {
    /// The proxies according to these flags. `None`: clients see the members.
    pub fn new(flags: &Flags, upstream: Upstream, namespace: Arc<Namespace>) -> Option<Arc<Proxies>> {
        let address = flags.advertise_client_url.clone();
        let prefix = match flags.resolver_prefix.as_str() {
            "" => String::new(),
            prefix => format!("{prefix}/"),
        };
        (!address.is_empty()).then(|| Arc::new(Proxies { address, prefix, upstream, namespace }))
    }

    /// The registered proxies. This one alone if there are no registrations, or they cannot be read.
    pub async fn list(&self) -> pb::MemberListResponse {
        let registered = if self.prefix.is_empty() { Vec::new() } else { self.registered().await };
        let members = match registered.is_empty() {
            true => vec![member(host_name(), self.address.clone())],
            false => registered,
        };
        pb::MemberListResponse { header: None, members }
    }

    async fn registered(&self) -> Vec<pb::Member> {
        let mut request = pb::RangeRequest {
            key: self.prefix.clone().into(),
            // The character after the slash.
            range_end: format!("{}0", self.prefix.strip_suffix('/').unwrap_or_default()).into(),
            serializable: true,
            ..Default::default()
        };
        request.convert(&self.namespace);
        match KvClient::new(self.upstream.clone()).range(request).await {
            Ok(response) => {
                let values = response.into_inner().kvs.into_iter().map(|kv| kv.value);
                values.filter_map(|value| decode(&value)).collect()
            }
            Err(status) => {
                warn!(prefix = self.prefix, error = status.message(), "cannot read the registered proxies");
                Vec::new()
            }
        }
    }

    /// Registers this proxy, and keeps the registration alive.
    pub async fn register(self: Arc<Self>, ttl: i64, renewals: Arc<Renewals>) {
        loop {
            match self.register_once(ttl, &renewals).await {
                Ok(()) => warn!("session expired; possible network partition or server restart"),
                Err(status) => warn!(error = status.message(), "failed to create a session"),
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns when the registration has expired.
    async fn register_once(&self, ttl: i64, renewals: &Arc<Renewals>) -> Result<(), Status> {
        let grant = pb::LeaseGrantRequest { ttl, id: 0 };
        let lease = LeaseClient::new(self.upstream.clone()).lease_grant(grant).await?.into_inner();
        let mut put = pb::PutRequest {
            key: format!("{}{}", self.prefix, self.address).into(),
            value: encode(&self.address)?.into(),
            lease: lease.id,
            ..Default::default()
        };
        put.convert(&self.namespace);
        KvClient::new(self.upstream.clone()).put(put).await?;
        info!(addr = self.address, "lease-ttl" = ttl, "registered session with lease");
        let interval = Duration::from_secs(lease.ttl.unsigned_abs()) / 3;
        loop {
            sleep(interval).await;
            // An error may pass before the lease expires.
            if let Ok(pb::LeaseKeepAliveResponse { ttl: ..=0, .. }) =
                renewals.renew(&Caller::default(), lease.id).await
            {
                return Ok(());
            }
        }
    }
}

fn encode(address: &str) -> Result<String, Status> {
    let json = |error: serde_json::Error| Status::internal(error.to_string());
    let metadata = serde_json::to_string(&Name { name: host_name() }).map_err(json)?;
    serde_json::to_string(&Registration { op: 0, addr: address.to_owned(), metadata }).map_err(json)
}

fn decode(value: &[u8]) -> Option<pb::Member> {
    let registration: Registration = serde_json::from_slice(value).ok()?;
    let name: Name = serde_json::from_str(&registration.metadata).ok()?;
    Some(member(name.name, registration.addr))
}

fn member(name: String, url: String) -> pb::Member {
    pb::Member { name, client_ur_ls: vec![url], ..Default::default() }
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim_end().to_owned()
}

/// Regularly replaces the endpoints by the client URLs of all members.
///
/// With authentication, only a user may list the members, and the proxy is none. It then asks as the `last_user`.
pub async fn sync_endpoints(upstream: Upstream, interval: Duration, last_user: Arc<Mutex<Caller>>) {
    loop {
        sleep(interval).await;
        let mut client = ClusterClient::new(upstream.clone());
        let request = pb::MemberListRequest { linearizable: true };
        let mut listed = client.member_list(request).await;
        if listed.as_ref().is_err_and(is_refused_without_login) {
            let request = last_user.lock().request(request);
            listed = client.member_list(request).await;
        }
        let members = match listed {
            Ok(response) => response.into_inner().members,
            Err(status) => {
                warn!(error = status.message(), "cannot update the endpoints");
                continue;
            }
        };
        // A member without a name has not started yet.
        let started = members.into_iter().filter(|member| !member.name.is_empty() && !member.is_learner);
        let endpoints: Vec<String> = started.flat_map(|member| member.client_ur_ls).collect();
        match upstream.set_endpoints(&endpoints) {
            Ok(true) => info!(?endpoints, "updated the endpoints"),
            Ok(false) => {}
            Err(error) => warn!(?endpoints, error, "cannot update the endpoints"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registrations_have_the_form_of_etcd() {
        let value = br#"{"Op":0,"Addr":"127.0.0.1:23790","Metadata":"{\"name\":\"host\"}"}"#;
        let member = decode(value).unwrap();
        assert_eq!((member.name.as_str(), &member.client_ur_ls[0][..]), ("host", "127.0.0.1:23790"));
        let expected = String::from_utf8_lossy(value).replace("host", &host_name());
        assert_eq!(encode("127.0.0.1:23790").unwrap(), expected);
    }
}
