//! Reads the backup of a restore, and gives it a name that is the same on all hosts.

use std::path::{Path, absolute};

use archive::restore::{Request, Target};
use archive::{Replayed, catalog, time};
use datadir::restore;
use gocli::failure::Failure;
use gocli::progress::Progress;
use gotext::shell_word;
use objects::{Keys, Seal, Store};
use snapshot::Buckets;
use snapshot::bbolt::Database;
use snapshot::schema::{Bucket, Malformed, Member, Meta};

use super::Restore;
use crate::archive::{Fetched, read};
use crate::file;
use crate::host::{Host, generation_of};
use crate::object::{self, LocalCopy};

/// How far the clock of the old leader may have been ahead of this host's.
const CLOCK_SKEW_MS: u64 = 60_000;

/// A checked backup.
pub(super) struct Source {
    content: Content,
    /// The digest of a snapshot, or the place in an archive.
    pub name: String,
    /// The words of a command that selects the same data.
    pub words: Vec<String>,
    /// The backup, for people.
    pub description: String,
    pub is_local_file: bool,
    /// The members of the saved cluster.
    pub members: Vec<Member>,
    /// The generation of the saved cluster.
    pub generation: u64,
}

enum Content {
    Snapshot { database: Database, _copy: Option<LocalCopy> },
    Archived(Fetched<Replayed>),
}

/// The facts about the member's own archive.
pub(super) struct Archived {
    pub cluster_id: u64,
    /// The newest generation in it.
    pub generation: u64,
}

impl Archived {
    /// `None`: the member has no archive, or that is empty.
    pub fn of(host: &Host) -> Result<Option<Self>, Failure> {
        let url = &host.config.flags.archive;
        if url.is_empty() {
            return Ok(None);
        }
        let unreadable = |error: &dyn std::fmt::Display| {
            Failure::general(format!(
                "cannot read the member's archive: {error}\nNothing was changed. If that store stays down, set --archive to another one in {} on all hosts.",
                host.files
            ))
        };
        let store = Store::open(url).map_err(|error| unreadable(&error))?;
        let bases =
            object::wait(async || catalog::all_bases(&store).await)?.map_err(|error| unreadable(&error))?;
        let newest = bases.iter().map(|base| base.name).max_by_key(|base| base.at.time);
        let generation = bases.iter().map(|base| generation_of(base.name.at.revision)).max().unwrap_or(0);
        Ok(newest.map(|base| Self { cluster_id: base.branch.cluster_id, generation }))
    }
}

impl Source {
    /// Reads the backup that the command names. Its temporary files go to `scratch`.
    pub fn read(command: &Restore, host: &Host, scratch: &Path) -> Result<Self, Failure> {
        let named = command.words.first().map(|word| file::path(word));
        let mut source = match named {
            Some(path) if !command.reads_archive() => Self::of_snapshot(command, host, path, scratch)?,
            _ => Self::of_archive(command, host, named, scratch)?,
        };
        source.members = members(source.image())?;
        source.generation = generation(source.image())?;
        Ok(source)
    }

    pub fn image(&self) -> &dyn Buckets {
        match &self.content {
            Content::Snapshot { database, .. } => database,
            Content::Archived(fetched) => &fetched.content,
        }
    }

    fn of_snapshot(command: &Restore, host: &Host, path: &Path, scratch: &Path) -> Result<Self, Failure> {
        let shown = path.display();
        let is_folder = object::url(path)
            .map_or_else(|| path.is_dir(), |url| !url.ends_with(".db") && !object::has_content(url));
        if is_folder {
            return Err(Failure::args(format!(
                "{shown} is no snapshot: choose one with `etcdutl snapshot list`, or give --to-time if it is an archive"
            )));
        }
        file::must_exist(path)?;
        file::refuse_marker(path)?;
        let keys = match command.keys.read()? {
            None => keys_if_encrypted(host, path)?,
            keys => keys,
        };
        let copy =
            object::source(path, keys.as_ref()).map(|url| LocalCopy::new(&url, scratch, keys)).transpose()?;
        let local = copy.as_ref().map_or_else(|| path.to_owned(), LocalCopy::path);
        let damaged = |error: &dyn std::fmt::Display| {
            Failure::general(format!(
                "{shown} is damaged, or is no snapshot: {error}\nNothing was changed. `etcdutl snapshot verify` shows details. A copy of member/snap/db needs --skip-hash-check."
            ))
        };
        let mut progress = Progress::new("checking");
        let digest =
            restore::digest(&local, command.skip_hash_check, &mut |done, total| progress.set(done, total));
        let digest = digest.map_err(|error| damaged(&error))?;
        let database = Database::open(&local).map_err(|error| damaged(&error))?;
        Ok(Self {
            content: Content::Snapshot { database, _copy: copy },
            name: format!("sha256 {digest}"),
            words: vec![word_for(path)?],
            description: format!("the snapshot {shown}"),
            is_local_file: object::url(path).is_none(),
            members: Vec::new(),
            generation: 0,
        })
    }

    /// Without a name, it reads the member's own archive.
    fn of_archive(
        command: &Restore,
        host: &Host,
        named: Option<&Path>,
        scratch: &Path,
    ) -> Result<Self, Failure> {
        let own = Some(Path::new(&host.config.flags.archive)).filter(|url| !url.as_os_str().is_empty());
        let url = named.or(own).ok_or_else(|| {
            Failure::args(format!(
                "the settings in {} have no --archive: name the archive's URL, or a snapshot",
                host.files
            ))
        })?;
        let keys = match command.keys.read()? {
            None => own_keys(host)?,
            keys => keys,
        };
        let store = read::open(url)?.with_keys(keys);
        let request = Request {
            target: target(command)?,
            branch: command.past.branch()?,
            is_checked: !command.skip_hash_check,
        };
        let (restored, fetched) = read::state(&store, request, scratch, Ok)?;
        read::log(&store, &command.past, &restored);
        let branch = restored.branch;
        let at = restored.at;
        let mut words = Vec::from_iter(named.map(word_for).transpose()?);
        words.extend([format!("--branch={branch}"), format!("--to-entry={}", at.index)]);
        let when = if restored.is_timed { "as of" } else { "from after" };
        Ok(Self {
            content: Content::Archived(fetched),
            name: format!("branch {branch} entry {}", at.index),
            words,
            description: format!("revision {} of the archive, {when} {}", at.revision, time::show(at.time)),
            is_local_file: false,
            members: Vec::new(),
            generation: 0,
        })
    }
}

fn target(command: &Restore) -> Result<Target, Failure> {
    match command.to_entry {
        None => command.past.check().and_then(|()| command.past.target()).and_then(refuse_future),
        Some(_) if command.past.has_target() => {
            Err(Failure::args("--to-entry excludes --to-revision and --to-time"))
        }
        Some(_) if command.past.branch()?.is_none() => Err(Failure::args("--to-entry needs --branch")),
        Some(index) => Ok(Target::Entry(index)),
    }
}

/// A local time that is typed as UTC can lie ahead. The restore would then keep the writes that it should drop.
fn refuse_future(target: Target) -> Result<Target, Failure> {
    let now = time::now();
    match target {
        Target::Time(at) if at > now + CLOCK_SKEW_MS => Err(Failure::args(format!(
            "--to-time is in the future: it is {} now. Nothing was changed. Check the time zone, or give --to-time=now.",
            time::show(now)
        ))),
        _ => Ok(target),
    }
}

fn own_keys(host: &Host) -> Result<Option<Keys>, Failure> {
    match host.config.flags.archive_key_file.as_str() {
        "" => Ok(None),
        path => Keys::read(Path::new(path))
            .map(Some)
            .map_err(|error| Failure::general(format!("--archive-key-file in {}: {error}", host.files))),
    }
}

/// The member's keys, if the snapshot needs keys. A cluster with an encrypted archive may still have plain snapshots.
fn keys_if_encrypted(host: &Host, path: &Path) -> Result<Option<Keys>, Failure> {
    let Some(keys) = own_keys(host)? else { return Ok(None) };
    let Some(url) = object::source(path, Some(&keys)) else { return Ok(None) };
    let (store, name) = Store::of_object(&url).map_err(Failure::general)?;
    let seal = object::wait(async || store.seal(&name).await)?.map_err(Failure::general)?;
    Ok((!matches!(seal, Seal::Plain)).then_some(keys))
}

/// A URL or a path that does not depend on the working directory, quoted for a shell.
fn word_for(path: &Path) -> Result<String, Failure> {
    match object::url(path) {
        Some(url) => Ok(shell_word(url)),
        None => Ok(shell_word(absolute(path).map_err(Failure::general)?.as_os_str().as_encoded_bytes())),
    }
}

fn members(image: &dyn Buckets) -> Result<Vec<Member>, Failure> {
    let mut members = Vec::new();
    read_rows(image, Bucket::Members, |_, value| {
        Member::from_json(value).map(|member| members.push(member))
    })?;
    Ok(members)
}

/// A restore marks its first revision as compacted. So the last compaction has the generation of the newest revision.
fn generation(image: &dyn Buckets) -> Result<u64, Failure> {
    let mut meta = Meta::default();
    read_rows(image, Bucket::Meta, |key, value| meta.take(key, value).map(drop))?;
    Ok(generation_of(meta.scheduled_compact_rev.max(meta.finished_compact_rev).unwrap_or(0)))
}

fn read_rows(
    image: &dyn Buckets,
    bucket: Bucket,
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), Malformed>,
) -> Result<(), Failure> {
    let mut problem = None;
    let copied = image.copy(bucket.name().as_bytes(), &mut |key, value| {
        problem = problem.take().or(take(key, value).err());
        Ok(())
    });
    copied.map_err(Failure::general)?;
    problem.map_or(Ok(()), |problem| {
        Err(Failure::general(format!("the bucket {} of the backup is damaged: {problem}", bucket.name())))
    })
}
