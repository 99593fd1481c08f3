//! Judges the leader's duties for the archive by their results.
//!
//! A task is open from the time when it is due until it succeeds. It is overdue if its last try has failed, or if it has
//! been open for too long. So a task that hangs shows too, and so does a task that each election interrupts.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::insight::OverdueDuty;

/// The names of the duties, for users and their alerts.
pub(super) const NAMES: [&str; 4] = ["log", "base-backup", "verification", "expiry"];

/// A part of a duty that succeeds or fails by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// Uploads log entries, and records the progress.
    Log,
    /// Uploads the whole state.
    Base,
    /// Reads the newest objects.
    Check,
    /// Records a hash for `snapshot verify`.
    Hash,
    /// Compares the branch with the earlier ones.
    Branches,
    /// Removes old objects.
    Expiry,
}

impl Task {
    fn duty(self) -> &'static str {
        let [log, base, verification, expiry] = NAMES;
        match self {
            Self::Log => log,
            Self::Base => base,
            Self::Check | Self::Hash | Self::Branches => verification,
            Self::Expiry => expiry,
        }
    }
}

/// The open tasks of this member.
#[derive(Debug, Default)]
pub(super) struct Duties {
    open: BTreeMap<Task, Open>,
    /// The time since this member has led.
    suspended: Duration,
}

#[derive(Debug, Default)]
struct Open {
    /// Counts only the time in which this member has led.
    waited: Duration,
    error: Option<String>,
}

impl Duties {
    /// The task is due. Changes nothing if it is open already.
    pub(super) fn begin(&mut self, task: Task) {
        self.open.entry(task).or_default();
    }

    /// A try has ended. `None`: the task has its result.
    pub(super) fn end(&mut self, task: Task, error: Option<String>) {
        match error {
            None => drop(self.open.remove(&task)),
            error => self.open.entry(task).or_default().error = error,
        }
    }

    /// This member has led for a further time.
    pub(super) fn pass(&mut self, time: Duration) {
        self.suspended = Duration::ZERO;
        self.open.values_mut().for_each(|open| open.waited += time);
    }

    /// Other members have led for a further time. After `enough`, they have done the tasks, or reported them.
    pub(super) fn suspend(&mut self, time: Duration, enough: Duration) {
        self.suspended += time;
        // The lag of the archive judges the log across leaders. The next leader finds a failure itself.
        self.open.retain(|task, open| *task != Task::Log && open.error.is_none() && self.suspended <= enough);
    }

    /// The overdue duties. The log may take `log_max`. The other tasks read or write all data, and may take `others_max`.
    /// `retried` is the error of requests that are still being repeated.
    pub(super) fn overdue(
        &self,
        log_max: Duration,
        others_max: Duration,
        retried: Option<&str>,
    ) -> Vec<OverdueDuty> {
        let is_overdue = |task, open: &Open| {
            open.error.is_some() || open.waited > if task == Task::Log { log_max } else { others_max }
        };
        let worst = |duty: &str| {
            let tasks =
                self.open.iter().filter(|(task, open)| task.duty() == duty && is_overdue(**task, open));
            let (_, open) = tasks.max_by_key(|(_, open)| (open.error.is_some(), open.waited))?;
            let error = open.error.as_deref().or(retried).unwrap_or_default().to_owned();
            Some(OverdueDuty { name: duty.to_owned(), seconds: open.waited.as_secs().max(1), error })
        };
        NAMES.into_iter().filter_map(worst).collect()
    }
}

/// The store's code in an error, such as `AccessDenied`, or else the first words after the URL. The rest names objects and accounts,
/// which do not belong in a metric.
pub(super) fn code(error: &str) -> String {
    let is_code = |word: &&str| {
        word.starts_with(|first: char| first.is_ascii_uppercase())
            && word.chars().all(|c| c.is_ascii_alphanumeric())
    };
    let code = error.rsplit('(').filter_map(|rest| Some(rest.split_once(')')?.0)).find(is_code);
    let after_url =
        error.split_once("://").and_then(|(_, rest)| rest.split_once(": ")).map_or(error, |(_, rest)| rest);
    code.or_else(|| after_url.split(": ").next()).unwrap_or_default().chars().take(80).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn overdue(duties: &Duties) -> Vec<String> {
        let found = duties.overdue(10 * SECOND, 100 * SECOND, Some("busy"));
        found.iter().map(|duty| format!("{} {} {}", duty.name, duty.seconds, duty.error)).collect()
    }

    #[test]
    fn a_task_is_overdue_after_a_failure_or_too_much_time() {
        let mut duties = Duties::default();
        [Task::Log, Task::Base, Task::Check].into_iter().for_each(|task| duties.begin(task));
        duties.pass(10 * SECOND);
        assert_eq!(overdue(&duties), [""; 0]);
        duties.pass(SECOND);
        duties.end(Task::Hash, Some("denied".into()));
        duties.end(Task::Check, None);
        duties.begin(Task::Hash);
        assert_eq!(overdue(&duties), ["log 11 busy", "verification 1 denied"]);
        [Task::Log, Task::Hash].into_iter().for_each(|task| duties.end(task, None));
        duties.pass(90 * SECOND);
        assert_eq!(overdue(&duties), ["base-backup 101 busy"]);
    }

    #[test]
    fn elections_do_not_hide_a_task_that_never_ends() {
        let mut duties = Duties::default();
        for _ in 0..3 {
            assert_eq!(overdue(&duties), [""; 0]);
            [Task::Log, Task::Expiry].into_iter().for_each(|task| duties.begin(task));
            duties.pass(40 * SECOND);
            duties.suspend(80 * SECOND, 100 * SECOND);
        }
        assert_eq!(overdue(&duties), ["expiry 120 busy"]);
        duties.suspend(80 * SECOND, 100 * SECOND);
        assert_eq!(overdue(&duties), [""; 0]);
    }

    #[test]
    fn a_code_names_no_object_and_no_account() {
        for (error, expected) in [
            (
                "s3://b/a: access denied: User: arn:aws:iam::1 may not (AccessDenied): check the key",
                "AccessDenied",
            ),
            ("s3://b/a: it is in cold storage (GLACIER): no (InvalidObjectState): act", "InvalidObjectState"),
            ("check the state: s3://b/log/1: connection refused", "connection refused"),
            ("file:///a/b: the directory does not exist: create it", "the directory does not exist"),
        ] {
            assert_eq!(code(error), expected);
        }
    }
}
