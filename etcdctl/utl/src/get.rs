//! `snapshot get`: prints keys of a snapshot file in the same way as `get` from a cluster.

use std::cmp::Reverse;
use std::ffi::OsString;
use std::path::Path;

use bytes::Bytes;
use gocli::failure::Failure;
use gocli::output::Format;
use gocli::progress::Progress;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use proto::mvccpb::KeyValue;
use replies::decode::{self, Decoder};
use replies::selection::Selection;
use replies::{Printer, Reply};
use snapshot::bbolt::Database;
use snapshot::keys::{self, Key, Keys};

use crate::archive::{Checks, PastState};
use crate::file::{self, LockedFile};
use crate::keys::KeyFile;
use crate::{Settings, object};

/// The help text.
pub const ABOUT: &str =
    "Shows keys in a snapshot file in the same way as \"get\" from a cluster. Without a key, shows all keys.
So you can read single keys without a restore. The file is not changed.

The command reads the whole file once, and then the values to print. It keeps the requested keys in
memory. It also keeps their values if it sorts by value, or if the format is json, fields or protobuf.
It does not check the digest of the file: use \"snapshot verify\" for that.

The file can also be an object, such as s3://bucket/a.db.

With --to-revision or --to-time, etcdutl instead shows keys of the archive of a cluster (\"etcd --archive\").
The first argument is then the URL of the archive. This needs disk space for three copies of the data in
TMPDIR or /var/tmp.";

/// The number of bytes of keys and values that are printed at once.
const PART_BYTES: usize = 1 << 20;

/// The flags and arguments of `snapshot get`.
#[derive(Debug, clap::Args)]
pub struct Get {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    past: PastState,
    #[command(flatten)]
    keys: KeyFile,
    #[arg(value_name = "<filename> [key] [range_end]")]
    words: Vec<OsString>,
}

impl Get {
    /// Reads the file and prints the requested keys. `printer` is called when the arguments are checked.
    ///
    /// # Errors
    /// With the texts of etcd's `get`, if that can fail in the same way.
    pub fn run(self, printer: impl FnOnce() -> Result<Printer, Failure>) -> Result<(), Failure> {
        let Self { selection, mut past, keys, words } = self;
        let mut words = words.into_iter();
        let bytes = |word: OsString| Bytes::from(word.into_encoded_bytes());
        let path = words.next();
        let key = words.next().map(bytes);
        let end = words.next().map(bytes);
        let Some(path) = path.filter(|_| words.next().is_none()) else {
            let message = "snapshot get needs a file, and accepts a key and a range_end";
            return Err(Failure::args(message));
        };
        selection.check_conflicts()?;
        let all = key.is_none();
        let mut request = selection.request(key.unwrap_or_default(), end)?;
        if all {
            request.key = Bytes::from_static(b"\0");
            request.range_end = Bytes::from_static(b"\0");
        }
        let mut printer = printer()?;
        let decoder = selection.decoder(printer.format)?;
        selection.check_format(printer.format)?;
        printer.value_only = selection.value_only();
        if request.key.is_empty() {
            return Err(Failure::general("etcdserver: key is not provided"));
        }
        let path = file::path(&path);
        file::must_exist(path)?;
        let keys = keys.read()?;
        let timeout = Settings::default().lock_timeout;
        if request.revision > 0 && (past.is_given() || is_archive(path)) {
            past.default_to_revision(request.revision.cast_unsigned());
        }
        let state = past
            .is_given()
            .then(|| past.fetch(path, &object::temporary_directory(), keys.clone(), Checks::Skipped));
        let state = state.transpose()?;
        let held = match &state {
            Some(state) => LockedFile::open(&state.content, timeout, None)?,
            None => LockedFile::open(path, timeout, keys).map_err(|failure| explain(failure, path))?,
        };
        let database = Database::open(held.path()).map_err(|error| held.failure(error))?;
        let mut progress = Progress::new("reading");
        let within = |key: &[u8]| is_in_range(&request, key);
        let found = keys::at(&database, request.revision, within, &mut |done, of| progress.set(done, of));
        drop(progress);
        let mut found = found.map_err(failure)?;
        let count = found.keys.len() as i64;
        let more = filter_and_sort(&mut found, &request)?;
        let reply = RangeResponse {
            header: Some(ResponseHeader { revision: found.current, ..Default::default() }),
            kvs: Vec::new(),
            more,
            count,
        };
        show(&found, &request, reply, printer, decoder)
    }
}

/// Returns true if the path looks like a directory or a folder in a bucket.
fn is_folder(path: &Path) -> bool {
    path.is_dir() || (object::url(path).is_some() && path.extension().is_none())
}

/// Returns true if the path is a folder, and not an object whose name has no extension.
pub fn is_archive(path: &Path) -> bool {
    is_folder(path) && !object::url(path).is_some_and(object::has_content)
}

/// Adds the advice for an archive if the path is no file or object.
fn explain(failure: Failure, path: &Path) -> Failure {
    let Some(message) = failure.message.as_ref().filter(|_| is_folder(path)) else { return failure };
    let advice = "for the archive of a cluster, use \"etcdutl snapshot get\" with --to-revision or --to-time";
    Failure { message: Some(format!("{message}: {advice}")), ..failure }
}

/// Whether a key is in the range of the request.
fn is_in_range(request: &RangeRequest, key: &[u8]) -> bool {
    match &request.range_end[..] {
        b"" => key == request.key,
        b"\0" => key >= &request.key[..],
        end => key >= &request.key[..] && key < end,
    }
}

/// Filters, sorts and limits the keys like etcd 3.7. Returns whether the limit removed keys.
fn filter_and_sort(found: &mut Keys<'_>, request: &RangeRequest) -> Result<bool, Failure> {
    let mut keys = std::mem::take(&mut found.keys);
    let limit = usize::try_from(request.limit).unwrap_or(0);
    let within =
        |revision: i64, min: i64, max: i64| (min == 0 || revision >= min) && (max == 0 || revision <= max);
    let modified = (request.min_mod_revision, request.max_mod_revision);
    let created = (request.min_create_revision, request.max_create_revision);
    let filtered = (modified, created) != ((0, 0), (0, 0));
    keys.retain(|key| {
        within(key.modified.main, modified.0, modified.1) && within(key.created, created.0, created.1)
    });
    let more = limit > 0 && keys.len() > limit;
    if more && !filtered && request.sort_order() == SortOrder::None {
        // etcd reads no more keys in this case, even if it then sorts them by something else.
        keys.truncate(limit + 1);
    }
    let descending = request.sort_order() == SortOrder::Descend;
    match request.sort_target() {
        SortTarget::Key if descending => keys.reverse(),
        SortTarget::Key => {}
        SortTarget::Version => sort(&mut keys, descending, |key| key.version),
        SortTarget::Create => sort(&mut keys, descending, |key| key.created),
        SortTarget::Mod => sort(&mut keys, descending, |key| key.modified.main),
        SortTarget::Value => {
            let valued = keys.into_iter().map(|key| Ok((found.read(&key).map_err(failure)?.value, key)));
            let mut valued = valued.collect::<Result<Vec<_>, Failure>>()?;
            sort(&mut valued, descending, |(value, _)| value.clone());
            keys = valued.into_iter().map(|(_, key)| key).collect();
        }
    }
    if more {
        keys.truncate(limit);
    }
    found.keys = keys;
    Ok(more)
}

/// Sorts a list. Equal elements stay in key order, also if the order is descending.
fn sort<T, K: Ord>(list: &mut [T], descending: bool, by: impl Fn(&T) -> K) {
    match descending {
        true => list.sort_by_key(|item| Reverse(by(item))),
        false => list.sort_by_key(by),
    }
}

/// Prints the keys. The format `simple` prints while it reads, the others need all keys in memory.
fn show(
    found: &Keys<'_>,
    request: &RangeRequest,
    mut reply: RangeResponse,
    printer: Printer,
    decoder: Option<(Decoder, k8s::Options)>,
) -> Result<(), Failure> {
    if let Some((Decoder::K8s, options)) = decoder {
        let mut objects = decode::Objects::new(printer, options);
        for key in &found.keys {
            objects.print(decode::entry(&read(found, key)?))?;
        }
        return objects.end();
    }
    let mut part_bytes = 0;
    for key in found.keys.iter().filter(|_| !request.count_only) {
        let kv = if request.keys_only { without_value(key) } else { read(found, key)? };
        part_bytes += kv.key.len() + kv.value.len();
        reply.kvs.push(kv);
        if printer.format == Format::Simple && part_bytes >= PART_BYTES {
            printer.print(&Reply::Get(&reply))?;
            reply.kvs.clear();
            part_bytes = 0;
        }
    }
    printer.print(&Reply::Get(&reply))
}

fn read(found: &Keys<'_>, key: &Key) -> Result<KeyValue, Failure> {
    let kv = found.read(key).map_err(failure)?;
    Ok(KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    })
}

/// A key without its value.
fn without_value(key: &Key) -> KeyValue {
    KeyValue {
        key: key.key.clone(),
        create_revision: key.created,
        mod_revision: key.modified.main,
        version: key.version,
        value: Bytes::new(),
        lease: key.lease,
    }
}

fn failure(error: snapshot::Error) -> Failure {
    match error {
        snapshot::Error::Compacted { .. } => {
            Failure::general("etcdserver: mvcc: required revision has been compacted")
        }
        snapshot::Error::FutureRevision { .. } => {
            Failure::general("etcdserver: mvcc: required revision is a future revision")
        }
        error => Failure::general(error),
    }
}
