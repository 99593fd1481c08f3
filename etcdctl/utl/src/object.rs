//! Snapshots in object stores.
//!
//! The commands read a snapshot at random positions, and most of them read all of it. So they work on a copy on the
//! disk. On Linux the copy has no name: the system removes it when the process ends, even if it is killed.

use std::env;
use std::io::{self, Write as _};
use std::panic::resume_unwind;
use std::path::{MAIN_SEPARATOR, Path, PathBuf, absolute};
use std::thread;

use futures::StreamExt as _;
use gocli::failure::Failure;
use gocli::progress::Progress;
use objects::{Keys, Store};

/// Logs a warning whenever an object store begins to fail. Otherwise a command that waits for it seems to hang.
pub fn log_retries() {
    objects::report_retries(|error| {
        gocli::log::warn("the store has failed: trying again", &[("error", &error)])
    });
}

/// The URL, if the path is one. `file://` URLs are already converted to paths.
pub(crate) fn url(path: &Path) -> Option<&str> {
    path.to_str().filter(|text| objects::is_url(text))
}

/// Returns true if the store has an object with this URL, and the object is not empty. Some stores show a folder as an
/// empty object.
pub(crate) fn has_content(url: &str) -> bool {
    let Ok((store, name)) = Store::of_object(url) else { return false };
    wait(async || store.head(&name).await.is_ok_and(|object| object.len > 0)).unwrap_or(false)
}

/// The URL from which a copy must be made: the path itself, or with keys that of an encrypted file.
pub(crate) fn source(path: &Path, keys: Option<&Keys>) -> Option<String> {
    match url(path) {
        None if keys.is_some() => {
            Some(format!("file://{}", absolute(path).ok()?.display()).replace(MAIN_SEPARATOR, "/"))
        }
        url => url.map(str::to_owned),
    }
}

/// The directory for copies that no other place is better for: `TMPDIR`, or `/var/tmp`, because `/tmp` may be in memory.
pub fn temporary_directory() -> PathBuf {
    let large = Path::new("/var/tmp");
    if env::var_os("TMPDIR").is_none() && large.is_dir() { large.to_owned() } else { env::temp_dir() }
}

/// A copy of an object.
#[derive(Debug)]
pub(crate) struct LocalCopy {
    url: String,
    file: temporary::File,
}

/// Runs async work in a thread of its own, and waits for it. `etcdctl` runs the commands in its own runtime, and a
/// thread cannot block in two of them.
///
/// # Errors
/// If the system gives the process no more open files.
pub(crate) fn wait<T: Send>(work: impl AsyncFnOnce() -> T + Send) -> Result<T, Failure> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(runtime.map_err(Failure::general)?.block_on(work()))
    };
    thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

impl LocalCopy {
    /// Downloads an object to a temporary file in `directory`. If there are keys, decrypts it.
    ///
    /// # Errors
    /// If the object cannot be read or decrypted, or the disk is full.
    pub(crate) fn new(url: &str, directory: &Path, keys: Option<Keys>) -> Result<Self, Failure> {
        Ok(Self { url: url.to_owned(), file: wait(async || download(url, directory, keys).await)?? })
    }

    /// A path by which this process can open the copy.
    pub(crate) fn path(&self) -> PathBuf {
        temporary::path(&self.file)
    }

    /// Replaces the path of the copy by the URL of the object.
    pub(crate) fn explain(&self, text: &str) -> String {
        text.replace(&*self.path().to_string_lossy(), &self.url)
    }
}

async fn download(url: &str, directory: &Path, keys: Option<Keys>) -> Result<temporary::File, Failure> {
    let failed = |error: io::Error| {
        let directory = directory.display();
        let error = gotext::io_error(&error);
        Failure::general(format!("cannot copy {url} to {directory}: {error}"))
    };
    let (store, name) = Store::of_object(url).map_err(Failure::general)?;
    let (len, mut content) = store.with_keys(keys).get(&name).await.map_err(Failure::general)?;
    let mut file = temporary::create(directory).map_err(failed)?;
    let mut progress = Progress::new("downloading");
    let mut done = 0;
    while let Some(piece) = content.next().await {
        let piece = piece.map_err(Failure::general)?;
        file.write_all(&piece).map_err(failed)?;
        done += piece.len() as u64;
        progress.set(done, len);
    }
    if done != len {
        return Err(Failure::general(format!("{url}: the object was cut off after {done} of {len} bytes")));
    }
    Ok(file)
}

#[cfg(target_os = "linux")]
mod temporary {
    pub use std::fs::File;
    use std::os::fd::AsRawFd as _;

    pub use tempfile::tempfile_in as create;

    pub fn path(file: &File) -> super::PathBuf {
        format!("/proc/self/fd/{}", file.as_raw_fd()).into()
    }
}

#[cfg(not(target_os = "linux"))]
mod temporary {
    pub use tempfile::NamedTempFile as File;

    pub fn create(directory: &super::Path) -> std::io::Result<File> {
        File::new_in(directory)
    }

    pub fn path(file: &File) -> super::PathBuf {
        file.path().to_owned()
    }
}
