//! Writes an image that only grows, so that it can be copied at any time.
//!
//! ```text
//!   meta meta │ leaves … edge small-buckets root │ leaves … edge changed-leaves root │ …
//!             ◄──────── first commit ───────────►◄──────── second commit ───────────►
//! ```
//!
//! One bucket gets rows only at its end. A commit writes the right edge of its tree again. The other buckets are replaced as a whole, and
//! share their unchanged leaves with the commit before.
//!
//! Invariant: no page but a meta is ever written twice. A copy reads the metas first, so the pages of its commit stay valid.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use super::format::{BUCKET_FLAG, HEADER_LEN, META_LEN, Meta, NO_FREELIST, fnv1a, u64_at};
use super::plan::check_row;
use super::tree::{Leaves, Out, Pages, Tree};
use super::{Database, Error, PAGE_SIZE, Unwritable};

/// The sequence number of the root bucket. It stays in the file whatever etcd writes there.
const SIGNATURE: u64 = u64::from_le_bytes(*b"quorate\0");
/// The place of the note in a meta page. Its checksum follows it.
const NOTE_AT: usize = HEADER_LEN + META_LEN;
const NOTE_NUMBERS: usize = 8;
const NOTE_END: usize = NOTE_AT + 8 * NOTE_NUMBERS;
/// On average, a leaf of a replaced bucket ends after so many rows. The key decides, so a new row changes no other leaf.
const ROWS_PER_CUT: u32 = 64;

/// The caller's numbers about a commit. They lie in the unused part of its meta page.
pub type Note = [u64; NOTE_NUMBERS];

/// Receives the rows of a bucket.
type AddRow<'a, E> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), E>;

/// Tells whether an [`Appender`] has written a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provenance {
    /// It has not.
    Other,
    /// It has, but etcd has changed the file since, or the note is damaged.
    Changed,
    /// It has written the last commit, with this note.
    Appended(Note),
}

impl Provenance {
    /// Reads the metas of a regular file.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn of(path: &Path) -> io::Result<Self> {
        let mut head = Vec::new();
        File::open(path)?.take(2 * PAGE_SIZE as u64).read_to_end(&mut head)?;
        let pages = head.chunks(PAGE_SIZE);
        let metas =
            pages.filter_map(|page| Some((Meta::parse(page.get(HEADER_LEN..)?.first_chunk()?).ok()?, page)));
        Ok(match metas.max_by_key(|(meta, _)| meta.txid) {
            Some((meta, page)) if meta.sequence == SIGNATURE => {
                note_in(page).map_or(Self::Changed, Self::Appended)
            }
            _ => Self::Other,
        })
    }
}

/// The writer. After an error, it must not be used again.
pub struct Appender {
    /// The number of the next page.
    next: u64,
    /// The id of the last commit.
    txid: u64,
    /// The name of the bucket that grows.
    name: Vec<u8>,
    tree: Tree,
    /// The entry of each bucket at its last write.
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The leaves of each replaced bucket.
    leaves: BTreeMap<Vec<u8>, Leaves>,
}

impl std::fmt::Debug for Appender {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Appender").field("next", &self.next).field("txid", &self.txid).finish_non_exhaustive()
    }
}

impl Appender {
    /// Begins an image in which the bucket `name` grows. Only two commits fill both metas.
    pub fn new(name: &[u8]) -> Self {
        let tree = Tree::default();
        Self { next: 2, txid: 1, name: name.into(), tree, entries: BTreeMap::new(), leaves: BTreeMap::new() }
    }

    /// Continues an image that an appender has written. The next commit has only the buckets that are replaced until then, and the one
    /// that grows. `None`: that bucket is so small that the image must begin anew.
    ///
    /// # Errors
    /// If the image is damaged.
    pub fn resume(image: &Database, name: &[u8]) -> Result<Option<Self>, Error> {
        let edge = image.bucket(name)?.map(|bucket| bucket.right_edge()).transpose()?.flatten();
        Ok(edge.map(|edge| {
            let first_of_last_leaf = edge[0].last().map(|(key, _)| key.clone()).unwrap_or_default();
            let tree = Tree::after(edge, first_of_last_leaf);
            Self { next: image.pages(), txid: image.meta().txid, tree, ..Self::new(name) }
        }))
    }

    /// The length of the pages so far, in bytes. Each call passes the next bytes to its `out`.
    #[expect(clippy::len_without_is_empty, reason = "an image is never empty")]
    pub fn len(&self) -> u64 {
        self.next * PAGE_SIZE as u64
    }

    /// Adds the rows that `rows` passes to the end of the bucket that grows.
    ///
    /// # Errors
    /// Those of `out` and `rows`; [`Unwritable`] if bbolt cannot store a row.
    pub fn extend<E: From<Unwritable>>(
        &mut self,
        out: Out<'_, E>,
        rows: impl FnOnce(AddRow<'_, E>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pages = self.pages(out);
        rows(&mut |key, value| {
            check_row(&self.name, key, value, &self.tree.last_key)?;
            self.tree.row(&mut pages, 0, key, value.len(), &[value])
        })?;
        self.next = pages.next;
        Ok(())
    }

    /// Gives another bucket the rows that `rows` passes.
    ///
    /// # Errors
    /// The same.
    pub fn replace<E: From<Unwritable>>(
        &mut self,
        name: &[u8],
        out: Out<'_, E>,
        rows: impl FnOnce(AddRow<'_, E>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pages = self.pages(out);
        let mut tree = Tree::sharing(self.leaves.remove(name).unwrap_or_default());
        rows(&mut |key, value| {
            check_row(name, key, value, &tree.last_key)?;
            if crc32c::crc32c(key).is_multiple_of(ROWS_PER_CUT) {
                tree.cut(&mut pages)?;
            }
            tree.row(&mut pages, 0, key, value.len(), &[value])
        })?;
        self.entries.insert(name.into(), tree.end_bucket(&mut pages)?.0);
        self.leaves.extend(tree.sharing.map(|sharing| (name.into(), sharing.own)));
        self.next = pages.next;
        Ok(())
    }

    /// Writes the last pages of a commit. Returns its meta page and the offset of that, which the caller writes after a sync.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn commit<E: From<Unwritable>>(&mut self, note: &Note, out: Out<'_, E>) -> Result<(Vec<u8>, u64), E> {
        let mut pages = self.pages(out);
        // The original goes on with its unfinished pages.
        self.entries.insert(self.name.clone(), self.tree.clone().end_bucket(&mut pages)?.0);
        let mut buckets = Tree::default();
        for (name, entry) in &self.entries {
            buckets.row(&mut pages, BUCKET_FLAG, name, entry.len(), &[entry])?;
        }
        let root = buckets.end(&mut pages)?;
        self.next = pages.next;
        self.txid += 1;
        let meta = Meta {
            page_size: PAGE_SIZE as u32,
            root,
            sequence: SIGNATURE,
            freelist: NO_FREELIST,
            high_water: self.next,
            txid: self.txid,
        };
        let id = self.txid % 2;
        let mut page = meta.to_page(id);
        page[NOTE_AT..NOTE_END].copy_from_slice(note.map(u64::to_le_bytes).as_flattened());
        let checksum = fnv1a(&page[..NOTE_END]);
        page[NOTE_END..][..8].copy_from_slice(&checksum.to_le_bytes());
        Ok((page, id * PAGE_SIZE as u64))
    }

    fn pages<'a, E>(&self, out: Out<'a, E>) -> Pages<'a, E> {
        Pages { out: Some(out), next: self.next, limit: u64::MAX, head: Vec::new() }
    }
}

fn note_in(page: &[u8]) -> Option<Note> {
    let is_whole = page.len() >= NOTE_END + 8 && u64_at(page, NOTE_END) == fnv1a(&page[..NOTE_END]);
    is_whole.then(|| std::array::from_fn(|at| u64_at(page, NOTE_AT + 8 * at)))
}
