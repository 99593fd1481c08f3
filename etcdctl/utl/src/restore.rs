//! `snapshot restore`: creates the data directory of a member from a snapshot file.

mod marker;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use datadir::restore::{self, Done};
use datadir::{ids, parse_initial_cluster};
use gocli::failure::Failure;
use gocli::log::{Value, console};
use gocli::progress::Progress;

use crate::archive::{Checks, PastState};
use crate::console::Console;
use crate::file;
use crate::keys::KeyFile;
use crate::object::{self, LocalCopy};

/// The help text.
pub const ABOUT: &str =
    "Creates the data directory for one member of a new cluster from a snapshot file. Restore all members
from the same file, each with its own --name and --initial-advertise-peer-urls. Then start them with
the same --initial-cluster.

The file can also be an object, such as s3://bucket/a.db, or member/snap/db in the data directory
of a stopped member.";

/// The argument and flags of `snapshot restore`.
#[derive(Debug, clap::Args)]
pub struct Restore {
    #[arg(long, value_name = "string", help = "the data directory to create (default \"<name>.etcd\")")]
    data_dir: Option<PathBuf>,
    #[arg(
        long,
        value_name = "string",
        help = "the directory for the Raft log (default: in the data directory)"
    )]
    wal_dir: Option<PathBuf>,
    #[arg(long, value_name = "string", default_value = "default=http://localhost:2380")]
    #[arg(help = "the members of the new cluster (default \"default=http://localhost:2380\")")]
    initial_cluster: String,
    #[arg(long, value_name = "string", default_value = "etcd-cluster")]
    #[arg(help = "distinguishes clusters with the same members (default \"etcd-cluster\")")]
    initial_cluster_token: String,
    #[arg(long, value_name = "string", default_value = "http://localhost:2380")]
    #[arg(help = "this member's peer URLs, as in --initial-cluster (default \"http://localhost:2380\")")]
    initial_advertise_peer_urls: String,
    #[arg(long, value_name = "string", default_value = "default")]
    #[arg(help = "this member's name (default \"default\")")]
    name: String,
    #[arg(long, help = "restore a file without a digest or with a wrong one (a copied db file has none)")]
    skip_hash_check: bool,
    #[arg(long, value_name = "uint", default_value = "0", value_parser = gotext::parse_uint)]
    #[arg(help = "has no effect, because there is no memory map")]
    initial_memory_map_size: u64,
    #[arg(long, value_name = "uint", default_value = "0", value_parser = gotext::parse_uint)]
    #[arg(
        help = "increase the revision by this number, so that it is higher than any revision that clients know"
    )]
    bump_revision: u64,
    #[arg(
        long,
        help = "mark the earlier revisions as compacted, so that watchers read all keys again (needs --bump-revision)"
    )]
    mark_compacted: bool,
    #[arg(long, value_name = "string")]
    #[arg(help = "the --archive of the saved cluster: take its cluster ID, so that the archive goes on")]
    archive: Option<PathBuf>,
    #[command(flatten)]
    past: PastState,
    #[command(flatten)]
    keys: KeyFile,
    #[arg(value_name = "<filename>")]
    words: Vec<OsString>,
}

impl Restore {
    /// Creates the directory. On an error, leaves nothing on which a member would start.
    ///
    /// # Errors
    /// With etcd's texts, if etcd has one.
    pub fn run(self) -> Result<(), Failure> {
        let path = file::one_argument(&self.words, "snapshot restore")?;
        if (self.bump_revision > 0) != self.mark_compacted {
            return Err(Failure::args("--mark-compacted required if --revision-bump > 0"));
        }
        let folder = path.to_str().and_then(|url| url.strip_prefix("file://")).map(Path::new);
        if folder.is_some_and(Path::is_dir) && !self.past.is_given() {
            let text = "is a directory: name a snapshot file in it, or restore an archive with --to-time=now";
            return Err(Failure::general(format!("{} {text}", path.display())));
        }
        let source_dir = marker::directory(path);
        if source_dir.is_none() {
            file::refuse_marker(path)?;
        }
        datadir::make_files_private();
        let given = |dir: Option<PathBuf>| dir.filter(|dir| !dir.as_os_str().is_empty());
        let default_dir = || PathBuf::from(format!("{}.etcd", self.name));
        let mut request = restore::Restore {
            snapshot: path.to_owned(),
            data_dir: given(self.data_dir).unwrap_or_else(default_dir),
            wal_dir: given(self.wal_dir),
            name: self.name,
            initial_cluster: self.initial_cluster,
            token: self.initial_cluster_token,
            advertise_peer_urls: self.initial_advertise_peer_urls,
            skip_hash_check: self.skip_hash_check,
            bump_revision: self.bump_revision,
            mark_compacted: self.mark_compacted,
            archive_owner: given(self.archive).map_or(Ok(None), |url| crate::archive::owner(&url))?,
        };
        let mut past = None;
        let mut copy = None;
        let keys = self.keys.read()?;
        let source = object::source(path, keys.as_ref());
        if self.past.is_given() || source.is_some() {
            // The download can take long, so the parameters are checked before it.
            restore::check(&request).map_err(Failure::general)?;
            let beside = existing_parent(&request.data_dir);
            if self.past.is_given() {
                past =
                    Some(self.past.fetch_rows(path, beside, keys, Checks::unless(self.skip_hash_check))?);
            } else if let Some(url) = source {
                request.snapshot = copy.insert(Arc::new(LocalCopy::new(&url, beside, keys)?)).path();
            }
        }
        let _salvaged = match source_dir.map(|dir| marker::redirect(&dir, &mut request)).transpose() {
            // As with etcd, the flag accepts the file as it is.
            Err(_) if self.skip_hash_check && snapshot::marker::is_copy(path) => {
                let text = "restoring the member's copy of its data, which lacks the last seconds unless the member has stopped cleanly";
                console("warn", text, &[("path", Value::Text(&path.display().to_string()))]);
                None
            }
            salvaged => salvaged?,
        };
        let mut restoring = Progress::new("restoring");
        let content = past.as_ref().map(|past| &*past.content as _);
        let done = Console::during(copy.clone(), || {
            restore::restore(&request, content, &mut |done, total| restoring.set(done, total))
        });
        if let Err(restore::Error::DigestMissing | restore::Error::DigestMismatch { .. }) = &done {
            // The error texts are etcd's and do not contain this.
            let text = "the file is cut off or damaged, or it is a copy of a member's database: `etcdutl snapshot verify` shows details";
            console("warn", text, &[("path", Value::Text(&path.display().to_string()))]);
        }
        let done = done.map_err(|error| match copy {
            None => Failure::general(error),
            Some(copy) => Failure::general(copy.explain(&error.to_string())),
        });
        log_members(&request, &done?);
        Ok(())
    }
}

/// The directory in which the data directory will be, or the next one above that exists. Its disk needs enough space in
/// any case.
fn existing_parent(data_dir: &Path) -> &Path {
    data_dir.ancestors().skip(1).find(|parent| parent.is_dir()).unwrap_or(Path::new("."))
}

/// Logs the members of the new cluster. etcd 3.7: `RaftCluster.AddMember`.
fn log_members(request: &restore::Restore, done: &Done) {
    let members = parse_initial_cluster(&request.initial_cluster).unwrap_or_default();
    for (_, urls) in members {
        let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
        let id = ids::member_id(&urls, &request.token, None);
        console(
            "info",
            "added member",
            &[
                ("cluster-id", Value::Text(&format!("{:x}", done.identity.cluster_id))),
                ("local-member-id", Value::Text(&format!("{:x}", done.identity.member_id))),
                ("added-peer-id", Value::Text(&format!("{id:x}"))),
                ("added-peer-peer-urls", Value::Texts(&urls)),
                ("added-peer-is-learner", Value::Flag(false)),
            ],
        );
    }
}
