//! Sends the state as etcd's database file, to a follower that needs entries which the log no longer has.

use std::io;
use std::sync::Arc;

use anyhow::{Context, ensure};
use base::threads;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use http::{Request, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use proto::raftpb::{Kind, Message, Snapshot};
use snapshot::bbolt::Plan;
use snapshot::directory::Position;
use state::snapshot::{ExportError, Image};
use tokio::sync::mpsc::error::{SendError, TrySendError};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;

use crate::etcd::Etcd;
use crate::etcd::follower::plan::EtcdLogId;
use crate::etcd::follower::term_of;
use crate::etcd::transport::client::read;
use crate::etcd::transport::frames::frame;
use crate::types::Vote;

/// Bytes in one piece of the body.
const PIECE_BYTES: usize = 256 << 10;
/// Pieces that may wait for the connection. Then the export waits too.
const PIECES_MAX: usize = if cfg!(feature = "simulation") { 4096 } else { 8 };

type Pieces = mpsc::Sender<io::Result<Bytes>>;

impl Etcd {
    /// Returns the size of the file once the follower has installed it. Calls `progressed` regularly meanwhile.
    pub(crate) async fn send_database(
        self: &Arc<Self>,
        to: u64,
        vote: Vote,
        progressed: impl Fn() + Clone + Send + 'static,
    ) -> anyhow::Result<u64> {
        ensure!(!self.is_importing(), "this member still imports etcd's database");
        let link = self.peers.link(to)?;
        let term = term_of(&vote);
        let message = Message {
            kind: Kind::Snapshot.into(),
            to,
            from: self.peers.member_id(),
            term: term.get(),
            ..Message::default()
        };
        let (planned, plan) = oneshot::channel();
        let (pieces, body) = mpsc::channel(PIECES_MAX);
        let reader = self.settings.reader.clone();
        let has_read = progressed.clone();
        threads::start("snapshot", async move {
            let wanted = || {
                has_read();
                !pieces.is_closed()
            };
            let exported = reader.image_for_etcd(&wanted, |image| export(image, message, planned, &pieces));
            if let Err(error) = exported.map_err(ExportError::from).flatten() {
                // This breaks the request. etcd would take its regular end for the end of the file.
                send(&pieces, Err(io::Error::other(error))).ok();
            }
        })?;
        // etcd closes a connection that is silent during the first pass.
        let (last, bytes) = plan.await.context("the state cannot be read")?;
        tracing::info!(peer = link.name(), bytes, applied_index = last.index, "sending database snapshot");
        let frames =
            ReceiverStream::new(body).inspect(move |_| progressed()).map(|piece| piece.map(Frame::data));
        let body = Body::new(StreamBody::new(frames));
        let (head, text) = self.client.open(&link, Request::post("/raft/snapshot"), body).await?.into_parts();
        ensure!(
            head.status == StatusCode::NO_CONTENT,
            "{}: {:.200}",
            head.status,
            String::from_utf8_lossy(&read(text).await?).trim()
        );
        // etcd also answers so for a snapshot that it ignores.
        self.replica(link, term).until_it_has(last).await?;
        Ok(bytes)
    }
}

fn export(
    image: &Image<'_>,
    message: Message,
    planned: oneshot::Sender<(EtcdLogId, u64)>,
    pieces: &Pieces,
) -> Result<(), ExportError> {
    let plan = Plan::of(image)?;
    // An image for etcd has etcd's term already.
    let last = EtcdLogId { term: image.applied().term, index: image.applied().index.get() };
    planned.send((last, plan.len())).map_err(|_| ExportError::Unwanted)?;
    let snapshot = image.roster().raft_snapshot(Position { term: last.term, index: last.index });
    let snapshot = Some(Snapshot::decode(&snapshot[..]).expect("it was just encoded"));
    let mut piece = BytesMut::from(frame(&Message { snapshot, ..message }));
    plan.write(image, &mut |bytes| {
        piece.extend_from_slice(bytes);
        if piece.len() < PIECE_BYTES { Ok(()) } else { send(pieces, Ok(piece.split().freeze())) }
    })?;
    send(pieces, Ok(piece.freeze()))
}

/// Blocks only at a full queue. A simulation has no other thread, and its queue is never full.
fn send(pieces: &Pieces, piece: io::Result<Bytes>) -> Result<(), ExportError> {
    let sent = pieces.try_send(piece).or_else(|error| match error {
        TrySendError::Full(piece) => pieces.blocking_send(piece),
        TrySendError::Closed(piece) => Err(SendError(piece)),
    });
    sent.map_err(|_| ExportError::Unwanted)
}
