//! The place of a new snapshot: a file, an object in an object store, or the standard output.
//!
//! Files and objects appear under their names only when they are complete.

use std::ffi::OsStr;
use std::fmt;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use objects::{Keys, Store, Upload};
use proto::etcdserverpb as pb;

use super::directory::SnapshotDirectory;
use super::names::{Names, surplus};
use super::part::Part;
use crate::client::Client;
use crate::failure::Failure;
use crate::{log, output};

/// How long the removal of an unfinished upload may take.
const ABORT_MAX: Duration = Duration::from_secs(5);

/// The path that stands for the standard output, on all systems.
const STDOUT: &str = "/dev/stdout";

/// The argument of `snapshot save`.
#[derive(Debug)]
pub enum Destination {
    /// A file or a directory.
    Path(PathBuf),
    /// An object with the given name.
    Object(Store, String),
    /// A folder of an object store. The snapshot gets a name in it.
    Folder(Store),
    /// The standard output.
    Stdout,
}

impl Destination {
    /// Parses the argument. A URL that ends with `.db` names an object, and every other URL a folder. `keys` encrypt
    /// objects.
    ///
    /// # Errors
    /// If a URL or the variables of its provider cannot be used. If there are keys, but no URL.
    pub fn parse(word: &OsStr, keys: Option<Keys>) -> Result<Self, Failure> {
        let path = etcdutl::file::path(word);
        match path.to_str().filter(|text| objects::is_url(text)) {
            None if keys.is_some() => Err(Failure::args(
                "--archive-key-file needs the URL of an object store, such as s3://bucket/a.db",
            )),
            None if word == STDOUT && io::stdout().is_terminal() => Err(Failure::args(
                "a terminal would damage the snapshot: redirect the output, and give `kubectl exec` no -t",
            )),
            None if word == STDOUT => Ok(Self::Stdout),
            None => Ok(Self::Path(path.to_owned())),
            Some(url) if url.ends_with(".db") => {
                let (store, name) = Store::of_object(url).map_err(Failure::args)?;
                Ok(Self::Object(store.with_keys(keys), name))
            }
            Some(url) => Ok(Self::Folder(Store::open(url).map_err(Failure::args)?.with_keys(keys))),
        }
    }

    /// Returns true for a directory or folder. `snapshot save` then chooses the name of the snapshot.
    pub fn is_directory(&self) -> bool {
        match self {
            Self::Path(path) => path.is_dir(),
            Self::Object(..) | Self::Stdout => false,
            Self::Folder(_) => true,
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => path.display().fmt(f),
            Self::Object(store, name) => f.write_str(&store.url_of(name)),
            Self::Folder(store) => f.write_str(store.url()),
            Self::Stdout => f.write_str(STDOUT),
        }
    }
}

/// The file or object of a new snapshot.
#[derive(Debug)]
pub enum Target {
    /// A file. With `--keep`, also its directory and the number of snapshots to keep there.
    File(PathBuf, Option<(SnapshotDirectory, usize)>),
    /// An object. With `--keep`, also the names of the cluster's snapshots and their number.
    Object(Store, String, Option<(Names, usize)>),
    /// The standard output.
    Stdout,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path, _) => path.display().fmt(f),
            Self::Object(store, name, _) => f.write_str(&store.url_of(name)),
            Self::Stdout => f.write_str(STDOUT),
        }
    }
}

impl Target {
    /// Finds a name for the snapshot if the destination is a directory or folder.
    ///
    /// # Errors
    /// If the member does not tell its cluster id, or the folder cannot be listed.
    pub async fn find(client: &Client, to: &Destination, keep: Option<usize>) -> Result<Self, String> {
        match to {
            Destination::Stdout => Ok(Self::Stdout),
            Destination::Path(path) if !path.is_dir() => Ok(Self::File(path.clone(), None)),
            Destination::Path(path) => {
                let snapshots = SnapshotDirectory::new(path, cluster_id(client).await?);
                snapshots.remove_abandoned();
                let file = snapshots.new_path(SystemTime::now());
                Ok(Self::File(file, keep.map(|keep| (snapshots, keep))))
            }
            Destination::Object(store, name) => Ok(Self::Object(store.clone(), name.clone(), None)),
            Destination::Folder(store) => {
                let names = Names::new(cluster_id(client).await?);
                let others = snapshots(store, &names).await?;
                let times = others.iter().filter_map(|name| names.time(name, ".db")).map(str::to_owned);
                let name = names.next(SystemTime::now(), times);
                Ok(Self::Object(store.clone(), name, keep.map(|keep| (names, keep))))
            }
        }
    }

    /// Begins to write the snapshot. An upload goes to `upload`, so that the caller can end it with [`abort`].
    ///
    /// # Errors
    /// With etcd's text if the file cannot be created.
    pub fn begin<'a>(&self, upload: &'a mut Option<Upload>) -> Result<Draft<'a>, String> {
        match self {
            Self::File(path, _) => {
                let part = Part::create(path)?;
                log::info("created temporary db file", &[("path", &part.path().display())]);
                Ok(Draft::File(part, path.clone()))
            }
            Self::Object(store, name, _) => {
                *upload = Some(store.upload(name));
                log::info("uploading snapshot", &[("url", self)]);
                Ok(Draft::Object(upload))
            }
            Self::Stdout => Ok(Draft::Stdout),
        }
    }

    /// Removes old snapshots, according to `--keep`.
    ///
    /// # Errors
    /// If they cannot be listed or removed. Older ones are already removed then.
    pub async fn remove_old(&self) -> Result<(), String> {
        match self {
            Self::File(file, Some((directory, keep))) => {
                for path in directory.keep(*keep, file).map_err(|error| gotext::io_error(&error))? {
                    log::info("removed an old snapshot", &[("path", &path.display())]);
                }
            }
            Self::Object(store, saved, Some((names, keep))) => {
                for name in surplus(snapshots(store, names).await?, saved, *keep) {
                    store.remove(&name).await.map_err(|error| error.to_string())?;
                    log::info("removed an old snapshot", &[("url", &store.url_of(&name))]);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

async fn cluster_id(client: &Client) -> Result<u64, String> {
    let status = client.status(client.deadline(), pb::StatusRequest {}).await;
    Ok(status.map_err(|error| error.to_string())?.header.map_or(0, |header| header.cluster_id))
}

/// The names of the cluster's snapshots in a folder.
async fn snapshots(store: &Store, names: &Names) -> Result<Vec<String>, String> {
    let objects = store.list_folder(names.prefix()).await.map_err(|error| error.to_string())?;
    let found = objects.into_iter().map(|object| object.name);
    Ok(found.filter(|name| names.time(name, ".db").is_some()).collect())
}

/// A snapshot that is not complete yet.
#[derive(Debug)]
pub enum Draft<'a> {
    /// A partial file, and its later name.
    File(Part, PathBuf),
    /// An upload.
    Object(&'a mut Option<Upload>),
    /// The standard output. Only the exit status tells whether it has the whole snapshot.
    Stdout,
}

impl Draft<'_> {
    /// Tells the length of the snapshot, before its first byte.
    ///
    /// # Errors
    /// If the store takes no object of this length.
    pub fn announce(&mut self, len: u64) -> Result<(), String> {
        match self {
            Self::Object(Some(upload)) => upload.announce(len).map_err(|error| error.to_string()),
            Self::Object(None) | Self::File(..) | Self::Stdout => Ok(()),
        }
    }

    /// Appends data.
    ///
    /// # Errors
    /// With etcd's text if it is a file.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        match self {
            Self::File(part, _) => part.write(bytes),
            // The reader may be slow. Signals must still end the command.
            Self::Stdout => {
                let bytes = bytes.to_vec();
                let written = tokio::task::spawn_blocking(move || output::write(&bytes).is_ok()).await;
                written.is_ok_and(|ok| ok).then_some(()).ok_or_else(|| format!("cannot write to {STDOUT}"))
            }
            Self::Object(None) => Err("the upload has ended".to_owned()),
            Self::Object(Some(upload)) => upload.write(bytes).await.map_err(|error| error.to_string()),
        }
    }

    /// Gives the snapshot its name. Replaces an older one with this name.
    ///
    /// # Errors
    /// As [`Draft::write`].
    pub async fn finish(self) -> Result<(), String> {
        match self {
            Self::File(part, path) => part.finish(&path),
            Self::Stdout => Ok(()),
            Self::Object(None) => Err("the upload has ended".to_owned()),
            Self::Object(Some(upload)) => upload.replace().await.map_err(|error| error.to_string()),
        }
    }
}

/// Removes an upload if it is unfinished. If this fails, a rule of the bucket has to do it.
pub async fn abort(upload: &mut Upload) {
    let aborted = tokio::time::timeout(ABORT_MAX, upload.abort()).await;
    let error = match aborted {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no answer".to_owned(),
    };
    let message = "could not remove the unfinished upload: it is invisible, but uses space until a rule of the bucket removes it";
    log::warn(message, &[("error", &error)]);
}
