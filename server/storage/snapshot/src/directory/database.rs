//! Writes rows as etcd's database file, in one pass. A second thread waits for the disk.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread;

use rustix::fs::{Advice, fadvise};

use crate::bbolt::{Plan, Source, Unwritable};

/// The bytes of one write.
const PIECE_BYTES: usize = 1 << 20;
/// This many writes go to the disk together.
const PIECES_TOGETHER: usize = 8;

/// The way in which a file reaches the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syncing {
    /// The file is temporary.
    Never,
    /// As fast as the disk writes.
    AtTheEnd,
    /// The syncs of other programs wait for a few megabytes at most.
    InSteps,
}

/// Creates the file, which only its owner may read. Calls `progress` with the number of written bytes.
///
/// # Errors
/// The outer one is of the file, and the inner one of the rows.
pub fn write_database<S: Source>(
    rows: &S,
    path: &Path,
    syncing: Syncing,
    progress: &mut dyn FnMut(u64),
) -> io::Result<Result<(), S::Error>> {
    let file = super::create(path, 0o600)?;
    // When the queue is full, the rows wait.
    let (pieces, queue) = sync_channel(PIECES_TOGETHER);
    let writer = thread::Builder::new().spawn(move || write_pieces(&file, queue, syncing))?;
    let mut begin = 0;
    let mut piece = Vec::new();
    let read = Plan::write_at_once(rows, &mut |at, bytes| {
        if at != begin + piece.len() as u64 || piece.len() + bytes.len() > PIECE_BYTES {
            progress(begin);
            let full = std::mem::replace(&mut piece, Vec::with_capacity(PIECE_BYTES));
            pieces.send((begin, full)).map_err(|_| Unwritable::Interrupted)?;
            begin = at;
        }
        piece.extend_from_slice(bytes);
        Ok(())
    });
    // If the thread has ended, it returns the reason.
    pieces.send((begin, piece)).ok();
    drop(pieces);
    writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    Ok(read.map(drop))
}

fn write_pieces(file: &File, pieces: Receiver<(u64, Vec<u8>)>, syncing: Syncing) -> io::Result<()> {
    let mut on_its_way = 0;
    for (at, piece) in pieces {
        file.write_all_at(&piece, at)?;
        let waiting = (at + piece.len() as u64).saturating_sub(on_its_way);
        if waiting >= (PIECES_TOGETHER * PIECE_BYTES) as u64 {
            match syncing {
                Syncing::Never => {}
                // The kernel begins to write. After an error, the last sync only takes longer.
                Syncing::AtTheEnd => {
                    fadvise(file, on_its_way, NonZeroU64::new(waiting), Advice::DontNeed).ok();
                }
                Syncing::InSteps => file.sync_data()?,
            }
            on_its_way += waiting;
        }
    }
    if syncing == Syncing::Never { Ok(()) } else { file.sync_all() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bbolt::Visitor;

    /// Rows that are shorter and longer than a piece.
    struct Rows;

    impl Source for Rows {
        type Error = Unwritable;

        fn visit(&self, visitor: &mut dyn Visitor<Unwritable>) -> Result<(), Unwritable> {
            visitor.bucket(b"key")?;
            (1..24).try_for_each(|at| visitor.row(&[at], &vec![at; 1 << at]))
        }
    }

    #[test]
    fn the_file_equals_the_image_of_two_passes() {
        let dir = tempfile::tempdir().unwrap();
        let mut expected = Vec::new();
        let mut collect = |piece: &[u8]| {
            expected.extend_from_slice(piece);
            Ok(())
        };
        Plan::of(&Rows).unwrap().write(&Rows, &mut collect).unwrap();
        for syncing in [Syncing::Never, Syncing::AtTheEnd, Syncing::InSteps] {
            let path = dir.path().join(format!("{syncing:?}"));
            write_database(&Rows, &path, syncing, &mut |_| {}).unwrap().unwrap();
            assert!(std::fs::read(path).unwrap() == expected, "{syncing:?}");
        }
    }
}
