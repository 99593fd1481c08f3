//! Computes the rights that each user may have at a given time, from the administrator's changes.
//!
//! A change takes effect at an unknown moment between its request and its response. A change without a response may
//! take effect at any later time, or never. So at some times, a right may exist or not. Two things make this more
//! precise: the revisions in the headers of responses show the order of writes and changes. And after a user or a
//! role was deleted, late changes of it have no effect, unless its name is used again.

use std::collections::{BTreeMap, BTreeSet};

use super::Access;
use crate::check::timeline::changed;
use crate::history::{
    AccessChange, Action, Answer, History, Keys, Nanos, Operation, Outcome, Permission, Token,
};

/// The role that may do everything.
const ROOT: &str = "root";
/// A deletion is refused with one of these errors if the user or the role does not exist.
const MISSING: [&str; 2] = ["etcdserver: user name not found", "etcdserver: role name not found"];

/// The first permission in order.
static LEAST: Permission =
    Permission { keys: Keys { key: String::new(), end: String::new() }, read: false, write: false };

/// The time of an operation.
pub struct Moment {
    invoked: Nanos,
    returned: Nanos,
    /// The revision in the response, if it shows the order of the operation among the changes.
    revision: Option<i64>,
    /// Whether the operation made this revision.
    made_revision: bool,
}

impl Moment {
    pub fn of(operation: &Operation) -> Moment {
        let Operation { invoked, returned, action, outcome, .. } = operation;
        let (revision, made_revision) = match (action, outcome) {
            (
                Action::Range(_) | Action::Put(_) | Action::Delete(_) | Action::Txn(_),
                Outcome::Done(answer),
            ) => (Some(answer.revision), changed(action, &answer.body)),
            _ => (None, false),
        };
        Moment { invoked: *invoked, returned: *returned, revision, made_revision }
    }
}

/// A change that was made or may have been made.
struct Change<'a> {
    index: usize,
    change: &'a AccessChange,
    invoked: Nanos,
    /// The latest time at which it took effect.
    returned: Nanos,
    /// The revision of the keys when it took effect, if that is known.
    revision: Option<i64>,
    /// Whether it was certainly made.
    certain: bool,
    /// Whether it deleted a user or a role whose name is not used again.
    last: bool,
}

impl Change<'_> {
    fn is_before(&self, moment: &Moment) -> bool {
        let by_revision = self.revision.zip(moment.revision).is_some_and(|(own, other)| own < other);
        self.certain && (self.returned < moment.invoked || by_revision)
    }

    fn is_after(&self, moment: &Moment) -> bool {
        let by_revision = self.revision.zip(moment.revision).is_some_and(|(own, other)| own >= other);
        self.invoked > moment.returned || (moment.made_revision && by_revision)
    }

    /// Whether `earlier` has no effect any more after this change.
    fn ends(&self, earlier: &Change<'_>) -> bool {
        self.last || earlier.returned < self.invoked
    }
}

/// Something that changes make true or false. It is false at first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fact<'a> {
    /// The user exists and has the password.
    Password(&'a str, &'a str),
    /// The user has the role.
    Role(&'a str, &'a str),
    /// The role has the permission.
    Permission(&'a str, &'a Permission),
}

impl<'a> Fact<'a> {
    /// The fact that a change makes true.
    fn made_by(change: &'a AccessChange) -> Option<Fact<'a>> {
        match change {
            AccessChange::AddUser { user, password } | AccessChange::ChangePassword { user, password } => {
                Some(Fact::Password(user, password))
            }
            AccessChange::GrantRole { user, role } => Some(Fact::Role(user, role)),
            AccessChange::GrantPermission { role, permission } => Some(Fact::Permission(role, permission)),
            _ => None,
        }
    }

    /// Whether the fact is true after a change; `None` if the change does not matter.
    fn after(self, change: &AccessChange) -> Option<bool> {
        if Fact::made_by(change) == Some(self) {
            return Some(true);
        }
        let ends = match (self, change) {
            (Fact::Password(own, _), AccessChange::ChangePassword { user, .. })
            | (Fact::Password(own, _) | Fact::Role(own, _), AccessChange::DeleteUser { user }) => own == user,
            (Fact::Role(own, granted), AccessChange::RevokeRole { user, role }) => {
                own == user && granted == role
            }
            (Fact::Role(_, own) | Fact::Permission(own, _), AccessChange::DeleteRole { role }) => own == role,
            (Fact::Permission(own, granted), AccessChange::RevokePermission { role, keys }) => {
                own == role && granted.keys == *keys
            }
            (Fact::Permission(own, granted), AccessChange::GrantPermission { role, permission }) => {
                own == role && granted.keys == permission.keys
            }
            _ => false,
        };
        ends.then_some(false)
    }
}

/// A change that concerns a fact.
struct Step {
    /// An index into [`Permissions::changes`].
    change: usize,
    /// Whether the fact is true after it.
    value: bool,
    /// Whether all earlier steps have no effect any more.
    ends_earlier: bool,
}

/// The users and roles during a run.
pub struct Permissions<'a> {
    /// In the order of the requests.
    changes: Vec<Change<'a>>,
    facts: BTreeMap<Fact<'a>, Vec<Step>>,
}

impl<'a> Permissions<'a> {
    pub fn of(history: &'a History) -> Permissions<'a> {
        let mut changes: Vec<_> = history.operations.iter().enumerate().filter_map(change).collect();
        changes.sort_by_key(|change| change.invoked);
        let added = |change: &Change<'a>| match change.change {
            AccessChange::AddUser { user: name, .. } => Some(((true, name.as_str()), change.returned)),
            AccessChange::AddRole { role: name } => Some(((false, name.as_str()), change.returned)),
            _ => None,
        };
        let mut last_added: BTreeMap<(bool, &str), Nanos> = BTreeMap::new();
        for (name, returned) in changes.iter().filter_map(added) {
            let last = last_added.entry(name).or_default();
            *last = returned.max(*last);
        }
        for change in changes.iter_mut().filter(|change| change.certain) {
            let name = match change.change {
                AccessChange::DeleteUser { user } => (true, user.as_str()),
                AccessChange::DeleteRole { role } => (false, role.as_str()),
                _ => continue,
            };
            change.last = last_added.get(&name).is_none_or(|added| *added < change.invoked);
        }
        let facts: BTreeSet<_> = changes.iter().filter_map(|change| Fact::made_by(change.change)).collect();
        let facts = facts.into_iter().map(|fact| (fact, steps(&changes, fact))).collect();
        Permissions { changes, facts }
    }

    /// The number of changes.
    pub fn changes(&self) -> usize {
        self.changes.len()
    }

    /// Whether the user may have had this right at some moment of the operation.
    pub fn may_allow(&self, user: &str, access: Access, keys: &Keys, at: &Moment) -> bool {
        covers(&self.permissions(user, access, |fact| self.may_be(fact, true, at)), keys)
    }

    /// Whether the user may have lacked this right at some moment of the operation.
    pub fn may_forbid(&self, user: &str, access: Access, keys: &Keys, at: &Moment) -> bool {
        !covers(&self.permissions(user, access, |fact| !self.may_be(fact, false, at)), keys)
    }

    /// Whether the password may have been right or wrong at some moment of the operation.
    pub fn may_be_password(&self, user: &str, password: &str, right: bool, at: &Moment) -> bool {
        self.may_be(Fact::Password(user, password), right, at)
    }

    /// The operation that had ended a token before this time.
    pub fn token_ended_by(&self, token: &Token, before: Nanos) -> Option<usize> {
        let ends = |change: &&Change<'_>| match change.change {
            AccessChange::DeleteUser { user } | AccessChange::ChangePassword { user, .. } => {
                *user == token.user
            }
            _ => false,
        };
        let first = self.changes.partition_point(|change| change.invoked <= token.issued);
        let later = self.changes[first..].iter().take_while(|change| change.invoked < before);
        later
            .filter(ends)
            .find(|change| change.certain && change.returned < before)
            .map(|change| change.index)
    }

    /// The keys that the user may access because of the facts that hold.
    fn permissions(&self, user: &str, access: Access, holds: impl Fn(Fact<'_>) -> bool) -> Vec<Keys> {
        let facts: &BTreeMap<Fact<'_>, Vec<Step>> = &self.facts;
        let mut all = Vec::new();
        for (&fact, _) in facts.range(Fact::Role(user, "")..) {
            let Fact::Role(own, role) = fact else { break };
            if own != user {
                break;
            }
            if !holds(fact) {
                continue;
            }
            if role == ROOT {
                all.push(Keys { key: String::new(), end: "\0".to_owned() });
            }
            for (&fact, _) in facts.range(Fact::Permission(role, &LEAST)..) {
                let Fact::Permission(own, permission) = fact else { break };
                if own != role {
                    break;
                }
                let gives = if access == Access::Read { permission.read } else { permission.write };
                if gives && holds(fact) {
                    all.push(permission.keys.clone());
                }
            }
        }
        all
    }

    /// Whether a fact may have had this value at some moment of the operation.
    fn may_be(&self, fact: Fact<'_>, value: bool, at: &Moment) -> bool {
        let steps = self.facts.get(&fact).map_or(&[][..], Vec::as_slice);
        let until = steps.partition_point(|step| self.changes[step.change].invoked <= at.returned);
        let mut others: Vec<&Change<'_>> = Vec::new();
        for step in steps[..until].iter().rev() {
            let change = &self.changes[step.change];
            if step.value == value {
                if !change.is_after(at) && !others.iter().any(|other| other.ends(change)) {
                    return true;
                }
            } else if change.is_before(at) {
                if step.ends_earlier {
                    return false;
                }
                others.push(change);
            }
        }
        !value && others.is_empty()
    }
}

/// The change that an operation made or may have made.
fn change((index, operation): (usize, &Operation)) -> Option<Change<'_>> {
    let Action::Access(change) = &operation.action else { return None };
    let (certain, revision) = match &operation.outcome {
        Outcome::Done(Answer { revision, .. }) => (true, Some(*revision)),
        // The user or role does not exist, as after a deletion.
        Outcome::Refused(why) if MISSING.iter().any(|error| why.ends_with(error)) => match change {
            AccessChange::DeleteUser { .. } | AccessChange::DeleteRole { .. } => (true, None),
            _ => return None,
        },
        Outcome::Refused(_) => return None,
        Outcome::Unknown(_) => (false, None),
    };
    let returned = if certain { operation.returned } else { Nanos::MAX };
    Some(Change { index, change, invoked: operation.invoked, returned, revision, certain, last: false })
}

fn steps(changes: &[Change<'_>], fact: Fact<'_>) -> Vec<Step> {
    let mut latest = 0;
    let mut steps = Vec::new();
    for (at, change) in changes.iter().enumerate() {
        let Some(value) = fact.after(change.change) else { continue };
        steps.push(Step { change: at, value, ends_earlier: change.last || latest < change.invoked });
        latest = latest.max(change.returned);
    }
    steps
}

/// Whether these ranges together contain all wanted keys.
fn covers(ranges: &[Keys], wanted: &Keys) -> bool {
    let mut from = wanted.key.clone();
    let last = end(wanted);
    loop {
        let mut furthest = from.clone();
        for range in ranges.iter().filter(|range| range.key <= from) {
            match end(range) {
                None => return true,
                Some(end) => furthest = furthest.max(end),
            }
        }
        if furthest == from {
            return false;
        }
        from = furthest;
        if last.as_ref().is_some_and(|last| from >= *last) {
            return true;
        }
    }
}

/// The first key after the range; `None` if the range has no end.
fn end(keys: &Keys) -> Option<String> {
    match keys.end.as_str() {
        "" => Some(format!("{}\0", keys.key)),
        "\0" => None,
        end => Some(end.to_owned()),
    }
}
