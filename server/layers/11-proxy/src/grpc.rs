//! `etcd grpc-proxy start`: forwards gRPC calls to the members of a cluster.
//!
//! ```text
//!   Watch             watch      equal watches of several clients share one on a member
//!   LeaseKeepAlive    renewals   clients that renew the same lease share one request
//!   MemberList        members    lists the proxies instead of the members
//!   all others        relayed    forwarded; only `--namespace` needs to decode them, and only those with keys
//!   HTTP              http       health and metrics
//! ```
//!
//! The proxy caches nothing: each read gets its answer from a member. Tokens pass through, so the members check the
//! rights of each client.

mod caller;
mod flags;
mod http;
mod members;
mod namespace;
mod relayed;
mod renewals;
mod upstream;
mod watch;

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;

use ::http::request::Parts;
use ::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use client::api::body::{self, Body, Monitored, Pieces};
use client::api::{Dialect, Messages, RequestBody, Wire, deadline, framed};
use client::serve::{Transport, is_grpc, serve_http};
use config::flags::Flags as MemberFlags;
use datadir::url::Url;
use futures::{Stream, StreamExt};
use http_body_util::Full;
use net::descriptors;
use net::dial::client_ports::Settings;
use net::listen::{self, Accepted, AsyncListener, Listener, Stream as Connection};
use net::tls::Acceptor;
use node::{Failure, Invalid};
use observe::logging;
use observe::metrics::METRICS;
use parking_lot::Mutex;
use process::systemd;
use prost::Message;
use proto::etcdserverpb as pb;
use tokio::sync::watch as signal;
use tokio::time::{Instant, sleep_until};
use tonic::{Code, Status};
use tracing::{debug, info};

use self::caller::Caller;
pub use self::flags::Flags;
use self::http::OwnClient;
use self::members::{Proxies, sync_endpoints};
use self::namespace::{Namespace, keep};
use self::relayed::{Convert, Relayed};
use self::renewals::Renewals;
use self::upstream::{Pings, Upstream};
use self::watch::{Context, SharedWatches};
use super::discovery::Found;

/// The largest request that is read, in bytes, if `--max-send-bytes` is lower. A longer request ends the call before it
/// is complete.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// How many renewals of one stream may wait for their responses.
const RENEWALS_MAX: usize = 1024;

/// The parts that answer requests.
struct Proxy {
    upstream: Upstream,
    watches: Context,
    renewals: Arc<Renewals>,
    /// `None`: clients see the members.
    proxies: Option<Arc<Proxies>>,
    own_client: OwnClient,
    /// The caller of the last successful call with a token, if the endpoints are updated.
    last_user: Option<Arc<Mutex<Caller>>>,
    request_bytes_max: usize,
    response_bytes_max: usize,
}

/// Runs the proxy.
///
/// # Errors
/// When a flag is wrong, or a port cannot be opened. The texts are those of etcd.
pub async fn run(flags: Flags) -> Result<Infallible, String> {
    flags.check()?;
    if flags.debug {
        let debug = MemberFlags { log_level: "debug".to_owned(), ..MemberFlags::default() };
        logging::configure(&debug).map_err(|error| format!("{error:#}"))?;
    }
    let port_tls = flags.port_tls()?;
    let to_members = flags.to_members()?;
    let ciphers = flags.ciphers()?;
    let tls = port_tls.as_ref().map(|files| Acceptor::for_proxy(files, &ciphers));
    let tls = tls.transpose().map_err(|error| format!("{error:#}"))?;
    let listener = bind(&flags.listen_addr)?;
    info!(address = flags.listen_addr, "listening for gRPC proxy client requests");
    let transport = Arc::new(flags.transport());
    let metrics = match flags.metrics_addr.as_str() {
        "" => None,
        text => {
            let url = Url::parse(text).map_err(|_| format!("cannot parse {text:?}"))?;
            let tls = tls.clone().filter(|_| url.is_tls());
            if url.is_tls() && tls.is_none() {
                let address = url.address();
                return Err(format!(
                    "cannot listen on TLS for {address}: KeyFile and CertFile are not presented"
                ));
            }
            Some(Port { listener: bind(url.address())?, tls, grpc: false })
        }
    };
    let proxy = Arc::new(Proxy::new(&flags, &to_members, flags.to_itself(port_tls)).await?);
    if let Some(port) = metrics {
        info!(address = flags.metrics_addr, "gRPC proxy listening for metrics");
        tokio::spawn(accept(port, Arc::clone(&transport), Arc::clone(&proxy)));
    }
    info!(address = flags.listen_addr, "started gRPC proxy");
    systemd::notify("READY=1");
    accept(Port { listener, tls, grpc: true }, transport, proxy).await
}

/// Listens on an address. Without a host, on all addresses.
fn bind(address: &str) -> Result<Listener, String> {
    let url = Url::parse(&format!("http://{address}"))?;
    listen::bind(&url, &MemberFlags::default()).map_err(|error| format!("{error:#}"))
}

/// A port of the proxy.
struct Port {
    listener: Listener,
    tls: Option<Acceptor>,
    /// Whether it serves gRPC, and not only HTTP.
    grpc: bool,
}

/// Serves the connections of a port.
async fn accept(port: Port, transport: Arc<Transport>, proxy: Arc<Proxy>) -> Result<Infallible, String> {
    let Port { listener, tls, grpc } = port;
    let caller = if grpc { descriptors::Caller::Client } else { descriptors::Caller::Probe };
    let listener = AsyncListener::new(listener, caller).map_err(|error| error.to_string())?;
    // A signal ends the process at once, as in etcd. So nothing uses this.
    let (_stop, stopping) = signal::channel(false);
    loop {
        let accepted = listener.accept().await;
        let tls = tls.clone();
        let transport = Arc::clone(&transport);
        let proxy = Arc::clone(&proxy);
        let stopping = stopping.clone();
        tokio::spawn(async move {
            let answer = move |request| {
                let proxy = Arc::clone(&proxy);
                async move { proxy.route(request, grpc).await }
            };
            serve(accepted, tls, &transport, stopping, answer).await;
        });
    }
}

/// Serves a connection until either side ends it.
async fn serve<F>(
    accepted: Accepted,
    tls: Option<Acceptor>,
    transport: &Transport,
    stop: signal::Receiver<bool>,
    answer: impl Fn(Request<RequestBody>) -> F,
) where
    F: Future<Output = Response<Body>> + Send + 'static,
{
    let (stream, remote) = match Connection::new(accepted) {
        Ok(opened) => opened,
        Err(error) => return debug!(%error, "a connection was closed before it was served"),
    };
    let first_request = stream.first_request();
    let memory = Arc::new(http2::Unlimited);
    match tls {
        None => serve_http(stream, first_request, transport, memory, stop, None, answer).await,
        Some(tls) => match tls.accept(stream, remote).await {
            Ok(stream) => serve_http(stream, first_request, transport, memory, stop, None, answer).await,
            Err(rejected) => rejected.log("client", remote),
        },
    }
}

impl Proxy {
    async fn new(flags: &Flags, to_members: &Settings, to_itself: Settings) -> Result<Proxy, String> {
        let found = flags.discovery.find(&flags.cacert).await?;
        let mut endpoints: Vec<String> = found.iter().map(Found::url).collect();
        if endpoints.is_empty() {
            endpoints = flags.endpoints.iter().filter(|endpoint| !endpoint.is_empty()).cloned().collect();
        }
        if endpoints.is_empty() {
            return Err("etcdclient: no available endpoints".to_owned());
        }
        let pings = Pings {
            interval: flags.dial_keepalive_time,
            timeout: flags.dial_keepalive_timeout,
            while_idle: flags.permit_without_stream,
        };
        let upstream = Upstream::new(to_members, &endpoints, pings)?;
        let prefix = flags.namespace.clone().into();
        let namespace =
            Arc::new(Namespace { prefix, orders_reads: flags.experimental_serializable_ordering });
        let renewals = Renewals::new(upstream.clone());
        let proxies = Proxies::new(flags, upstream.clone(), Arc::clone(&namespace));
        if let Some(proxies) = proxies.clone().filter(|_| !flags.resolver_prefix.is_empty()) {
            tokio::spawn(proxies.register(flags.resolver_ttl, Arc::clone(&renewals)));
        }
        let interval = flags.endpoints_auto_sync_interval;
        let last_user = (!interval.is_zero()).then(Arc::default);
        if let Some(last_user) = &last_user {
            tokio::spawn(sync_endpoints(upstream.clone(), interval, Arc::clone(last_user)));
        }
        let own_client = OwnClient::new(flags.advertise_client_url.clone(), to_itself, pings);
        let (request_bytes_max, response_bytes_max) = flags.limits();
        let watches =
            Context { upstream: upstream.clone(), namespace, shared: Arc::new(SharedWatches::default()) };
        Ok(Proxy {
            upstream,
            watches,
            renewals,
            proxies,
            own_client,
            last_user,
            request_bytes_max,
            response_bytes_max,
        })
    }

    async fn route(&self, request: Request<RequestBody>, grpc: bool) -> Response<Body> {
        if grpc && is_grpc(&request) {
            let wire = Wire::new(Dialect::GrpcGo, request.headers());
            return wire.shape(self.call(request).await).await;
        }
        METRICS.network.proxy_watchers_coalescing.set(self.watches.shared.saved() as i64);
        http::serve(&request.map(drop), &self.upstream, &self.watches.namespace, &self.own_client)
            .await
            .map(Body::whole)
    }

    /// Answers a gRPC call, and counts it.
    async fn call(&self, request: Request<RequestBody>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let series = METRICS.grpc.method(head.uri.path());
        if let Some(series) = series {
            series.started.inc();
        }
        let deadline = deadline::of_call(&head.headers, Instant::now()).ok().flatten();
        let mut messages =
            Messages::new(&head.headers, body, self.request_bytes_max.max(REQUEST_BYTES_MAX), None);
        let answered = match (head.uri.path(), &self.proxies) {
            ("/etcdserverpb.Watch/Watch", _) => {
                Ok(watch::serve(self.watches.clone(), Caller::new(&head.headers), messages))
            }
            ("/etcdserverpb.Lease/LeaseKeepAlive", _) => {
                Ok(body::stream(Pieces::new(self.renew(Caller::new(&head.headers), messages))))
            }
            ("/etcdserverpb.Cluster/MemberList", Some(proxies)) => {
                messages.next().await;
                Ok(body::reply(framed(&proxies.list().await)))
            }
            // These are about the keys of all namespaces.
            ("/quorate.Insight/Sample", _) if !self.watches.namespace.prefix.is_empty() => {
                messages.next().await;
                Err(Status::unimplemented("a proxy with --namespace has no statistics: ask a member"))
            }
            _ => self.forward(head, messages).await,
        };
        let response = answered.unwrap_or_else(|status| body::refusal(&status));
        // An error without any message is in the headers.
        match (response.headers().get("grpc-status"), series) {
            (Some(code), Some(series)) => series.handled(Code::from_bytes(code.as_bytes())),
            (Some(_), None) => {}
            (None, _) => {
                return response
                    .map(|body| Body::other(Monitored::new(body, series, Box::pin(expiry(deadline)))));
            }
        }
        response
    }

    /// Forwards a call with one request message to a member.
    async fn forward(&self, mut head: Parts, mut messages: Messages) -> Result<Response<Body>, Status> {
        let message = messages.next().await.unwrap_or(Err(Invalid::NoMessage))?;
        let length = message.len();
        let max = self.request_bytes_max;
        if length > max {
            let reason = format!("trying to send message larger than max ({length} vs. {max})");
            return Err(Status::resource_exhausted(reason));
        }
        let namespace = &self.watches.namespace;
        let (message, convert) = match namespace.conversions(head.uri.path()) {
            None => (keep(namespace, message)?, None),
            Some((request, response)) => {
                let message = request(namespace, message)?;
                let namespace = Arc::clone(namespace);
                let convert: Convert = Box::new(move |message| response(&namespace, message));
                (message, Some(convert))
            }
        };
        // The message is not compressed any more, and the response must not be.
        for name in ["content-length", "grpc-encoding", "grpc-accept-encoding"] {
            head.headers.remove(name);
        }
        // A login succeeds with any token.
        let last_user = self.last_user.as_ref().filter(|_| head.uri.path().starts_with("/etcdserverpb.KV/"));
        let caller = last_user.map(|_| Caller::new(&head.headers)).filter(Caller::has_token);
        let request = Request::from_parts(head, tonic::body::Body::new(Full::new(message)));
        let response = self.upstream.send(request).await?;
        let max = self.response_bytes_max;
        let mut response = response.map(|body| Body::other(Relayed::new(body, convert, max)));
        response.headers_mut().remove("content-length");
        // A member with TLS sends even an early error in trailers. This moves it into the headers.
        let response = Wire::new(Dialect::GrpcGo, &HeaderMap::new()).shape(response).await;
        if let (Some(last_user), Some(caller)) = (last_user, caller)
            && !response.headers().contains_key("grpc-status")
        {
            *last_user.lock() = caller;
        }
        Ok(response)
    }

    /// The responses to the keep-alives of a client, in the order of its requests.
    fn renew(
        &self,
        caller: Caller,
        messages: Messages,
    ) -> impl Stream<Item = Result<Bytes, Status>> + Send + use<> {
        let renewals = Arc::clone(&self.renewals);
        let requests = futures::stream::unfold(messages, |mut messages| async move {
            let message = messages.next().await?;
            Some((message, messages))
        });
        let responses = requests.map(move |message| {
            let renewals = Arc::clone(&renewals);
            let caller = caller.clone();
            async move {
                let request = pb::LeaseKeepAliveRequest::decode(message?);
                let request = request.map_err(|error| Status::internal(error.to_string()))?;
                Ok(framed(&renewals.renew(&caller, request.id).await?))
            }
        });
        responses.buffered(RENEWALS_MAX)
    }
}

/// Waits for the deadline of a call, and returns the status that ends it. Watches and keep-alives need this: the proxy serves them
/// itself, so no member sees their deadline.
async fn expiry(deadline: Option<Instant>) -> Status {
    match deadline {
        Some(deadline) => sleep_until(deadline).await,
        None => pending().await,
    }
    Failure::DeadlineExceeded.into()
}
