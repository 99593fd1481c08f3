//! The operator's folder, and the files that a command writes into it.
//!
//! ```text
//!   ca.crt, ca.key, peer-ca.crt, peer-ca.key    the CAs; a cluster without the last two has one CA for both ports
//!   ca.new.crt, …                               their successors, during a replacement
//!   .stage                                      the last finished stage of that replacement
//!   retired/                                    the replaced CAs
//!   HOST/                                       has server.crt and peer.crt
//!   APPLICATION/                                has APPLICATION.crt
//! ```

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf, absolute};

use gocli::failure::Failure;
use gotext::shell_word;

use super::certificates::{Authority, Pair, in_file};

pub(super) const CLIENT_CA: &str = "ca";
pub(super) const PEER_CA: &str = "peer-ca";
pub(super) const CAS: [&str; 2] = [CLIENT_CA, PEER_CA];
pub(super) const RETIRED: &str = "retired";
/// The certificates of a host, each with its CA. The last one marks the folder as whole.
pub(super) const OF_HOST: [(&str, &str); 3] =
    [("client", CLIENT_CA), ("server", CLIENT_CA), ("peer", PEER_CA)];

pub(super) const PUBLIC: u32 = 0o644;
pub(super) const PRIVATE: u32 = 0o600;
/// A copy in `/etc/etcd` gets the group `etcd` from that folder. So the member can read a key with this mode.
const FOR_MEMBER: u32 = 0o640;
const PRIVATE_FOLDER: u32 = 0o700;

/// The folder, and the writes that wait for [`Folder::save`].
#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    /// The last finished stage of a replacement of the CAs. 0: there is none.
    pub stage: u8,
    writes: Vec<Write>,
}

#[derive(Debug)]
struct Write {
    path: PathBuf,
    content: Vec<u8>,
    mode: u32,
}

impl Folder {
    /// A folder that may not exist yet.
    pub fn at(word: &OsStr) -> Result<Self, Failure> {
        if word.is_empty() || word.as_encoded_bytes().contains(&b'=') && !Path::new(word).is_dir() {
            return Err(Failure::args(
                "the first argument must be the folder of the certificates, such as ~/etcd-pki",
            ));
        }
        let mut folder =
            Self { path: absolute(word).map_err(Failure::general)?, stage: 0, writes: Vec::new() };
        let stage = folder.read(&folder.stage_file())?.map_or(Ok(0), |text| text.trim().parse());
        folder.stage = stage
            .map_err(|_| in_file(&folder.stage_file(), "it must contain the number of the last stage"))?;
        Ok(folder)
    }

    /// The folder of a cluster.
    pub fn open(word: &OsStr) -> Result<Self, Failure> {
        let folder = Self::at(word)?;
        if !folder.file("ca.crt").exists() && folder.stage == 0 {
            return Err(in_file(
                &folder.path,
                "it has no ca.crt: name the folder that `etcdutl pki create` has made",
            ));
        }
        Ok(folder)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn file(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path.join(name)
    }

    pub fn stage_file(&self) -> PathBuf {
        self.file(".stage")
    }

    /// The path of an entry, quoted for a shell.
    pub fn word(&self, name: &str) -> String {
        shell_word(self.file(name).as_os_str().as_encoded_bytes())
    }

    pub fn is_host(&self, name: &str) -> bool {
        ["server.crt", "peer.crt"].iter().all(|file| self.file(name).join(file).exists())
    }

    pub fn hosts(&self) -> Result<Vec<String>, Failure> {
        Ok(names_in(&self.path)?.into_iter().filter(|name| name != RETIRED && self.is_host(name)).collect())
    }

    /// The certificate of an application. One that `openssl` has made may lie beside the CAs.
    pub fn certificate_of_client(&self, name: &str) -> Option<PathBuf> {
        let file = format!("{name}.crt");
        let is_client = check_name(name).is_ok() && !self.is_host(name);
        [self.file(name).join(&file), self.file(&file)].into_iter().find(|path| is_client && path.exists())
    }

    pub fn clients(&self) -> Result<Vec<String>, Failure> {
        let entries = names_in(&self.path)?;
        let names = BTreeSet::from_iter(entries.iter().map(|name| name.strip_suffix(".crt").unwrap_or(name)));
        Ok(names
            .into_iter()
            .filter(|name| self.certificate_of_client(name).is_some())
            .map(str::to_owned)
            .collect())
    }

    /// The text of a file, as it will be after [`Folder::save`]. `None`: it is missing.
    pub fn read(&self, path: &Path) -> Result<Option<String>, Failure> {
        let bytes = match self.writes.iter().rfind(|write| write.path == path) {
            Some(write) => write.content.clone(),
            None => match fs::read(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                read => read.map_err(|error| in_file(path, gotext::io_error(&error)))?,
            },
        };
        gotext::decode(&bytes).map(Some).map_err(|error| in_file(path, error))
    }

    /// Makes the missing files of a CA.
    pub fn complete_ca(&mut self, name: &str) -> Result<(), Failure> {
        let [certificate, key] = ["crt", "key"].map(|end| self.file(format!("{name}.{end}")));
        if certificate.exists() {
            return Ok(());
        }
        let ca = Pair::new_ca(name.trim_end_matches(".new"), self.read(&key)?)
            .map_err(|error| in_file(&key, error))?;
        if !key.exists() {
            self.add(key, ca.key, PRIVATE);
        }
        self.add(certificate, ca.certificate, PUBLIC);
        Ok(())
    }

    /// The CA that signs new certificates.
    pub fn authority(&self, ca: &str) -> Result<Authority, Failure> {
        let [certificate, key] =
            [self.file_of_ca(ca, "crt", self.stage >= 2)?, self.file_of_ca(ca, "key", self.stage >= 2)?];
        let lost = |path: &Path| {
            in_file(path, "this file is missing: put it back, or go on with `etcdutl pki replace-ca`")
        };
        let pair = Pair {
            certificate: self.read(&certificate)?.ok_or_else(|| lost(&certificate))?,
            key: self.read(&key)?.ok_or_else(|| lost(&key))?,
        };
        Authority::of(&pair, &certificate)
    }

    /// Gives a host or an application the CAs that it must trust now.
    pub fn add_trusted(&mut self, holder: &str, ca: &str) -> Result<(), Failure> {
        let mut files =
            vec![self.file_of_ca(ca, "crt", self.stage >= 3)?, self.file_of_ca(ca, "crt", self.stage >= 1)?];
        files.dedup();
        let mut all = String::new();
        for file in files {
            let text = self
                .read(&file)?
                .ok_or_else(|| in_file(&file, "this file is missing: copy it from /etc/etcd on a host"))?;
            trust::pem::certificates(text.as_bytes()).map_err(|error| in_file(&file, error))?;
            all += text.trim();
            all.push('\n');
        }
        self.add(self.file(holder).join(format!("{ca}.crt")), all, PUBLIC);
        Ok(())
    }

    /// Gives a host or an application the files `NAME.key` and `NAME.crt`.
    pub fn add_pair(&mut self, holder: &str, name: &str, Pair { certificate, key }: Pair) {
        let mode = if holder != name && name != "client" { FOR_MEMBER } else { PRIVATE };
        self.add(self.file(holder).join(format!("{name}.key")), key, mode);
        self.add(self.file(holder).join(format!("{name}.crt")), certificate, PUBLIC);
    }

    pub fn add(&mut self, path: PathBuf, content: impl Into<Vec<u8>>, mode: u32) {
        self.writes.push(Write { path, content: content.into(), mode });
    }

    /// Writes the files, in their order. Each one appears whole or not at all.
    pub fn save(&mut self) -> Result<(), Failure> {
        for write in std::mem::take(&mut self.writes) {
            self.save_one(&write).map_err(|error| {
                Failure::general(format!(
                    "cannot write {}: {}; repeat the command when that is mended",
                    write.path.display(),
                    gotext::io_error(&error)
                ))
            })?;
        }
        Ok(())
    }

    fn save_one(&self, Write { path, content, mode }: &Write) -> io::Result<()> {
        let parent = durable::parent(path);
        let mut batch = durable::Batch::default();
        batch.create_folder(parent)?;
        if parent != self.path {
            fs::set_permissions(parent, Permissions::from_mode(PRIVATE_FOLDER))?;
        }
        let mut file = tempfile::NamedTempFile::new_in(parent)?;
        file.write_all(content)?;
        file.as_file().set_permissions(Permissions::from_mode(*mode))?;
        file.as_file().sync_all()?;
        let is_ca = parent == self.path && *path != self.stage_file();
        if is_ca {
            file.persist_noclobber(path)?
        } else {
            file.persist(path)?
        };
        batch.include(path);
        batch.sync()
    }

    /// The file of a CA, or of its successor. The last stage moves the successors' files one by one.
    fn file_of_ca(&self, ca: &str, end: &str, is_new: bool) -> Result<PathBuf, Failure> {
        let successor = self.file(format!("{ca}.new.{end}"));
        if is_new && self.read(&successor)?.is_some() {
            return Ok(successor);
        }
        let has_own =
            self.read(&self.file(format!("{ca}.crt")))?.is_some() || self.file(format!("{ca}.key")).exists();
        Ok(self.file(format!("{}.{end}", if has_own { ca } else { CLIENT_CA })))
    }
}

/// Checks the name of a host or an application. It becomes a folder, and a part of `--initial-cluster`.
pub(super) fn check_name(name: &str) -> Result<(), Failure> {
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        && name.len() <= 64;
    let stem = name.split('.').next().unwrap_or_default();
    match is_plain {
        false => Err(Failure::args(format!(
            "{name:?} cannot be a name: use up to 64 letters, digits, dots, dashes and underscores"
        ))),
        true if CAS.contains(&stem) || name == RETIRED => {
            Err(Failure::args(format!("the name {name} is taken by the CAs: choose another one")))
        }
        true => Ok(()),
    }
}

/// The sorted names in a folder, without the hidden ones. A missing folder has none.
pub(super) fn names_in(folder: &Path) -> Result<Vec<String>, Failure> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.and_then(Iterator::collect::<io::Result<Vec<_>>>),
    };
    let entries = entries.map_err(|error| in_file(folder, gotext::io_error(&error)))?;
    let mut names = Vec::from_iter(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()));
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    Ok(names)
}
