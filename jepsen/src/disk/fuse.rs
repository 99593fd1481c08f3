//! The FUSE file system: answers the kernel's requests from the [`Tree`].
//!
//! One thread serves all requests. While the disk hangs, writes and syncs wait
//! in a queue, so that the thread can still serve reads. A slow sync waits in a
//! thread of its own.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use fuser::{
    BsdFileFlags, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    LockOwner, OpenFlags, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty,
    ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, TimeOrNow, WriteFlags,
};
use rustix::fs::{FallocateFlags, OFlags};

use super::Shared;
use super::tree::{Kind, Node, Tree};

/// How long the kernel may cache names and attributes. Only the kernel changes them, so the cache stays valid.
const TTL: Duration = Duration::from_secs(3600);
const PERMISSIONS: u32 = 0o7777;
const BLOCK: u32 = 4096;
/// The reported size of the disk, in blocks. It has no effect.
const BLOCKS: u64 = 64 << 20;
/// RocksDB writes its diagnostics to this file, also a second after a restart. It rightly ignores a full disk there.
const DIAGNOSTICS: &str = "LOG";

/// The file system of one mount.
pub struct Served {
    shared: Arc<Shared>,
    /// The content of each open directory, as it was when it was opened.
    listings: Mutex<HashMap<u64, Listing>>,
    handles: AtomicU64,
}

/// The entries of a directory: inode number, type and name.
type Listing = Vec<(u64, FileType, OsString)>;

type Result<T> = std::result::Result<T, Errno>;

impl Served {
    pub fn new(shared: Arc<Shared>) -> Served {
        Served { shared, listings: Mutex::default(), handles: AtomicU64::new(1) }
    }

    /// Executes a request that never waits for the disk, because the tree is in memory.
    fn with_tree<T>(&self, action: impl FnOnce(&mut Tree) -> Result<T>) -> Result<T> {
        self.shared.with_tree(action)
    }

    /// Executes a request that writes without a sync.
    fn write<T: 'static>(
        &self,
        change: impl FnOnce(&Shared, &mut Tree) -> Result<T> + Send + 'static,
        answer: impl FnOnce(Result<T>) + Send + 'static,
    ) {
        self.store(false, change, answer);
    }

    /// Executes a request that writes or syncs: it waits while the disk hangs, and returns an error while it fails. A
    /// slow sync takes effect at its end.
    fn store<T: 'static>(
        &self,
        syncs: bool,
        change: impl FnOnce(&Shared, &mut Tree) -> Result<T> + Send + 'static,
        answer: impl FnOnce(Result<T>) + Send + 'static,
    ) {
        let shared = Arc::clone(&self.shared);
        let request = move || {
            if syncs {
                shared.switches.count_sync();
            }
            let result = match shared.switches.is_failing() {
                true => {
                    shared.switches.refuse();
                    Err(Errno::EIO)
                }
                false => shared.with_tree(|tree| change(&shared, tree)),
            };
            answer(result);
        };
        let time = self.shared.switches.sync_time();
        if !syncs || time.is_zero() {
            return self.shared.switches.when_not_hanging(request);
        }
        let shared = Arc::clone(&self.shared);
        std::thread::spawn(move || {
            std::thread::sleep(time);
            shared.switches.when_not_hanging(request);
        });
    }

    fn make(
        &self,
        request: &Request,
        (parent, name): (INodeNo, &OsStr),
        is_directory: bool,
        mode: u32,
        answer: impl FnOnce(Result<FileAttr>) + Send + 'static,
    ) {
        let name = name.to_owned();
        let owner = (request.uid(), request.gid());
        self.write(
            move |shared, tree| {
                if is_directory {
                    shared.reserve_space(u64::from(BLOCK))?;
                }
                let number = tree.make(parent.0, &name, is_directory, mode & PERMISSIONS, owner)?;
                attributes(tree, number)
            },
            answer,
        );
    }
}

impl Shared {
    fn with_tree<T>(&self, action: impl FnOnce(&mut Tree) -> Result<T>) -> Result<T> {
        self.tree().as_mut().ok_or(Errno::EIO).and_then(action)
    }

    /// Takes space for all `bytes`, or fails without taking any.
    fn reserve_space(&self, bytes: u64) -> Result<()> {
        let taken = self.switches.take_space(bytes);
        if taken < bytes {
            self.switches.return_space(taken);
            self.switches.refuse();
            return Err(Errno::ENOSPC);
        }
        Ok(())
    }

    /// Changes names, and returns the space of the `replaced` file if it is no longer used.
    fn changing_names(
        &self,
        tree: &mut Tree,
        replaced: Result<u64>,
        change: impl FnOnce(&mut Tree) -> Result<()>,
    ) -> Result<()> {
        change(tree)?;
        if let Ok(number) = replaced {
            self.switches.return_space(unused_bytes(tree, number));
        }
        Ok(())
    }
}

impl Filesystem for Served {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.with_tree(|tree| attributes(tree, tree.lookup(parent.0, name)?)) {
            Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
            Err(error) => reply.error(error),
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        answer_attributes(self.with_tree(|tree| attributes(tree, ino.0)), reply);
    }

    fn setattr(
        &self,
        _: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        _atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        _fh: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        if mode.is_some() && self.shared.switches.is_share() {
            return reply.error(Errno::EPERM);
        }
        self.write(
            move |shared, tree| {
                if let Some(size) = size {
                    // If the file grows, the new part is a hole, which takes no space.
                    let content = tree.content(ino.0)?;
                    let freed = content.size().saturating_sub(size);
                    content.resize(size)?;
                    shared.switches.return_space(freed);
                    changed(tree, ino.0)?;
                }
                let node = tree.node_mut(ino.0)?;
                node.mode = mode.map_or(node.mode, |mode| mode & PERMISSIONS);
                node.owner = (uid.unwrap_or(node.owner.0), gid.unwrap_or(node.owner.1));
                match mtime {
                    Some(TimeOrNow::SpecificTime(time)) => node.changed = time,
                    Some(TimeOrNow::Now) => node.changed = SystemTime::now(),
                    None => {}
                }
                attributes(tree, ino.0)
            },
            |attributes| answer_attributes(attributes, reply),
        );
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        _rdev: u32,
        reply: ReplyEntry,
    ) {
        if self.shared.switches.is_share() {
            return reply.error(Errno::EOPNOTSUPP);
        }
        self.make(request, (parent, name), false, mode, |made| answer_entry(made, reply));
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        reply: ReplyEntry,
    ) {
        self.make(request, (parent, name), true, mode, |made| answer_entry(made, reply));
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        _flags: i32,
        reply: ReplyCreate,
    ) {
        let shared = Arc::clone(&self.shared);
        self.make(request, (parent, name), false, mode, move |made| {
            let opened = made.and_then(|made| {
                shared.with_tree(|tree| {
                    tree.node_mut(made.ino.0)?.opens += 1;
                    Ok(made)
                })
            });
            match opened {
                Ok(made) => {
                    reply.created(&TTL, &made, Generation(0), FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE);
                }
                Err(error) => reply.error(error),
            }
        });
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        let unlink = move |shared: &Shared, tree: &mut Tree| {
            let number = tree.lookup(parent.0, &name);
            shared.changing_names(tree, number, |tree| tree.unlink(parent.0, &name, false))
        };
        self.write(unlink, |done| answer(done, reply));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = name.to_owned();
        self.write(move |_, tree| tree.unlink(parent.0, &name, true), |done| answer(done, reply));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        let name = name.to_owned();
        let newname = newname.to_owned();
        let rename = move |shared: &Shared, tree: &mut Tree| {
            if flags.contains(RenameFlags::RENAME_EXCHANGE) {
                return Err(Errno::EINVAL);
            }
            if shared.switches.is_share() && flags.contains(RenameFlags::RENAME_NOREPLACE) {
                return Err(Errno::EINVAL);
            }
            if shared.switches.is_share() && tree.has_open_file(tree.lookup(parent.0, &name)?) {
                return Err(Errno::EACCES);
            }
            let replaced = tree.lookup(newparent.0, &newname);
            if flags.contains(RenameFlags::RENAME_NOREPLACE) && replaced.is_ok() {
                return Err(Errno::EEXIST);
            }
            shared.changing_names(tree, replaced, |tree| {
                tree.rename((parent.0, &name), (newparent.0, &newname))
            })
        };
        self.write(rename, |done| answer(done, reply));
    }

    fn link(&self, _: &Request, ino: INodeNo, newparent: INodeNo, newname: &OsStr, reply: ReplyEntry) {
        if self.shared.switches.is_share() {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let newname = newname.to_owned();
        self.write(
            move |_, tree| {
                tree.link(ino.0, newparent.0, &newname)?;
                attributes(tree, ino.0)
            },
            |made| answer_entry(made, reply),
        );
    }

    fn open(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let opened = self.with_tree(|tree| {
            tree.node_mut(ino.0)?.opens += 1;
            Ok(())
        });
        match opened {
            Ok(()) => reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE),
            Err(error) => reply.error(error),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.with_tree(|tree| Ok(tree.content(ino.0)?.read(offset, u64::from(size))?)) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error),
        }
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let data = data.to_vec();
        let synced = OFlags::from_bits_retain(flags.0 as u32).intersects(OFlags::DSYNC | OFlags::SYNC);
        let write = move |shared: &Shared, tree: &mut Tree| {
            let size = tree.content(ino.0)?.size();
            let end = offset + data.len() as u64;
            let growth = end.saturating_sub(size.max(offset));
            let missing = growth - shared.switches.take_space(growth);
            if missing > 0 && !tree.has_name(ino.0, DIAGNOSTICS) {
                shared.switches.refuse();
            }
            // If the data does not fit, only its first part is written.
            let data = &data[..data.len() - missing as usize];
            if missing > 0 && data.is_empty() {
                return Err(Errno::ENOSPC);
            }
            tree.content(ino.0)?.write(offset, data)?;
            changed(tree, ino.0)?;
            if synced {
                tree.sync_file(ino.0)?;
            }
            Ok(data.len() as u32)
        };
        self.store(synced, write, |written| match written {
            Ok(length) => reply.written(length),
            Err(error) => reply.error(error),
        });
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let closed = self.with_tree(|tree| {
            let node = tree.node_mut(ino.0)?;
            node.opens = node.opens.saturating_sub(1);
            self.shared.switches.return_space(unused_bytes(tree, ino.0));
            Ok(())
        });
        answer(closed, reply);
    }

    fn fsync(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.store(true, move |_, tree| tree.sync_file(ino.0), |done| answer(done, reply));
    }

    fn fsyncdir(&self, _: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        if self.shared.switches.lacks_folder_syncs() {
            return reply.error(Errno::EINVAL);
        }
        let sync = move |_: &Shared, tree: &mut Tree| {
            tree.sync_directory(ino.0);
            Ok(())
        };
        self.store(true, sync, |done| answer(done, reply));
    }

    fn opendir(&self, _: &Request, ino: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let listing = self.with_tree(|tree| {
            let directory = tree.directory(ino.0)?;
            let mut listing = vec![
                (ino.0, FileType::Directory, ".".into()),
                (directory.parent, FileType::Directory, "..".into()),
            ];
            for (name, number) in &directory.names {
                listing.push((*number, file_type(tree.node(*number)?), name.clone()));
            }
            Ok(listing)
        });
        match listing {
            Ok(listing) => {
                let handle = self.handles.fetch_add(1, Ordering::Relaxed);
                self.listings.lock().expect("the lock is not poisoned").insert(handle, listing);
                reply.opened(FileHandle(handle), FopenFlags::empty());
            }
            Err(error) => reply.error(error),
        }
    }

    fn readdir(&self, _: &Request, _: INodeNo, fh: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let listings = self.listings.lock().expect("the lock is not poisoned");
        let Some(listing) = listings.get(&fh.0) else { return reply.error(Errno::EBADF) };
        for (at, (number, kind, name)) in listing.iter().enumerate().skip(offset as usize) {
            if reply.add(INodeNo(*number), at as u64 + 1, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, fh: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.listings.lock().expect("the lock is not poisoned").remove(&fh.0);
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let switches = &self.shared.switches;
        let free = if switches.is_full() { switches.free_space() / u64::from(BLOCK) } else { BLOCKS / 2 };
        reply.statfs(BLOCKS, free, free, BLOCKS, free, BLOCK, 255, BLOCK);
    }

    fn fallocate(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let mode = FallocateFlags::from_bits_retain(mode as u32);
        let allocate = move |shared: &Shared, tree: &mut Tree| {
            let content = tree.content(ino.0)?;
            let growth = (offset + length).saturating_sub(content.size());
            let zeroes = FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
            if !(zeroes | FallocateFlags::KEEP_SIZE).contains(mode) {
                return Err(Errno::EOPNOTSUPP);
            }
            if mode.intersects(zeroes) {
                content.zero(offset, length)?;
            } else {
                shared.reserve_space(growth)?;
            }
            if !mode.contains(FallocateFlags::KEEP_SIZE) && offset + length > content.size() {
                content.resize(offset + length)?;
            }
            changed(tree, ino.0)
        };
        self.write(allocate, |done| answer(done, reply));
    }
}

/// The size of a file that has no name and is not open; otherwise 0.
fn unused_bytes(tree: &Tree, number: u64) -> u64 {
    match tree.node(number) {
        Ok(Node { kind: Kind::File(content), links: 0, opens: 0, .. }) => content.size(),
        _ => 0,
    }
}

fn changed(tree: &mut Tree, number: u64) -> Result<()> {
    tree.node_mut(number)?.changed = SystemTime::now();
    Ok(())
}

fn attributes(tree: &Tree, number: u64) -> Result<FileAttr> {
    let node = tree.node(number)?;
    let size = match &node.kind {
        Kind::File(content) => content.size(),
        Kind::Directory(_) => u64::from(BLOCK),
    };
    Ok(FileAttr {
        ino: INodeNo(number),
        size,
        blocks: size.div_ceil(512),
        atime: node.changed,
        mtime: node.changed,
        ctime: node.changed,
        crtime: node.changed,
        kind: file_type(node),
        perm: node.mode as u16,
        nlink: node.links,
        uid: node.owner.0,
        gid: node.owner.1,
        rdev: 0,
        blksize: BLOCK,
        flags: 0,
    })
}

fn file_type(node: &Node) -> FileType {
    match node.kind {
        Kind::File(_) => FileType::RegularFile,
        Kind::Directory(_) => FileType::Directory,
    }
}

fn answer(done: Result<()>, reply: ReplyEmpty) {
    match done {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

fn answer_entry(made: Result<FileAttr>, reply: ReplyEntry) {
    match made {
        Ok(attributes) => reply.entry(&TTL, &attributes, Generation(0)),
        Err(error) => reply.error(error),
    }
}

fn answer_attributes(attributes: Result<FileAttr>, reply: ReplyAttr) {
    match attributes {
        Ok(attributes) => reply.attr(&TTL, &attributes),
        Err(error) => reply.error(error),
    }
}
