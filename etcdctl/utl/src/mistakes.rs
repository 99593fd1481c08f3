//! Groups deletions into mistakes, such as one `del --prefix`, a loop over keys, or the deletion of a namespace.
//!
//! The state just before a mistake has the last value of each of its keys.

use std::cmp::Reverse;

use bytes::Bytes;

/// A longer pause in milliseconds ends a mistake. The archive knows times only to a second.
const PAUSE_MAX: u64 = 5_000;

/// The deletion of a key without a lease.
#[derive(Debug, Clone)]
pub struct Deletion {
    /// The key.
    pub key: Bytes,
    /// The revision at which it began. Kubernetes marks some objects first, and deletes them later.
    pub begin: i64,
    /// The revision of the delete. `i64::MAX`: it has not happened yet.
    pub end: i64,
    /// The time of its beginning, in milliseconds since 1970. Only the archive knows it.
    pub time: Option<u64>,
    /// The revision of the key's last value before that.
    pub modified: i64,
    /// True if the key does not exist at the end of the search.
    pub is_missing: bool,
}

/// Deletions that belong together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistake {
    /// The revision at which the first one began.
    pub revision: i64,
    /// Its time.
    pub time: Option<u64>,
    /// The number of deleted keys.
    pub deleted: usize,
    /// The number of keys that have not come back.
    pub missing: usize,
    /// True if the Namespace itself was deleted.
    pub is_of_namespace: bool,
    /// True if the Namespace has not come back.
    pub lacks_namespace: bool,
}

/// The mistakes, with the most likely one first: that with the most missing keys. `namespace` is the key of a Namespace, whose
/// deletion includes all others until it ends. Of several deletions of a key, only the last may be missing.
pub fn rank(mut deletions: Vec<Deletion>, namespace: Option<&[u8]>) -> Vec<Mistake> {
    deletions.sort_by_key(|deletion| deletion.begin);
    let mut mistakes: Vec<Mistake> = Vec::new();
    let mut namespace_end = 0;
    let mut last_time = None;
    let mut has_ranges = false;
    for together in deletions.chunk_by(|a, b| a.begin == b.begin) {
        let Deletion { begin, time, .. } = together[0];
        let of_namespace = together.iter().find(|deletion| Some(&deletion.key[..]) == namespace);
        let is_range = together.len() > 1;
        let continues = |last: &Mistake| {
            let has_last_values = together.iter().all(|deletion| deletion.modified < last.revision);
            let is_soon = time.zip(last_time).map(|(time, last_time)| time <= last_time + PAUSE_MAX);
            // Without times, nothing shows that two ranges belong together.
            let fits = if is_range { has_ranges && is_soon == Some(true) } else { is_soon != Some(false) };
            has_last_values && fits && !last.is_of_namespace && of_namespace.is_none()
        };
        if begin > namespace_end && !mistakes.last().is_some_and(continues) {
            has_ranges = is_range;
            namespace_end = of_namespace.map_or(0, |deletion| deletion.end);
            mistakes.push(Mistake {
                revision: begin,
                time,
                deleted: 0,
                missing: 0,
                is_of_namespace: of_namespace.is_some(),
                lacks_namespace: of_namespace.is_some_and(|deletion| deletion.is_missing),
            });
        }
        last_time = time;
        let mistake = mistakes.last_mut().expect("the first deletion has begun one");
        mistake.deleted += together.len();
        mistake.missing += together.iter().filter(|deletion| deletion.is_missing).count();
    }
    mistakes.sort_by_key(|mistake| Reverse((mistake.lacks_namespace, mistake.missing, mistake.revision)));
    mistakes
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    /// Each word is a revision: `+ab` puts the keys a and b, `-ab` deletes them, and `.` waits a minute. `N` is the Namespace,
    /// whose deletion takes four revisions. Returns the revision, the deleted and the missing keys of each mistake.
    fn mistakes(history: &str, has_times: bool) -> Vec<(i64, usize, usize)> {
        let mut alive = HashMap::new();
        let mut deletions: Vec<Deletion> = Vec::new();
        let mut time = 0;
        for (begin, word) in (1..).zip(history.split(' ')) {
            time += if word == "." { 60_000 } else { 100 };
            for key in word.bytes().skip(1).map(|key| Bytes::from(vec![key])) {
                if word.starts_with('+') {
                    deletions.iter_mut().for_each(|deletion| deletion.is_missing &= deletion.key != key);
                    alive.insert(key, begin);
                } else {
                    let end = if key == "N" { begin + 3 } else { begin };
                    let modified = alive[&key];
                    deletions.push(Deletion {
                        key,
                        begin,
                        end,
                        time: has_times.then_some(time),
                        modified,
                        is_missing: true,
                    });
                }
            }
        }
        rank(deletions, Some(b"N"))
            .iter()
            .map(|mistake| (mistake.revision, mistake.deleted, mistake.missing))
            .collect()
    }

    #[test]
    fn a_loop_is_one_mistake_also_beside_a_writer() {
        for has_times in [false, true] {
            assert_eq!(mistakes("+abcd -a +x -b +x -c +a", has_times), [(2, 3, 2)]);
        }
    }

    #[test]
    fn a_pause_a_range_and_a_newer_value_each_begin_a_mistake() {
        assert_eq!(mistakes("+abcd -a . -b", true), [(4, 1, 1), (2, 1, 1)]);
        assert_eq!(mistakes("+abcd -a -bc -d", true), [(3, 3, 3), (2, 1, 1)]);
        assert_eq!(mistakes("+abcd -a +b -b", true), [(4, 1, 1), (2, 1, 1)]);
        assert_eq!(mistakes("+abcd -ab -cd", true), [(2, 4, 4)]);
        assert_eq!(mistakes("+abcd -ab -cd", false), [(3, 2, 2), (2, 2, 2)]);
    }

    #[test]
    fn a_mended_mistake_comes_last() {
        assert_eq!(mistakes("+abc -abc +abc -a", false), [(4, 1, 1), (2, 3, 0)]);
        assert_eq!(mistakes("+abN -N -a -b . +abN -a", false), [(7, 1, 1), (2, 3, 0)]);
    }

    #[test]
    fn a_missing_namespace_comes_first_with_all_its_objects() {
        assert_eq!(mistakes("+abcdeN -abc -N +d . -d", true), [(3, 2, 2), (2, 3, 3)]);
    }
}
