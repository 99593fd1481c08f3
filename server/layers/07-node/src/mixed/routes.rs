//! Connects etcd's paths on the peer port to the adapter.

use std::pin::Pin;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{Request, Response};
use hyper::body::Incoming;
use proto::peer::Method;
use raft::etcd::Etcd;
use raft::transport::http::EtcdRoutes;
use tonic::body::Body;

use crate::peers::calls;
use crate::{Credentials, Needs, Node};

impl Node {
    /// The paths that the peer port serves beside those of Quorate's protocol.
    pub fn further_routes(&self) -> Option<&dyn EtcdRoutes> {
        self.etcd().map(|_| self as &dyn EtcdRoutes)
    }
}

impl EtcdRoutes for Node {
    fn serves(&self, path: &str) -> bool {
        Etcd::serves(path)
    }

    fn respond(
        &self,
        request: Request<Incoming>,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>> {
        let token = request.headers().get(AUTHORIZATION).cloned();
        Box::pin(Arc::clone(self.adapter()).respond(request, move |method, body| async move {
            // As in etcd, the leader checks the client's token again.
            if method == Method::MemberPromote {
                self.for_client(Credentials { token, ..Credentials::default() }).check(Needs::Root).await?;
            }
            calls::serve_forwarded(self, method, body).await
        }))
    }
}
