//! Certificates in files. They are read again when their files change.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use anyhow::anyhow;
use parking_lot::Mutex;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tracing::{info, warn};
use trust::pem;

/// Reads a certificate chain and its key, and checks that they match.
pub fn load(certificate: &Path, key: &Path) -> anyhow::Result<CertifiedKey> {
    let chain = pem::read(certificate).and_then(|text| pem::certificates(&text));
    let chain = chain.map_err(|error| anyhow!("certificate {}: {error}", certificate.display()))?;
    let private = pem::read(key).and_then(|text| pem::private_key(&text));
    let private = private.map_err(|error| anyhow!("key {}: {error}", key.display()))?;
    trust::certified_key(chain, private, &trust::provider()).map_err(|error| {
        let certificate = certificate.display();
        let key = key.display();
        let reason = trust::describe(&error);
        anyhow!("certificate {certificate} with key {key}: {reason}")
    })
}

/// The time of a file's last change, its length and its inode. `None`: there is no file.
type Stamp = Option<((i64, i64), u64, u64)>;

/// A value that is made from files. It is made again when one of the files changes.
pub struct FromFiles<T> {
    /// Without files, the value never changes.
    files: Vec<PathBuf>,
    make: Box<dyn Fn() -> anyhow::Result<T> + Send + Sync>,
    made: Mutex<Made<T>>,
}

struct Made<T> {
    value: Arc<T>,
    /// The files from which the value was made.
    stamps: Vec<Stamp>,
    /// Why newer files could not be loaded.
    failure: Option<String>,
}

impl<T> FromFiles<T> {
    /// Makes the value for the first time. Only here, an error is returned.
    pub fn new(
        files: Vec<PathBuf>,
        make: impl Fn() -> anyhow::Result<T> + Send + Sync + 'static,
    ) -> anyhow::Result<Self> {
        let made = Mutex::new(Made { stamps: stamps(&files), value: Arc::new(make()?), failure: None });
        Ok(Self { files, make: Box::new(make), made })
    }

    /// The value for the current content of the files, or the last one if the files are not valid. Then each call tries again.
    pub fn current(&self) -> Arc<T> {
        let stamps = stamps(&self.files);
        let mut made = self.made.lock();
        if made.stamps != stamps {
            match (self.make)().map_err(|error| format!("{error:#}")) {
                Ok(value) => {
                    info!(certificate = %self.files[0].display(), "loaded a new certificate");
                    *made = Made { value: Arc::new(value), stamps, failure: None };
                }
                Err(error) if made.failure.as_ref() == Some(&error) => {}
                Err(error) => {
                    warn!(error, "cannot load the new certificate; keeping the last one");
                    made.failure = Some(error);
                }
            }
        }
        Arc::clone(&made.value)
    }
}

impl<T> std::fmt::Debug for FromFiles<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FromFiles").field("files", &self.files).finish_non_exhaustive()
    }
}

fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |path: &PathBuf| {
        let metadata = fs::metadata(path).ok()?;
        Some(((metadata.ctime(), metadata.ctime_nsec()), metadata.len(), metadata.ino()))
    };
    files.iter().map(stamp).collect()
}

/// Gives each handshake the current certificate.
#[derive(Debug)]
pub struct Reloading(FromFiles<CertifiedKey>);

/// The certificates in use, by the paths of certificate and key.
static IN_USE: Mutex<BTreeMap<(PathBuf, PathBuf), Weak<Reloading>>> = Mutex::new(BTreeMap::new());

impl Reloading {
    /// The certificate in these files. All its users share it. An unreadable file is an error only for the first one.
    pub fn open(certificate: &Path, key: &Path) -> anyhow::Result<Arc<Reloading>> {
        let mut in_use = IN_USE.lock();
        let paths = (certificate.to_owned(), key.to_owned());
        if let Some(shared) = in_use.get(&paths).and_then(Weak::upgrade) {
            return Ok(shared);
        }
        let (certificate, key) = paths.clone();
        let files = vec![certificate.clone(), key.clone()];
        let opened = Arc::new(Reloading(FromFiles::new(files, move || load(&certificate, &key))?));
        in_use.insert(paths, Arc::downgrade(&opened));
        Ok(opened)
    }

    /// The certificate that the next handshake gets from this file. `None` if nobody uses the file.
    pub fn in_use(certificate: &Path) -> Option<Arc<CertifiedKey>> {
        let shared =
            IN_USE.lock().iter().find_map(|((path, _), weak)| weak.upgrade().filter(|_| path == certificate));
        Some(shared?.0.current())
    }
}

impl ResolvesServerCert for Reloading {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current())
    }
}

impl ResolvesClientCert for Reloading {
    fn resolve(&self, _issuers: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
