//! The setting of automatic compaction, from its mode and its retention.

use std::time::Duration;

use crate::value::GoDuration;

/// The history that automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// All revisions of this period.
    Periodic(Duration),
    /// This number of revisions.
    Revision(i64),
    /// All revisions until the old ones need this percentage of the size of the current keys, then those of the last
    /// five minutes.
    Growth(i64),
}

/// Parses the two flags. `None`: there is no automatic compaction.
pub(super) fn auto_compaction(mode: &str, retention: &str) -> Result<Option<AutoCompaction>, String> {
    let retention = if retention.is_empty() { "0" } else { retention };
    if mode == "growth" {
        let number = retention.strip_suffix('%').unwrap_or(retention).parse::<i64>().ok();
        let percent = number.filter(|percent| *percent >= 0).ok_or_else(|| {
            format!("--auto-compaction-retention={retention:?} is not a percentage, such as 50%")
        })?;
        return Ok((percent > 0).then_some(AutoCompaction::Growth(percent)));
    }
    let periodic = mode == "periodic";
    let number = retention.parse::<i64>().ok().filter(|number| *number >= 0);
    let kept = match number {
        Some(hours) if periodic => {
            AutoCompaction::Periodic(Duration::from_secs(hours.unsigned_abs().saturating_mul(3600)))
        }
        Some(revisions) => AutoCompaction::Revision(revisions),
        None => {
            let duration = GoDuration::read(retention).ok_or_else(|| {
                format!("error parsing CompactionRetention: time: invalid duration {retention:?}")
            })?;
            // In mode `revision`, a duration means its number of nanoseconds, as in etcd.
            if periodic {
                AutoCompaction::Periodic(duration.get())
            } else {
                AutoCompaction::Revision(duration.nanoseconds())
            }
        }
    };
    Ok(match kept {
        AutoCompaction::Periodic(Duration::ZERO) | AutoCompaction::Revision(..=0) => None,
        kept => Some(kept),
    })
}
