//! Users and roles: members grant and refuse requests by the rights of their users.
//!
//!  1. A request succeeds only if its user had the necessary rights at a moment between request and response.
//!  2. It is refused as "permission denied" only if the user lacked a right at such a moment.
//!  3. The same holds for logins and passwords.
//!  4. A token ends when its user is deleted or gets a new password.
//!  5. At the end, all members have the same users and roles.
//!
//! A refused write must also change nothing. The checker `timeline` finds that, as for all refused requests.
//! Serializable reads are not checked, because a member may answer them with old users and roles.

mod permissions;
#[cfg(test)]
mod tests;

use super::Check;
use super::linearizable::is_serializable_read;
use crate::history::{AccessEnd, Action, History, Keys, Operation, Outcome, Request, Token, Txn};
use permissions::{Moment, Permissions};

const DENIED: &str = "etcdserver: permission denied";
const LOGIN_FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";

/// The kind of access to keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// Runs all of these checks.
pub fn check(history: &History) -> Check {
    let mut check = Check::new("users");
    let rights = Permissions::of(history);
    check.count("changes of users and roles", rights.changes());
    for (index, operation) in history.operations.iter().enumerate() {
        match (&operation.action, &operation.token) {
            (Action::Login { user, password }, _) => {
                check_login(&rights, &mut check, index, operation, user, password);
            }
            (action, Some(token)) if !is_serializable_read(action) => {
                check_request(&rights, &mut check, index, operation, token);
            }
            _ => {}
        }
    }
    check_ends(history, &mut check);
    check
}

fn check_request(
    rights: &Permissions<'_>,
    check: &mut Check,
    index: usize,
    operation: &Operation,
    token: &Token,
) {
    let user = &token.user;
    let moment = Moment::of(operation);
    let needs = needs(&operation.action);
    match &operation.outcome {
        Outcome::Done(_) => {
            check.count("requests that succeeded", 1);
            if let Some((access, keys)) =
                needs.iter().find(|(access, keys)| !rights.may_allow(user, *access, keys, &moment))
            {
                check.add("forbidden-request", vec![index], || {
                    format!(
                        "Operation {index} succeeded, but between its request and its response, user {user} was never \
                        allowed to {} {}.",
                        verb(*access),
                        describe(keys)
                    )
                });
            }
            if let Some(by) = rights.token_ended_by(token, operation.invoked) {
                check.add("ended-token", vec![by, index], || {
                    format!(
                        "Operation {index} succeeded with a token of user {user}, which operation {by} had ended before."
                    )
                });
            }
        }
        Outcome::Refused(why) if why.ends_with(DENIED) => {
            check.count("requests that were refused", 1);
            if needs.iter().all(|(access, keys)| !rights.may_forbid(user, *access, keys, &moment)) {
                check.add("allowed-request-refused", vec![index], || {
                    format!(
                        "Operation {index} was refused, but between its request and its response, user {user} always had \
                        the necessary rights."
                    )
                });
            }
        }
        Outcome::Refused(_) | Outcome::Unknown(_) => {}
    }
}

fn check_login(
    rights: &Permissions<'_>,
    check: &mut Check,
    index: usize,
    operation: &Operation,
    user: &str,
    password: &str,
) {
    let moment = Moment::of(operation);
    let is_possible = |right| rights.may_be_password(user, password, right, &moment);
    match &operation.outcome {
        Outcome::Done(_) => {
            check.count("logins", 1);
            if !is_possible(true) {
                check.add("wrong-password", vec![index], || {
                    format!("Operation {index} logged in as {user}, but the password was wrong all the time.")
                });
            }
        }
        Outcome::Refused(why) if why.ends_with(LOGIN_FAILED) => {
            check.count("refused logins", 1);
            if !is_possible(false) {
                check.add("right-password-refused", vec![index], || {
                    format!("Operation {index} did not log in as {user}, but the password was always right.")
                });
            }
        }
        Outcome::Refused(_) | Outcome::Unknown(_) => {}
    }
}

/// The rights that a request needs.
fn needs(action: &Action) -> Vec<(Access, Keys)> {
    let one = |key: &str| Keys { key: key.to_owned(), end: String::new() };
    let writes = |keys: Keys, previous: bool| {
        let read = previous.then(|| (Access::Read, keys.clone()));
        [(Access::Write, keys)].into_iter().chain(read).collect()
    };
    let request = |request: &Request| match request {
        Request::Range(range) => vec![(Access::Read, range.keys.clone())],
        Request::Put(put) => writes(one(&put.key), put.previous),
        Request::Delete(delete) => writes(delete.keys.clone(), delete.previous),
    };
    match action {
        Action::Range(range) => request(&Request::Range(range.clone())),
        Action::Put(put) => request(&Request::Put(put.clone())),
        Action::Delete(delete) => request(&Request::Delete(delete.clone())),
        // Also for the branch that is not executed.
        Action::Txn(Txn { compares, then, otherwise }) => {
            let compares = compares.iter().map(|compare| (Access::Read, one(&compare.key)));
            compares.chain(then.iter().chain(otherwise).flat_map(request)).collect()
        }
        _ => Vec::new(),
    }
}

fn verb(access: Access) -> &'static str {
    match access {
        Access::Read => "read",
        Access::Write => "write",
    }
}

fn describe(keys: &Keys) -> String {
    match keys.end.as_str() {
        "" => keys.key.clone(),
        end => format!("{:?} to {end:?}", keys.key),
    }
}

/// Compares the users and roles of all members.
fn check_ends(history: &History, check: &mut Check) {
    let mut ends = history.ends.iter().filter_map(|end| Some((end.member, end.access.as_ref()?)));
    let Some((first, expected)) = ends.next() else { return };
    for (member, access) in ends {
        if let Some(difference) = difference(expected, access) {
            check.add("users-differ", Vec::new(), || {
                format!("Members {first} and {member} have different users or roles: {difference}")
            });
        }
    }
}

fn difference(one: &AccessEnd, other: &AccessEnd) -> Option<String> {
    let head = |end: &AccessEnd| (end.enabled, end.revision);
    if head(one) != head(other) {
        return Some(format!("(enabled, auth revision) is {:?} and {:?}.", head(one), head(other)));
    }
    let name = |name: &&String| one.users.get(*name) != other.users.get(*name);
    if let Some(user) = one.users.keys().chain(other.users.keys()).find(name) {
        let roles = (one.users.get(user), other.users.get(user));
        return Some(format!("the roles of user {user} are {:?} and {:?}.", roles.0, roles.1));
    }
    let name = |name: &&String| one.roles.get(*name) != other.roles.get(*name);
    let role = one.roles.keys().chain(other.roles.keys()).find(name)?;
    Some(format!(
        "the permissions of role {role} are {:?} and {:?}.",
        one.roles.get(role),
        other.roles.get(role)
    ))
}
