//! The files and directories of a disk, by inode number: the current names, and
//! the names that would be there after a crash.
//!
//! Changes of names are queued until a sync. The changes of one directory
//! become durable in order. A change that concerns two directories, such as a
//! rename, becomes durable in both at once.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::SystemTime;

use fuser::Errno;
use rand::RngExt;
use rand::rngs::StdRng;

use super::content::Content;
use super::{Loss, Lost, NameSync};

/// The number of the root.
pub const ROOT: u64 = 1;

/// All files and directories of a disk.
#[derive(Debug)]
pub struct Tree {
    store: PathBuf,
    rule: NameSync,
    nodes: BTreeMap<u64, Node>,
    /// The unsynced changes of names, in order.
    changes: Vec<Change>,
    last: u64,
}

/// A file or a directory.
#[derive(Debug)]
pub struct Node {
    /// The type, with the content.
    pub kind: Kind,
    /// Permissions.
    pub mode: u32,
    /// The user and the group.
    pub owner: (u32, u32),
    /// The time of the last change.
    pub changed: SystemTime,
    /// The number of names that lead to it.
    pub links: u32,
    /// How many times it is open.
    pub opens: u32,
}

/// The type of a node, with its content.
#[derive(Debug)]
pub enum Kind {
    /// A file.
    File(Content),
    /// A directory.
    Directory(Directory),
}

/// The entries of a directory.
#[derive(Debug, Default)]
pub struct Directory {
    /// The parent directory.
    pub parent: u64,
    /// The current names, with the inode numbers.
    pub names: BTreeMap<OsString, u64>,
    /// The names that remain after a crash.
    synced: BTreeMap<OsString, u64>,
}

/// Entries that change together: directory, name, and the new inode number, or `None` if the name is removed.
type Change = Vec<(u64, OsString, Option<u64>)>;

type Result<T> = std::result::Result<T, Errno>;

impl Tree {
    pub fn new(store: PathBuf, rule: NameSync) -> Tree {
        let mut tree = Tree { store, rule, nodes: BTreeMap::new(), changes: Vec::new(), last: ROOT };
        let root = Kind::Directory(Directory { parent: ROOT, ..Directory::default() });
        tree.nodes.insert(ROOT, Node::new(root, 0o755, (0, 0)));
        tree
    }

    pub fn node(&self, number: u64) -> Result<&Node> {
        self.nodes.get(&number).ok_or(Errno::ESTALE)
    }

    pub fn node_mut(&mut self, number: u64) -> Result<&mut Node> {
        self.nodes.get_mut(&number).ok_or(Errno::ESTALE)
    }

    pub fn has_name(&self, number: u64, name: &str) -> bool {
        self.nodes.values().any(|node| {
            matches!(&node.kind, Kind::Directory(directory) if directory.names.get(OsStr::new(name)) == Some(&number))
        })
    }

    /// Returns true if this is a directory with an open file, at any depth.
    pub fn has_open_file(&self, number: u64) -> bool {
        let Ok(directory) = self.directory(number) else { return false };
        let mut inner = directory.names.values();
        inner.any(|inner| self.node(*inner).is_ok_and(|node| node.opens > 0) || self.has_open_file(*inner))
    }

    pub fn directory(&self, number: u64) -> Result<&Directory> {
        match &self.node(number)?.kind {
            Kind::Directory(directory) => Ok(directory),
            Kind::File(_) => Err(Errno::ENOTDIR),
        }
    }

    fn directory_mut(&mut self, number: u64) -> Result<&mut Directory> {
        match &mut self.node_mut(number)?.kind {
            Kind::Directory(directory) => Ok(directory),
            Kind::File(_) => Err(Errno::ENOTDIR),
        }
    }

    pub fn content(&mut self, number: u64) -> Result<&mut Content> {
        match &mut self.node_mut(number)?.kind {
            Kind::File(content) => Ok(content),
            Kind::Directory(_) => Err(Errno::EISDIR),
        }
    }

    pub fn lookup(&self, directory: u64, name: &OsStr) -> Result<u64> {
        self.directory(directory)?.names.get(name).copied().ok_or(Errno::ENOENT)
    }

    /// Creates an empty file or directory.
    pub fn make(
        &mut self,
        parent: u64,
        name: &OsStr,
        is_directory: bool,
        mode: u32,
        owner: (u32, u32),
    ) -> Result<u64> {
        if self.lookup(parent, name).is_ok() {
            return Err(Errno::EEXIST);
        }
        self.last += 1;
        let number = self.last;
        let kind = match is_directory {
            true => Kind::Directory(Directory { parent, ..Directory::default() }),
            false => Kind::File(Content::create(self.store.join(number.to_string()))?),
        };
        self.nodes.insert(number, Node::new(kind, mode, owner));
        self.change(vec![(parent, name.to_owned(), Some(number))])?;
        Ok(number)
    }

    /// Adds a name to a file.
    pub fn link(&mut self, number: u64, parent: u64, name: &OsStr) -> Result<()> {
        if self.lookup(parent, name).is_ok() {
            return Err(Errno::EEXIST);
        }
        self.change(vec![(parent, name.to_owned(), Some(number))])
    }

    /// Removes the name of a file or of an empty directory.
    pub fn unlink(&mut self, parent: u64, name: &OsStr, is_directory: bool) -> Result<()> {
        let number = self.lookup(parent, name)?;
        match &self.node(number)?.kind {
            Kind::Directory(_) if !is_directory => return Err(Errno::EISDIR),
            Kind::File(_) if is_directory => return Err(Errno::ENOTDIR),
            Kind::Directory(directory) if !directory.names.is_empty() => return Err(Errno::ENOTEMPTY),
            Kind::Directory(_) | Kind::File(_) => {}
        }
        self.change(vec![(parent, name.to_owned(), None)])
    }

    pub fn rename(&mut self, from: (u64, &OsStr), to: (u64, &OsStr)) -> Result<()> {
        let number = self.lookup(from.0, from.1)?;
        if let Ok(replaced) = self.lookup(to.0, to.1) {
            if replaced == number {
                return Ok(());
            }
            if self.directory(replaced).is_ok_and(|directory| !directory.names.is_empty()) {
                return Err(Errno::ENOTEMPTY);
            }
        }
        self.change(vec![(from.0, from.1.to_owned(), None), (to.0, to.1.to_owned(), Some(number))])?;
        if let Ok(directory) = self.directory_mut(number) {
            directory.parent = to.0;
        }
        Ok(())
    }

    /// Makes the content of a file durable, and under [`NameSync::Journal`] all names too.
    pub fn sync_file(&mut self, number: u64) -> Result<()> {
        self.content(number)?.sync();
        if self.rule == NameSync::Journal && !self.changes.is_empty() {
            let changes = std::mem::take(&mut self.changes);
            self.apply(changes);
        }
        Ok(())
    }

    /// Makes the names of a directory durable, together with all changes that they depend on.
    pub fn sync_directory(&mut self, number: u64) {
        let mut concerned = BTreeSet::from([number]);
        let mut synced = Vec::new();
        let mut others = Vec::new();
        // Starts with the last change: it shows which other directories its earlier changes depend on.
        for change in std::mem::take(&mut self.changes).into_iter().rev() {
            let part =
                self.rule == NameSync::Journal || change.iter().any(|entry| concerned.contains(&entry.0));
            if part {
                concerned.extend(change.iter().map(|entry| entry.0));
                synced.push(change);
            } else {
                others.push(change);
            }
        }
        synced.reverse();
        others.reverse();
        self.changes = others;
        self.apply(synced);
    }

    /// Restores the synced state, plus a part of the unsynced changes if `loss` allows it. All files must be closed.
    pub fn crash(&mut self, loss: Loss, rng: &mut StdRng) -> std::io::Result<Lost> {
        let mut changes = std::mem::take(&mut self.changes);
        let kept = match loss {
            Loss::All => 0,
            Loss::Torn => rng.random_range(0..=changes.len()),
        };
        let lost = changes.split_off(kept);
        self.apply(changes);
        let mut links = BTreeMap::<u64, u32>::new();
        for node in self.nodes.values_mut() {
            if let Kind::Directory(directory) = &mut node.kind {
                directory.names.clone_from(&directory.synced);
                for number in directory.names.values() {
                    *links.entry(*number).or_default() += 1;
                }
            }
        }
        let mut files = 0;
        for (number, node) in &mut self.nodes {
            node.opens = 0;
            node.links = links.get(number).copied().unwrap_or_default();
            if let Kind::File(content) = &mut node.kind {
                files += usize::from(content.crash(loss, rng)? && node.links > 0);
            }
        }
        self.set_parents();
        self.sweep();
        Ok(Lost { files, names: lost.len() })
    }

    /// Changes names. A crash before the next sync can undo this.
    fn change(&mut self, change: Change) -> Result<()> {
        for (directory, name, number) in &change {
            let names = &mut self.directory_mut(*directory)?.names;
            let before = match number {
                Some(number) => names.insert(name.clone(), *number),
                None => names.remove(name),
            };
            self.node_mut(*directory)?.changed = SystemTime::now();
            if let Some(before) = before {
                self.node_mut(before)?.links -= 1;
            }
            if let Some(number) = number {
                self.node_mut(*number)?.links += 1;
            }
        }
        self.changes.push(change);
        Ok(())
    }

    /// Makes changes of names durable.
    fn apply(&mut self, changes: Vec<Change>) {
        for (directory, name, number) in changes.into_iter().flatten() {
            // The directory itself has been removed durably.
            let Ok(directory) = self.directory_mut(directory) else { continue };
            match number {
                Some(number) => directory.synced.insert(name, number),
                None => directory.synced.remove(&name),
            };
        }
        self.sweep();
    }

    fn set_parents(&mut self) {
        let mut parents = Vec::new();
        for (number, node) in &self.nodes {
            if let Kind::Directory(directory) = &node.kind {
                parents.extend(directory.names.values().map(|child| (*child, *number)));
            }
        }
        for (child, parent) in parents {
            if let Ok(directory) = self.directory_mut(child) {
                directory.parent = parent;
            }
        }
    }

    /// Removes the nodes that are not open and have no name, neither now nor after a crash.
    fn sweep(&mut self) {
        let mut needed = BTreeSet::from([ROOT]);
        needed.extend(self.changes.iter().flatten().filter_map(|entry| entry.2));
        for (number, node) in &self.nodes {
            if node.opens > 0 || node.links > 0 {
                needed.insert(*number);
            }
            if let Kind::Directory(directory) = &node.kind {
                needed.extend(directory.synced.values());
            }
        }
        let store = &self.store;
        self.nodes.retain(|number, node| {
            let stays = needed.contains(number);
            if !stays && matches!(node.kind, Kind::File(_)) {
                // An error is ignored: the whole store is removed in the end.
                std::fs::remove_file(store.join(number.to_string())).ok();
            }
            stays
        });
    }
}

impl Node {
    fn new(kind: Kind, mode: u32, owner: (u32, u32)) -> Node {
        Node { kind, mode, owner, changed: SystemTime::now(), links: 0, opens: 0 }
    }
}

/// Chooses one element at random.
pub fn one_of<'a, T>(some: &'a [T], rng: &mut StdRng) -> &'a T {
    &some[rng.random_range(0..some.len())]
}
