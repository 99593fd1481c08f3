//! Encrypted objects in a directory.
//!
//! Input: a byte that chooses a valid object, then pieces. A piece is a part of a valid object, or any bytes. Together they
//! are the file under the name of the chosen object. Mutations alone could not make a valid chunk.
//!
//! Laws
//!  1. A file is accepted if and only if it is the chosen object. Then its content and its length are correct.
//!  2. Before an error, the reader gets only a prefix of the true content.
//!  3. Without keys, a file is refused or returned as it is.

use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;

use futures::StreamExt as _;
use objects::{Keys, Store};
use tokio::runtime::{Builder, Runtime};

use crate::input::{Input, directory, sample};

const HEADER_LEN: usize = 72;
const CHUNK_LEN: usize = 64 << 10;
const SEALED_LEN: usize = CHUNK_LEN + 16;
/// The length of each object's content.
const LENGTHS: [usize; 4] = [0, 5, CHUNK_LEN, 2 * CHUNK_LEN + 1];
const PIECES_MAX: usize = 8;
/// The first byte of a piece with any bytes. Lower values choose an object.
const VERBATIM: u8 = LENGTHS.len() as u8;

struct Setup {
    runtime: Runtime,
    directory: PathBuf,
    store: Store,
    /// The name, the content and the file of each object.
    objects: Vec<(String, Vec<u8>, Vec<u8>)>,
}

static SETUP: LazyLock<Setup> = LazyLock::new(|| {
    let runtime = Builder::new_current_thread().build().expect("a runtime");
    let directory = directory("objects");
    let keys = directory.join("keys");
    fs::write(&keys, format!("old {}\nnew {}\n", "01".repeat(32), "02".repeat(32))).expect("space");
    let store = Store::open(&format!("file://{}", directory.display())).expect("a directory");
    let store = store.with_keys(Some(Keys::read(&keys).expect("valid keys")));
    let object = |len: usize| {
        let name = len.to_string();
        let content = (0..len).map(|at| (at % 251) as u8).collect::<Vec<_>>();
        runtime.block_on(store.replace(&name, &content[..])).expect("space");
        let file = fs::read(directory.join(&name)).expect("the new object");
        (name, content, file)
    };
    let objects = LENGTHS.map(object).into();
    Setup { runtime, directory, store, objects }
});

pub fn run(input: &[u8]) {
    let Setup { runtime, directory, store, objects } = &*SETUP;
    let mut input = Input(input);
    let mut file = Vec::new();
    let (name, content, valid) = input.choose(objects);
    for mut piece in input.pieces().take(PIECES_MAX) {
        let part = match objects.get(usize::from(piece.byte() % (VERBATIM + 1))) {
            Some((.., other)) => {
                let [start, end] = [(); 2].map(|()| position(&mut piece).min(other.len()));
                other.get(start..end).unwrap_or_default()
            }
            None => piece.0,
        };
        file.extend_from_slice(part);
    }
    fs::write(directory.join(name), &file).expect("space");
    runtime.block_on(async {
        let mut read = Vec::new();
        let len = async {
            let (len, mut pieces) = store.get(name).await?;
            while let Some(piece) = pieces.next().await {
                read.extend_from_slice(&piece?);
            }
            Ok::<_, objects::Error>(len)
        };
        let len = len.await;
        assert_eq!(len.is_ok(), file == *valid, "{len:?}");
        assert!(content.starts_with(&read));
        assert!(len.ok().is_none_or(|len| len == read.len() as u64 && read == *content));
        assert!(store.clone().with_keys(None).read(name).await.ok().is_none_or(|read| read == file));
    });
}

/// An offset in an object, near the beginning of a chunk.
fn position(piece: &mut Input<'_>) -> usize {
    (HEADER_LEN + usize::from(piece.byte() % 4) * SEALED_LEN)
        .saturating_add_signed((piece.byte() as i8).into())
}

/// Each object as its header and its chunks, and a header with another key.
pub fn samples() -> Vec<Vec<u8>> {
    let parts = |of| [[of, 0, 0x80, 0, 0], [of, 0, 0, 1, 0], [of, 1, 0, 2, 0], [of, 2, 0, 3, 0]];
    let mut samples: Vec<_> = (0..VERBATIM).map(|of| sample(&[of], parts(of))).collect();
    samples.push(sample(&[1], [&b"\x04QUORENC1old"[..], &[1, 0, -61_i8 as u8, 1, 0]]));
    samples
}
