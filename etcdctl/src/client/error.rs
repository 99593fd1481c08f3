//! Errors of calls, with the texts of etcd's client.

use std::fmt;

use tonic::{Code, Status};

use super::connector::causes;

/// Why a call failed.
#[derive(Debug)]
pub enum CallError {
    /// The deadline has passed.
    DeadlineExceeded,
    /// The server refused the call, or the connection broke.
    Status(Status),
}

impl CallError {
    /// Whether the server refused the call with this message.
    pub fn says(&self, text: &str) -> bool {
        matches!(self, Self::Status(status) if status.message() == text)
    }

    /// True if the server refused the call because of its user, or because it has none.
    pub fn is_about_user(&self) -> bool {
        [
            proto::refusal::NO_USER,
            proto::refusal::USER_NOT_FOUND,
            proto::refusal::DENIED,
            proto::refusal::INVALID_TOKEN,
        ]
        .iter()
        .any(|text| self.says(text))
    }

    /// True if the server refused a login because of the name or the password.
    pub fn is_wrong_login(&self) -> bool {
        matches!(self, Self::Status(status) if status.message().contains("authentication failed"))
    }

    /// True if the connection broke, or the member answered that it stops.
    pub fn is_end_of_member(&self) -> bool {
        matches!(self, Self::Status(status) if is_connection_error(status))
            || self.says(proto::refusal::STOPPED)
    }

    /// True if the request or its response has too many bytes or operations.
    pub fn is_too_large(&self) -> bool {
        self.says("etcdserver: request is too large")
            || self.says("etcdserver: too many operations in txn request")
            || self.to_string().contains("message larger than max")
    }

    /// True if the server refused the call because it is a learner.
    pub fn is_from_learner(&self) -> bool {
        self.says(proto::refusal::NOT_FOR_LEARNER)
    }
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeadlineExceeded => f.write_str("context deadline exceeded"),
            Self::Status(status) => f.write_str(&describe(status)),
        }
    }
}

/// The text of an error: only the message for etcd's own errors, otherwise with the gRPC code.
pub fn describe(status: &Status) -> String {
    let message = status.message();
    if KNOWN.contains(&message) {
        return message.to_owned();
    }
    if let Some((size, limit)) = too_long(message) {
        let text = format!("grpc: received message larger than max ({size} vs. {limit})");
        return format!("rpc error: code = ResourceExhausted desc = {text}");
    }
    let cause = std::error::Error::source(status).map(causes);
    // tonic has no code for a connection that was cut.
    let is_cut = status.code() == Code::Unknown && is_connection_error(status);
    let code = if is_cut { Code::Unavailable } else { status.code() };
    format!("rpc error: code = {} desc = {}", code_name(code), cause.as_deref().unwrap_or(message))
}

/// A hint about the next step for errors whose text, which is etcd's, has none. Empty if there is no hint.
pub fn advice(refusal: &str) -> &'static str {
    match refusal {
        proto::refusal::NO_SPACE => {
            "the quota is reached, or a disk is full: `etcdctl doctor` prints the commands that help, such as `etcdctl quota set`"
        }
        proto::refusal::COMPACTED => "the history up to this revision is deleted: use a later revision",
        proto::refusal::NOT_FOR_LEARNER => {
            "this member is a learner: use the endpoint of a voting member; there, `etcdctl doctor` says whether to promote the learner; a learner of Quorate serves all calls with --serve-as-learner"
        }
        proto::refusal::TOO_MANY_LEARNERS => {
            "promote or remove a learner, or restart the voters with a higher --max-learners"
        }
        _ => "",
    }
}

/// The size and the limit in tonic's error about a response that is too large.
fn too_long(message: &str) -> Option<(&str, &str)> {
    let sizes = message.strip_prefix("Error, decoded message length too large: found ")?;
    let (size, limit) = sizes.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
    Some((size, limit))
}

/// Whether the connection failed. tonic makes such a status from another error, so it has a source. A status from the
/// server has none.
pub fn is_connection_error(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

/// Returns true if the client has not sent the request. tonic reconnects a closed channel before the next request. If that
/// fails, tonic sends nothing, and returns a `ConnectError`.
pub fn is_unsent(status: &Status) -> bool {
    let mut sources = std::iter::successors(std::error::Error::source(status), |error| error.source());
    sources.any(|error| error.is::<tonic::ConnectError>())
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "Canceled",
        Code::Unknown => "Unknown",
        Code::InvalidArgument => "InvalidArgument",
        Code::DeadlineExceeded => "DeadlineExceeded",
        Code::NotFound => "NotFound",
        Code::AlreadyExists => "AlreadyExists",
        Code::PermissionDenied => "PermissionDenied",
        Code::ResourceExhausted => "ResourceExhausted",
        Code::FailedPrecondition => "FailedPrecondition",
        Code::Aborted => "Aborted",
        Code::OutOfRange => "OutOfRange",
        Code::Unimplemented => "Unimplemented",
        Code::Internal => "Internal",
        Code::Unavailable => "Unavailable",
        Code::DataLoss => "DataLoss",
        Code::Unauthenticated => "Unauthenticated",
    }
}

/// The messages of the errors that etcd's client defines.
const KNOWN: &[&str] = &[
    "etcdserver: key is not provided",
    "etcdserver: key not found",
    "etcdserver: value is provided",
    "etcdserver: lease is provided",
    "etcdserver: too many operations in txn request",
    "etcdserver: duplicate key given in txn request",
    "etcdserver: invalid sort option",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
    "etcdserver: mvcc: database space exceeded",
    "etcdserver: requested lease not found",
    "etcdserver: lease already exists",
    "etcdserver: too large lease TTL",
    "etcdserver: member ID already exist",
    "etcdserver: Peer URLs already exists",
    "etcdserver: re-configuration failed due to not enough started members",
    "etcdserver: given member URLs are invalid",
    "etcdserver: member not found",
    "etcdserver: can only promote a learner member",
    "etcdserver: can only promote a learner member which is in sync with leader",
    "etcdserver: too many learner members in cluster",
    "etcdserver: cluster ID mismatch",
    "etcdserver: request is too large",
    "etcdserver: too many requests",
    "etcdserver: root user does not exist",
    "etcdserver: root user does not have root role",
    "etcdserver: user name already exists",
    "etcdserver: user name is empty",
    "etcdserver: user name not found",
    "etcdserver: role name already exists",
    "etcdserver: role name not found",
    "etcdserver: role name is empty",
    "etcdserver: authentication failed, invalid user ID or password",
    "etcdserver: permission denied",
    "etcdserver: role is not granted to the user",
    "etcdserver: permission is not granted to the role",
    "etcdserver: authentication is not enabled",
    "etcdserver: invalid auth token",
    "etcdserver: invalid auth management",
    "etcdserver: revision of auth store is old",
    "etcdserver: no leader",
    "etcdserver: not leader",
    "etcdserver: leader changed",
    "etcdserver: not capable",
    "etcdserver: server stopped",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: request timed out, possibly due to connection lost",
    "etcdserver: unhealthy cluster",
    "etcdserver: corrupt cluster",
    "etcdserver: rpc not supported for learner",
    "etcdserver: bad leader transferee",
    "etcdserver: cluster version not found during downgrade",
    "etcdserver: wrong downgrade target version format",
    "etcdserver: invalid downgrade target version",
    "etcdserver: cluster has a downgrade job in progress",
    "etcdserver: no inflight downgrade job",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_match_grpc_go() {
        let text = "Error, decoded message length too large: found 43 bytes, the limit is: 3 bytes";
        assert_eq!(
            describe(&Status::out_of_range(text)),
            "rpc error: code = ResourceExhausted desc = grpc: received message larger than max (43 vs. 3)"
        );
        assert_eq!(describe(&Status::not_found("etcdserver: key not found")), "etcdserver: key not found");
        assert_eq!(describe(&Status::internal("x")), "rpc error: code = Internal desc = x");
        assert_eq!(describe(&Status::unknown("x")), "rpc error: code = Unknown desc = x");
        let cut = Status::from_error(std::io::Error::other("x").into());
        assert_eq!(describe(&cut), "rpc error: code = Unavailable desc = x");
    }

    /// Regression: the doctor called a cluster healthy although its certificate named no user.
    #[test]
    fn an_unknown_name_is_about_the_user() {
        let status = Status::failed_precondition("etcdserver: user name not found");
        assert!(CallError::Status(status).is_about_user());
    }
}
