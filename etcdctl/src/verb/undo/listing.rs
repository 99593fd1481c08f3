//! Lists the last deletions and changes in the history, so that the operator can choose a revision.

use std::collections::VecDeque;

use bytes::Bytes;
use etcdutl::mistakes;

use super::history::{self, Change, Events};
use super::plan::{Kind, counted};
use super::prefix::refuse_kubernetes;
use super::source::SourceError;
use super::{Context, search};

/// The number of groups that are shown: so many of deletions, and so many of puts.
const SHOWN_MAX: usize = 10;

/// Changes of one kind: several keys in one revision, or one key in each of several revisions without another change between
/// them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub kind: Kind,
    pub first_revision: i64,
    pub last_revision: i64,
    pub count: usize,
    pub first_key: Bytes,
    pub last_key: Bytes,
}

/// The end of the history.
#[derive(Debug)]
pub struct Listing {
    /// The oldest revision that the cluster has.
    pub oldest: i64,
    pub revision: i64,
    /// The oldest first.
    pub groups: Vec<Group>,
    /// The number of further groups.
    pub omitted: usize,
    /// The next step. Its last line is a command, if there is one.
    pub advice: String,
    /// The command that shows the plan for the most likely mistake.
    pub command: Option<String>,
}

/// Prints the listing for a prefix.
pub async fn print(context: &Context<'_>, prefix: &[u8]) -> Result<(), SourceError> {
    refuse_kubernetes(prefix, b"")?;
    let Context { client, revision, commands, .. } = context;
    let mut groups = Groups::default();
    let oldest =
        history::scan_all(client, &Events::of_prefix(prefix), *revision, |change| groups.add(change)).await?;
    let (groups, omitted) = groups.finish();
    let present = context.cluster.state(prefix, *revision).await?;
    let deletions = search::deletions(context, prefix, &present).await?;
    let mistake = mistakes::rank(deletions).into_iter().next().filter(|mistake| mistake.missing > 0);
    let command = mistake.as_ref().map(|mistake| commands.plan(Some(mistake.revision - 1)));
    let nothing = match groups.is_empty() && present.keys.is_empty() {
        true => "No key has this prefix, and none was deleted in that time.",
        false => "No key that was deleted in that time is still missing.",
    };
    let advice = match mistake.zip(command.as_ref()) {
        Some((mistake, command)) => format!(
            "The deletions that begin at revision {} leave {} missing, more than any others. This shows the plan for them:\n{command}",
            mistake.revision,
            counted(mistake.missing, "key")
        ),
        None if oldest > 1 => {
            format!("{nothing} {}", commands.advice_without_history(client, *revision).await)
        }
        None => nothing.to_owned(),
    };
    Ok(context.report.listing(&Listing { oldest, revision: *revision, groups, omitted, advice, command })?)
}

/// The last groups.
#[derive(Debug, Default)]
struct Groups {
    /// The changes of the newest revision, by kind.
    newest: Vec<Group>,
    /// The group that further revisions may extend.
    open: Option<Group>,
    deletions: VecDeque<Group>,
    puts: VecDeque<Group>,
    omitted: usize,
}

impl Groups {
    fn add(&mut self, change: Change<'_>) {
        let Change { revision, key, value, is_creation, .. } = change;
        if self.newest.first().is_some_and(|group| group.first_revision != revision) {
            self.end_revision();
        }
        let kind = match value {
            None => Kind::Deleted,
            Some(_) if is_creation => Kind::Created,
            Some(_) => Kind::Changed,
        };
        let key = Bytes::copy_from_slice(key);
        if let Some(group) = self.newest.iter_mut().find(|group| group.kind == kind) {
            group.count += 1;
            group.last_key = key;
        } else {
            let first_key = key.clone();
            let one = Group {
                kind,
                first_revision: revision,
                last_revision: revision,
                count: 1,
                first_key,
                last_key: key,
            };
            self.newest.push(one);
        }
    }

    fn end_revision(&mut self) {
        let newest = std::mem::take(&mut self.newest);
        let single = newest.first().filter(|group| newest.len() == 1 && group.count == 1);
        match (single, &mut self.open) {
            (Some(single), Some(open)) if single.kind == open.kind => {
                open.count += 1;
                open.last_revision = single.last_revision;
                open.last_key = single.last_key.clone();
            }
            (Some(single), _) => {
                self.close();
                self.open = Some(single.clone());
            }
            (None, _) => {
                self.close();
                newest.into_iter().for_each(|group| self.keep(group));
            }
        }
    }

    fn close(&mut self) {
        if let Some(open) = self.open.take() {
            self.keep(open);
        }
    }

    fn keep(&mut self, group: Group) {
        // A busy writer must not push the deletions out.
        let kept = if group.kind == Kind::Deleted { &mut self.deletions } else { &mut self.puts };
        kept.push_back(group);
        if kept.len() > SHOWN_MAX {
            self.omitted += 1;
            // Nor must routine deletions push out the largest one.
            let is_largest = kept.iter().skip(1).all(|other| other.count < kept[0].count);
            kept.remove(usize::from(is_largest && kept[0].kind == Kind::Deleted));
        }
    }

    /// The last groups, and the number of the others.
    fn finish(mut self) -> (Vec<Group>, usize) {
        self.end_revision();
        self.close();
        let mut all: Vec<Group> = self.deletions.into_iter().chain(self.puts).collect();
        all.sort_by_key(|group| group.first_revision);
        (all, self.omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a revision, and each letter a change: `d` deletes, and `p` puts.
    fn groups(history: &str) -> Vec<(Kind, i64, i64, usize)> {
        let mut groups = Groups::default();
        for (revision, word) in (1..).zip(history.split_whitespace()) {
            for letter in word.chars() {
                let value = (letter == 'p').then_some(&b""[..]);
                groups.add(Change {
                    revision,
                    key: b"a",
                    value,
                    is_creation: false,
                    has_lease: false,
                    previous: None,
                });
            }
        }
        let figures = |group: Group| (group.kind, group.first_revision, group.last_revision, group.count);
        groups.finish().0.into_iter().map(figures).collect()
    }

    #[test]
    fn a_loop_is_one_group_and_so_is_a_range() {
        assert_eq!(
            groups("p p d d d ddd d dp"),
            [
                (Kind::Changed, 1, 2, 2),
                (Kind::Deleted, 3, 5, 3),
                (Kind::Deleted, 6, 6, 3),
                (Kind::Deleted, 7, 7, 1),
                (Kind::Deleted, 8, 8, 1),
                (Kind::Changed, 8, 8, 1)
            ]
        );
    }

    #[test]
    fn routine_changes_do_not_hide_the_largest_deletion() {
        let found = groups(&format!("dd p dddd {}", "p d ".repeat(50)));
        assert_eq!(found[0], (Kind::Deleted, 3, 3, 4));
        assert_eq!(found.len(), 2 * SHOWN_MAX);
    }
}
