//! A client for the cluster that contains the discovery registry.
//!
//! When an endpoint is unavailable, a call tries the next one, until it gets an
//! answer or its timeout has passed. When the token is no longer valid, the
//! client logs in again.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use config::Config;
use net::dial::client_ports::{Cluster, Settings};
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::Event;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::debug;

/// The pause before a retry.
const PAUSE: Duration = Duration::from_millis(25);
/// The API version in the header `client-api-version`.
const API_VERSION: &str = "3.7";
/// The error of a login when the cluster has no authentication.
const NOT_ENABLED: &str = proto::refusal::AUTH_DISABLED;
/// The errors for a token that is no longer valid.
const STALE_TOKEN: &[&str] =
    &[proto::refusal::NO_USER, proto::refusal::INVALID_TOKEN, proto::refusal::OLD_AUTH_REVISION];

/// The client. It uses one endpoint at a time.
pub struct Client {
    endpoints: Vec<Channel>,
    /// The index of the current endpoint, modulo their number.
    at: AtomicUsize,
    login: Option<(String, String)>,
    token: Mutex<Option<MetadataValue<Ascii>>>,
    request_timeout: Duration,
    login_timeout: Duration,
}

impl Client {
    /// Creates the client, and logs in if the flags contain a user.
    ///
    /// # Errors
    /// When a certificate file or an endpoint is invalid, or the login fails.
    pub async fn connect(config: &Config) -> Result<Client, String> {
        let flags = &config.flags;
        let mut endpoints = flags.discovery_endpoints.0.clone();
        endpoints.sort();
        let cluster = Cluster::new(&Settings::for_discovery(&config.flags), &endpoints[0])?;
        let channel = |endpoint: &String| {
            let url = cluster.url(endpoint);
            let url = url.map_err(|reason| format!("--discovery-endpoints {endpoint:?}: {reason}"))?;
            cluster.dialer.channel(url.as_str()).map_err(|error| format!("{error:#}"))
        };
        let client = Client {
            endpoints: endpoints.iter().map(channel).collect::<Result<_, _>>()?,
            at: AtomicUsize::new(0),
            login: config.discovery_login.clone(),
            token: Mutex::default(),
            request_timeout: flags.discovery_request_timeout.get(),
            login_timeout: flags.discovery_dial_timeout.get(),
        };
        let login = client.log_in();
        let logged_in = match client.login_timeout {
            Duration::ZERO => login.await,
            limit => timeout(limit, login)
                .await
                .unwrap_or_else(|_| Err(deadline_exceeded("no answer to the login"))),
        };
        logged_in.map_err(|status| status.message().to_owned())?;
        Ok(client)
    }

    /// Reads a key.
    pub async fn get(&self, key: &str) -> Result<pb::RangeResponse, Status> {
        let request = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
        self.range(request).await
    }

    /// Reads all keys with this prefix.
    pub async fn get_all(&self, prefix: &str) -> Result<pb::RangeResponse, Status> {
        let request = pb::RangeRequest {
            key: prefix.to_owned().into(),
            range_end: range_end(prefix),
            ..Default::default()
        };
        self.range(request).await
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.call(request, |channel, request| async move { KvClient::new(channel).range(request).await })
            .await
    }

    /// Puts a key. A retry may put it twice. That is harmless: only the create revision matters, and it stays the same.
    pub async fn put(&self, key: &str, value: &str) -> Result<(), Status> {
        let request = pb::PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..Default::default()
        };
        self.call(request, |channel, request| async move { KvClient::new(channel).put(request).await })
            .await
            .map(drop)
    }

    /// Watches all keys with this prefix, from a revision on.
    pub async fn watch(&self, prefix: &str, start_revision: i64) -> Result<Watch, Status> {
        self.log_in().await?;
        let (requests, receiver) = mpsc::channel(1);
        let create = pb::WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: range_end(prefix),
            start_revision,
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.try_send(create).expect("the channel is empty");
        let request = self.request(ReceiverStream::new(receiver));
        let watch = WatchClient::new(self.channel()).watch(request).await.inspect_err(|_| self.next())?;
        Ok(Watch { answers: watch.into_inner(), _requests: requests })
    }

    async fn call<T, R, F>(&self, message: T, send: impl Fn(Channel, Request<T>) -> F) -> Result<R, Status>
    where
        T: Clone,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let mut last = None;
        let answered = timeout(self.request_timeout, async {
            loop {
                let status = match send(self.channel(), self.request(message.clone())).await {
                    Ok(answer) => return Ok(answer.into_inner()),
                    Err(status) => status,
                };
                match status.code() {
                    _ if self.login.is_some() && STALE_TOKEN.contains(&status.message()) => {
                        self.log_in().await?
                    }
                    Code::Unavailable => self.next(),
                    _ => return Err(status),
                }
                last = Some(status);
                tokio::time::sleep(PAUSE).await;
            }
        })
        .await;
        answered.unwrap_or_else(|_elapsed| Err(last.unwrap_or_else(|| deadline_exceeded("no answer"))))
    }

    /// Gets a token, if the flags contain a user and the cluster has authentication.
    async fn log_in(&self) -> Result<(), Status> {
        let Some((name, password)) = &self.login else { return Ok(()) };
        let request = pb::AuthenticateRequest { name: name.clone(), password: password.clone() };
        loop {
            let answer = AuthClient::new(self.channel()).authenticate(Request::new(request.clone())).await;
            let token = match answer {
                Ok(answer) => Some(answer.into_inner().token),
                Err(status) if status.message() == NOT_ENABLED => None,
                Err(status) if status.code() == Code::Unavailable => {
                    debug!(error = status.message(), "failed to log in to the discovery service");
                    self.next();
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                Err(status) => return Err(status),
            };
            let token =
                token.map(|token| token.parse().map_err(|_| Status::internal("the token is not text")));
            *self.token.lock() = token.transpose()?;
            return Ok(());
        }
    }

    fn channel(&self) -> Channel {
        self.endpoints[self.at.load(Ordering::Relaxed) % self.endpoints.len()].clone()
    }

    fn next(&self) {
        self.at.fetch_add(1, Ordering::Relaxed);
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let headers = request.metadata_mut();
        headers.insert("client-api-version", MetadataValue::from_static(API_VERSION));
        if let Some(token) = &*self.token.lock() {
            headers.insert("token", token.clone());
        }
        request
    }
}

/// An open watch.
pub struct Watch {
    answers: Streaming<pb::WatchResponse>,
    /// The watch ends when this sender is dropped.
    _requests: mpsc::Sender<pb::WatchRequest>,
}

impl Watch {
    /// Waits for the next events.
    ///
    /// # Errors
    /// When the watch has ended.
    pub async fn events(&mut self) -> Result<Vec<Event>, Status> {
        match self.answers.message().await? {
            None => Err(Status::unavailable("the watch has ended")),
            Some(answer) if answer.canceled => {
                Err(Status::unavailable(format!("the watch was canceled: {}", answer.cancel_reason)))
            }
            Some(answer) => Ok(answer.events),
        }
    }
}

fn deadline_exceeded(what: &str) -> Status {
    Status::deadline_exceeded(format!("context deadline exceeded: {what}"))
}

/// The end of the range of all keys with this prefix. The last byte of the prefix must be below 255.
fn range_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_end_follows_the_prefix() {
        assert_eq!(range_end("/t/members"), "/t/membert");
    }
}
