//! Writes an image in two passes over the same rows.
//!
//! The metas stand at the beginning of the image, but need the number of the root page
//! and the number of pages. These are known only after the last row. So the first pass
//! computes the layout, and the second pass writes the pages in their order.
//!
//! ```text
//!   meta meta │ leaf leaf leaf … branch leaf … branch branch │ …next bucket… │ root
//! ```

use super::format::{BUCKET_FLAG, Meta, NO_FREELIST};
use super::tree::{Out, Pages, Tree};
use super::{KEY_LEN_MAX, PAGE_SIZE, VALUE_LEN_MAX};

/// The rows of an image.
pub trait Source {
    /// The error of reading the rows and of writing the image.
    type Error: From<Unwritable>;

    /// Passes all buckets and rows to `visitor`: the same ones in every call. Stops at the first error.
    ///
    /// # Errors
    /// The source's own, and those of the visitor.
    fn visit(&self, visitor: &mut dyn Visitor<Self::Error>) -> Result<(), Self::Error>;
}

/// Receives the rows of a [`Source`]: the buckets ascending by name, the rows of each bucket ascending by key.
pub trait Visitor<E> {
    /// Begins a bucket.
    ///
    /// # Errors
    /// The bucket is refused. The source must stop then.
    fn bucket(&mut self, name: &[u8]) -> Result<(), E>;

    /// Adds a row to the current bucket.
    ///
    /// # Errors
    /// The row is refused. The source must stop then.
    fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), E>;
}

/// The rows cannot be written as an image.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unwritable {
    /// A key, or a bucket's name, is empty.
    #[error("an empty key in bucket {bucket:?}")]
    EmptyKey {
        /// The bucket; empty if the key is the name of a bucket.
        bucket: String,
    },
    /// A key is longer than [`KEY_LEN_MAX`].
    #[error("a key of {len} bytes in bucket {bucket:?}: too long")]
    LongKey {
        /// The bucket; empty if the key is the name of a bucket.
        bucket: String,
        /// The length of the key in bytes.
        len: usize,
    },
    /// A value is longer than [`VALUE_LEN_MAX`].
    #[error("a value of {len} bytes in bucket {bucket:?}: too long")]
    LongValue {
        /// The bucket.
        bucket: String,
        /// The length of the value in bytes.
        len: usize,
    },
    /// The keys are not ascending.
    #[error("key {key:02x?} of bucket {bucket:?} is not greater than the previous key")]
    Order {
        /// The bucket; empty if the key is the name of a bucket.
        bucket: String,
        /// The key.
        key: Vec<u8>,
    },
    /// A row came before any bucket.
    #[error("a row before any bucket")]
    NoBucket,
    /// The second pass had other rows than the first. The bytes written so far are not a valid image.
    #[error("the rows changed between the two passes")]
    Changed,
    /// The file takes no more bytes. Its writer has the reason.
    #[error("the file takes no more bytes")]
    Interrupted,
}

/// The layout of an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    root: u64,
    pages: u64,
    /// The CRC-32C of all names, keys and lengths.
    rows_crc: u32,
}

/// The transaction id of the first meta. The second meta has the id before it.
const TXID: u64 = 2;

impl Plan {
    /// The first pass: computes the layout. Memory: as for [`write`](Self::write), without the values.
    ///
    /// # Errors
    /// The source's own; [`Unwritable`] when bbolt cannot store a row.
    pub fn of<S: Source>(source: &S) -> Result<Self, S::Error> {
        Loader::new(None, u64::MAX).load(source)
    }

    /// The length of the image in bytes: a multiple of [`PAGE_SIZE`].
    #[expect(clippy::len_without_is_empty, reason = "an image is never empty")]
    pub fn len(&self) -> u64 {
        self.pages * PAGE_SIZE as u64
    }

    /// The second pass: writes the image to `out`, in order and in pieces of any size.
    ///
    /// Memory: for each level of a tree a page and a key, at most 64 KiB of rows that share a page, and a
    /// quarter of a page for each inline bucket. Longer rows are not copied.
    ///
    /// # Errors
    /// Those of the source and of `out`; [`Unwritable::Changed`] when the rows are not those of the first pass. After
    /// an error the bytes written so far are not a valid image.
    pub fn write<S: Source>(&self, source: &S, out: Out<'_, S::Error>) -> Result<(), S::Error> {
        out(&self.metas())?;
        let done = Loader::new(Some(out), self.pages).load(source)?;
        if done == *self { Ok(()) } else { Err(Unwritable::Changed.into()) }
    }

    /// Writes an image in one pass, with a `place` that can write at any offset. Memory: as for
    /// [`write`](Self::write).
    ///
    /// # Errors
    /// Those of the source and of `place`. After an error the bytes written so far are not a valid image.
    pub fn write_at_once<S: Source>(source: &S, place: Place<'_, S::Error>) -> Result<Self, S::Error> {
        let mut at = 2 * PAGE_SIZE as u64;
        let mut out = |piece: &[u8]| {
            place(at, piece)?;
            at += piece.len() as u64;
            Ok(())
        };
        let plan = Loader::new(Some(&mut out), u64::MAX).load(source)?;
        place(0, &plan.metas())?;
        Ok(plan)
    }

    /// The two meta pages.
    fn metas(&self) -> Vec<u8> {
        let mut pages = Vec::with_capacity(2 * PAGE_SIZE);
        for id in 0..2 {
            let meta = Meta {
                page_size: PAGE_SIZE as u32,
                root: self.root,
                sequence: 0,
                freelist: NO_FREELIST,
                high_water: self.pages,
                txid: TXID - id,
            };
            pages.extend_from_slice(&meta.to_page(id));
        }
        pages
    }
}

/// Writes a piece of an image at an offset in bytes.
pub type Place<'a, E> = &'a mut (dyn FnMut(u64, &[u8]) -> Result<(), E> + 'a);

/// One pass over the rows.
struct Loader<'a, E> {
    pages: Pages<'a, E>,
    /// The tree with the entries of the buckets.
    root: Tree,
    /// The current bucket.
    bucket: Option<Tree>,
    /// The name of the current bucket.
    name: Vec<u8>,
    rows_crc: u32,
}

impl<'a, E: From<Unwritable>> Loader<'a, E> {
    fn new(out: Option<Out<'a, E>>, limit: u64) -> Self {
        Self {
            pages: Pages { out, next: 2, limit, head: Vec::new() },
            root: Tree::default(),
            bucket: None,
            name: Vec::new(),
            rows_crc: 0,
        }
    }

    fn load<S: Source<Error = E>>(mut self, source: &S) -> Result<Plan, E> {
        source.visit(&mut self)?;
        self.end_bucket()?;
        let root = self.root.end(&mut self.pages)?;
        Ok(Plan { root, pages: self.pages.next, rows_crc: self.rows_crc })
    }

    fn end_bucket(&mut self) -> Result<(), E> {
        let Some(mut tree) = self.bucket.take() else { return Ok(()) };
        let (entry, len) = tree.end_bucket(&mut self.pages)?;
        self.root.row(&mut self.pages, BUCKET_FLAG, &self.name, len, &[&entry])
    }

    /// Adds a bucket (kind 0) or a row (kind 1) to the checksum. Both passes must have the same one.
    fn add_to_crc(&mut self, kind: u8, key: &[u8], value_len: usize) {
        let mut lens = [kind; 13];
        lens[1..5].copy_from_slice(&(key.len() as u32).to_le_bytes());
        lens[5..].copy_from_slice(&(value_len as u64).to_le_bytes());
        self.rows_crc = crc32c::crc32c_append(crc32c::crc32c_append(self.rows_crc, &lens), key);
    }
}

impl<E: From<Unwritable>> Visitor<E> for Loader<'_, E> {
    fn bucket(&mut self, name: &[u8]) -> Result<(), E> {
        self.end_bucket()?;
        check_key(&[], name, &self.name)?;
        self.add_to_crc(0, name, 0);
        self.name = name.to_vec();
        self.bucket = Some(Tree::default());
        Ok(())
    }

    fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), E> {
        self.add_to_crc(1, key, value.len());
        let Some(tree) = &mut self.bucket else { return Err(Unwritable::NoBucket.into()) };
        check_row(&self.name, key, value, &tree.last_key)?;
        tree.row(&mut self.pages, 0, key, value.len(), &[value])
    }
}

/// Checks that a row fits into a bucket, after the key `last`.
pub(super) fn check_row(bucket: &[u8], key: &[u8], value: &[u8], last: &[u8]) -> Result<(), Unwritable> {
    check_key(bucket, key, last)?;
    if value.len() > VALUE_LEN_MAX {
        return Err(Unwritable::LongValue { bucket: text(bucket), len: value.len() });
    }
    Ok(())
}

/// Checks the length of a key, and that it is greater than the `last` one. `last` is empty for the first key.
fn check_key(bucket: &[u8], key: &[u8], last: &[u8]) -> Result<(), Unwritable> {
    if key.is_empty() {
        return Err(Unwritable::EmptyKey { bucket: text(bucket) });
    }
    if key.len() > KEY_LEN_MAX {
        return Err(Unwritable::LongKey { bucket: text(bucket), len: key.len() });
    }
    if key <= last {
        return Err(Unwritable::Order { bucket: text(bucket), key: key.into() });
    }
    Ok(())
}

fn text(bucket: &[u8]) -> String {
    String::from_utf8_lossy(bucket).into_owned()
}
