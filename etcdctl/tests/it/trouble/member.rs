//! A mock of a member that sends a snapshot, complete or with an error.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::maintenance_server::{Maintenance, MaintenanceServer};
use snapshot::file::{DIGEST_LEN, Hasher};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

/// The number of bytes in a message, as in etcd.
const CHUNK: usize = 32 * 1024;

/// The end of the snapshot stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The correct digest.
    Well,
    /// A wrong digest.
    Damaged,
    /// No digest.
    Short,
    /// An error after half of the data.
    Refused,
    /// No end: the stream hangs after half of the data.
    Never,
}

/// A running mock. Dropping it breaks all connections.
pub struct Member {
    runtime: Option<Runtime>,
    address: SocketAddr,
}

impl Member {
    /// Starts a mock whose snapshot image has `bytes` bytes.
    pub fn start(bytes: usize, end: End) -> Self {
        Self::serve(file(bytes), end)
    }

    /// Starts a mock that sends this snapshot file.
    pub fn serve(file: Vec<u8>, end: End) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let address = listener.local_addr().expect("bound");
        let service = MaintenanceServer::new(Service { file, end, has_old_users: true.into() });
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = TowerToHyperService::new(service.clone());
                let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new()).http2_only();
                // Ignores errors of closed connections.
                tokio::spawn(
                    async move { server.serve_connection(TokioIo::new(stream), service).await.ok() },
                );
            }
        });
        Self { runtime: Some(runtime), address }
    }

    /// The address of the mock.
    pub fn endpoint(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// The bytes of the image. They need no meaning, because `snapshot save` does not parse them.
fn image(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at * 31 % 251) as u8).collect()
}

/// The complete snapshot file: the image and its digest.
pub fn file(bytes: usize) -> Vec<u8> {
    let mut file = image(bytes);
    let mut hasher = Hasher::default();
    hasher.update(&file);
    file.extend_from_slice(&hasher.finish().0);
    file
}

struct Service {
    /// The image and its digest.
    file: Vec<u8>,
    end: End,
    has_old_users: AtomicBool,
}

type Messages = Pin<Box<dyn Stream<Item = Result<pb::SnapshotResponse, Status>> + Send>>;

#[tonic::async_trait]
impl Maintenance for Service {
    type SnapshotStream = Messages;

    async fn snapshot(
        &self,
        _request: Request<pb::SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let (image, digest) = self.file.split_at(self.file.len() - DIGEST_LEN);
        let total = image.len();
        let message = |remaining: usize, blob: &[u8]| pb::SnapshotResponse {
            header: None,
            remaining_bytes: remaining as u64,
            blob: blob.to_vec().into(),
            version: "3.7.0".to_owned(),
        };
        let mut messages = Vec::new();
        for (at, chunk) in image.chunks(CHUNK).enumerate() {
            messages.push(Ok(message(total - at * CHUNK - chunk.len(), chunk)));
        }
        match self.end {
            End::Well => messages.push(Ok(message(0, digest))),
            End::Damaged => messages.push(Ok(message(0, &[0; 32]))),
            End::Short => {}
            End::Refused | End::Never => messages.truncate(messages.len() / 2),
        }
        if self.end == End::Refused {
            messages.push(Err(Status::unavailable("the disk of this member is gone")));
        }
        let sent = tokio_stream::iter(messages);
        Ok(Response::new(match self.end {
            End::Never => Box::pin(sent.chain(tokio_stream::pending())),
            _ => Box::pin(sent),
        }))
    }

    async fn status(&self, _: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        let header = pb::ResponseHeader { cluster_id: 0xabc, ..Default::default() };
        Ok(Response::new(pb::StatusResponse { header: Some(header), ..Default::default() }))
    }

    /// Refuses the first request, as if users had changed at the same time.
    async fn alarm(&self, _: Request<pb::AlarmRequest>) -> Result<Response<pb::AlarmResponse>, Status> {
        match self.has_old_users.swap(false, Ordering::Relaxed) {
            true => Err(Status::invalid_argument("etcdserver: revision of auth store is old")),
            false => Ok(Response::new(pb::AlarmResponse::default())),
        }
    }

    async fn defragment(
        &self,
        _: Request<pb::DefragmentRequest>,
    ) -> Result<Response<pb::DefragmentResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn hash(&self, _: Request<pb::HashRequest>) -> Result<Response<pb::HashResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn hash_kv(&self, _: Request<pb::HashKvRequest>) -> Result<Response<pb::HashKvResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn move_leader(
        &self,
        _: Request<pb::MoveLeaderRequest>,
    ) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn downgrade(
        &self,
        _: Request<pb::DowngradeRequest>,
    ) -> Result<Response<pb::DowngradeResponse>, Status> {
        Err(Status::unimplemented(""))
    }
}
