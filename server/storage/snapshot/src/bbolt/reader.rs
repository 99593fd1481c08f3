//! Reads an image page by page, and checks every number before it is used.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use super::ahead::Ahead;
use super::format::{BUCKET_LEN, HEADER_LEN, META_LEN, Meta, NO_FREELIST, u64_at};
use super::node::{Content, Element, Node};
use super::tree::Edge;
use super::walk::{LEVELS_MAX, Leaf, PageSet, Walk};
use super::{Damage, Error, Problem};

/// The greatest number of buckets in an image; etcd has ten.
pub const BUCKETS_MAX: usize = 256;

/// The greatest number of pages in an image: 16 TiB with pages of 4 KiB.
const PAGES_MAX: u64 = 1 << 32;
/// The valid page sizes in bytes.
const PAGE_SIZES: std::ops::RangeInclusive<u64> = 1 << 10..=1 << 24;

/// An open image. The file is only read, and not locked.
#[derive(Debug)]
pub struct Database {
    file: File,
    path: PathBuf,
    meta: Meta,
    ahead: Mutex<Ahead>,
    /// The number of bytes read so far. Tests check that it has a bound.
    #[cfg(test)]
    pub(crate) bytes_read: std::sync::atomic::AtomicU64,
}

impl Database {
    /// Opens an image. Bytes after the image are ignored, for example the digest of a snapshot file.
    ///
    /// # Errors
    /// [`Error::Io`] when the file cannot be read; [`Error::Damaged`] when it has no valid meta page or is
    /// shorter than its meta page says.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let io = |e| Error::io(path, e);
        let file = File::open(path).map_err(io)?;
        let file_len = file.metadata().map_err(io)?.len();
        let damaged = |page, offset, damage| Error::Damaged {
            path: path.into(),
            problem: Problem { page, offset, damage },
        };
        let meta_at = |offset: u64| -> Result<Result<Meta, Damage>, Error> {
            let needed = offset + (HEADER_LEN + META_LEN) as u64;
            if needed > file_len {
                return Ok(Err(Damage::Truncated { len: file_len, needed }));
            }
            let mut bytes = [0; META_LEN];
            read_exact_at(&file, &mut bytes, offset + HEADER_LEN as u64).map_err(io)?;
            Ok(Meta::parse(&bytes))
        };
        let first = meta_at(0)?;
        let (page, meta) = match first {
            Ok(first) => match meta_at(first.page_size.into())? {
                Ok(second) if second.txid > first.txid && second.page_size == first.page_size => (1, second),
                _ => (0, first),
            },
            // The first meta would give the page size. Without it, every size is tried to find the second.
            Err(damage) => {
                let mut sizes = std::iter::successors(Some(*PAGE_SIZES.start()), |size| Some(size * 2))
                    .take_while(|size| PAGE_SIZES.contains(size));
                loop {
                    let Some(size) = sizes.next() else { return Err(damaged(0, 0, damage)) };
                    if let Ok(meta) = meta_at(size)?
                        && u64::from(meta.page_size) == size
                    {
                        break (1, meta);
                    }
                }
            }
        };
        let page_size = u64::from(meta.page_size);
        let damaged = |damage| Err(damaged(page, page * page_size, damage));
        if !page_size.is_power_of_two() || !PAGE_SIZES.contains(&page_size) {
            return damaged(Damage::PageSize { found: meta.page_size });
        }
        let pages = meta.high_water;
        if !(3..=PAGES_MAX).contains(&pages) {
            return damaged(Damage::Pages { found: pages });
        }
        if pages * page_size > file_len {
            return damaged(Damage::Truncated { len: file_len, needed: pages * page_size });
        }
        for named in [Some(meta.root), Some(meta.freelist).filter(|page| *page != NO_FREELIST)] {
            if let Some(named) = named.filter(|named| !(2..pages).contains(named)) {
                return damaged(Damage::PageOutOfRange { page: named, pages });
            }
        }
        Ok(Self {
            file,
            path: path.into(),
            meta,
            ahead: Mutex::default(),
            #[cfg(test)]
            bytes_read: 0.into(),
        })
    }

    /// The file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The size of a page in bytes.
    pub fn page_size(&self) -> u64 {
        self.meta.page_size.into()
    }

    /// The length of the image in bytes: all pages, without a digest after them.
    pub fn image_len(&self) -> u64 {
        self.pages() * self.page_size()
    }

    /// The buckets, ascending by name.
    ///
    /// # Errors
    /// As [`Bucket::rows`]; also when there are more than [`BUCKETS_MAX`].
    pub fn buckets(&self) -> Result<Vec<Bucket<'_>>, Error> {
        let mut walk = Walk::new(self, PageSet::of(self));
        let mut buckets = Vec::new();
        walk.enter(self.meta.root, 0, 0)?;
        while let Some(leaf) = walk.next() {
            let leaf = leaf?;
            if buckets.len() == BUCKETS_MAX {
                let damage = Damage::TooManyBuckets { max: BUCKETS_MAX };
                return Err(self.damaged(leaf.page, leaf.offset, damage));
            }
            buckets.push(Bucket::of(self, leaf)?);
        }
        Ok(buckets)
    }

    /// Finds a bucket by name.
    ///
    /// # Errors
    /// As [`buckets`](Self::buckets).
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_>>, Error> {
        Ok(self.buckets()?.into_iter().find(|bucket| bucket.name == name))
    }

    pub(super) fn meta(&self) -> &Meta {
        &self.meta
    }

    pub(super) fn pages(&self) -> u64 {
        self.meta.high_water
    }

    pub(super) fn damaged(&self, page: u64, offset: u64, damage: Damage) -> Error {
        Error::Damaged { path: self.path.clone(), problem: Problem { page, offset, damage } }
    }

    /// Reads a page of a tree. `page` and `offset` are the place of the reference to it.
    fn node(&self, child: u64, page: u64, offset: u64) -> Result<Node, Error> {
        if child < 2 || child >= self.pages() {
            let damage = Damage::PageOutOfRange { page: child, pages: self.pages() };
            return Err(self.damaged(page, offset, damage));
        }
        Ok(Node::page(self, child)?.0)
    }

    /// Reads bytes, which must be inside the image.
    pub(super) fn read(&self, offset: u64, len: u64) -> Result<Bytes, Error> {
        let mut ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        ahead.read(offset..offset + len, self.image_len(), |offset, len| self.read_file(offset, len))
    }

    fn read_file(&self, offset: u64, len: u64) -> Result<Bytes, Error> {
        #[cfg(test)]
        self.bytes_read.fetch_add(len, std::sync::atomic::Ordering::Relaxed);
        let mut bytes = vec![0; len as usize];
        read_exact_at(&self.file, &mut bytes, offset).map_err(|e| Error::io(&self.path, e))?;
        Ok(bytes.into())
    }
}

/// A bucket of an image.
#[derive(Debug, Clone)]
pub struct Bucket<'a> {
    database: &'a Database,
    name: Bytes,
    root: Root,
    /// The place of its entry.
    page: u64,
    offset: u64,
}

/// The place of a bucket's rows.
#[derive(Debug, Clone, Copy)]
enum Root {
    Page(u64),
    /// In the bucket's entry: `len` bytes at offset `base` of the file.
    Inline {
        base: u64,
        len: u64,
    },
}

impl<'a> Bucket<'a> {
    /// The children of the last page on each level of branches, the lowest level first. Each higher level lacks its last child, which
    /// the level below describes. `None`: the bucket is inline.
    pub(super) fn right_edge(&self) -> Result<Option<Edge>, Error> {
        let Root::Page(mut page) = self.root else { return Ok(None) };
        let mut edge = Edge::new();
        for _ in 0..LEVELS_MAX {
            let mut node = self.database.node(page, self.page, self.offset)?;
            let mut children = Vec::new();
            for index in 0..node.count {
                let Element { key, content, .. } = node.element(self.database, index)?;
                let Content::Child(child) = content else {
                    // A leaf that is the root becomes the first child of a branch.
                    return Ok(Some(if edge.is_empty() { vec![vec![(key.to_vec(), page)]] } else { edge }));
                };
                children.push((key.to_vec(), child));
            }
            let Some((_, last)) = children.last() else { break };
            page = *last;
            edge.first_mut().and_then(Vec::pop);
            edge.insert(0, children);
        }
        Ok(None)
    }

    /// Makes a bucket of an element of the root tree.
    pub(super) fn of(database: &'a Database, leaf: Leaf) -> Result<Self, Error> {
        let Leaf { page, offset, index: element, key: name, bucket, value, value_offset } = leaf;
        let damaged = |damage| Err(database.damaged(page, offset, damage));
        if !bucket {
            return damaged(Damage::NoBucket { element });
        }
        let len = value.len();
        if len < BUCKET_LEN as u64 {
            return damaged(Damage::ShortBucket { element, len });
        }
        let root = match u64_at(&value.head(database, BUCKET_LEN)?, 0) {
            0 if len < (BUCKET_LEN + HEADER_LEN) as u64 => {
                return damaged(Damage::ShortBucket { element, len });
            }
            0 => Root::Inline { base: value_offset + BUCKET_LEN as u64, len: len - BUCKET_LEN as u64 },
            page => Root::Page(page),
        };
        Ok(Self { database, name, root, page, offset })
    }

    /// Its name.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// Its rows, ascending by key.
    ///
    /// The iterator reads each page when it reaches it, and ends after an error. Memory: one bit for each page of the
    /// image; for each level of the tree two keys and at most 128 KiB, or a page if it is larger; and one row.
    pub fn rows(&self) -> Rows<'a> {
        let entered = match self.root {
            Root::Page(_) => PageSet::of(self.database),
            Root::Inline { .. } => PageSet::default(),
        };
        let mut walk = Walk::new(self.database, entered);
        let failed = self.enter(&mut walk).err();
        Rows { database: self.database, walk, failed, ended: false, page: self.page }
    }

    /// Finds the value of a key.
    ///
    /// Reads one page of each level of the tree, so it does not notice all damage that [`rows`](Self::rows) notices.
    /// Memory: at most 128 KiB, or a page if it is larger; and the value.
    ///
    /// # Errors
    /// As [`rows`](Self::rows).
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let database = self.database;
        let mut node = match self.root {
            Root::Inline { base, len } => Node::inline(database, self.page, base, len)?,
            Root::Page(root) => database.node(root, self.page, self.offset)?,
        };
        for _ in 0..LEVELS_MAX {
            let mut child = None;
            for index in 0..node.count {
                let Element { offset, key: found, content, .. } = node.element(database, index)?;
                match content {
                    Content::Child(page) if found <= key || index == 0 => child = Some((page, offset)),
                    Content::Value { bucket: false, value, .. } if found == key => {
                        return value.read(database).map(Some);
                    }
                    Content::Value { bucket: true, .. } if found == key => {
                        let damage = Damage::NestedBucket { element: index };
                        return Err(database.damaged(node.page, offset, damage));
                    }
                    _ if found > key => break,
                    _ => {}
                }
            }
            let Some((page, offset)) = child else { return Ok(None) };
            node = database.node(page, node.page, offset)?;
        }
        Err(database.damaged(self.page, self.offset, Damage::TooDeep { max: LEVELS_MAX }))
    }

    pub(super) fn enter(&self, walk: &mut Walk<'a>) -> Result<(), Error> {
        match self.root {
            Root::Page(root) => walk.enter(root, self.page, self.offset),
            Root::Inline { base, len } => {
                walk.enter_inline(Node::inline(self.database, self.page, base, len)?);
                Ok(())
            }
        }
    }
}

/// The rows of a bucket; see [`Bucket::rows`].
#[derive(Debug)]
pub struct Rows<'a> {
    database: &'a Database,
    walk: Walk<'a>,
    /// The error of the root page, until the iterator returns it.
    failed: Option<Error>,
    ended: bool,
    page: u64,
}

impl Rows<'_> {
    /// The page of the last row.
    pub fn page(&self) -> u64 {
        self.page
    }

    /// The size of the pages read so far; 0 for an inline bucket.
    pub fn bytes_read(&self) -> u64 {
        self.walk.entered.len * self.database.page_size()
    }

    fn row(&mut self) -> Option<Result<(Bytes, Bytes), Error>> {
        if let Some(error) = self.failed.take() {
            return Some(Err(error));
        }
        let leaf = match self.walk.next()? {
            Ok(leaf) => leaf,
            Err(error) => return Some(Err(error)),
        };
        self.page = leaf.page;
        if leaf.bucket {
            let damage = Damage::NestedBucket { element: leaf.index };
            return Some(Err(self.database.damaged(leaf.page, leaf.offset, damage)));
        }
        Some(leaf.value.read(self.database).map(|value| (leaf.key, value)))
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let row = self.row();
        self.ended = !matches!(row, Some(Ok(_)));
        row
    }
}

#[cfg(unix)]
fn read_exact_at(file: &File, bytes: &mut [u8], offset: u64) -> std::io::Result<()> {
    std::os::unix::fs::FileExt::read_exact_at(file, bytes, offset)
}

#[cfg(windows)]
fn read_exact_at(file: &File, bytes: &mut [u8], offset: u64) -> std::io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        match std::os::windows::fs::FileExt::seek_read(file, &mut bytes[done..], offset + done as u64)? {
            0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
            len => done += len,
        }
    }
    Ok(())
}
