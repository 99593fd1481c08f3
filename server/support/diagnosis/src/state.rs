//! The state of a member, as far as the observer can tell.
//!
//! A member without a status is not always dead, and the next step differs: nobody must replace a member that runs.

use serde::Serialize;

/// The state of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// It runs and knows a leader.
    Running,
    /// It runs and answers, but knows no leader.
    NoLeader,
    /// It knows a leader, but a linearizable read fails there.
    NotServing,
    /// Its port accepts connections, but it answers no request of a client. It starts, or it hangs.
    Waiting,
    /// It runs, but refuses all requests because of wrong data.
    Corrupt,
    /// Its host refuses connections to its port.
    NotRunning,
    /// Nothing answers at its address. That proves nothing: the observer may be cut off.
    #[default]
    Silent,
    /// It may run, but the observer's certificates, addresses or network do not reach it.
    NotReachable,
    /// The observer could not run its checks: see [`Unchecked`].
    NotChecked,
}

/// The reason why the checks of a member did not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unchecked {
    /// The observer's user lacks the role `root`.
    Rights,
    /// The login did not end in time, although the member knows a leader.
    Login,
    /// The member is a learner. A learner accepts no logins, and does not list the members.
    Learner,
    /// The observer's time was over.
    Deadline,
}
