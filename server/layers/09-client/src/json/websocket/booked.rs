//! Reads the bytes of a WebSocket within the memory of its connection.
//!
//! The library collects the frames of a message until it is complete. So a long message takes its memory below the
//! library, and keeps it until the message is handed on.

use std::io;
use std::sync::Arc;

use futures::{TryStreamExt, stream};
use node::Invalid;
use node::admission::Connection;
use tokio::io::AsyncRead;
use tokio::sync::Mutex;
use tokio_util::io::{ReaderStream, StreamReader};

use crate::api::{BodyReader, BoxError, RequestBody};

/// The length of a client's control frame without its data, in bytes.
const CONTROL_HEAD_BYTES: usize = 6;

/// The message that is arriving.
#[derive(Clone)]
pub struct Arriving(Arc<Mutex<State>>);

struct State {
    reader: BodyReader,
    /// The bytes that were read since the last complete message.
    bytes: usize,
}

/// Reads from `socket`. A message has at most `limit` bytes.
pub fn reader(
    socket: impl AsyncRead + Send + 'static,
    connection: Arc<Connection>,
    limit: usize,
) -> (impl AsyncRead + Send + Unpin, Arriving) {
    let body = RequestBody::converted(ReaderStream::new(socket).map_err(BoxError::from));
    let arriving =
        Arriving(Arc::new(Mutex::new(State { reader: BodyReader::new(body, Some(connection)), bytes: 0 })));
    let pieces = stream::try_unfold(arriving.clone(), move |arriving| async move {
        let piece = {
            let State { reader, bytes } = &mut *arriving.0.lock().await;
            // `BodyReader` books twice the length.
            reader.admit(*bytes, limit, limit / 2).await;
            let piece = reader.read().await.map_err(|invalid| match invalid {
                Invalid::NotSent => io::ErrorKind::TimedOut,
                _ => io::ErrorKind::UnexpectedEof,
            })?;
            *bytes += piece.as_ref().map_or(0, |piece| piece.len());
            piece
        };
        Ok::<_, io::Error>(piece.map(|piece| (piece, arriving)))
    });
    (StreamReader::new(Box::pin(pieces)), arriving)
}

// These never wait: the library returns a message only after a read has ended.
impl Arriving {
    /// Frees the memory of a message that is complete.
    pub async fn finish(&self) {
        let mut state = self.0.lock().await;
        state.bytes = 0;
        state.reader.finish(0);
    }

    /// Does not count a ping or a pong with this much data. They may stand between the frames of a message.
    pub async fn skip_control(&self, len: usize) {
        let mut state = self.0.lock().await;
        state.bytes = state.bytes.saturating_sub(CONTROL_HEAD_BYTES + len);
        if state.bytes == 0 {
            state.reader.finish(0);
        }
    }
}
