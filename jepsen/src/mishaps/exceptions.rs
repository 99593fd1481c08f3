//! The situations in which etcd goes on by taking a risk that Quorate refuses. `mishaps/exceptions.md` lists them.

const PAGE: &str = include_str!("../../mishaps/exceptions.md");

/// The refusal of the page's last paragraph.
const FULL_DISK: &str = "the disk is full: this member refuses writes";

/// A row of the page's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exception {
    pub name: &'static str,
    /// Parts of the log lines with which a member refuses the risk, each in backticks.
    refusals: &'static str,
    pub advice: Advice,
}

/// The step that a refusal names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advice {
    Replace,
    Repair,
    Salvage,
}

impl Exception {
    /// The exception whose refusal is in the log of a member's last start. An earlier start may have had other files.
    pub fn in_log(log: &str) -> Option<Exception> {
        all().find(|exception| exception.refusals().any(|refusal| log.contains(refusal)))
    }

    fn refusals(&self) -> impl Iterator<Item = &'static str> {
        self.refusals.split('`').skip(1).step_by(2)
    }

    fn of_row(row: &'static str) -> Exception {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let ["", name, _risk, refusals, advice, ""] = cells[..] else {
            panic!("a row needs four cells: {row}")
        };
        let advice = match advice {
            "replace the member" => Advice::Replace,
            "`etcdutl repair`; without a majority, force a new cluster" => Advice::Repair,
            "`etcdutl snapshot salvage`, and restore" => Advice::Salvage,
            unknown => panic!("the tool cannot follow the advice: {unknown}"),
        };
        Exception { name, refusals, advice }
    }
}

/// Returns true if the member of this log has refused writes for a full disk.
pub fn refuses_for_space(log: &str) -> bool {
    log.contains(FULL_DISK)
}

fn all() -> impl Iterator<Item = Exception> {
    // The first two lines of the table are its head.
    PAGE.lines().filter(|line| line.starts_with('|')).skip(2).map(Exception::of_row)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_exception_is_found_by_its_refusal_only() {
        assert_eq!(Exception::in_log("ready to serve client requests"), None);
        assert!(PAGE.contains(FULL_DISK));
        assert_eq!(Exception::in_log(FULL_DISK), None);
        for exception in all() {
            assert_ne!(exception.refusals().count(), 0, "{exception:?}");
            for refusal in exception.refusals() {
                assert_eq!(Exception::in_log(&format!("{{\"msg\":\"{refusal}\"}}")), Some(exception));
            }
        }
    }
}
