//! A disk in memory that fails in the ways that real disks may.
//!
//! Until a file is synced, a power failure may keep any subset of the 512-byte
//! sectors written to it, in any order. A failed sync loses some of them for
//! good, although reads still return them. A failed write has written a part.
//! Until the directory is synced, a power failure may keep any subset of the
//! changes to file names.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::{Disk, File};

const SECTOR: usize = 512;

/// The effect of an injected fault on an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The operation fails with EIO, once.
    Io,
    /// The operation fails with ENOSPC if it needs space (a creation, a reservation, a write). Otherwise it succeeds.
    Full,
    /// The process dies during the operation, which is done in part. All later operations fail.
    Death,
}

/// The way a run ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// Only the process ends. All written data survives.
    Kill,
    /// The machine loses power. Only a part of the data that was not synced survives.
    PowerCut,
}

/// The disk; clones share it.
#[derive(Clone)]
pub struct FakeDisk {
    state: Arc<Mutex<State>>,
    /// The run of the process that holds this handle. Handles of earlier runs do not work.
    run: u64,
}

struct State {
    random: StdRng,
    nodes: Vec<Node>,
    names: BTreeMap<String, usize>,
    names_durable: BTreeMap<String, usize>,
    names_pending: Vec<NameChange>,
    fault: Option<(u64, Fault)>,
    dead: bool,
    run: u64,
    /// The length of the longest read so far.
    read_max: usize,
}

#[derive(Default)]
struct Node {
    current: Vec<u8>,
    durable: Vec<u8>,
    pending: Vec<Write>,
    /// Each read of the byte at this offset fails.
    bad_sector: Option<usize>,
}

struct Write {
    offset: usize,
    bytes: Vec<u8>,
}

enum NameChange {
    Add(String, usize),
    Remove(String),
    Rename(String, String),
}

struct FakeFile {
    disk: FakeDisk,
    node: usize,
}

impl FakeDisk {
    /// An empty disk. The seed determines its failures.
    pub fn new(seed: u64) -> Self {
        let state = State {
            random: StdRng::seed_from_u64(seed),
            nodes: Vec::new(),
            names: BTreeMap::new(),
            names_durable: BTreeMap::new(),
            names_pending: Vec::new(),
            fault: None,
            dead: false,
            run: 0,
            read_max: 0,
        };
        Self { state: Arc::new(Mutex::new(state)), run: 0 }
    }

    /// Injects a fault into the operation after the next `after` ones.
    pub fn arm(&self, after: u64, fault: Fault) {
        self.state.lock().fault = Some((after, fault));
    }

    /// Removes an injected fault. False: the process has already died from one.
    pub fn disarm(&self) -> bool {
        let mut state = self.state.lock();
        state.fault = None;
        !state.dead
    }

    /// Ends the run, and returns the disk for the next run.
    pub fn restart(&self, end: End) -> Self {
        let mut state = self.state.lock();
        state.run += 1;
        state.dead = false;
        state.fault = None;
        if end == End::PowerCut {
            state.cut_power();
        }
        Self { state: self.state.clone(), run: state.run }
    }

    /// Changes one byte on the disk.
    pub fn flip(&self, name: &str, offset: usize, mask: u8) {
        let mut state = self.state.lock();
        let node = state.names[name];
        state.nodes[node].current[offset] ^= mask;
        state.nodes[node].durable = state.nodes[node].current.clone();
    }

    /// Makes each read of one byte fail.
    pub fn break_sector(&self, name: &str, offset: usize) {
        let mut state = self.state.lock();
        let node = state.names[name];
        state.nodes[node].bad_sector = Some(offset);
    }

    /// Creates or replaces a file, as if something other than the log had written it.
    pub fn put(&self, name: &str, bytes: Vec<u8>) {
        let mut state = self.state.lock();
        let node = state.nodes.len();
        state.nodes.push(Node {
            current: bytes.clone(),
            durable: bytes,
            pending: Vec::new(),
            bad_sector: None,
        });
        state.names.insert(name.to_owned(), node);
        state.names_durable.insert(name.to_owned(), node);
    }

    /// The content of a file.
    pub fn content(&self, name: &str) -> Vec<u8> {
        let state = self.state.lock();
        state.nodes[state.names[name]].current.clone()
    }

    /// The length of the longest read so far.
    pub fn read_max(&self) -> usize {
        self.state.lock().read_max
    }

    /// The names and lengths of all files.
    pub fn files(&self) -> Vec<(String, usize)> {
        let state = self.state.lock();
        state.names.iter().map(|(name, node)| (name.clone(), state.nodes[*node].current.len())).collect()
    }

    fn with<T>(
        &self,
        needs_space: bool,
        action: impl FnOnce(&mut State, bool) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.state.lock();
        if state.dead || state.run != self.run {
            return Err(io::Error::other("the process is dead"));
        }
        let due = match &mut state.fault {
            Some((0, fault)) => {
                let fault = *fault;
                state.fault = None;
                Some(fault)
            }
            Some((after, _)) => {
                *after -= 1;
                None
            }
            None => None,
        };
        let error = match due {
            None => return action(&mut state, true),
            Some(Fault::Full) if !needs_space => return action(&mut state, true),
            Some(Fault::Full) => io::Error::from_raw_os_error(28),
            Some(Fault::Io) => io::Error::from_raw_os_error(5),
            Some(Fault::Death) => {
                state.dead = true;
                io::Error::other("the process died")
            }
        };
        action(&mut state, false)?;
        Err(error)
    }
}

impl State {
    fn cut_power(&mut self) {
        let likely = [0.0, 0.5, 0.9, 1.0][self.random.random_range(0..4)];
        let mut names = std::mem::take(&mut self.names_durable);
        for change in self.names_pending.drain(..) {
            if self.random.random_bool(likely) {
                change.apply(&mut names);
            }
        }
        self.names = names.clone();
        self.names_durable = names;
        let likely = [0.0, 0.5, 0.9, 1.0][self.random.random_range(0..4)];
        for node in &mut self.nodes {
            node.cut_power(likely, &mut self.random);
        }
    }
}

impl Node {
    fn write(&mut self, offset: usize, bytes: &[u8]) {
        if self.current.len() < offset + bytes.len() {
            self.current.resize(offset + bytes.len(), 0);
        }
        self.current[offset..offset + bytes.len()].copy_from_slice(bytes);
        // Split into sectors, because the disk writes each sector completely or not at all.
        let mut at = 0;
        while at < bytes.len() {
            let count = (SECTOR - (offset + at) % SECTOR).min(bytes.len() - at);
            self.pending.push(Write { offset: offset + at, bytes: bytes[at..at + count].to_vec() });
            at += count;
        }
    }

    fn cut_power(&mut self, likely: f64, random: &mut StdRng) {
        if self.current.len() > self.durable.len() && random.random_bool(likely) {
            self.durable.resize(self.current.len(), 0);
        }
        let mut pending = std::mem::take(&mut self.pending);
        pending.retain(|_| random.random_bool(likely));
        while !pending.is_empty() {
            let Write { offset, bytes } = pending.swap_remove(random.random_range(0..pending.len()));
            if let Some(sector) = self.durable.get_mut(offset..offset + bytes.len()) {
                sector.copy_from_slice(&bytes);
            }
        }
        self.current = self.durable.clone();
    }
}

impl NameChange {
    fn apply(self, names: &mut BTreeMap<String, usize>) {
        match self {
            Self::Add(name, node) => {
                names.insert(name, node);
            }
            Self::Remove(name) => {
                names.remove(&name);
            }
            Self::Rename(from, to) => {
                if let Some(node) = names.remove(&from) {
                    names.insert(to, node);
                }
            }
        }
    }
}

impl Disk for FakeDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.with(false, |state, _| Ok(state.names.keys().cloned().collect()))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.with(true, |state, whole| {
            if state.names.contains_key(name) {
                return Err(io::Error::from(io::ErrorKind::AlreadyExists));
            }
            let node = state.nodes.len();
            if whole {
                state.nodes.push(Node::default());
                state.names.insert(name.to_owned(), node);
                state.names_pending.push(NameChange::Add(name.to_owned(), node));
            }
            Ok(Arc::new(FakeFile { disk: self.clone(), node }) as Arc<dyn File>)
        })
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.with(false, |state, _| {
            let node = *state.names.get(name).ok_or(io::ErrorKind::NotFound)?;
            Ok(Arc::new(FakeFile { disk: self.clone(), node }) as Arc<dyn File>)
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.with(false, |state, whole| {
            if whole {
                let node = state.names.remove(from).ok_or(io::ErrorKind::NotFound)?;
                state.names.insert(to.to_owned(), node);
                state.names_pending.push(NameChange::Rename(from.to_owned(), to.to_owned()));
            }
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.with(false, |state, whole| {
            if whole {
                state.names.remove(name).ok_or(io::ErrorKind::NotFound)?;
                state.names_pending.push(NameChange::Remove(name.to_owned()));
            }
            Ok(())
        })
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.with(false, |state, whole| {
            if whole {
                for change in state.names_pending.drain(..) {
                    change.apply(&mut state.names_durable);
                }
            }
            Ok(())
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("fake").join(name)
    }
}

impl File for FakeFile {
    fn len(&self) -> io::Result<u64> {
        self.disk.with(false, |state, _| Ok(state.nodes[self.node].current.len() as u64))
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.with(false, |state, _| {
            state.read_max = state.read_max.max(buffer.len());
            let offset = offset as usize;
            if state.nodes[self.node]
                .bad_sector
                .is_some_and(|at| (offset..offset + buffer.len()).contains(&at))
            {
                return Err(rustix::io::Errno::IO.into());
            }
            let bytes = state.nodes[self.node].current.get(offset..offset + buffer.len());
            buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn has_bad_sector(&self, _path: &std::path::Path, offset: u64) -> bool {
        let bad_sector = self.disk.state.lock().nodes[self.node].bad_sector;
        bad_sector.is_some_and(|at| at as u64 / badsector::PAGE == offset / badsector::PAGE)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.with(true, |state, whole| {
            let count = if whole { bytes.len() } else { state.random.random_range(0..=bytes.len()) };
            state.nodes[self.node].write(offset as usize, &bytes[..count]);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.with(false, |state, whole| {
            let State { nodes, random, .. } = state;
            let node = &mut nodes[self.node];
            if whole {
                // Only pending writes become durable. Sectors that an earlier failed sync lost stay lost.
                node.durable.resize(node.current.len(), 0);
                for Write { offset, bytes } in node.pending.drain(..) {
                    node.durable[offset..offset + bytes.len()].copy_from_slice(&bytes);
                }
            } else {
                node.pending.retain(|_| random.random_bool(0.5));
            }
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.disk.with(true, |state, whole| {
            let node = &mut state.nodes[self.node];
            if whole && node.current.len() < len as usize {
                node.current.resize(len as usize, 0);
            }
            Ok(())
        })
    }
}
