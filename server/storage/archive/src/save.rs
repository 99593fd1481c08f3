//! Writes objects to the archive.

use std::path::Path;

use objects::Store;
use snapshot::bbolt::{Plan, Source};
use snapshot::directory::{Syncing, write_database};
use snapshot::file::{DIGEST_LEN, Hasher};
use state::Reader;
use state::snapshot::{ExportError, WithGrants};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

use crate::names::{BASES, LOGS};
use crate::{Base, Branch, Error, Log, Moment, Part, Suffix};

/// The bytes that are written at once.
const PIECE_BYTES: usize = 1 << 20;
/// The pieces that wait for the store. When the queue is full, the reader of the state waits.
const PIECES_MAX: usize = 4;

/// Writes the current state. Commands are applied meanwhile. `clock` returns the time in milliseconds since 1970.
///
/// # Errors
/// If the state cannot be read, or the store refuses. Then there is no new object.
pub async fn base(
    store: &Store,
    branch: Branch,
    reader: Reader,
    clock: impl FnOnce() -> u64 + Send + 'static,
) -> Result<Base, Error> {
    // The new state needs the space that killed members left occupied.
    for folder in [BASES, LOGS] {
        store.remove_abandoned(folder).await;
    }
    let (sender, position) = oneshot::channel();
    let (pieces, content) = mpsc::channel(PIECES_MAX);
    let reading = spawn_blocking(move || {
        let wanted = || !pieces.is_closed();
        reader.image(&wanted, |image| {
            let at = Moment { index: image.applied().index.get(), revision: image.revision(), time: clock() };
            let rows = WithGrants(image);
            let plan = Plan::of(&rows)?;
            // If the receiver is gone, the first piece ends the export.
            sender.send((at, plan.len() + DIGEST_LEN as u64)).ok();
            write(&plan, &rows, &mut |piece| pieces.blocking_send(piece).is_ok())
        })
    });
    let uploaded = match position.await {
        Ok((at, len)) => Some(upload(store, Base { branch, at }, len, content).await?),
        // The export has failed before it began. The thread returns the reason.
        Err(_) => None,
    };
    let read = reading.await?.map_err(Error::from).and_then(|written| Ok(written?));
    let (base, mut upload) = match (read, uploaded) {
        (Ok(()), Some(uploaded)) => uploaded,
        (read, uploaded) => {
            if let Some((_, mut upload)) = uploaded {
                // The first error says more than a second one.
                upload.abort().await.ok();
            }
            return Err(read.err().unwrap_or(ExportError::Unwanted.into()));
        }
    };
    upload.create().await?;
    Ok(base)
}

/// Sends the pieces of a state to the store. The object is not visible yet.
async fn upload(
    store: &Store,
    base: Base,
    len: u64,
    mut content: mpsc::Receiver<Vec<u8>>,
) -> Result<(Base, objects::Upload), Error> {
    let mut upload = store.upload(&base.to_string());
    upload.announce(len)?;
    while let Some(piece) = content.recv().await {
        if let Err(error) = upload.write(&piece).await {
            // The first error says more than a second one.
            upload.abort().await.ok();
            return Err(error.into());
        }
    }
    Ok((base, upload))
}

/// Writes log entries. `base` is the index of the branch's newest state; 0: the state before the entries is not complete
/// yet. `end` is the last known revision and time.
///
/// # Errors
/// If the store refuses.
pub async fn log(store: &Store, base: u64, part: Part, end: Moment, suffix: Suffix) -> Result<Log, Error> {
    let end = Moment { index: part.last(), ..end };
    let log = Log { branch: part.branch, base, first: part.first(), end, suffix };
    let content = spawn_blocking(|| part.encode()).await?;
    // If there is an object with this name, it has the same entries.
    store.create(&log.to_string(), &content[..]).await?;
    Ok(log)
}

/// Writes the current state to a new snapshot file, without a digest.
///
/// # Errors
/// If the state cannot be read, or the file cannot be written.
pub fn file(reader: &Reader, path: &Path) -> Result<(), Error> {
    let written = reader.image(&|| true, |image| write_database(image, path, Syncing::Never, &mut |_| {}))?;
    Ok(written.map_err(|error| Error::File { path: path.to_owned(), error })??)
}

/// Passes the pieces of a snapshot file to `out`, which returns false to end this.
fn write<S: Source<Error = ExportError>>(
    plan: &Plan,
    rows: &S,
    out: &mut dyn FnMut(Vec<u8>) -> bool,
) -> Result<(), ExportError> {
    let mut hasher = Hasher::default();
    let mut piece = Vec::with_capacity(PIECE_BYTES);
    plan.write(rows, &mut |bytes| {
        hasher.update(bytes);
        piece.extend_from_slice(bytes);
        let goes_on = piece.len() < PIECE_BYTES || out(std::mem::take(&mut piece));
        if goes_on { Ok(()) } else { Err(ExportError::Unwanted) }
    })?;
    piece.extend_from_slice(&hasher.finish().0);
    if out(piece) { Ok(()) } else { Err(ExportError::Unwanted) }
}
