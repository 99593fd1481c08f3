//! The usage of the keys with some prefixes: their number, their size, and how often they change. Also limits their
//! size.
//!
//! A prefix of `--prefix-quotas` can be a pattern. A `*` stands for any text that does not contain the character after
//! the `*`. The pattern then stands for many prefixes, and each one has the limit:
//!
//! ```text
//!   /registry/*/   ─►  /registry/pods/, /registry/leases/, …
//! ```
//!
//! Each member measures the sizes at most every ten seconds, and less often if the database is large. In between, it
//! adds the changes that it applies. Requests that are not finished do not count, so together they can exceed a limit.
//! Only a member's own clients are refused: what is in the log is always applied.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::RwLock;
use prometheus::{IntCounter, IntGauge};
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};
use state::mvcc::{Query, View};
use state::{Block, Fault, KeyRange, Reader};
use tokio::sync::watch;
use tracing::warn;

use super::{Failure, Invalid, Node, read_failure};
use crate::insight::{end_of, keys_from};
use crate::metrics::METRICS;
use crate::shutdown::stopped;

/// The shortest pause between two measurements …
const INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 10 });
/// … and how many times longer than the last measurement it is at least. A large database needs time for each one.
const PAUSE_FACTOR: u32 = 20;
/// The number of prefixes for which the patterns stand at most. Each one has its own series in the metrics.
const PREFIXES_MAX: usize = 1000;
/// The number of reads that look for new prefixes in one measurement.
const READS_MAX: usize = 2 * PREFIXES_MAX;

/// The configured prefixes with their usage. Clones share it.
#[derive(Clone, Default)]
pub struct Prefixes(Arc<Inner>);

#[derive(Default)]
struct Inner {
    patterns: Vec<Pattern>,
    /// The prefixes for which the patterns stand, as far as they have keys.
    found: RwLock<BTreeMap<Vec<u8>, Arc<Prefix>>>,
}

/// A prefix as it was configured.
struct Pattern {
    text: String,
    /// In bytes. 0: the size is only measured.
    limit: i64,
}

struct Prefix {
    /// The lowest limit of its patterns in bytes. 0: there is none.
    limit: i64,
    /// The last measured size, and the changes since.
    used: AtomicI64,
    bytes: IntGauge,
    keys: IntGauge,
    writes: IntCounter,
}

/// The usage of the keys with one prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    /// The prefix.
    pub prefix: Vec<u8>,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and their newest values, in bytes.
    pub bytes: u64,
    /// The limit for this size. 0: there is none.
    pub limit: u64,
    /// The number of changes since the process began, by clients of all members.
    pub writes: u64,
}

/// A prefix that has no space for a put.
struct Full<'a> {
    /// The key of the put.
    key: &'a Bytes,
    prefix: &'a [u8],
    limit: i64,
}

impl Node {
    /// Refuses a put that would exceed the limit of its prefix.
    ///
    /// # Errors
    /// [`Invalid::PrefixFull`]. Instead, the usual error if the client may not write the key.
    pub async fn admit_put(&self, put: &PutRequest) -> Result<(), Failure> {
        match self.prefixes().0.patterns.is_empty() {
            true => Ok(()),
            false => Box::pin(self.admit_puts(&[put])).await,
        }
    }

    /// Like [`Node::admit_put`], for both branches of a transaction. It is unknown which one will run.
    ///
    /// # Errors
    /// The same errors as [`Node::admit_put`].
    pub async fn admit_txn(&self, txn: &TxnRequest) -> Result<(), Failure> {
        if !self.prefixes().0.patterns.is_empty() {
            for branch in [&txn.success, &txn.failure] {
                Box::pin(self.admit_puts(&puts_of(branch))).await?;
            }
        }
        Ok(())
    }

    async fn admit_puts(&self, puts: &[&PutRequest]) -> Result<(), Failure> {
        let full = self.prefixes().find_full(puts, || self.serializable_view()).map_err(read_failure)?;
        let Some(Full { key, prefix, limit }) = full else { return Ok(()) };
        // Other clients must learn nothing about the prefix.
        self.check_write(key).await?;
        Err(Invalid::PrefixFull { prefix: name_of(prefix), limit }.into())
    }
}

/// The puts among the operations, with those in both branches of nested transactions.
fn puts_of(operations: &[RequestOp]) -> Vec<&PutRequest> {
    let puts = operations.iter().flat_map(|operation| match &operation.request {
        Some(Request::RequestPut(put)) => vec![put],
        Some(Request::RequestTxn(inner)) => [puts_of(&inner.success), puts_of(&inner.failure)].concat(),
        _ => Vec::new(),
    });
    puts.collect()
}

/// A prefix as text. Bytes that are not UTF-8 are escaped, so that such prefixes get different metrics.
fn name_of(prefix: &[u8]) -> String {
    prefix.utf8_chunks().map(|chunk| format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii())).collect()
}

impl Pattern {
    /// The prefix of a key, if the pattern stands for one.
    fn prefix_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let mut end = 0;
        let mut pattern = self.text.bytes().peekable();
        while let Some(byte) = pattern.next() {
            if byte == b'*' {
                let next = pattern.peek()?;
                end += key[end..].iter().position(|byte| byte == next).filter(|len| *len > 0)?;
            } else if key.get(end) == Some(&byte) {
                end += 1;
            } else {
                return None;
            }
        }
        Some(&key[..end])
    }
}

impl Inner {
    /// The prefixes of a key. Each one comes once, also if several patterns stand for it.
    fn prefixes_of<'k>(&self, key: &'k [u8]) -> impl Iterator<Item = &'k [u8]> {
        self.patterns.iter().enumerate().filter_map(move |(at, pattern)| {
            let prefix = pattern.prefix_of(key)?;
            let is_new = self.patterns[..at].iter().all(|before| before.prefix_of(key) != Some(prefix));
            is_new.then_some(prefix)
        })
    }

    fn limit(&self, prefix: &[u8]) -> i64 {
        let patterns = self.patterns.iter().filter(|pattern| pattern.prefix_of(prefix) == Some(prefix));
        patterns.map(|pattern| pattern.limit).filter(|limit| *limit > 0).min().unwrap_or(0)
    }

    /// The usage of a prefix that has keys. `None`: there are too many prefixes.
    fn usage_of(&self, prefix: &[u8]) -> Option<Arc<Prefix>> {
        let known = self.found.read().get(prefix).cloned();
        known.or_else(|| self.add(prefix))
    }

    #[cold]
    fn add(&self, prefix: &[u8]) -> Option<Arc<Prefix>> {
        let mut found = self.found.write();
        if found.len() >= PREFIXES_MAX + self.patterns.len() {
            return None;
        }
        let name = name_of(prefix);
        let limit = self.limit(prefix);
        METRICS.own.prefix_limit_bytes.with_label_values(&[&name]).set(limit);
        let new = Arc::new(Prefix {
            limit,
            used: AtomicI64::new(0),
            bytes: METRICS.own.prefix_bytes.with_label_values(&[&name]),
            keys: METRICS.own.prefix_keys.with_label_values(&[&name]),
            writes: METRICS.own.prefix_writes.with_label_values(&[&name]),
        });
        Some(Arc::clone(found.entry(prefix.to_vec()).or_insert(new)))
    }

    /// Removes a prefix that has no keys any more, unless it was configured without a pattern.
    fn remove(&self, prefix: &[u8]) {
        let mut found = self.found.write();
        let has_new_keys = found.get(prefix).is_some_and(|prefix| prefix.used.load(Ordering::Relaxed) != 0);
        if has_new_keys || self.patterns.iter().any(|pattern| pattern.text.as_bytes() == prefix) {
            return;
        }
        found.remove(prefix);
        let name = name_of(prefix);
        let own = &METRICS.own;
        for gauges in [&own.prefix_limit_bytes, &own.prefix_bytes, &own.prefix_keys] {
            drop(gauges.remove_label_values(&[&name]));
        }
        drop(own.prefix_writes.remove_label_values(&[&name]));
    }

    /// Looks for the prefixes of a pattern that no client has used since the start.
    fn find(&self, pattern: &Pattern, view: &View) -> Result<(), Fault> {
        let Some((fixed, _)) = pattern.text.split_once('*') else { return Ok(()) };
        let mut from = fixed.as_bytes().to_vec();
        for _ in 0..READS_MAX {
            let (keys, more) = keys_from(view, fixed.as_bytes(), &from)?;
            let prefix = keys.iter().find_map(|key| pattern.prefix_of(key));
            let next = match (prefix, keys.last()) {
                (Some(prefix), _) => {
                    self.usage_of(prefix);
                    end_of(prefix)
                }
                (None, Some(last)) if more => Some([last, &[0][..]].concat()),
                _ => None,
            };
            let Some(next) = next else { return Ok(()) };
            from = next;
        }
        Ok(())
    }
}

impl Prefixes {
    /// Takes the prefixes, each with its limit in bytes. 0 means no limit.
    pub fn new(configured: &[(String, i64)]) -> Self {
        let patterns: Vec<_> =
            configured.iter().map(|(text, limit)| Pattern { text: text.clone(), limit: *limit }).collect();
        let inner = Inner { patterns, found: RwLock::default() };
        for pattern in inner.patterns.iter().filter(|pattern| !pattern.text.contains('*')) {
            inner.usage_of(pattern.text.as_bytes());
        }
        Self(Arc::new(inner))
    }

    /// Finds a prefix whose limit these puts would exceed together. Puts that make no value longer are always allowed.
    /// `view` is called only if a limit is near.
    fn find_full<'a>(
        &self,
        puts: &[&'a PutRequest],
        view: impl FnOnce() -> View,
    ) -> Result<Option<Full<'a>>, Fault> {
        if self.first_exceeded(puts.iter().map(|put| (*put, put.key.len() + put.value.len()))).is_none() {
            return Ok(None);
        }
        let view = view();
        let growth = |put: &&'a PutRequest| {
            let new_key = put.key.len() + put.value.len();
            Ok((*put, view.value_len(&put.key)?.map_or(new_key, |old| put.value.len().saturating_sub(old))))
        };
        let growths: Vec<_> = puts.iter().map(growth).collect::<Result<_, Fault>>()?;
        Ok(self.first_exceeded(growths.into_iter().filter(|(_, bytes)| *bytes > 0)))
    }

    /// The first prefix that exceeds its limit, if each put adds the given bytes.
    fn first_exceeded<'a>(&self, puts: impl Iterator<Item = (&'a PutRequest, usize)>) -> Option<Full<'a>> {
        let mut added = BTreeMap::new();
        for (put, bytes) in puts {
            for prefix in self.0.prefixes_of(&put.key) {
                let known = self.0.found.read().get(prefix).cloned();
                // A prefix without keys gets its place only when a key is created: this client may lack the permission.
                let (limit, used) = known.map_or_else(
                    || (self.0.limit(prefix), 0),
                    |known| (known.limit, known.used.load(Ordering::Relaxed)),
                );
                let added = added.entry(prefix).or_insert(0);
                *added += bytes as i64;
                if limit > 0 && used + *added > limit {
                    return Some(Full { key: &put.key, prefix, limit });
                }
            }
        }
        None
    }

    /// Counts changes that were applied.
    pub(super) fn count(&self, blocks: &[Block]) {
        for event in blocks.iter().flat_map(|block| &block.events) {
            for prefix in self.0.prefixes_of(&event.key).filter_map(|prefix| self.0.usage_of(prefix)) {
                prefix.writes.inc();
                let len = if event.delete { 0 } else { event.kv.len() as i64 };
                prefix.used.fetch_add(len - i64::from(event.previous_len), Ordering::Relaxed);
            }
        }
    }

    /// The usage of all prefixes. The largest one comes first.
    pub fn usage(&self) -> Vec<Usage> {
        let number = |number: i64| u64::try_from(number).unwrap_or(0);
        let found = self.0.found.read();
        let usage = found.iter().map(|(prefix, found)| Usage {
            prefix: prefix.clone(),
            keys: number(found.keys.get()),
            bytes: number(found.bytes.get()),
            limit: number(found.limit),
            writes: found.writes.get(),
        });
        let mut usage: Vec<_> = usage.collect();
        usage.sort_by_key(|usage| std::cmp::Reverse(usage.bytes));
        usage
    }

    fn measure(&self, reader: &Reader) -> Result<(), Fault> {
        let used = |prefix: &Prefix| prefix.used.load(Ordering::Relaxed);
        // Changes from now on may not be in the view. They still count after the measurement.
        let before: BTreeMap<_, _> =
            self.0.found.read().iter().map(|(text, prefix)| (text.clone(), used(prefix))).collect();
        let view = reader.view();
        for pattern in &self.0.patterns {
            self.0.find(pattern, &view)?;
        }
        let found = self.0.found.read().clone();
        for (text, prefix) in found {
            // The newest revision is never refused.
            let Ok(rows) = view.range(&Query::all(KeyRange::with_prefix(&text)))? else { continue };
            let bytes = i64::try_from(rows.encoded_len()).unwrap_or(i64::MAX);
            prefix.used.fetch_add(bytes - before.get(&text).unwrap_or(&0), Ordering::Relaxed);
            prefix.bytes.set(bytes);
            prefix.keys.set(rows.count);
            if rows.count == 0 {
                self.0.remove(&text);
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Prefixes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.patterns.iter().map(|pattern| &pattern.text)).finish()
    }
}

/// Measures the sizes regularly.
pub(super) async fn run(node: Node, mut stop: watch::Receiver<bool>) {
    if node.prefixes().0.patterns.is_empty() {
        return;
    }
    let mut measured = None;
    loop {
        let (revision, began) = (node.revision(), Instant::now());
        if measured != Some(revision) {
            let prefixes = node.prefixes().clone();
            match node.read_whole(move |reader| prefixes.measure(reader)).await {
                Ok(()) => measured = Some(revision),
                Err(failure) => warn!(%failure, "cannot measure the sizes of the prefixes"),
            }
        }
        tokio::select! {
            () = tokio::time::sleep(INTERVAL.max(began.elapsed() * PAUSE_FACTOR)) => {}
            () = stopped(&mut stop) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::command::command::Op;
    use proto::etcdserverpb::DeleteRangeRequest;

    use super::*;
    use crate::node::Encoded;
    use crate::node::test_member::TestMember;

    fn put(key: &'static str, len: usize) -> PutRequest {
        PutRequest { key: key.into(), value: vec![b'v'; len].into(), ..PutRequest::default() }
    }

    #[tokio::test]
    async fn a_full_prefix_accepts_writes_again_after_a_delete() {
        let limits = vec![("events/".to_owned(), 1000), ("pods/".to_owned(), 0)];
        let member = TestMember::leading(|settings| settings.prefixes = Prefixes::new(&limits)).await;
        let (node, prefixes) = (&member.node, member.node.prefixes());
        let (stop, stopped) = watch::channel(false);
        let running = tokio::spawn(run(node.clone(), stopped));
        let full =
            |result: Result<(), Failure>| matches!(result, Err(Failure::Invalid(Invalid::PrefixFull { .. })));

        node.admit_put(&put("events/1", 900)).await.expect("there is space");
        node.propose(Encoded::new(Op::Put(put("events/1", 900)))).await.expect("applied");
        // A measurement may have begun before the put.
        while prefixes.usage()[0].keys != 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(full(node.admit_put(&put("events/2", 900)).await));
        let txn = |put| TxnRequest {
            failure: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            ..TxnRequest::default()
        };
        assert!(full(node.admit_txn(&txn(put("events/2", 900))).await));
        node.admit_txn(&txn(put("pods/1", 9000))).await.expect("it is only measured");
        node.admit_put(&put("event", 9000)).await.expect("another prefix");

        let delete = DeleteRangeRequest { key: "events/1".into(), ..DeleteRangeRequest::default() };
        node.propose(Encoded::new(Op::DeleteRange(delete))).await.expect("applied");
        while full(node.admit_put(&put("events/2", 900)).await) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        stop.send_replace(true);
        running.await.expect("no panic");
        member.end().await;
    }

    /// Regression: overwrites and transactions passed the limit, and a full prefix refused shorter values.
    #[tokio::test]
    async fn the_limit_counts_the_growth_of_all_puts() {
        let limits = vec![("t/".to_owned(), 1000)];
        let member = TestMember::leading(|settings| settings.prefixes = Prefixes::new(&limits)).await;
        let node = &member.node;
        let write =
            async |key, len| node.propose(Encoded::new(Op::Put(put(key, len)))).await.expect("applied");
        let operation = |key| RequestOp { request: Some(Request::RequestPut(put(key, 600))) };
        let txn = |success, failure| TxnRequest { compare: Vec::new(), success, failure };
        assert!(node.admit_txn(&txn(vec![operation("t/1"), operation("t/2")], Vec::new())).await.is_err());
        node.admit_txn(&txn(vec![operation("t/1")], vec![operation("t/2")])).await.expect("one branch runs");

        for (key, len) in [("t/1", 0), ("t/2", 0), ("t/1", 600)] {
            write(key, len).await;
        }
        assert!(node.admit_put(&put("t/2", 600)).await.is_err());
        node.admit_put(&put("t/1", 900)).await.expect("it adds only 300 bytes");
        write("t/2", 600).await;
        node.admit_put(&put("t/1", 600)).await.expect("the prefix is overfull, but does not grow");
        assert!(node.admit_put(&put("t/1", 601)).await.is_err());
        write("t/2", 0).await;
        node.admit_put(&put("t/3", 300)).await.expect("the shorter value has freed space");
        member.end().await;
    }

    /// A tenant is known by the second part of its keys. One tenant must not fill the database.
    #[tokio::test]
    async fn a_pattern_measures_and_limits_each_of_its_prefixes() {
        let limits = vec![("/tenants/*/".to_owned(), 1000)];
        let member = TestMember::leading(|settings| settings.prefixes = Prefixes::new(&limits)).await;
        let (node, prefixes) = (&member.node, member.node.prefixes());
        for (key, len) in
            [("/tenants/a/1", 500), ("/tenants/a/2", 10), ("/tenants/b/1", 10), ("/tenants/", 10)]
        {
            node.propose(Encoded::new(Op::Put(put(key, len)))).await.expect("applied");
        }
        prefixes.measure(node.reader()).expect("no fault");
        let usage = prefixes.usage();
        let of =
            |usage: &Usage| (String::from_utf8_lossy(&usage.prefix).into_owned(), usage.keys, usage.writes);
        let expected = [("/tenants/a/".to_owned(), 2, 2), ("/tenants/b/".to_owned(), 1, 1)];
        assert_eq!(usage.iter().map(of).collect::<Vec<_>>(), expected);
        assert!((500..700).contains(&usage[0].bytes), "{usage:?}");
        assert!(node.admit_put(&put("/tenants/a/3", 900)).await.is_err());
        node.admit_put(&put("/tenants/b/3", 900)).await.expect("another tenant");
        node.admit_put(&put("/tenants/c/3", 900)).await.expect("a new tenant");
        node.propose(Encoded::new(Op::Put(put("/tenants/c/3", 900)))).await.expect("applied");
        assert!(node.admit_put(&put("/tenants/c/4", 900)).await.is_err());
        member.end().await;
    }

    /// Regression: puts that were refused later, for example without permission, filled the limit of another tenant.
    /// They also occupied the places for new prefixes.
    #[tokio::test]
    async fn only_applied_puts_count() {
        let limits = [("/denied/*/".to_owned(), 1000)];
        let member = TestMember::leading(|settings| settings.prefixes = Prefixes::new(&limits)).await;
        let (node, prefixes) = (&member.node, member.node.prefixes());
        for _ in 0..10 {
            node.admit_put(&put("/denied/a/1", 900)).await.expect("nothing was written");
        }
        assert_eq!(prefixes.usage(), []);
        assert!(node.admit_put(&put("/denied/a/1", 1000)).await.is_err());
        member.end().await;
    }

    /// Regression: writes counted twice, and the limit in the metrics was 0.
    #[tokio::test]
    async fn a_prefix_of_several_patterns_has_the_lowest_limit() {
        let limits = [("/o/*/", 0), ("/o/a/", 2000), ("/o/*/", 1000), ("/*/a/", 0)];
        let limits = limits.map(|(text, limit)| (text.to_owned(), limit));
        let member = TestMember::leading(|settings| settings.prefixes = Prefixes::new(&limits)).await;
        let (node, prefixes) = (&member.node, member.node.prefixes());
        let write = async |op| node.propose(Encoded::new(op)).await.expect("applied");
        write(Op::Put(put("/o/a/1", 10))).await;
        write(Op::Put(put("/o/b/1", 10))).await;
        let of = |usage: Usage| (usage.prefix, usage.limit, usage.writes);
        let usage: Vec<_> = prefixes.usage().into_iter().map(of).collect();
        assert_eq!(usage, [(b"/o/a/".to_vec(), 1000, 1), (b"/o/b/".to_vec(), 1000, 1)]);

        // A prefix without keys disappears, unless it was configured itself.
        for key in ["/o/a/1", "/o/b/1"] {
            write(Op::DeleteRange(DeleteRangeRequest { key: key.into(), ..Default::default() })).await;
        }
        // The first measurement ends the count of the created keys.
        for _ in 0..2 {
            prefixes.measure(node.reader()).expect("no fault");
        }
        assert_eq!(prefixes.usage().len(), 1);
        member.end().await;
    }

    /// After a start, prefixes are found in the data, also behind keys that have none.
    #[tokio::test]
    async fn prefixes_are_found_in_the_data() {
        let member = TestMember::leading(|_settings| {}).await;
        let keys =
            (0..300).map(|n| format!("/r/{n:03}")).chain(["/r/pods/x".to_owned(), "/r/pods/y".to_owned()]);
        for key in keys.chain(["/r/a//x".to_owned(), "/rest/a/b".to_owned()]) {
            let put = PutRequest { key: key.into(), ..PutRequest::default() };
            member.node.propose(Encoded::new(Op::Put(put))).await.expect("applied");
        }
        let prefixes = Prefixes::new(&[("/r/*/".to_owned(), 0)]);
        prefixes.measure(member.node.reader()).expect("no fault");
        let mut found: Vec<_> =
            prefixes.usage().into_iter().map(|usage| (usage.prefix, usage.keys)).collect();
        found.sort();
        assert_eq!(found, [(b"/r/a/".to_vec(), 1), (b"/r/pods/".to_vec(), 2)]);
        member.end().await;
    }
}
