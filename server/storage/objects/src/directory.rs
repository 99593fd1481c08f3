//! Objects as files.
//!
//! A new file gets its name when it is complete and on disk. Until then it has a random name that ends with `.part`.
//! Only its owner can read it. The writer holds a lock on it, so that others can recognize files of killed writers.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::try_unfold;
use tempfile::{PathPersistError, TempPath};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::spawn_blocking;

use crate::Error;
use crate::store::{Content, Created, Depth, Object};

/// The end of the names of unfinished files.
const PART: &str = ".part";
/// A new file is synced after this many bytes. A single large sync at the end would delay the log of a member on the same
/// disk.
const SYNC_BYTES: usize = 8 << 20;
/// An unfinished file counts as abandoned if nobody holds its lock and nobody wrote to it for this time. The lock alone is
/// not enough: hosts that share a file system do not always see each other's locks. Their clocks may differ too.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// Bytes per read.
const READ_BYTES: usize = 1 << 20;

/// A directory that must exist.
#[derive(Clone, Debug)]
pub(crate) struct Directory(pub(crate) PathBuf);

impl Directory {
    pub(crate) fn new(path: &str) -> Self {
        Self(path.into())
    }

    /// Converts a system error. Tells a missing directory from a missing file.
    fn failed(&self, error: &io::Error, url: String) -> Error {
        match error.kind() {
            io::ErrorKind::NotFound if self.0.is_dir() => Error::Missing { url },
            io::ErrorKind::NotFound => {
                Error::NoBucket { url, reason: "the directory does not exist".to_owned() }
            }
            io::ErrorKind::PermissionDenied => {
                let advice = "check the owner and mode of the directory";
                Error::Denied { url, reason: gotext::io_error(error), advice }
            }
            _ => Error::Failed { url, reason: gotext::io_error(error) },
        }
    }

    /// [`Store::get`](crate::Store::get)
    pub(crate) async fn get(&self, name: &str, url: String) -> Result<(u64, Content), Error> {
        let opened = async {
            let file = tokio::fs::File::open(self.0.join(name)).await?;
            let len = file.metadata().await?.len();
            Ok::<_, io::Error>((len, file))
        };
        let (len, file) = opened.await.map_err(|error| self.failed(&error, url.clone()))?;
        let directory = self.clone();
        let content = try_unfold(file, move |mut file| {
            let directory = directory.clone();
            let url = url.clone();
            async move {
                let mut piece = Vec::with_capacity(READ_BYTES);
                match file.read_buf(&mut piece).await {
                    Ok(0) => Ok(None),
                    Ok(_) => Ok(Some((Bytes::from(piece), file))),
                    Err(error) => Err(directory.failed(&error, url)),
                }
            }
        });
        Ok((len, content.boxed()))
    }

    /// [`Store::head`](crate::Store::head)
    pub(crate) async fn head(&self, name: &str, url: String) -> Result<Object, Error> {
        let found =
            tokio::fs::metadata(self.0.join(name)).await.and_then(|file| object(name.to_owned(), &file));
        found.map_err(|error| self.failed(&error, url))
    }

    /// [`Store::list`](crate::Store::list), in any order.
    pub(crate) async fn list(&self, prefix: &str, depth: Depth, url: String) -> Result<Vec<Object>, Error> {
        let root = self.0.clone();
        let prefix = prefix.to_owned();
        let found = blocking(move || {
            let mut objects = Vec::new();
            add(&root, "", &prefix, depth, &mut objects)?;
            Ok(objects)
        });
        found.await.map_err(|error| self.failed(&error, url))
    }

    /// [`Store::remove_abandoned`](crate::Store::remove_abandoned)
    pub(crate) async fn remove_abandoned(&self, folder: &str) -> usize {
        let folder = self.0.join(folder);
        spawn_blocking(move || remove_abandoned(&folder)).await.unwrap_or(0)
    }

    /// [`Store::remove`](crate::Store::remove)
    pub(crate) async fn remove(&self, name: &str, url: String) -> Result<(), Error> {
        match tokio::fs::remove_file(self.0.join(name)).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.failed(&error, url)),
            _ => Ok(()),
        }
    }
}

/// Adds the objects below a folder whose names begin with `prefix`. `folder` is empty or ends with a slash.
fn add(root: &Path, folder: &str, prefix: &str, depth: Depth, objects: &mut Vec<Object>) -> io::Result<()> {
    for entry in fs::read_dir(root.join(folder))? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let name = format!("{folder}{name}");
        if entry.file_type()?.is_dir() {
            let below = format!("{name}/");
            if depth.includes(prefix, &below) || prefix.starts_with(&below) {
                add(root, &below, prefix, depth, objects)?;
            }
        } else if name.starts_with(prefix) && !name.ends_with(PART) {
            match entry.metadata() {
                Ok(file) => objects.push(object(name, &file)?),
                // It was removed in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Removes the unfinished files of killed writers below a folder. Returns their number. Skips files and folders that
/// this process may not read or remove.
fn remove_abandoned(folder: &Path) -> usize {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };
    let mut removed = 0;
    for entry in entries.filter_map(Result::ok) {
        let path = entry.path();
        let name = entry.file_name();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            removed += remove_abandoned(&path);
        } else if name.to_str().is_some_and(|name| name.starts_with('.') && name.ends_with(PART))
            && is_abandoned(&path).unwrap_or(false)
            && fs::remove_file(&path).is_ok()
        {
            removed += 1;
        }
    }
    removed
}

fn is_abandoned(path: &Path) -> io::Result<bool> {
    let file = match File::options().write(true).open(path) {
        // Its writer has finished it in the meantime.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let age = file.metadata()?.modified()?.elapsed();
    Ok(age.is_ok_and(|age| age >= ABANDONED_AFTER) && file.try_lock().is_ok())
}

fn object(name: String, file: &fs::Metadata) -> io::Result<Object> {
    Ok(Object { name, len: file.len(), modified: file.modified()? })
}

/// Runs file operations on a thread that may block.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

/// A new file. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct Draft {
    directory: Directory,
    target: PathBuf,
    url: String,
    file: tokio::fs::File,
    /// `None` if the file has its name.
    path: Option<TempPath>,
    /// The bytes written since the last sync.
    unsynced: usize,
}

impl Draft {
    /// Creates an empty file with a random name beside its later place.
    pub(crate) async fn new(directory: &Directory, name: &str, url: String) -> Result<Self, Error> {
        let root = directory.0.clone();
        let target = directory.0.join(name);
        let folder = target.parent().map_or(root.clone(), Path::to_owned);
        let created = blocking(move || {
            // If the directory itself is missing, its disk may not be mounted.
            let mode = fs::metadata(&root)?.permissions();
            let new: Vec<&Path> = folder.ancestors().take_while(|above| !above.exists()).collect();
            fs::create_dir_all(&folder)?;
            // A member's umask is meant for its data directory. Some file systems have no modes.
            new.iter().for_each(|new| drop(fs::set_permissions(new, mode.clone())));
            let file = tempfile::Builder::new().prefix(".").suffix(PART).tempfile_in(&folder)?;
            // Without locks in this file system, the file counts as written for a while.
            file.as_file().try_lock().ok();
            Ok(file)
        });
        let (file, path) = created.await.map_err(|error| directory.failed(&error, url.clone()))?.into_parts();
        Ok(Self {
            directory: directory.clone(),
            target,
            url,
            file: file.into(),
            path: Some(path),
            unsynced: 0,
        })
    }

    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let written = async {
            self.file.write_all(bytes).await?;
            self.unsynced += bytes.len();
            if self.unsynced >= SYNC_BYTES {
                self.unsynced = 0;
                // Only `flush` reports the error of the last write.
                self.file.flush().await?;
                self.file.sync_data().await?;
            }
            Ok(())
        };
        written.await.map_err(|error| self.directory.failed(&error, self.url.clone()))
    }

    /// Syncs the file to disk and gives it its name. With `if_new`, only if no file has this name.
    pub(crate) async fn finish(&mut self, if_new: bool) -> Result<Created, Error> {
        let target = self.target.clone();
        let path = self.path.take();
        let finished = async {
            self.file.flush().await?;
            self.file.sync_all().await?;
            blocking(move || {
                let Some(path) = path else { return Ok(Created::Yes) };
                let named = if if_new { persist_if_new(path, &target) } else { path.persist(&target) };
                match named {
                    Err(error) if if_new && error.error.kind() == io::ErrorKind::AlreadyExists => {
                        return Ok(Created::AlreadyThere);
                    }
                    named => named?,
                }
                durable::sync_parent(&target)?;
                Ok(Created::Yes)
            })
            .await
        };
        finished.await.map_err(|error| self.directory.failed(&error, self.url.clone()))
    }
}

/// A file system without links may be unable to refuse a taken name. A check then comes first, as for a bucket without conditions.
fn persist_if_new(path: TempPath, target: &Path) -> Result<(), PathPersistError> {
    match path.persist_noclobber(target) {
        Err(PathPersistError { error, path })
            if matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::PermissionDenied) =>
        {
            match target.try_exists() {
                Ok(false) => path.persist(target),
                Ok(true) => Err(PathPersistError { error: io::ErrorKind::AlreadyExists.into(), path }),
                Err(error) => Err(PathPersistError { error, path }),
            }
        }
        named => named,
    }
}
