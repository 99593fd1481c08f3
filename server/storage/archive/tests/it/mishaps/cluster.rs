//! A cluster that writes an archive in the order of the server's `archiver`, on a simulated clock.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use archive::marks::{End, Fact, Mark, Members, Origin, Start};
use archive::{Branch, Moment, Part, Suffix, save};
use objects::Store;
use prost::Message;
use proto::command::{Command, command::Op};
use proto::etcdserverpb::PutRequest;
use state::EntryBody;
use tempfile::TempDir;

use crate::support::world::World;

/// The time from a start or a restore to the next one. It is one branch of the archive.
pub struct Life {
    pub branch: Branch,
    pub origin: Origin,
    pub start: Start,
    /// The time of each revision's write, and its HashKV.
    pub revisions: BTreeMap<i64, (u64, u32)>,
    /// The last revision that has reached the store.
    pub uploaded: i64,
    /// The times of the crashes.
    pub crashes: Vec<u64>,
}

/// The store, and the names of its objects in the order in which they were written.
pub struct Folder {
    dir: TempDir,
    pub store: Store,
    pub names: Vec<String>,
}

pub struct Cluster {
    pub folder: Folder,
    pub lives: Vec<Life>,
    pub time: u64,
    world: World,
    notes: Vec<Moment>,
    archived: Moment,
    base: u64,
    end: End,
}

impl Life {
    pub fn revision_at(&self, time: u64) -> i64 {
        let written = self.revisions.iter().rfind(|(_, (at, _))| *at <= time);
        written.map_or(self.start.revision, |(revision, _)| *revision)
    }
}

impl Folder {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = Store::open(&format!("file://{}", dir.path().display())).expect("a store");
        Self { dir, store, names: Vec::new() }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn written(&mut self, name: String, time: u64) {
        let file = File::open(self.path().join(&name)).expect("written");
        file.set_modified(UNIX_EPOCH + Duration::from_millis(time)).expect("ours");
        self.names.push(name);
    }

    pub fn remove(&mut self, name: &str) {
        std::fs::remove_file(self.path().join(name)).expect("listed");
        self.names.retain(|other| other != name);
    }
}

impl Cluster {
    pub async fn start() -> Self {
        let mut cluster = Self {
            folder: Folder::new(),
            lives: Vec::new(),
            time: 1 << 40,
            world: World::new(8 << 20),
            notes: Vec::new(),
            archived: Moment::default(),
            base: 0,
            end: End { index: 0, time: 0 },
        };
        cluster.begin_branch(Origin::Empty).await;
        cluster
    }

    pub fn life(&mut self) -> &mut Life {
        self.lives.last_mut().expect("the start adds one")
    }

    pub fn put(&mut self) {
        self.time += 1;
        let put =
            PutRequest { key: "k".into(), value: self.time.to_string().into(), ..PutRequest::default() };
        self.world.append(vec![EntryBody::Command(Command::from(Op::Put(put)).encode_to_vec().into())]);
        self.remember_revision();
    }

    /// Notes the state. A pause keeps its first and its last note.
    pub fn note(&mut self) -> Moment {
        let now = Moment {
            index: self.world.log.len() as u64,
            revision: self.world.model.revision,
            time: self.time,
        };
        if self.notes.iter().nth_back(1).is_some_and(|first| first.index == now.index) {
            self.notes.pop();
        }
        self.notes.push(now);
        now
    }

    pub async fn upload(&mut self) {
        let now = self.note();
        if now.revision > self.archived.revision {
            let entries = self.world.log[self.archived.index as usize..].to_vec();
            let part = Part::new(self.life().branch, entries, self.notes.clone());
            let log = save::log(&self.folder.store, self.base, part, now, Suffix::Entries).await;
            self.folder.written(log.expect("written").to_string(), self.time);
            self.notes.retain(|note| note.index == now.index);
            self.archived = now;
            self.life().uploaded = now.revision;
        }
        self.mark_end().await;
    }

    pub async fn save_state(&mut self) {
        self.upload().await;
        let time = self.time;
        let branch = self.life().branch;
        let base = save::base(&self.folder.store, branch, self.world.reader().clone(), move || time).await;
        let base = base.expect("written");
        self.folder.written(base.to_string(), time);
        self.base = base.at.index;
        self.mark_end().await;
    }

    /// All members crash. They keep their logs, but not their notes.
    pub fn crash(&mut self, downtime: u64) {
        let time = self.time;
        self.life().crashes.push(time);
        self.notes.clear();
        self.time += downtime;
        self.world.append(vec![EntryBody::Blank]);
    }

    /// The members lose their disks. They start empty, or restored to an uploaded revision.
    pub async fn lose_disks(&mut self, restored: Option<i64>, downtime: u64) {
        let lost = std::mem::replace(&mut self.world, World::new(8 << 20));
        for entry in lost.log {
            if self.world.model.revision < restored.unwrap_or(0) {
                self.world.append(vec![entry.body]);
            }
        }
        self.time += downtime;
        self.begin_branch(if restored.is_some() { Origin::Restore } else { Origin::Empty }).await;
    }

    async fn begin_branch(&mut self, origin: Origin) {
        self.world.append(vec![EntryBody::Blank]);
        self.notes.clear();
        self.archived = self.note();
        self.base = 0;
        let branch = Branch { cluster_id: 7, id: self.time.reverse_bits() };
        let start = Start { revision: self.archived.revision, time: self.time };
        let revisions = BTreeMap::new();
        self.lives.push(Life {
            branch,
            origin,
            start,
            revisions,
            uploaded: start.revision,
            crashes: Vec::new(),
        });
        self.remember_revision();
        self.end = End { index: 0, time: self.time };
        self.mark(Fact::End(self.end)).await;
        self.mark(Fact::Origin(origin, start)).await;
        self.save_state().await;
    }

    fn remember_revision(&mut self) {
        let hash = self.world.reader().hash_kv(0).expect("read").expect("the current revision");
        let time = self.time;
        self.life().revisions.insert(hash.current, (time, hash.hash));
    }

    async fn mark_end(&mut self) {
        if self.base > 0 && self.archived.index > self.end.index {
            let old = Mark { branch: self.life().branch, fact: Fact::End(self.end) };
            self.end = End { index: self.archived.index, time: self.time };
            self.mark(Fact::End(self.end)).await;
            self.folder.remove(&old.to_string());
        }
    }

    async fn mark(&mut self, fact: Fact) {
        let mark = Mark { branch: self.life().branch, fact };
        mark.save(&self.folder.store, &Members::default()).await.expect("written");
        self.folder.written(mark.to_string(), self.time);
    }
}
