//! Groups deletions into mistakes, such as one `del --prefix`, or a loop over keys.
//!
//! The state just before a mistake has the last value of each of its keys.

use std::cmp::Reverse;

/// A longer pause in milliseconds ends a mistake. The archive knows times only to a second.
pub(crate) const PAUSE_MAX: u64 = 5_000;

/// The deletion of a key without a lease.
#[derive(Debug, Clone)]
pub struct Deletion {
    /// The revision of the delete.
    pub revision: i64,
    /// Its time, in milliseconds since 1970. Only the archive knows it.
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
    /// True if the subject is a namespace of Kubernetes, and the Namespace itself was deleted.
    pub is_of_namespace: bool,
}

/// The mistakes, with the most likely one first: that with the most missing keys. Of several deletions of a key, only the last may
/// be missing.
pub fn rank(mut deletions: Vec<Deletion>) -> Vec<Mistake> {
    deletions.sort_by_key(|deletion| deletion.revision);
    let mut mistakes: Vec<Mistake> = Vec::new();
    let mut last_time = None;
    let mut has_ranges = false;
    for together in deletions.chunk_by(|a, b| a.revision == b.revision) {
        let Deletion { revision, time, .. } = together[0];
        let is_range = together.len() > 1;
        let continues = |last: &Mistake| {
            let has_last_values = together.iter().all(|deletion| deletion.modified < last.revision);
            let is_soon = time.zip(last_time).map(|(time, last_time)| time <= last_time + PAUSE_MAX);
            // Without times, nothing shows that two ranges belong together.
            let fits = if is_range { has_ranges && is_soon == Some(true) } else { is_soon != Some(false) };
            has_last_values && fits
        };
        if !mistakes.last().is_some_and(continues) {
            has_ranges = is_range;
            mistakes.push(Mistake { revision, time, deleted: 0, missing: 0, is_of_namespace: false });
        }
        last_time = time;
        let mistake = mistakes.last_mut().expect("the first deletion has begun one");
        mistake.deleted += together.len();
        mistake.missing += together.iter().filter(|deletion| deletion.is_missing).count();
    }
    mistakes.sort_by_key(|mistake| Reverse((mistake.missing, mistake.revision)));
    mistakes
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    /// Each word is a revision: `+ab` puts the keys a and b, `-ab` deletes them, and `.` waits a minute. Returns the revision, the
    /// deleted and the missing keys of each mistake.
    fn mistakes(history: &str, has_times: bool) -> Vec<(i64, usize, usize)> {
        let mut alive = HashMap::new();
        let mut deletions: Vec<(u8, Deletion)> = Vec::new();
        let mut now = 0;
        for (revision, word) in (1..).zip(history.split(' ')) {
            now += if word == "." { 60_000 } else { 100 };
            for key in word.bytes().skip(1) {
                if word.starts_with('+') {
                    deletions
                        .iter_mut()
                        .for_each(|(deleted, deletion)| deletion.is_missing &= *deleted != key);
                    alive.insert(key, revision);
                } else {
                    let time = has_times.then_some(now);
                    deletions
                        .push((key, Deletion { revision, time, modified: alive[&key], is_missing: true }));
                }
            }
        }
        rank(deletions.into_iter().map(|(_, deletion)| deletion).collect())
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
    }
}
