//! `make-mirror`: copies keys to another cluster, and then all later changes.
//!
//! It first copies all keys as they are at one revision, and then each later revision in order, in its own transaction.
//! The mirror is the only writer of its keys, so it can safely repeat a write: if the destination does not answer, it
//! retries.

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::task::JoinSet;

use super::{prefix_end, text};
use crate::client::Client;
use crate::client::watch::{Leader, Stream};
use crate::failure::Failure;
use crate::globals::{Globals, Settings, credentials};
use crate::output::print_line;

/// The number of keys that one read of the initial copy returns.
const PAGE: i64 = 1000;
/// The maximum number of concurrent puts in the initial copy.
const PUTS_MAX: usize = 32;
/// The interval at which the count is printed.
const COUNT_INTERVAL: Duration = Duration::from_secs(30);

/// The flags of `make-mirror`.
#[derive(Debug, clap::Args)]
#[command(long_about = "Copies keys to another cluster, and then all later changes.

Prints the number of changes copied so far every 30 seconds.")]
pub struct MakeMirror {
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "mirror only keys with this prefix")]
    prefix: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "replacement for the prefix in the destination (default: the same prefix)")]
    dest_prefix: String,
    #[arg(long, help = "remove the prefix in the destination")]
    no_dest_prefix: bool,
    #[arg(long, value_name = "int", default_value = "0", value_parser = gotext::parse_int)]
    #[arg(help = "mirror only changes from this revision on")]
    rev: i64,
    #[arg(long, value_name = "uint", default_value = "128", value_parser = gotext::parse_uint)]
    #[arg(help = "maximum number of operations in a transaction (default 128)")]
    max_txn_ops: u64,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "client certificate file for the destination")]
    dest_cert: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "key file of that certificate")]
    dest_key: String,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "file of trusted CA certificates for the destination")]
    dest_cacert: String,
    #[arg(long, value_name = "bool", value_parser = gotext::parse_bool)]
    #[arg(help = "do not use TLS for a destination without a scheme (default true)")]
    dest_insecure_transport: Option<bool>,
    #[arg(long, value_name = "string", default_value = "")]
    #[arg(help = "user for the destination, name[:password]; asks for a missing password")]
    dest_user: String,
    #[arg(
        long,
        value_name = "string",
        default_value = "",
        help = "password of the user named by --dest-user"
    )]
    dest_password: String,
    #[arg(value_name = "[options] <destination>")]
    words: Vec<OsString>,
}

impl MakeMirror {
    /// Copies until an error occurs.
    pub async fn run(self, globals: Globals) -> Result<(), Failure> {
        let [destination] = self.words.as_slice() else {
            return Err(Failure::args("make-mirror takes one destination argument"));
        };
        let auth = credentials(&self.dest_user, &self.dest_password, "Destination Password: ")?;
        let settings = globals.into_settings(&[])?;
        let file = |name: &str| (!name.is_empty()).then(|| name.into());
        let destination_settings = Settings {
            endpoints: vec![text(destination)],
            cert: file(&self.dest_cert),
            key: file(&self.dest_key),
            cacert: file(&self.dest_cacert),
            insecure_transport: self.dest_insecure_transport.unwrap_or(true),
            skip_verify: false,
            server_name: None,
            auth,
            ..settings.clone()
        };
        let destination = Client::open(&destination_settings).await?;
        let source = Client::open(&settings).await?;
        if self.no_dest_prefix && !self.dest_prefix.is_empty() {
            let both = "cannot be set at the same time, choose one";
            return Err(Failure::args(format!("`--dest-prefix` and `--no-dest-prefix` {both}")));
        }
        let replacement = match self.dest_prefix.as_str() {
            "" if self.no_dest_prefix => String::new(),
            "" => self.prefix.clone(),
            other => other.to_owned(),
        };
        let prefixes = PrefixMap { prefix: self.prefix.into(), replacement: replacement.into() };
        let ops_max = usize::try_from(self.max_txn_ops).unwrap_or(usize::MAX);
        let mirror = Mirror { source, destination, prefixes, ops_max, count: Arc::default() };
        tokio::select! {
            failed = mirror.run(self.rev) => failed,
            failed = print_count(mirror.count.clone()) => failed,
        }
    }
}

/// Prints the count periodically. Ends if stdout fails.
async fn print_count(count: Arc<AtomicU64>) -> Result<(), Failure> {
    loop {
        tokio::time::sleep(COUNT_INTERVAL).await;
        print_line(count.load(Ordering::Relaxed))?;
    }
}

struct Mirror {
    source: Client,
    destination: Client,
    prefixes: PrefixMap,
    ops_max: usize,
    /// The number of copied changes.
    count: Arc<AtomicU64>,
}

/// The prefix of the keys in the source, and its replacement in the destination.
struct PrefixMap {
    prefix: Bytes,
    replacement: Bytes,
}

impl PrefixMap {
    /// The destination's key for a key of the source.
    fn destination_key(&self, key: &[u8]) -> Bytes {
        [&self.replacement, key.strip_prefix(&*self.prefix).unwrap_or(key)].concat().into()
    }

    /// The key range in the source.
    fn range(&self) -> (Bytes, Bytes) {
        let open_end = Bytes::from_static(b"\0");
        match self.prefix.is_empty() {
            true => (open_end.clone(), open_end),
            false => (self.prefix.clone(), prefix_end(&self.prefix)),
        }
    }
}

impl Mirror {
    /// Copies all keys and then the changes. If `from` is greater than 1, copies only the changes from that revision
    /// on.
    async fn run(&self, from: i64) -> Result<(), Failure> {
        let revision = if from > 1 { from - 1 } else { self.copy_state().await? };
        self.copy_changes(revision + 1).await
    }

    /// Copies all keys as they are now. Returns the revision.
    async fn copy_state(&self) -> Result<i64, Failure> {
        let any = if self.prefixes.prefix.is_empty() { "foo".into() } else { self.prefixes.prefix.clone() };
        let now = self.source.range(None, pb::RangeRequest { key: any, ..Default::default() }).await;
        let revision = now.map_err(Failure::general)?.header.map_or(0, |header| header.revision);
        let (mut key, range_end) = self.prefixes.range();
        let mut puts = JoinSet::new();
        loop {
            let request = pb::RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE,
                revision,
                ..Default::default()
            };
            let page = self.source.range(None, request).await.map_err(Failure::general)?;
            let last = page.kvs.last().map(|kv| kv.key.clone()).unwrap_or_default();
            // The keys are all different, so the order of these puts does not matter.
            for kv in page.kvs {
                if puts.len() >= PUTS_MAX {
                    self.count_put(puts.join_next().await)?;
                }
                let key = self.prefixes.destination_key(&kv.key);
                let value = kv.value;
                let destination = self.destination.clone();
                let put = pb::PutRequest { key, value, ..Default::default() };
                puts.spawn(
                    async move { destination.put_idempotent(None, put).await.map_err(Failure::general) },
                );
            }
            if !page.more {
                break;
            }
            key = [&last[..], b"\0"].concat().into();
        }
        while !puts.is_empty() {
            self.count_put(puts.join_next().await)?;
        }
        Ok(revision)
    }

    fn count_put(
        &self,
        put: Option<Result<Result<pb::PutResponse, Failure>, tokio::task::JoinError>>,
    ) -> Result<(), Failure> {
        if let Some(put) = put {
            put.map_err(Failure::general)??;
            self.count.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Copies all changes from this revision on, until the watch ends.
    async fn copy_changes(&self, start_revision: i64) -> Result<(), Failure> {
        let (key, range_end) = self.prefixes.range();
        let request = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let mut notices = Stream::start(self.source.clone(), Leader::Optional).watch(request).await;
        while let Some(notice) = notices.recv().await {
            if let Some(reason) = notice.end() {
                return Err(Failure::general(reason));
            }
            let changes = notice.reply.events.len() as u64;
            for ops in transactions(notice.reply.events, &self.prefixes, self.ops_max) {
                let request = pb::TxnRequest { success: ops, ..Default::default() };
                self.destination.txn_idempotent(None, request).await.map_err(Failure::general)?;
            }
            self.count.fetch_add(changes, Ordering::Relaxed);
        }
        Err(Failure::general("the watch of the source was canceled"))
    }
}

/// Converts events to transactions: one per revision, or several if a revision has more than `ops_max` operations (0
/// means no limit).
fn transactions(events: Vec<Event>, prefixes: &PrefixMap, ops_max: usize) -> Vec<Vec<pb::RequestOp>> {
    let mut transactions: Vec<Vec<pb::RequestOp>> = Vec::new();
    let mut last = 0;
    for event in events {
        let deletes = event.r#type() == EventType::Delete;
        let kv = event.kv.unwrap_or_default();
        let key = prefixes.destination_key(&kv.key);
        let request = if deletes {
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
        } else {
            Request::RequestPut(pb::PutRequest { key, value: kv.value, ..Default::default() })
        };
        let op = pb::RequestOp { request: Some(request) };
        match transactions.last_mut() {
            Some(open) if kv.mod_revision == last && (ops_max == 0 || open.len() < ops_max) => open.push(op),
            _ => transactions.push(vec![op]),
        }
        last = kv.mod_revision;
    }
    transactions
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;

    fn prefixes(prefix: &'static str, replacement: &'static str) -> PrefixMap {
        PrefixMap { prefix: prefix.into(), replacement: replacement.into() }
    }

    #[test]
    fn one_transaction_per_revision_up_to_the_limit() {
        let event = |number: usize, mod_revision: i64| Event {
            kv: Some(KeyValue { key: format!("k{number}").into(), mod_revision, ..Default::default() }),
            ..Default::default()
        };
        let lengths = |revisions: &[i64], ops_max| {
            let events = revisions.iter().enumerate().map(|(number, revision)| event(number, *revision));
            let split = transactions(events.collect(), &prefixes("", ""), ops_max);
            split.iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(lengths(&[5, 6, 6, 6, 7], 128), [1, 3, 1]);
        assert_eq!(lengths(&[5, 6, 6, 6, 7], 2), [1, 2, 1, 1]);
        assert_eq!(lengths(&[5, 5, 5], 0), [3]);
        assert!(lengths(&[], 2).is_empty());
    }

    #[test]
    fn replaces_the_prefix() {
        assert_eq!(prefixes("a/", "b/").destination_key(b"a/x"), &b"b/x"[..]);
        assert_eq!(prefixes("a/", "").destination_key(b"a/x"), &b"x"[..]);
        assert_eq!(prefixes("", "b/").destination_key(b"x"), &b"b/x"[..]);
        assert_eq!(prefixes("a", "a").destination_key(b"aaa"), &b"aaa"[..]);
        assert_eq!(prefixes("", "").range(), (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")));
        assert_eq!(prefixes("a", "").range(), (Bytes::from_static(b"a"), Bytes::from_static(b"b")));
    }
}
