//! Binds the sockets of a member, and opens its ports for peers, metrics and clients.

use std::sync::Arc;

use anyhow::Context;
use client::serve::{self, Transport};
use client::ui::Ui;
use config::Config;
use datadir::url::{Url, Urls};
use net::http::{HttpContext, Page, Port, listener};
use net::listen::{self, Listener};
use net::timed::Limits;
use net::tls::Acceptor;
use node::peers::port::PeerPort;
use tracing::info;

use crate::end::GRACE;
use crate::health;

/// A socket for clients, and the protocols that it serves.
struct Bound {
    listener: Listener,
    /// All URLs with this address. Their schemes decide whether clients must, may or cannot use TLS.
    urls: Vec<Url>,
    http: bool,
    grpc: bool,
}

/// All listening sockets, and the TLS settings for them.
pub(super) struct Sockets {
    clients: Vec<Bound>,
    metrics: Vec<(Listener, Url)>,
    peers: Vec<(Listener, Url)>,
    tls: Option<Acceptor>,
    peer_tls: Option<Acceptor>,
}

impl Sockets {
    pub(super) fn bind(config: &Config) -> anyhow::Result<Sockets> {
        let flags = &config.flags;
        let separate_http = !flags.listen_client_http_urls.0.is_empty();
        let mut clients: Vec<Bound> = Vec::new();
        let sets = [
            (&flags.listen_client_urls, !separate_http, true),
            (&flags.listen_client_http_urls, true, false),
        ];
        for (Urls(urls), http, grpc) in sets {
            for url in urls {
                let has_address = |bound: &&mut Bound| {
                    let first = &bound.urls[0];
                    bound.grpc == grpc && first.address() == url.address() && first.is_unix() == url.is_unix()
                };
                match clients.iter_mut().find(has_address) {
                    Some(bound) => bound.urls.push(url.clone()),
                    None => {
                        let listener = listen::bind(url, flags)?;
                        clients.push(Bound { listener, urls: vec![url.clone()], http, grpc });
                    }
                }
            }
        }
        let bind_all = |urls: &Urls| -> anyhow::Result<Vec<(Listener, Url)>> {
            urls.0.iter().map(|url| Ok((listen::bind(url, flags)?, url.clone()))).collect()
        };
        Ok(Sockets {
            clients,
            metrics: bind_all(&flags.listen_metrics_urls)?,
            peers: bind_all(&flags.listen_peer_urls)?,
            tls: Acceptor::for_clients(config)?,
            peer_tls: Acceptor::for_peers(config).context("peer port")?,
        })
    }

    fn tls_for(&self, url: &Url) -> Option<Acceptor> {
        if url.is_tls() { self.tls.clone() } else { None }
    }
}

/// Opens the peer port. It answers calls once it has a node.
pub(super) fn open_peer_port(sockets: &mut Sockets, limits: Limits) -> anyhow::Result<PeerPort> {
    PeerPort::open(std::mem::take(&mut sockets.peers), sockets.peer_tls.clone(), limits)
}

pub(super) fn serve_metrics(
    config: &Config,
    sockets: &Sockets,
    health: &Arc<health::MemberHealth>,
    ui: Option<Arc<Ui>>,
) -> anyhow::Result<()> {
    if sockets.metrics.is_empty() {
        return Ok(());
    }
    let mut listeners = Vec::new();
    for (socket, url) in &sockets.metrics {
        let mut context = HttpContext::new(config, Port::Metrics, health.clone());
        context.page = ui.clone().map(|ui| ui as Arc<dyn Page>);
        let acceptor = sockets.tls_for(url).map(|acceptor| acceptor.matching_address());
        listeners.push((socket.try_clone().context("metrics socket")?, context, acceptor));
        info!(address = %url, "serving metrics");
    }
    listener::serve(listeners)
}

/// The client URLs, each with the kind of its traffic.
pub(super) struct ClientUrls(Vec<(Url, &'static str)>);

impl ClientUrls {
    pub(super) fn of(sockets: &Sockets) -> Self {
        let mut all = Vec::new();
        for Bound { urls, http, grpc, .. } in &sockets.clients {
            let traffic = match (grpc, http) {
                (true, true) => "grpc+http",
                (true, false) => "grpc",
                _ => "http",
            };
            all.extend(urls.iter().map(|url| (url.clone(), traffic)));
        }
        Self(all)
    }

    /// Logs that the member now serves them. Start scripts wait for these texts of etcd.
    pub(super) fn log(self) {
        for (url, traffic) in self.0 {
            match url.is_tls() {
                true => info!(traffic, address = %url, "serving client traffic securely"),
                false => {
                    info!(traffic, address = %url, "serving client traffic insecurely; this is strongly discouraged!");
                }
            }
        }
    }
}

pub(super) fn client_listeners(
    config: &Config,
    sockets: Sockets,
    health: &Arc<health::MemberHealth>,
) -> Vec<serve::Listener> {
    let tls = sockets.tls.clone();
    let mut listeners = Vec::new();
    for Bound { listener, urls, http, grpc } in sockets.clients {
        let tls = match &tls {
            Some(tls) if urls.iter().all(Url::is_tls) => Some(tls.clone()),
            Some(tls) if urls.iter().any(Url::is_tls) => Some(tls.optional()),
            _ => None,
        };
        listeners.push(serve::Listener {
            socket: listener,
            tls,
            http: http.then(|| HttpContext::new(config, Port::Client, health.clone())),
            grpc,
        });
    }
    listeners
}

/// The limits for client connections.
pub(super) fn transport(Config { flags, .. }: &Config) -> Transport {
    let transport = Transport::of_flags(
        flags.max_concurrent_streams,
        flags.grpc_keepalive_min_time.get(),
        flags.grpc_keepalive_interval.get(),
        flags.grpc_keepalive_timeout.get(),
    );
    Transport { grace: GRACE, ..transport }
}
