//! `bare-server`: a lower limit for the CPU time of one member under etcd's `benchmark`. It is no store for users.
//!
//! One thread reads the requests with the server's HTTP/2, and gives them to [`Store`]. There is no Raft, no watch, no
//! lookup of a key before its write, no check, no limit and no metric.

mod store;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::Parser;
use futures::stream;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::{BodyExt, StreamBody};
use http2::{RequestBody, Settings, Unlimited};
use prost::Message;
use proto::etcdserverpb::{self as pb, request_op, response_op};
use tests::unruly::framed;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::{LocalSet, spawn_local, yield_now};

use self::store::Store;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The bytes before a gRPC message.
const PREFIX_LEN: usize = 5;
const SETTINGS: Settings = Settings {
    streams_max: u32::MAX,
    stream_window: 16 << 20,
    connection_window: 64 << 20,
    headers_max: 1 << 20,
    ping_min_time: None,
    ping_interval: Duration::MAX,
    ping_timeout: Duration::MAX,
};

/// Answers puts, transactions of puts, and lists of all keys, with the least work.
#[derive(Parser)]
struct Args {
    /// A new directory.
    dir: PathBuf,
    /// The address for clients.
    #[arg(default_value = "127.0.0.1:2379")]
    address: SocketAddr,
}

struct Server {
    store: RefCell<Store>,
    /// The response to a list, until the next write.
    list: RefCell<Option<Bytes>>,
    staged: Notify,
    committed: Notify,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    let (store, listener) = (Store::create(&args.dir)?.into(), TcpListener::bind(args.address).await?);
    let server =
        Rc::new(Server { store, list: None.into(), staged: Notify::new(), committed: Notify::new() });
    eprintln!("ready to serve");
    let serving = async { tokio::try_join!(accept(&server, listener), server.commit_all()) };
    LocalSet::new().run_until(serving).await.map(drop)
}

async fn accept(server: &Rc<Server>, listener: TcpListener) -> Result<()> {
    loop {
        let (server, (socket, _)) = (Rc::clone(server), listener.accept().await?);
        socket.set_nodelay(true)?;
        spawn_local(async move {
            let respond = async |request| {
                let (message, status) =
                    server.answer(request).await.map_or((Bytes::new(), "12"), |message| (message, "0"));
                let status = (HeaderName::from_static("grpc-status"), HeaderValue::from_static(status));
                let frames = [
                    http_body::Frame::data(message),
                    http_body::Frame::trailers(HeaderMap::from_iter([status])),
                ];
                let mut response = Response::new(StreamBody::new(stream::iter(frames.map(anyhow::Ok))));
                response
                    .headers_mut()
                    .insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
                response
            };
            // A client may disconnect at any time.
            http2::serve(socket, &SETTINGS, &Unlimited, std::future::pending(), respond).await.ok();
        });
    }
}

impl Server {
    /// Commits the writes of all connections together. The next ones collect in the sockets meanwhile.
    async fn commit_all(&self) -> Result<()> {
        loop {
            self.staged.notified().await;
            yield_now().await;
            self.store.borrow_mut().commit()?;
            self.committed.notify_waiters();
        }
    }

    async fn answer(&self, request: Request<RequestBody>) -> Result<Bytes> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let message = body.slice_ref(body.get(PREFIX_LEN..).context("no message")?);
        match head.uri.path() {
            "/etcdserverpb.KV/Put" => {
                let header = self.write(&message, [pb::PutRequest::decode(message.clone())?]).await;
                Ok(framed(&pb::PutResponse { header, prev_kv: None }))
            }
            "/etcdserverpb.KV/Txn" => {
                let puts = pb::TxnRequest::decode(message.clone())?.success.into_iter().map(|operation| {
                    match operation.request {
                        Some(request_op::Request::RequestPut(put)) => Ok(put),
                        _ => bail!("no put"),
                    }
                });
                let puts = puts.collect::<Result<Vec<_>>>()?;
                let (count, header) = (puts.len(), self.write(&message, puts).await);
                let response =
                    Some(response_op::Response::ResponsePut(pb::PutResponse { header, prev_kv: None }));
                Ok(framed(&pb::TxnResponse {
                    header,
                    succeeded: true,
                    responses: vec![pb::ResponseOp { response }; count],
                }))
            }
            "/etcdserverpb.KV/Range" => match &mut *self.list.borrow_mut() {
                Some(list) => Ok(list.clone()),
                list => Ok(list.insert(framed(&self.store.borrow().list()?)).clone()),
            },
            _ => bail!("another method"),
        }
    }

    /// Returns when the request is on disk.
    async fn write(
        &self,
        request: &[u8],
        puts: impl IntoIterator<Item = pb::PutRequest>,
    ) -> Option<pb::ResponseHeader> {
        let revision = self.store.borrow_mut().stage(request, puts);
        self.staged.notify_one();
        self.committed.notified().await;
        self.list.take();
        Some(pb::ResponseHeader { revision, ..Default::default() })
    }
}
