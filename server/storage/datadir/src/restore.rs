//! Creates a member's data directory from a snapshot of this server or of etcd.
//!
//! ```text
//!            ┌─► check the digest ─────────────────────────────────────┐
//!   snapshot ┴─► write the database ─► write the log with the members ─┴─► rename
//!                └────────── in <data-dir>/member.restoring ──────────┘
//! ```
//!
//! The directory has etcd's format ([`snapshot::directory`]): etcd can start on it. A
//! member of this server converts it at its first start (the crate `adoption`).
//!
//! Each member of a new cluster restores the same file under its own name. All of them
//! compute the same ids, members and log, so they can elect a leader as soon as they
//! have started. The checks, their order and their error texts are those of etcd 3.7
//! (`etcdutl/snapshot`).

mod staging;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use snapshot::Buckets;
use snapshot::bbolt::Database;
use snapshot::directory::{Bumped, Restored};
use snapshot::file::{DIGEST_LEN, Digest, Hasher, has_digest};
use snapshot::schema::{Bucket, Member};
use tracing::{info, warn};

use self::staging::{Staging, is_free};
use crate::founding::{self, Founding, Identity, new_cluster, parse_initial_cluster};
use crate::layout::Places;
use crate::url::{Url, same_but_for_scheme};

/// Bytes per read.
const READ_BYTES: usize = 1 << 20;

/// The parameters of a restore.
#[derive(Debug, Clone)]
pub struct Restore {
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// The member's name.
    pub name: String,
    /// All members and their peer URLs: `name=url,name=url`.
    pub initial_cluster: String,
    /// The token of the new cluster. The ids depend on it.
    pub token: String,
    /// The member's peer URLs, separated by commas.
    pub advertise_peer_urls: String,
    /// The data directory, which must be missing or empty.
    pub data_dir: PathBuf,
    /// The directory of the Raft log, which must not exist. The default is `member/wal` in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Accepts a file without a digest or with a wrong one, such as a copy of the database in a data directory.
    pub skip_hash_check: bool,
    /// The number that is added to the revision. It has no effect without `mark_compacted`.
    pub bump_revision: u64,
    /// Marks all revisions before the raised revision as compacted.
    pub mark_compacted: bool,
    /// The id of the cluster that owns an archive. The new cluster takes this id, so that it continues the archive. But it
    /// does so only in the place of the old one: one of its members must have a peer address of a member in the snapshot.
    pub archive_owner: Option<u64>,
}

/// Receives the bytes that are finished, and all bytes.
pub type Progress<'a> = &'a mut dyn FnMut(u64, u64);

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Done {
    /// The ids of the member and its cluster.
    pub identity: Identity,
    /// The revision before and after it was raised; `None` if it was not raised.
    pub bumped: Option<Bumped>,
}

/// The reason why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The name, the URLs and the members contradict each other. The text is etcd's.
    #[error("{0}")]
    Members(String),
    /// The data directory is not empty, or cannot be read.
    #[error("data-dir {0:?} not empty or could not be read")]
    DataDir(PathBuf),
    /// The directory of the log already exists.
    #[error("wal-dir {0:?} exists")]
    WalDir(PathBuf),
    /// The snapshot cannot be opened or read.
    #[error("{doing} {path}: {reason}", path = path.display())]
    Read {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error, in the text of Go.
        reason: String,
    },
    /// The file ends without a digest.
    #[error("snapshot missing hash but --skip-hash-check=false")]
    DigestMissing,
    /// The digest at the end of the file does not match its content.
    #[error("expected sha256 {}, got {}", like_go(expected), like_go(got))]
    DigestMismatch {
        /// The digest at the end of the file.
        expected: [u8; DIGEST_LEN],
        /// The digest of the content.
        got: [u8; DIGEST_LEN],
    },
    /// The file is not a database of bbolt, or the new database cannot be written.
    #[error(transparent)]
    Image(#[from] snapshot::Error),
    /// The directory cannot be created.
    #[error("{0:#}")]
    Directory(anyhow::Error),
}

/// Restores a snapshot to a data directory. All files are synced to disk before it returns. On an error, it deletes
/// them. `content` takes the place of the file, whose path then only names it in the log.
///
/// # Errors
/// If the parameters contradict each other, the directory is not empty, the file is damaged, or the disk fails.
pub fn restore(
    restore: &Restore,
    content: Option<&dyn Buckets>,
    progress: Progress<'_>,
) -> Result<Done, Error> {
    let (founding, wal_dir) = checked(restore)?;
    let data_dir = &restore.data_dir;
    let log = |message: &str| {
        info!(
            path = %restore.snapshot.display(),
            "wal-dir" = %wal_dir.display(),
            "data-dir" = %data_dir.display(),
            "snap-dir" = %Places::in_data_dir(data_dir).snap().display(),
            "{message}"
        );
    };
    log("restoring snapshot");
    let write = |image: &dyn Buckets| write_staged(restore, founding, &wal_dir, image, progress);
    let (staging, done) = match content {
        Some(content) => write(content)?,
        None => with_checked_file(restore, write)?,
    };
    staging.complete().map_err(Error::Directory)?;
    if let Some(Bumped { latest, raised }) = done.bumped {
        info!(
            "latest-revision" = latest,
            "bump-amount" = restore.bump_revision,
            "new-latest-revision" = raised,
            "raised the latest revision, and marked it compacted"
        );
    }
    let Identity { cluster_id, member_id } = done.identity;
    info!(
        "cluster-id" = format!("{cluster_id:x}"),
        "local-member-id" = format!("{member_id:x}"),
        "wrote database and log"
    );
    log("restored snapshot");
    Ok(done)
}

/// Passes the snapshot file to `write`, while another thread checks its digest. A wrong digest hides any error of `write`.
fn with_checked_file<T>(
    restore: &Restore,
    write: impl FnOnce(&dyn Buckets) -> Result<T, Error>,
) -> Result<T, Error> {
    let path = &restore.snapshot;
    let skip = restore.skip_hash_check;
    open_with_digest(path, skip)?;
    std::thread::scope(|scope| {
        let check = (!skip).then(|| scope.spawn(|| digest(path, false, &mut |_, _| {})));
        let written = match Database::open(path) {
            Ok(database) => write(&database),
            Err(error) => Err(snapshot::Error::from(error).into()),
        };
        if let Some(check) = check {
            check.join().expect("the check does not panic")?;
        }
        written
    })
}

/// Writes the member's files into the temporary folder.
fn write_staged(
    restore: &Restore,
    mut founding: Founding,
    wal_dir: &Path,
    image: &dyn Buckets,
    progress: Progress<'_>,
) -> Result<(Staging, Done), Error> {
    match restore.archive_owner {
        Some(owner) if shares_an_address(image, &founding)? => founding.identity.cluster_id = owner,
        Some(_) => warn!(
            "no member has a peer address of the saved cluster: this copy gets an ID of its own, and needs another --archive"
        ),
        None => {}
    }
    let staging = Staging::begin(&Places::of(&restore.data_dir, wal_dir)).map_err(Error::Directory)?;
    let bump = Some(restore.bump_revision).filter(|bump| *bump > 0 && restore.mark_compacted);
    let bumped = restored(&founding).write(image, bump, &staging.new.snap(), &staging.new.wal, progress)?;
    Ok((staging, Done { identity: founding.identity, bumped }))
}

/// Checks the parameters and the directories, but not the snapshot. [`restore()`] begins with the same checks.
///
/// # Errors
/// If the parameters contradict each other, or a directory is not empty.
pub fn check(restore: &Restore) -> Result<(), Error> {
    checked(restore).map(|_| ())
}

/// The members of the new cluster, and the directory of the log.
fn checked(restore: &Restore) -> Result<(Founding, PathBuf), Error> {
    let founding = founding(restore).map_err(Error::Members)?;
    let data_dir = &restore.data_dir;
    if !matches!(is_free(data_dir), Ok(true)) {
        return Err(Error::DataDir(data_dir.clone()));
    }
    let wal_dir = restore.wal_dir.clone().unwrap_or_else(|| Places::in_data_dir(data_dir).wal);
    if wal_dir.exists() {
        return Err(Error::WalDir(wal_dir));
    }
    Ok((founding, wal_dir))
}

/// The identity of the member and the members of the cluster, according to etcd's rules for a new cluster.
fn founding(restore: &Restore) -> Result<Founding, String> {
    let advertised = restore.advertise_peer_urls.split(',').map(Url::parse);
    let mut advertised = advertised.collect::<Result<Vec<_>, _>>()?;
    advertised.sort();
    let members = parse_initial_cluster(&restore.initial_cluster)?;
    new_cluster(&members, &restore.name, &restore.token, &advertised)
}

/// Returns true if a member in the snapshot has the same peer host and port as a new member.
fn shares_an_address(image: &dyn Buckets, founding: &Founding) -> Result<bool, Error> {
    let mut saved = Vec::new();
    image.copy(Bucket::Members.name().as_bytes(), &mut |_, value| {
        saved.extend(Member::from_json(value).into_iter().flat_map(|member| member.peer_urls));
        Ok(())
    })?;
    let mut founders = founding.founders.iter().flat_map(|member| &member.peer_urls);
    Ok(founders.any(|url| saved.iter().any(|other| same_but_for_scheme(url, other))))
}

pub(crate) fn restored(founding: &Founding) -> Restored {
    let Identity { cluster_id, member_id } = founding.identity;
    let member = |member: &founding::Member| Member {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        ..Member::default()
    };
    let mut members: Vec<Member> = founding.founders.iter().map(member).collect();
    members.sort_by_key(|member| member.id);
    Restored { cluster_id, member_id, members }
}

/// Reads the whole file, and returns the digest of its content. Compares it with the one at the file's end, unless `skip`.
///
/// # Errors
/// If the file cannot be read, or the digests differ.
pub fn digest(path: &Path, skip: bool, progress: Progress<'_>) -> Result<Digest, Error> {
    let (mut file, len, expected) = open_with_digest(path, skip)?;
    file.rewind().map_err(read_error("seek", path))?;
    let total = if has_digest(len) { len - DIGEST_LEN as u64 } else { len };
    let mut image = file.take(total);
    let mut done = 0;
    let mut hash = Hasher::default();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let read = match image.read(&mut buffer) {
            Ok(0) => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read.map_err(read_error("read", path))?,
        };
        hash.update(&buffer[..read]);
        done += read as u64;
        progress(done, total);
    }
    let Digest(got) = hash.finish();
    if skip || expected == got { Ok(Digest(got)) } else { Err(Error::DigestMismatch { expected, got }) }
}

/// The file, its length, and its last bytes. Unless `skip`, the length must be that of a file with a digest.
fn open_with_digest(path: &Path, skip: bool) -> Result<(File, u64, [u8; DIGEST_LEN]), Error> {
    let mut file = File::open(path).map_err(read_error("open", path))?;
    let len = file.metadata().map_err(read_error("stat", path))?.len();
    file.seek(SeekFrom::End(-(DIGEST_LEN as i64))).map_err(read_error("seek", path))?;
    let mut last = [0; DIGEST_LEN];
    file.read_exact(&mut last).map_err(read_error("read", path))?;
    if skip || has_digest(len) { Ok((file, len, last)) } else { Err(Error::DigestMissing) }
}

fn read_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::Read { doing, path: path.into(), reason: gotext::io_error(&error) }
}

fn like_go(bytes: &[u8]) -> String {
    let bytes: Vec<String> = bytes.iter().map(u8::to_string).collect();
    format!("[{}]", bytes.join(" "))
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fs;

    use snapshot::bbolt::{Plan, Source, Unwritable, Visitor};
    use snapshot::file::Writer;
    use snapshot::schema::{KeyValue, RevisionKey};

    use super::*;
    use crate::{DataDir, ids};

    /// A database with ten buckets, and one key at revision 5.
    struct Smallest;

    impl Source for Smallest {
        type Error = Unwritable;

        fn visit(&self, visitor: &mut dyn Visitor<Unwritable>) -> Result<(), Unwritable> {
            for bucket in snapshot::schema::Bucket::ALL {
                visitor.bucket(bucket.name().as_bytes())?;
                if bucket == snapshot::schema::Bucket::Key {
                    let kv = KeyValue {
                        key: "k".into(),
                        create_revision: 5,
                        mod_revision: 5,
                        version: 1,
                        ..KeyValue::default()
                    };
                    let at = RevisionKey { main: 5, sub: 0, tombstone: false };
                    visitor.row(at.to_bytes().as_ref(), &kv.to_bytes())?;
                }
            }
            Ok(())
        }
    }

    pub(crate) fn file(path: &Path) {
        let mut writer = Writer::new(Vec::new());
        let plan = Plan::of(&Smallest).expect("a plan");
        plan.write(&Smallest, &mut |piece| {
            writer.write(piece).expect("memory");
            Ok(())
        })
        .expect("memory");
        fs::write(path, writer.finish().expect("memory").0).expect("written");
    }

    fn parameters(dir: &Path) -> Restore {
        file(&dir.join("file"));
        Restore {
            snapshot: dir.join("file"),
            name: "b".into(),
            initial_cluster: "a=http://127.0.0.1:1,b=http://127.0.0.1:2,c=http://127.0.0.1:3".into(),
            token: "token".into(),
            advertise_peer_urls: "http://127.0.0.1:2".into(),
            data_dir: dir.join("data"),
            wal_dir: None,
            skip_hash_check: false,
            bump_revision: 0,
            mark_compacted: false,
            archive_owner: None,
        }
    }

    fn restore_silently(parameters: &Restore) -> Result<Done, Error> {
        restore(parameters, None, &mut |_, _| {})
    }

    #[test]
    fn the_directory_has_the_members_identity() {
        let dir = tempfile::tempdir().unwrap();
        for wal in [None, Some(dir.path().join("wal"))] {
            let parameters = Restore { wal_dir: wal.clone(), ..parameters(dir.path()) };
            let mut seen = Vec::new();
            let done = restore(&parameters, None, &mut |done, total| seen.push((done, total))).unwrap();
            assert_eq!(
                done.identity.member_id,
                ids::member_id(&["http://127.0.0.1:2".to_owned()], "token", None)
            );
            assert_eq!(done.bumped, None);
            assert!(seen.is_sorted());
            assert!(seen.last().is_some_and(|(done, total)| done == total));
            let wal = wal.unwrap_or_else(|| parameters.data_dir.join("member").join("wal"));
            let db = parameters.data_dir.join("member").join("snap").join("db");
            let left = Restored::read(&db, &wal).unwrap();
            assert_eq!(
                (left.cluster_id, left.member_id),
                (done.identity.cluster_id, done.identity.member_id)
            );
            let names: Vec<_> = left.members.iter().map(|member| &member.name[..]).collect();
            assert!(left.members.is_sorted_by_key(|member| member.id));
            assert!(["a", "b", "c"].iter().all(|name| names.contains(name)), "{names:?}");
            fs::remove_dir_all(&parameters.data_dir).unwrap();
        }
    }

    #[test]
    fn errors_have_etcds_texts_and_order() {
        let dir = tempfile::tempdir().unwrap();
        let good = parameters(dir.path());
        let full = dir.path().join("full");
        fs::create_dir_all(full.join("member")).unwrap();
        let cut = dir.path().join("cut");
        let other = dir.path().join("other");
        let small = dir.path().join("small");
        let bytes = fs::read(&good.snapshot).unwrap();
        fs::write(&cut, &bytes[..bytes.len() - 32]).unwrap();
        let mut damaged = bytes.clone();
        damaged[5000] ^= 1;
        fs::write(&other, damaged).unwrap();
        fs::write(&small, "short").unwrap();
        let missing = dir.path().join("missing");
        let cases: [(Restore, &str); 11] = [
            (
                Restore { advertise_peer_urls: "x".into(), name: "d".into(), ..good.clone() },
                "URL scheme must be http, https, unix, or unixs: x",
            ),
            (
                Restore { initial_cluster: "a=x".into(), ..good.clone() },
                "URL scheme must be http, https, unix, or unixs: x",
            ),
            (
                Restore { name: "d".into(), data_dir: full.clone(), ..good.clone() },
                "couldn't find local name \"d\" in the initial cluster configuration",
            ),
            (
                Restore { advertise_peer_urls: "http://127.0.0.1:9".into(), ..good.clone() },
                "--initial-cluster has b=http://127.0.0.1:2 but missing from --initial-advertise-peer-urls=http://127.0.0.1:9",
            ),
            (
                Restore { initial_cluster: good.initial_cluster.replace(":3", ":2"), ..good.clone() },
                "has duplicate url",
            ),
            (
                Restore { data_dir: full.clone(), snapshot: missing.clone(), ..good.clone() },
                "not empty or could not be read",
            ),
            (Restore { wal_dir: Some(full.clone()), snapshot: missing.clone(), ..good.clone() }, "exists"),
            (Restore { snapshot: missing, ..good.clone() }, "missing: no such file or directory"),
            (Restore { snapshot: small, ..good.clone() }, "invalid argument"),
            (
                Restore { snapshot: cut.clone(), ..good.clone() },
                "snapshot missing hash but --skip-hash-check=false",
            ),
            (Restore { snapshot: other, ..good.clone() }, "expected sha256 ["),
        ];
        for (parameters, expected) in cases {
            let refusal = restore_silently(&parameters).unwrap_err().to_string();
            assert!(refusal.contains(expected), "{refusal} is not {expected}");
            assert!(!good.data_dir.exists(), "{expected}");
        }
        // Without the check of the digest, the format of the file is still checked.
        let parameters = Restore { snapshot: full.join("none"), skip_hash_check: true, ..good.clone() };
        fs::write(&parameters.snapshot, [0; 8192]).unwrap();
        assert!(matches!(restore_silently(&parameters), Err(Error::Image(_))));
        assert!(!good.data_dir.exists());
        restore_silently(&Restore { snapshot: cut, skip_hash_check: true, ..good }).unwrap();
    }

    /// The database is read while its digest is checked, so it may have any damage.
    #[test]
    fn any_damage_is_a_wrong_digest_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("wal");
        let parameters = Restore { wal_dir: Some(wal.clone()), ..parameters(dir.path()) };
        let whole = fs::read(&parameters.snapshot).unwrap();
        for at in (0..whole.len()).filter(|at| at % 4096 < 48 && at % 3 == 0) {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x80;
            fs::write(&parameters.snapshot, damaged).unwrap();
            assert!(matches!(restore_silently(&parameters), Err(Error::DigestMismatch { .. })), "byte {at}");
            assert!(!parameters.data_dir.exists() && !wal.exists(), "byte {at}");
        }
    }

    /// After a killed restore, no member starts on the directory, not even as a new member.
    #[test]
    fn an_unfinished_restore_is_refused_and_replaced_by_the_next() {
        let dir = tempfile::tempdir().unwrap();
        let parameters = parameters(dir.path());
        let places = Places::in_data_dir(&parameters.data_dir);
        let staging = Staging::begin(&places).unwrap();
        fs::write(staging.new.database(), "half").unwrap();
        let refusal = DataDir::lock(places).unwrap_err().to_string();
        assert!(refusal.contains("has not finished"), "{refusal}");
        // Another restore at the same time is refused.
        assert!(restore_silently(&parameters).unwrap_err().to_string().contains("in use by another process"));
        // These are the files of a killed restore: nothing deletes them, and the lock is free.
        let copy = dir.path().join("copy");
        fs::create_dir_all(copy.join("member.restoring/snap")).unwrap();
        fs::write(copy.join("member.restoring/snap/db"), "half").unwrap();
        let later = Restore { data_dir: copy.clone(), ..parameters.clone() };
        restore_silently(&later).unwrap();
        assert!(copy.join("member/snap/db").is_file());
        // A restore that fails deletes its files.
        drop(staging);
        assert!(!parameters.data_dir.exists());
        restore_silently(&parameters).unwrap();
    }
}
