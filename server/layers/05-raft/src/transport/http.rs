//! The HTTP endpoints of the peer port, such as the list of members and the version.
//!
//! The paths and bodies are those of etcd's peer port, as far as other programs are
//! known to use them. Until the member knows its cluster, it answers with status 503.

use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use base::clock;
use bytes::Bytes;
use config::help::QUORATE_VERSION;
use datadir::Member;
use histories::{Call, Pedigree};
use http::header::{HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use net::http::{plain_error, respond, version_body};
use numbering::{EtcdTerm, LogIndex};
use proto::etcdserverpb as pb;
use tokio::sync::broadcast;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use crate::lineage::claims::call_of;

const EARLY_CALLS_MAX: usize = 16;

/// The header that names the cluster in hexadecimal.
pub const CLUSTER_ID: &str = "x-etcd-cluster-id";
/// The header of [`MEMBERS`] that names the answering member in hexadecimal.
pub const MEMBER_ID: &str = "x-quorate-member-id";
/// The header that only members of this server send, not those of etcd.
pub const PROGRAM: &str = "x-quorate-version";
/// The path of the list of members.
pub const MEMBERS: &str = "/members";
/// The path that returns whether a downgrade is enabled.
pub const DOWNGRADE: &str = "/downgrade/enabled";

/// The path under which a member of a stopped etcd cluster reports the end of its log. Once it runs as a member of this
/// server, it reports the end of the log with which the cluster continued.
pub const ADOPTION: &str = "/adoption";

/// The path under which a member without data names the id of the cluster that it would found. After the founding, it
/// answers only while the cluster is unused.
pub const FOUNDING: &str = "/founding";

/// The path that answers with status 200 while a member has no data, and waits for a cluster.
pub const EMPTY: &str = "/empty";
/// The header of [`MEMBERS`] with the member's [`Pedigree`], as JSON. Without it, the history is 0.
pub const PEDIGREE: &str = "x-quorate-history";
/// The header of a member that serves clients, or is about to.
pub const SERVING: &str = "x-quorate-serving";
/// The header of a cluster of one that refuses clients, because another cluster misses a member at its URLs.
pub const GIVES_WAY: &str = "x-quorate-gives-way";
/// The header of a member that runs with `--force-new-cluster`.
pub const FORCED: &str = "x-quorate-forced";
/// The header with the term and the index of the last entry in a member's log, with a space between them.
pub const LOG_END: &str = "x-quorate-log-end";

/// The data for the responses.
pub trait Cluster: Send + Sync + 'static {
    /// The cluster's id.
    fn id(&self) -> u64;
    /// The id of the answering member.
    fn member_id(&self) -> Option<u64> {
        None
    }
    /// The history of the answering member.
    fn pedigree(&self) -> Pedigree {
        Pedigree::ZERO
    }
    /// Whether [`MEMBERS`] has the header [`GIVES_WAY`].
    fn gives_way(&self) -> bool {
        false
    }
    /// The members.
    fn members(&self) -> Vec<pb::Member>;
    /// The version of the cluster; `None` until the members have agreed on one.
    fn version(&self) -> Option<String>;
    /// The version of etcd that can read a snapshot of the state; `None` until the first entry is applied.
    fn storage_version(&self) -> Option<String>;
    /// Whether the cluster prepares a downgrade by one minor version, according to a linearizable read. The error is
    /// the reason why the read failed.
    fn downgrade_enabled(&self) -> Pin<Box<dyn Future<Output = Result<bool, String>> + Send + '_>>;
    /// Whether the member has no keys, and knows no member that has served clients.
    fn is_unused(&self) -> bool {
        false
    }
    /// The term and the index of the last entry in the member's log.
    fn log_end(&self) -> Option<(EtcdTerm, LogIndex)> {
        None
    }
    /// `None` unless the member speaks etcd's protocol.
    fn etcd(&self) -> Option<&dyn EtcdRoutes> {
        None
    }

    /// The answer to [`ADOPTION`]. `None`: the cluster did not continue one of etcd.
    fn adoption(&self) -> Option<String> {
        None
    }
}

/// The paths of etcd's peer protocol.
pub trait EtcdRoutes: Sync {
    /// Whether the path is one of them.
    fn serves(&self, path: &str) -> bool;
    /// Answers a request for such a path.
    fn respond(
        &self,
        request: Request<Incoming>,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>>;
}

/// Converts a member to the format of [`MEMBERS`].
pub fn listed(member: pb::Member) -> Member {
    Member {
        id: member.id,
        peer_urls: member.peer_ur_ls,
        is_learner: member.is_learner,
        name: member.name,
        client_urls: member.client_ur_ls,
    }
}

/// Answers HTTP requests on the peer port. Clones share the cluster.
#[derive(Clone, Default)]
pub struct PeerHttp {
    cluster: Arc<OnceLock<Box<dyn Cluster>>>,
    adoption: Arc<parking_lot::Mutex<Option<String>>>,
    /// The answer to [`FOUNDING`] until the cluster is set.
    would_found: Arc<OnceLock<u64>>,
    /// Gets the calls that the port refuses during a start, once somebody listens.
    early_calls: Arc<OnceLock<broadcast::Sender<Call>>>,
    is_empty: Arc<AtomicBool>,
    is_serving: Arc<AtomicBool>,
    is_forced: Arc<AtomicBool>,
}

impl PeerHttp {
    /// Sets the cluster, for all later requests.
    pub fn set(&self, cluster: impl Cluster) {
        self.cluster.get_or_init(|| Box::new(cluster));
    }

    /// Sets the answer to [`ADOPTION`] until the cluster is set.
    pub fn set_adoption(&self, report: String) {
        *self.adoption.lock() = Some(report);
    }

    /// Takes that answer back.
    pub fn withdraw_adoption(&self) {
        *self.adoption.lock() = None;
    }

    /// Tells the other members that this one has no data, and would found the cluster with this id.
    pub fn offer_founding(&self, cluster_id: u64) {
        self.would_found.get_or_init(|| cluster_id);
    }

    /// The calls of peers from now on, until the member runs.
    pub fn early_calls(&self) -> broadcast::Receiver<Call> {
        // A receiver that lags misses calls. Peers repeat them.
        self.early_calls.get_or_init(|| broadcast::Sender::new(EARLY_CALLS_MAX)).subscribe()
    }

    /// Passes on the headers of a call that the port has refused, because the member is starting.
    pub(super) fn note_early_call(&self, headers: http::HeaderMap) {
        if let (Some(calls), Ok(call)) =
            (self.early_calls.get(), call_of(&MetadataMap::from_headers(headers)))
        {
            // This fails if nobody listens any more.
            calls.send(call).ok();
        }
    }

    /// Sets the answer to [`EMPTY`].
    pub fn set_empty(&self, is_empty: bool) {
        self.is_empty.store(is_empty, Ordering::SeqCst);
    }

    /// Sets whether [`MEMBERS`] has the header [`SERVING`].
    pub fn set_serving(&self, is_serving: bool) {
        self.is_serving.store(is_serving, Ordering::SeqCst);
    }

    /// Sets whether [`MEMBERS`] has the header [`FORCED`].
    pub fn set_forced(&self, is_forced: bool) {
        self.is_forced.store(is_forced, Ordering::SeqCst);
    }

    /// The adapter, if the member follows etcd and the path belongs to etcd's protocol.
    pub(super) fn etcd_for(&self, path: &str) -> Option<&dyn EtcdRoutes> {
        self.cluster.get()?.etcd().filter(|etcd| etcd.serves(path))
    }

    fn founding(&self) -> Option<u64> {
        match self.cluster.get() {
            Some(cluster) => cluster.is_unused().then(|| cluster.id()),
            None => self.would_found.get().copied(),
        }
    }

    /// Answers a request. Ignores its body.
    pub async fn handle(&self, method: &Method, path: &str) -> Response<Full<Bytes>> {
        if path == FOUNDING
            && let Some(cluster_id) = self.founding()
        {
            return respond(StatusCode::OK, "text/plain", format!("{cluster_id:x}"));
        }
        if path == EMPTY && self.is_empty.load(Ordering::SeqCst) {
            return respond(StatusCode::OK, "text/plain", String::new());
        }
        let Some(cluster) = self.cluster.get() else {
            return match &*self.adoption.lock() {
                Some(report) if path == ADOPTION => {
                    respond(StatusCode::OK, "application/json", report.clone())
                }
                _ => plain_error(StatusCode::SERVICE_UNAVAILABLE, "the member is starting"),
            };
        };
        if path == ADOPTION
            && let Some(report) = cluster.adoption()
        {
            return respond(StatusCode::OK, "application/json", report);
        }
        match path {
            "/raft/probing" => respond(StatusCode::OK, "text/plain; charset=utf-8", probing()),
            MEMBERS | DOWNGRADE | "/version" if method != Method::GET => not_allowed(),
            MEMBERS => {
                let mut response = respond(StatusCode::OK, "application/json", members(cluster.as_ref()));
                if let Some(end) =
                    cluster.log_end().and_then(|(term, index)| format!("{term} {index}").parse().ok())
                {
                    response.headers_mut().insert(LOG_END, end);
                }
                if let Some(id) = cluster.member_id().and_then(|id| format!("{id:x}").parse().ok()) {
                    response.headers_mut().insert(MEMBER_ID, id);
                }
                let pedigree = serde_json::to_string(&cluster.pedigree()).expect("names and numbers");
                response.headers_mut().insert(PEDIGREE, pedigree.parse().expect("it is ASCII"));
                for (name, is_set) in [
                    (SERVING, self.is_serving.load(Ordering::SeqCst)),
                    (FORCED, self.is_forced.load(Ordering::SeqCst)),
                    (GIVES_WAY, cluster.gives_way()),
                ] {
                    if is_set {
                        response.headers_mut().insert(name, HeaderValue::from_static("true"));
                    }
                }
                in_cluster(cluster.as_ref(), response)
            }
            DOWNGRADE => {
                let response = match cluster.downgrade_enabled().await {
                    Ok(enabled) => respond(StatusCode::OK, "text/plain", enabled.to_string()),
                    Err(reason) => {
                        let text = format!("failed linearized read: {reason}");
                        plain_error(StatusCode::INTERNAL_SERVER_ERROR, &text)
                    }
                };
                in_cluster(cluster.as_ref(), response)
            }
            "/version" => {
                let version = cluster.version();
                let storage = cluster.storage_version();
                let body = version_body(version.as_deref(), storage.as_deref());
                in_cluster(cluster.as_ref(), respond(StatusCode::OK, "application/json", body))
            }
            _ => plain_error(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }
}

fn not_allowed() -> Response<Full<Bytes>> {
    let mut response = plain_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(http::header::ALLOW, HeaderValue::from_static("GET"));
    response
}

fn in_cluster(cluster: &dyn Cluster, mut response: Response<Full<Bytes>>) -> Response<Full<Bytes>> {
    let headers = response.headers_mut();
    if let Ok(id) = HeaderValue::from_str(&format!("{:x}", cluster.id())) {
        headers.insert(HeaderName::from_static(CLUSTER_ID), id);
    }
    // A new member learns from this header which protocol the cluster speaks.
    if cluster.etcd().is_none() {
        headers.insert(HeaderName::from_static(PROGRAM), HeaderValue::from_static(QUORATE_VERSION));
    }
    response
}

fn members(cluster: &dyn Cluster) -> String {
    let mut members: Vec<Member> = cluster.members().into_iter().map(listed).collect();
    members.sort_by_key(|member| member.id);
    let mut text = serde_json::to_string(&members).expect("strings and numbers");
    text.push('\n');
    text
}

fn probing() -> String {
    format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", clock::timestamp(SystemTime::now()))
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    struct Two;

    impl Cluster for Two {
        fn id(&self) -> u64 {
            0xabc
        }
        fn members(&self) -> Vec<pb::Member> {
            let member = |id, name: &str| pb::Member {
                id,
                name: name.to_owned(),
                peer_ur_ls: vec![format!("http://127.0.0.1:{id}")],
                ..pb::Member::default()
            };
            let started = vec!["http://127.0.0.1:9".to_owned()];
            vec![
                pb::Member { is_learner: true, ..member(7, "") },
                pb::Member { client_ur_ls: started, ..member(3, "n1") },
            ]
        }
        fn version(&self) -> Option<String> {
            None
        }
        fn storage_version(&self) -> Option<String> {
            Some("3.6.0".to_owned())
        }
        fn downgrade_enabled(&self) -> Pin<Box<dyn Future<Output = Result<bool, String>> + Send + '_>> {
            Box::pin(async { Ok(true) })
        }
    }

    async fn ask(http: &PeerHttp, method: &str, path: &str) -> (u16, Option<String>, String) {
        let response = http.handle(&method.parse().unwrap(), path).await;
        let cluster = response.headers().get(CLUSTER_ID).map(|id| id.to_str().unwrap().to_owned());
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        (status, cluster, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn members_are_listed_as_etcd_lists_them() {
        let http = PeerHttp::default();
        assert_eq!(ask(&http, "GET", "/members").await.0, 503);
        http.set_adoption("{}".to_owned());
        assert_eq!(ask(&http, "GET", ADOPTION).await, (200, None, "{}".to_owned()));
        http.set(Two);
        assert_eq!(ask(&http, "GET", ADOPTION).await.0, 404);
        let (status, cluster, body) = ask(&http, "GET", "/members").await;
        assert_eq!((status, cluster.as_deref()), (200, Some("abc")));
        assert_eq!(
            body,
            "[{\"id\":3,\"peerURLs\":[\"http://127.0.0.1:3\"],\"name\":\"n1\",\"clientURLs\":[\"http://127.0.0.1:9\"]},\
             {\"id\":7,\"peerURLs\":[\"http://127.0.0.1:7\"],\"isLearner\":true}]\n"
        );
        let read: Vec<Member> = serde_json::from_str(&body).unwrap();
        assert!(read[1].is_learner && read[0].name == "n1");
    }

    #[tokio::test]
    async fn only_a_member_without_data_offers_to_found_a_cluster() {
        let http = PeerHttp::default();
        assert_eq!(ask(&http, "GET", FOUNDING).await.0, 503, "a member with data that is starting");
        http.offer_founding(0xdef);
        assert_eq!(ask(&http, "GET", FOUNDING).await, (200, None, "def".to_owned()));
        http.set(Two);
        assert_eq!(ask(&http, "GET", FOUNDING).await.0, 404);
    }

    #[tokio::test]
    async fn paths_and_methods_are_checked() {
        let http = PeerHttp::default();
        http.set(Two);
        assert_eq!(ask(&http, "POST", "/members").await.0, 405);
        assert_eq!(ask(&http, "GET", "/health").await.0, 404);
        assert_eq!(ask(&http, "POST", DOWNGRADE).await.0, 405);
        assert_eq!(ask(&http, "GET", DOWNGRADE).await.2, "true");
        let (_, _, version) = ask(&http, "GET", "/version").await;
        assert!(version.contains("\"etcdcluster\":\"not_decided\",\"storage\":\"3.6.0\""), "{version}");
        let (_, _, probing) = ask(&http, "GET", "/raft/probing").await;
        assert!(probing.starts_with("{\"OK\":true,\"Now\":\"2"), "{probing}");
    }
}
