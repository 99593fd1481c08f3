//! The time limits of consensus. All follow from `--heartbeat-interval` and `--election-timeout`.
//!
//! A cluster must work while round trips and syncs take up to half an election timeout each.

use std::time::Duration;

/// The two flags, and the limits that follow from them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    /// The time between two heartbeats.
    pub heartbeat: Duration,
    /// The time without a leader after which a member starts an election.
    pub election: Duration,
}

/// etcd's defaults.
impl Default for Timeouts {
    fn default() -> Self {
        Self { heartbeat: Duration::from_millis(100), election: Duration::from_secs(1) }
    }
}

impl Timeouts {
    /// The timeout of a request, as in etcd: five seconds for queues and disks, and the time for an election.
    pub fn request(self) -> Duration {
        Duration::from_secs(5) + 2 * self.election
    }

    /// The shortest time to live of a lease in seconds: one and a half election timeouts, rounded up.
    pub fn lease_ttl_min(self) -> i64 {
        let milliseconds = self.election.as_millis() * 3 / 2;
        i64::try_from(milliseconds.div_ceil(1000)).unwrap_or(i64::MAX)
    }

    /// The longest wait for the answer to an earlier message, such as a round for a read index, before the next message is
    /// sent anyway. Without this limit, a request on a slow link would wait for two round trips. Some loops also poll at
    /// this interval.
    pub fn linger(self) -> Duration {
        self.heartbeat / 10
    }

    /// A follower refuses its vote for this time after it has heard from the leader. This is one heartbeat interval less
    /// than the election timeout: another follower may have missed the leader's last heartbeat. It then campaigns one
    /// interval earlier, and must not be refused.
    pub(crate) fn loyalty(self) -> Duration {
        self.election.saturating_sub(self.heartbeat)
    }

    /// After this time without a sign of life, the leader counts as lost: for a follower, and for the leader itself.
    pub(crate) fn silence(self) -> Duration {
        2 * self.election
    }

    /// A member campaigns, and a quiet leader resumes its heartbeats, only if a quorum answers within this time. It is
    /// shorter than [`Self::silence`], so that a link near the limit does not switch the leader on and off.
    pub(crate) fn reach(self) -> Duration {
        self.silence() * 3 / 4
    }

    /// A disk that takes longer for one write counts as hanging. Even a good disk pauses for a second now and then, so a
    /// short election timeout does not lower this.
    pub(crate) fn hang(self) -> Duration {
        self.silence().max(Duration::from_secs(2))
    }

    /// A leader hands over to a preferred member only when it has led for this time, and that member has answered all
    /// probes for this time. So a member that restarts again and again does not lead. A leader with `--leadership=never`
    /// does not wait.
    pub(crate) fn steady(self) -> Duration {
        10 * self.election
    }

    /// The timeout of a probe. It covers a new connection with TLS, which takes three round trips. A short election
    /// timeout does not lower it: a busy host can delay a process for most of a second.
    pub(crate) fn probe(self) -> Duration {
        self.silence().max(Duration::from_secs(1))
    }

    /// The pause between two probes of a peer that answers after this time. It is shorter on a slow link, so that the last
    /// answer stays younger than [`Self::reach`].
    pub(crate) fn probe_pause(self, round_trip: Duration) -> Duration {
        self.election.saturating_sub(2 * round_trip).max(self.election / 2).min(Duration::from_secs(1))
    }

    /// The longest pause between two checks of the leadership. An election timeout has several, so that a member that was
    /// suspended reads its heartbeats before it campaigns.
    pub(crate) fn check_pause(self) -> Duration {
        self.election / 4
    }

    /// The pause before a failed step is tried again. It only saves CPU time, so it may be short.
    pub fn retry_pause(self) -> Duration {
        self.heartbeat.min(Duration::from_millis(100))
    }
}
