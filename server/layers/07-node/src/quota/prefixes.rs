//! The usage of the keys with some prefixes: their number, their size, and how often they change.
//!
//! A prefix of `--prefix-quotas` can be a pattern. A `*` stands for any text that does not contain the character after
//! the `*`. The pattern then stands for many prefixes, and each one has the limit:
//!
//! ```text
//!   /registry/*/   ─►  /registry/pods/, /registry/leases/, …
//! ```
//!
//! Each member measures the sizes at most every ten seconds, and less often if the database is large. `prefix_limits` enforces the
//! limits.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use observe::metrics::METRICS;
use parking_lot::RwLock;
use prometheus::{IntCounter, IntGauge};
use proto::command::PrefixLimit;
use state::mvcc::View;
use state::{Block, Fault, Reader};

use crate::quota::keys::{end_of, keys_from};

/// The number of prefixes that are measured at most. Each one has its own series in the metrics.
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

/// A prefix as text. Bytes that are not UTF-8 are escaped, so that such prefixes get different metrics.
pub fn prefix_name(prefix: &[u8]) -> String {
    prefix.utf8_chunks().map(|chunk| format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii())).collect()
}

/// The prefix of a key, if the pattern stands for one.
pub(crate) fn prefix_of<'k>(pattern: &[u8], key: &'k [u8]) -> Option<&'k [u8]> {
    let mut end = 0;
    let mut pattern = pattern.iter().copied().peekable();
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

impl Pattern {
    fn prefix_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        prefix_of(self.text.as_bytes(), key)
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
        let name = prefix_name(prefix);
        let limit = self.limit(prefix);
        METRICS.own.prefix_limit_bytes.with_label_values(&[&name]).set(limit);
        let new = Arc::new(Prefix {
            limit,
            bytes: METRICS.own.prefix_bytes.with_label_values(&[&name]),
            keys: METRICS.own.prefix_keys.with_label_values(&[&name]),
            writes: METRICS.own.prefix_writes.with_label_values(&[&name]),
        });
        Some(Arc::clone(found.entry(prefix.to_vec()).or_insert(new)))
    }

    /// Removes a prefix that has no keys any more, unless it was configured without a pattern.
    fn remove(&self, prefix: &[u8]) {
        let mut found = self.found.write();
        if self.patterns.iter().any(|pattern| pattern.text.as_bytes() == prefix) {
            return;
        }
        found.remove(prefix);
        let name = prefix_name(prefix);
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
    /// True if `--prefix-quotas` names no prefix.
    pub fn is_empty(&self) -> bool {
        self.0.patterns.is_empty()
    }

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

    /// The patterns that have a limit.
    pub(crate) fn limits(&self) -> Vec<PrefixLimit> {
        let limited = self.0.patterns.iter().filter(|pattern| pattern.limit > 0);
        let limit = |pattern: &Pattern| PrefixLimit {
            prefix: Bytes::from(pattern.text.clone()),
            bytes: pattern.limit.unsigned_abs(),
        };
        limited.map(limit).collect()
    }

    /// Counts changes that were applied.
    pub(crate) fn count(&self, blocks: &[Block]) {
        for event in blocks.iter().flat_map(|block| &block.events) {
            for prefix in self.0.prefixes_of(&event.key).filter_map(|prefix| self.0.usage_of(prefix)) {
                prefix.writes.inc();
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

    /// Measures the prefixes that match the patterns.
    pub fn measure(&self, reader: &Reader) -> Result<(), Fault> {
        let view = reader.view();
        for pattern in &self.0.patterns {
            self.0.find(pattern, &view)?;
        }
        let found = self.0.found.read().clone();
        for (text, prefix) in found {
            let usage = view.usage(&text)?;
            prefix.bytes.set(usage.bytes.cast_signed());
            prefix.keys.set(usage.keys.cast_signed());
            if usage.keys == 0 {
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

#[cfg(test)]
mod tests {
    use proto::command::command::Op;
    use proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

    use super::*;
    use crate::Encoded;
    use crate::test_member::TestMember;

    fn put(key: &'static str, len: usize) -> PutRequest {
        PutRequest { key: key.into(), value: vec![b'v'; len].into(), ..PutRequest::default() }
    }

    /// A tenant is known by the second part of its keys.
    #[tokio::test]
    async fn a_pattern_measures_each_of_its_prefixes() {
        let limits = vec![("/tenants/*/".to_owned(), 1000)];
        let member = TestMember::leading(|settings| settings.prefixes = Prefixes::new(&limits)).await;
        let node = &member.node;
        let prefixes = member.node.prefixes();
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
        assert_eq!(usage[0].bytes, 2 * 12 + 510, "keys and values, without their encoding");
        member.end().await;
    }

    /// Regression: writes counted twice, and the limit in the metrics was 0.
    #[tokio::test]
    async fn a_prefix_of_several_patterns_has_the_lowest_limit() {
        let limits = [("/o/*/", 0), ("/o/a/", 2000), ("/o/*/", 1000), ("/*/a/", 0)];
        let limits = limits.map(|(text, limit)| (text.to_owned(), limit));
        let member = TestMember::leading(|settings| settings.prefixes = Prefixes::new(&limits)).await;
        let node = &member.node;
        let prefixes = member.node.prefixes();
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
        prefixes.measure(node.reader()).expect("no fault");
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
