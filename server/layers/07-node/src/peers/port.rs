//! The peer port of a member. It opens before the member knows its id.

use std::thread::JoinHandle;

use datadir::url::Url;
use net::listen::Listener;
use net::timed::Limits;
use net::tls::Acceptor;
use proto::peer::peer_server::PeerServer;
use raft::transport::http::PeerHttp;
use raft::transport::listen::{self, DeferredService};
use tokio::sync::watch;
use tracing::warn;

use super::service::PeerService;
use crate::Node;

/// The open port.
pub struct PeerPort {
    grpc: DeferredService<PeerServer<PeerService>>,
    /// Answers the requests that are not gRPC.
    pub http: PeerHttp,
    stop: watch::Sender<bool>,
    thread: JoinHandle<()>,
}

impl PeerPort {
    /// Serves these sockets on a new thread.
    ///
    /// # Errors
    /// If the system refuses the thread.
    pub fn open(
        sockets: Vec<(Listener, Url)>,
        tls: Option<Acceptor>,
        limits: Limits,
    ) -> anyhow::Result<Self> {
        let grpc = DeferredService::default();
        let http = PeerHttp::default();
        let (stop, stopping) = watch::channel(false);
        let thread = listen::serve(sockets, tls, &grpc, http.clone(), limits, stopping)?;
        Ok(Self { grpc, http, stop, thread })
    }

    /// From now on, the port answers calls for this node. With `has_replication_threads`, connections stay on the port's thread.
    pub fn answer_for(&self, node: &Node, has_replication_threads: bool) {
        let service = PeerService::new(node.clone());
        let stays_on_port = has_replication_threads && !node.raft().is_mixed();
        self.grpc.set(service.clone(), node.raft().runtime(), stays_on_port);
        node.raft().offer_tunnels(service);
    }

    /// Gives running calls a short time, and ends the thread.
    pub async fn close(self) {
        self.stop.send_replace(true);
        match tokio::task::spawn_blocking(|| self.thread.join()).await {
            Ok(Ok(())) => {}
            _ => warn!("the thread of the peer port panicked"),
        }
    }
}
