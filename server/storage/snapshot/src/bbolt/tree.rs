//! Builds a tree from ascending rows, page by page.
//!
//! A page is written when it is full, and gets its number then. So a page follows its
//! children in the file, and only one page of each level is in memory.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::format::{
    BRANCH, BranchElement, CHILDREN_MIN, ELEMENT_LEN, HEADER_LEN, Header, INLINE_FRACTION, LEAF, LeafElement,
    bucket_bytes,
};
use super::{PAGE_SIZE, Unwritable};

pub(super) static ZEROS: [u8; PAGE_SIZE] = [0; PAGE_SIZE];

/// Receives an image, piece by piece.
pub type Out<'a, E> = &'a mut (dyn FnMut(&[u8]) -> Result<(), E> + 'a);

/// The pages written so far.
pub(super) struct Pages<'a, E> {
    /// `None` in the first pass.
    pub(super) out: Option<Out<'a, E>>,
    /// The number of the next page.
    pub(super) next: u64,
    /// The greatest number of pages.
    pub(super) limit: u64,
    /// Header and elements of the page being written.
    pub(super) head: Vec<u8>,
}

impl<E: From<Unwritable>> Pages<'_, E> {
    /// Writes a page of `used` bytes: its header, the elements that `head` adds, and `rest`. Returns its number.
    fn write(
        &mut self,
        kind: u16,
        count: usize,
        used: usize,
        head: impl FnOnce(&mut Vec<u8>),
        rest: &[&[u8]],
    ) -> Result<u64, E> {
        let id = self.next;
        let len = used.div_ceil(PAGE_SIZE);
        self.next += len as u64;
        if self.next > self.limit {
            return Err(Unwritable::Changed.into());
        }
        let Some(out) = &mut self.out else { return Ok(id) };
        let count =
            u16::try_from(count).expect("an element has 16 bytes and shares at most 64 KiB and a page");
        let overflow = u32::try_from(len - 1).expect("a row has less than 2^31 + 2^15 bytes");
        self.head.clear();
        self.head.extend_from_slice(&Header { id, kind, count, overflow }.to_bytes());
        head(&mut self.head);
        out(&self.head)?;
        for piece in rest {
            out(piece)?;
        }
        out(&ZEROS[..len * PAGE_SIZE - used])?;
        Ok(id)
    }
}

/// The leaf page that receives the next rows.
#[derive(Clone, Default)]
struct Leaf {
    elements: Vec<LeafElement>,
    first_key: Vec<u8>,
    /// Keys and values; empty in the first pass.
    data: Vec<u8>,
    /// The length of all keys and values in bytes.
    data_len: usize,
    /// The length that the page may reach: the pages that its first row needs. Later rows use the space after a long
    /// first row.
    capacity: usize,
}

/// A row with at least this many bytes has a page of its own, and is not copied.
const LONG: usize = 1 << 16;

impl Leaf {
    fn used(&self) -> usize {
        HEADER_LEN + self.elements.len() * ELEMENT_LEN + self.data_len
    }

    fn push(&mut self, flags: u32, key: &[u8], value_len: usize) {
        if self.elements.is_empty() {
            self.capacity = (HEADER_LEN + ELEMENT_LEN + key.len() + value_len).next_multiple_of(PAGE_SIZE);
            self.first_key.clear();
            self.first_key.extend_from_slice(key);
        }
        // Counts from the end of the elements, until the number of elements is known.
        let pos = self.data_len as u32;
        self.elements.push(LeafElement {
            flags,
            pos,
            key_len: key.len() as u32,
            value_len: value_len as u32,
        });
        self.data_len += key.len() + value_len;
    }

    /// Appends the elements to a page's header.
    fn put_elements(&self, head: &mut Vec<u8>) {
        let mut to_end = self.elements.len() * ELEMENT_LEN;
        for element in &self.elements {
            let pos = element.pos + to_end as u32;
            head.extend_from_slice(&LeafElement { pos, ..*element }.to_bytes());
            to_end -= ELEMENT_LEN;
        }
    }

    /// A hash of the rows.
    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.elements.iter().for_each(|element| element.to_bytes().hash(&mut hasher));
        self.data.hash(&mut hasher);
        hasher.finish()
    }

    fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
        self.data_len = 0;
    }
}

/// The branch page that receives the next children on its level.
#[derive(Clone, Default)]
struct Branch {
    /// The first key and the number of each child.
    children: Vec<(Vec<u8>, u64)>,
    /// The number of children that fit into a page; never fewer than [`CHILDREN_MIN`], if there are as many.
    fit: usize,
    /// The length of these children in bytes, without the header.
    fit_len: usize,
}

impl Branch {
    fn push(&mut self, key: Vec<u8>, page: u64) {
        self.children.push((key, page));
        self.refit();
    }

    fn refit(&mut self) {
        while let Some((key, _)) = self.children.get(self.fit) {
            let len = self.fit_len + ELEMENT_LEN + key.len();
            if self.fit >= CHILDREN_MIN && HEADER_LEN + len > PAGE_SIZE {
                break;
            }
            self.fit += 1;
            self.fit_len = len;
        }
    }

    /// Writes a page with the first `count` children; returns its first key and its number.
    fn write<E: From<Unwritable>>(
        &mut self,
        pages: &mut Pages<'_, E>,
        count: usize,
    ) -> Result<(Vec<u8>, u64), E> {
        let children = &self.children[..count];
        let used = HEADER_LEN + children.iter().map(|(key, _)| ELEMENT_LEN + key.len()).sum::<usize>();
        let head = |head: &mut Vec<u8>| {
            let mut pos = count * ELEMENT_LEN;
            for (key, page) in children {
                let element = BranchElement { pos: pos as u32, key_len: key.len() as u32, page: *page };
                head.extend_from_slice(&element.to_bytes());
                pos = pos + key.len() - ELEMENT_LEN;
            }
            for (key, _) in children {
                head.extend_from_slice(key);
            }
        };
        let id = pages.write(BRANCH, count, used, head, &[])?;
        let key = self.children.drain(..count).next().expect("a page has children").0;
        self.fit = 0;
        self.fit_len = 0;
        self.refit();
        Ok((key, id))
    }
}

/// For each level of branches, the first key and the number of some children.
pub(super) type Edge = Vec<Vec<(Vec<u8>, u64)>>;

/// The numbers of written leaves, by the hashes of their rows.
pub(super) type Leaves = HashMap<u64, u64>;

/// The leaves of a tree that shares pages with an earlier one.
#[derive(Clone)]
pub(super) struct Sharing {
    pub(super) earlier: Leaves,
    pub(super) own: Leaves,
}

/// A tree under construction.
#[derive(Clone, Default)]
pub(super) struct Tree {
    leaf: Leaf,
    /// The branch levels, the lowest first.
    branches: Vec<Branch>,
    pub(super) last_key: Vec<u8>,
    /// `None`: each leaf is written.
    pub(super) sharing: Option<Sharing>,
}

impl Tree {
    /// A tree that continues a written one. `edge` has the children that the last page of each level keeps, the lowest level first.
    pub(super) fn after(edge: Edge, last_key: Vec<u8>) -> Self {
        let mut branches: Vec<Branch> =
            edge.into_iter().map(|children| Branch { children, ..Branch::default() }).collect();
        branches.iter_mut().for_each(Branch::refit);
        Self { branches, last_key, ..Self::default() }
    }

    /// An empty tree that writes only the leaves which an earlier tree lacks.
    pub(super) fn sharing(earlier: Leaves) -> Self {
        Self { sharing: Some(Sharing { earlier, own: Leaves::new() }), ..Self::default() }
    }

    /// Adds a row. `value` may come in several pieces; the first pass uses only their length, `value_len`.
    pub(super) fn row<E: From<Unwritable>>(
        &mut self,
        pages: &mut Pages<'_, E>,
        flags: u32,
        key: &[u8],
        value_len: usize,
        value: &[&[u8]],
    ) -> Result<(), E> {
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        let len = ELEMENT_LEN + key.len() + value_len;
        let long = len >= LONG;
        if !self.leaf.elements.is_empty() && (long || self.leaf.used() + len > self.leaf.capacity) {
            self.end_leaf(pages)?;
        }
        self.leaf.push(flags, key, value_len);
        if long {
            let leaf = &self.leaf;
            let mut rest = vec![key];
            rest.extend_from_slice(value);
            let id = pages.write(LEAF, 1, leaf.used(), |head| leaf.put_elements(head), &rest)?;
            self.leaf.clear();
            return self.child(pages, 0, key.to_vec(), id);
        }
        if pages.out.is_some() {
            self.leaf.data.extend_from_slice(key);
            value.iter().for_each(|piece| self.leaf.data.extend_from_slice(piece));
        }
        Ok(())
    }

    /// Lets the next row begin a new leaf.
    pub(super) fn cut<E: From<Unwritable>>(&mut self, pages: &mut Pages<'_, E>) -> Result<(), E> {
        if self.leaf.elements.is_empty() { Ok(()) } else { self.end_leaf(pages) }
    }

    fn end_leaf<E: From<Unwritable>>(&mut self, pages: &mut Pages<'_, E>) -> Result<(), E> {
        let leaf = &mut self.leaf;
        let head = |head: &mut Vec<u8>| leaf.put_elements(head);
        let mut write = || pages.write(LEAF, leaf.elements.len(), leaf.used(), head, &[&leaf.data]);
        let id = match &mut self.sharing {
            None => write()?,
            Some(Sharing { earlier, own }) => {
                let digest = leaf.digest();
                let id = earlier.get(&digest).copied().map_or_else(write, Ok)?;
                own.insert(digest, id);
                id
            }
        };
        let key = std::mem::take(&mut leaf.first_key);
        leaf.clear();
        self.child(pages, 0, key, id)
    }

    /// Adds a child to a level of branches. A branch is written only when it has [`CHILDREN_MIN`] children more than
    /// fit. So enough children remain for the last page of the level.
    fn child<E: From<Unwritable>>(
        &mut self,
        pages: &mut Pages<'_, E>,
        level: usize,
        key: Vec<u8>,
        page: u64,
    ) -> Result<(), E> {
        if level == self.branches.len() {
            self.branches.push(Branch::default());
        }
        let branch = &mut self.branches[level];
        branch.push(key, page);
        if branch.children.len() == branch.fit + CHILDREN_MIN {
            let (key, page) = branch.write(pages, branch.fit)?;
            self.child(pages, level + 1, key, page)?;
        }
        Ok(())
    }

    /// Writes the remaining pages of a bucket. Returns its entry, and the length of that. In the first pass, the entry lacks the rows.
    pub(super) fn end_bucket<E: From<Unwritable>>(
        &mut self,
        pages: &mut Pages<'_, E>,
    ) -> Result<(Vec<u8>, usize), E> {
        if !self.is_inline() {
            let entry = bucket_bytes(self.end(pages)?);
            return Ok((entry.to_vec(), entry.len()));
        }
        let mut entry = bucket_bytes(0).to_vec();
        let len = entry.len() + self.leaf.used();
        let count = self.leaf.elements.len() as u16;
        entry.extend_from_slice(&Header { id: 0, kind: LEAF, count, overflow: 0 }.to_bytes());
        self.leaf.put_elements(&mut entry);
        entry.extend_from_slice(&self.leaf.data);
        Ok((entry, len))
    }

    /// Whether the tree is small enough for an inline bucket.
    fn is_inline(&self) -> bool {
        self.branches.is_empty() && self.leaf.used() <= PAGE_SIZE / INLINE_FRACTION
    }

    /// Writes the remaining pages; returns the number of the root page.
    pub(super) fn end<E: From<Unwritable>>(&mut self, pages: &mut Pages<'_, E>) -> Result<u64, E> {
        if self.branches.is_empty() || !self.leaf.elements.is_empty() {
            self.end_leaf(pages)?;
        }
        let mut level = 0;
        loop {
            let top = level + 1 == self.branches.len();
            let branch = &mut self.branches[level];
            if let ([(_, page)], true) = (&branch.children[..], top) {
                return Ok(*page);
            }
            // One child too many for a single page: the last page gets two children.
            if branch.fit < branch.children.len() && branch.fit > CHILDREN_MIN {
                let (key, page) = branch.write(pages, branch.fit - 1)?;
                self.child(pages, level + 1, key, page)?;
            }
            let branch = &mut self.branches[level];
            let (key, page) = branch.write(pages, branch.children.len())?;
            self.child(pages, level + 1, key, page)?;
            level += 1;
        }
    }
}
