//! Turns errors into gRPC statuses: a code and the text of etcd 3.7.
//!
//! Clients compare the texts, so they must not change.

use std::borrow::Cow;

use base::error::Unavailable;
use state::Refusal;
use state::auth::AuthError;
use state::validate::Invalid as Request;
use tonic::{Code, Status};

use crate::auth::PasswordError;
use crate::{DowngradeError, Failure, Invalid, LockOrElectionError, Reconfiguration, prefix_name};

/// The largest message that a Go server can send with gRPC, in bytes. Clients do not expect a larger one.
pub const ANSWER_BYTES_MAX: u64 = state::response_limit::BYTES_MAX as u64;

/// Refuses a response of `len` bytes if it is longer than [`ANSWER_BYTES_MAX`].
pub fn check_answer_len(len: usize) -> Result<(), Invalid> {
    if len as u64 > ANSWER_BYTES_MAX { Err(Invalid::AnswerTooLong(len as u64)) } else { Ok(()) }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        let (code, text) = code_and_text(&failure);
        Self::new(code, text)
    }
}

impl From<Invalid> for Status {
    fn from(invalid: Invalid) -> Self {
        Failure::from(invalid).into()
    }
}

/// The gRPC code and the text for a failure.
pub fn code_and_text(failure: &Failure) -> (Code, Cow<'static, str>) {
    match failure {
        Failure::Refusal(refusal) => of_refusal(refusal),
        Failure::Unavailable(unavailable) => plain(of_unavailable(unavailable)),
        Failure::ApplyTimedOut => (
            Code::Unavailable,
            "etcdserver: request timed out, waiting for the applied index took too long".into(),
        ),
        Failure::Invalid(Invalid::Request(request)) => (Code::InvalidArgument, of_request(request).into()),
        Failure::Invalid(invalid) => of_invalid(invalid),
        Failure::Reconfiguration(why) => plain(of_reconfiguration(*why)),
        Failure::Downgrade(why) => plain(of_downgrade(*why)),
        // etcd's error for a cluster whose version lacks the request, with the reason.
        Failure::OlderMember(why) => {
            (Code::FailedPrecondition, format!("etcdserver: not capable: {why}").into())
        }
        Failure::Mixed(why) => (Code::FailedPrecondition, format!("etcdserver: not capable: {why}").into()),
        Failure::LockOrElection(why) => (Code::Unknown, of_lock_or_election(*why).into()),
        Failure::WithoutCode(failure) => (Code::Unknown, code_and_text(failure).1),
        Failure::IncompleteAnswer(_) => (Code::Internal, format!("etcdserver: {failure}").into()),
        Failure::Defragmentation(_) => (Code::Unknown, failure.to_string().into()),
        Failure::DeadlineExceeded => (Code::DeadlineExceeded, "context deadline exceeded".into()),
        Failure::Relayed { code, text } => (*code, text.clone().into()),
        Failure::ConnectionLost => {
            (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost".into())
        }
    }
}

fn plain((code, text): (Code, &'static str)) -> (Code, Cow<'static, str>) {
    (code, text.into())
}

fn of_refusal(refusal: &Refusal) -> (Code, Cow<'static, str>) {
    plain(match refusal {
        Refusal::PrefixFull { prefix, limit } => {
            let prefix = prefix_name(prefix);
            let text = format!(
                "etcdserver: the keys with the prefix {prefix:?} would exceed their quota of {limit} bytes"
            );
            return (Code::ResourceExhausted, text.into());
        }
        Refusal::Compacted => (Code::OutOfRange, proto::refusal::COMPACTED),
        Refusal::FutureRevision => {
            (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision")
        }
        Refusal::KeyNotFound => (Code::InvalidArgument, "etcdserver: key not found"),
        Refusal::LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
        Refusal::LeaseExists => (Code::FailedPrecondition, "etcdserver: lease already exists"),
        Refusal::LeaseTtlTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
        Refusal::AnswerTooLong => {
            (Code::ResourceExhausted, "grpc: trying to send message larger than max (2147483647)")
        }
        Refusal::ResponseLost => (Code::Unknown, "etcdserver: the write was executed, but its reads failed"),
        Refusal::MemberChange => (Code::FailedPrecondition, "etcdserver: the members have changed meanwhile"),
        Refusal::NoSpace => (Code::ResourceExhausted, proto::refusal::NO_SPACE),
        Refusal::Corrupt => (Code::DataLoss, proto::refusal::CORRUPT),
        Refusal::Auth(error) => of_auth(*error),
    })
}

fn of_auth(error: AuthError) -> (Code, &'static str) {
    match error {
        AuthError::NoRootUser => (Code::FailedPrecondition, "etcdserver: root user does not exist"),
        AuthError::NoRootRole => (Code::FailedPrecondition, proto::refusal::NO_ROOT_ROLE),
        AuthError::UserExists => (Code::FailedPrecondition, "etcdserver: user name already exists"),
        AuthError::NoUser => (Code::InvalidArgument, proto::refusal::NO_USER),
        AuthError::UserNotFound => (Code::FailedPrecondition, proto::refusal::USER_NOT_FOUND),
        AuthError::RoleExists => (Code::FailedPrecondition, "etcdserver: role name already exists"),
        AuthError::RoleNotFound => (Code::FailedPrecondition, "etcdserver: role name not found"),
        AuthError::NoRole => (Code::InvalidArgument, "etcdserver: role name is empty"),
        AuthError::NoPermission => (Code::InvalidArgument, "etcdserver: permission not given"),
        AuthError::LoginFailed => {
            (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password")
        }
        // etcd has no code for this error.
        AuthError::NoPassword => {
            (Code::Unknown, "auth: authentication failed, password was given for no password user")
        }
        AuthError::Denied => (Code::PermissionDenied, proto::refusal::DENIED),
        AuthError::RoleNotGranted => {
            (Code::FailedPrecondition, "etcdserver: role is not granted to the user")
        }
        AuthError::PermissionNotGranted => {
            (Code::FailedPrecondition, "etcdserver: permission is not granted to the role")
        }
        AuthError::Disabled => (Code::FailedPrecondition, proto::refusal::AUTH_DISABLED),
        AuthError::OldRevision => (Code::InvalidArgument, proto::refusal::OLD_AUTH_REVISION),
        AuthError::InvalidChange => (Code::InvalidArgument, "etcdserver: invalid auth management"),
    }
}

fn of_unavailable(unavailable: &Unavailable) -> (Code, &'static str) {
    match unavailable {
        Unavailable::NoLeader => (Code::Unavailable, proto::refusal::NO_LEADER),
        Unavailable::NotLeader { .. } => (Code::FailedPrecondition, proto::refusal::NOT_LEADER),
        // etcd sends "leader changed" only for reads, so programs take that text for a write that was not applied.
        Unavailable::LeaderChanged => {
            (Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure")
        }
        Unavailable::TimedOut => (Code::Unavailable, "etcdserver: request timed out"),
        Unavailable::Stopped => (Code::Unavailable, proto::refusal::STOPPED),
        // etcd intends ResourceExhausted, but a bug in its mapping sends Unknown. Clients use the text.
        Unavailable::TooManyRequests => (Code::Unknown, "etcdserver: too many requests"),
    }
}

fn of_reconfiguration(why: Reconfiguration) -> (Code, &'static str) {
    match why {
        Reconfiguration::BadUrls => (Code::InvalidArgument, "etcdserver: given member URLs are invalid"),
        Reconfiguration::UrlsExist => (Code::FailedPrecondition, "etcdserver: Peer URLs already exists"),
        Reconfiguration::IdExists => (Code::FailedPrecondition, "etcdserver: member ID already exist"),
        Reconfiguration::TooManyLearners => (Code::FailedPrecondition, proto::refusal::TOO_MANY_LEARNERS),
        // etcd intends FailedPrecondition, but a bug in its mapping sends Unknown. Clients use the text.
        Reconfiguration::NotEnoughStarted => {
            (Code::Unknown, "etcdserver: re-configuration failed due to not enough started members")
        }
        Reconfiguration::Unhealthy => (Code::Unavailable, "etcdserver: unhealthy cluster"),
        Reconfiguration::NotFound => (Code::NotFound, "etcdserver: member not found"),
        Reconfiguration::NotLearner => (Code::FailedPrecondition, proto::refusal::NOT_LEARNER),
        Reconfiguration::LearnerNotReady => (Code::FailedPrecondition, proto::refusal::LEARNER_NOT_READY),
        Reconfiguration::NeverLeads => (
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee: it runs with --leadership=never; choose another member",
        ),
        Reconfiguration::UnfitToLead => (
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee: it is not ready to lead, for example during a repair; try again later, or choose another member",
        ),
        Reconfiguration::BadTransferee => (Code::FailedPrecondition, "etcdserver: bad leader transferee"),
        Reconfiguration::TransferTimedOut => {
            (Code::Unknown, "etcdserver: request timed out, leader transfer took too long")
        }
    }
}

fn of_downgrade(why: DowngradeError) -> (Code, &'static str) {
    match why {
        DowngradeError::BadFormat => {
            (Code::InvalidArgument, "etcdserver: wrong downgrade target version format")
        }
        DowngradeError::BadTarget => (Code::InvalidArgument, "etcdserver: invalid downgrade target version"),
        DowngradeError::NoVersion => {
            (Code::FailedPrecondition, "etcdserver: cluster version not found during downgrade")
        }
        DowngradeError::InProgress => {
            (Code::FailedPrecondition, "etcdserver: cluster has a downgrade job in progress")
        }
        DowngradeError::NotInProgress => (Code::FailedPrecondition, "etcdserver: no inflight downgrade job"),
        DowngradeError::UnknownAction => (Code::Unknown, "etcdserver: unknown method"),
    }
}

/// The texts for locks and elections, from etcd's client library.
fn of_lock_or_election(why: LockOrElectionError) -> &'static str {
    match why {
        LockOrElectionError::Expired => "mutex: session is expired",
        LockOrElectionError::NotLeader => "election: not leader",
        LockOrElectionError::NoLeader => "election: no leader",
        LockOrElectionError::NoLeaderKey => "\"leader\" field must be provided",
    }
}

fn of_request(invalid: &Request) -> &'static str {
    match invalid {
        Request::KeyNotProvided => "etcdserver: key is not provided",
        Request::InvalidSortOption => "etcdserver: invalid sort option",
        Request::ValueProvided => "etcdserver: value is provided",
        Request::LeaseProvided => "etcdserver: lease is provided",
        Request::TooManyOperations => "etcdserver: too many operations in txn request",
        Request::DuplicateKey => "etcdserver: duplicate key given in txn request",
        Request::EmptyOperation => "etcdserver: key not found",
    }
}

fn of_invalid(invalid: &Invalid) -> (Code, Cow<'static, str>) {
    match invalid {
        Invalid::Request(request) => (Code::InvalidArgument, of_request(request).into()),
        Invalid::StreamSortOrder => {
            (Code::Unimplemented, "RangeStream does not support custom sort orders".into())
        }
        Invalid::StreamRevisionFilter => {
            (Code::Unimplemented, "RangeStream does not support revision filters".into())
        }
        Invalid::TooLarge => (Code::InvalidArgument, "etcdserver: request is too large".into()),
        Invalid::Learner => (Code::FailedPrecondition, proto::refusal::NOT_FOR_LEARNER.into()),
        Invalid::ClientApiVersion => (Code::InvalidArgument, "etcdserver: invalid client api version".into()),
        Invalid::NotPrimary => (Code::Unknown, "not a primary lessor".into()),
        Invalid::UnknownHealthService => (Code::NotFound, "unknown service".into()),
        Invalid::Token => (Code::Unauthenticated, proto::refusal::INVALID_TOKEN.into()),
        Invalid::CannotSignToken => {
            (Code::Unknown, "auth: token signing attempted with verify-only key".into())
        }
        Invalid::Password(PasswordError::TooLong) => {
            (Code::Unknown, "bcrypt: password length exceeds 72 bytes".into())
        }
        Invalid::Password(PasswordError::Busy) => {
            (Code::ResourceExhausted, "etcdserver: too many passwords are being checked, try again".into())
        }
        Invalid::Split => {
            (Code::InvalidArgument, "quorate: the delimiter is too long, or the depth is out of range".into())
        }
        Invalid::TooManyViewers => (
            Code::ResourceExhausted,
            "quorate: too many different delimiters and depths are in use, try again in a minute".into(),
        ),
        Invalid::NotImplemented(what) => {
            (Code::Unimplemented, format!("etcdserver: {what} is not implemented by this version").into())
        }
        Invalid::UnknownService(service) => {
            (Code::Unimplemented, format!("unknown service {service}").into())
        }
        Invalid::UnknownMethod { service, method } => {
            (Code::Unimplemented, format!("unknown method {method} for service {service}").into())
        }
        Invalid::MalformedPath(path) => {
            (Code::Unimplemented, format!("malformed method name: {path:?}").into())
        }
        Invalid::MessageTooLong { size, limit } => (
            Code::ResourceExhausted,
            format!("grpc: received message larger than max ({size} vs. {limit})").into(),
        ),
        Invalid::AnswerTooLong(size) => (
            Code::ResourceExhausted,
            format!("grpc: trying to send message larger than max ({size} vs. {ANSWER_BYTES_MAX})").into(),
        ),
        Invalid::Malformed(detail) => {
            (Code::Internal, format!("grpc: error unmarshalling request: {detail}").into())
        }
        Invalid::MessageFlag(flag) => {
            (Code::Internal, format!("grpc: received unexpected payload format {flag}").into())
        }
        Invalid::NotPost(method) => (
            Code::Internal,
            format!("Received a HEADERS frame with :method {method:?} which should be POST").into(),
        ),
        Invalid::MalformedTimeout(problem) => {
            (Code::Internal, format!("malformed grpc-timeout: {problem}").into())
        }
        Invalid::NotSent => (
            Code::Unavailable,
            "etcdserver: the client sent no part of the request for too long, try again".into(),
        ),
        Invalid::Compressed(encoding) if encoding.is_empty() || encoding == "identity" => {
            (Code::Internal, "grpc: compressed flag set with identity or empty encoding".into())
        }
        Invalid::Compressed(encoding) => (
            Code::Unimplemented,
            format!("grpc: Decompressor is not installed for grpc-encoding {encoding:?}").into(),
        ),
        Invalid::NotGzip(detail) => {
            (Code::Internal, format!("grpc: failed to read decompressed data: {detail}").into())
        }
        Invalid::UnzippedTooLong { limit } => (
            Code::ResourceExhausted,
            format!("grpc: received message after decompression larger than max {limit}").into(),
        ),
        Invalid::NoMemory => plain(of_unavailable(&Unavailable::TooManyRequests)),
        Invalid::QuotaTooSmall => {
            (Code::InvalidArgument, "quorate: a storage quota has at least 1 MiB".into())
        }
        Invalid::NoThread => (Code::ResourceExhausted, "etcdserver: no thread for this request".into()),
        Invalid::NotTaken => (
            Code::ResourceExhausted,
            "etcdserver: the client received no part of the response for too long, try again".into(),
        ),
        Invalid::Truncated => (Code::Internal, "unexpected EOF".into()),
        Invalid::NoMessage => (Code::Unknown, "EOF".into()),
        Invalid::NoMessageForStream => (
            Code::Internal,
            "cardinality violation: received no request message from non-client-streaming RPC".into(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use state::Fault;

    use super::*;
    use crate::read_failure;

    fn shown(failure: impl Into<Failure>) -> (Code, String) {
        let (code, text) = code_and_text(&failure.into());
        (code, text.into_owned())
    }

    #[test]
    fn refusals_carry_the_codes_and_texts_of_etcd() {
        let cases = [
            (Refusal::Compacted, Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
            (
                Refusal::FutureRevision,
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (Refusal::KeyNotFound, Code::InvalidArgument, "etcdserver: key not found"),
            (Refusal::LeaseNotFound, Code::NotFound, "etcdserver: requested lease not found"),
            (Refusal::LeaseExists, Code::FailedPrecondition, "etcdserver: lease already exists"),
            (Refusal::LeaseTtlTooLarge, Code::OutOfRange, "etcdserver: too large lease TTL"),
            (
                Refusal::AnswerTooLong,
                Code::ResourceExhausted,
                "grpc: trying to send message larger than max (2147483647)",
            ),
            (Refusal::NoSpace, Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            (Refusal::Corrupt, Code::DataLoss, "etcdserver: corrupt cluster"),
        ];
        for (refusal, code, text) in cases {
            assert_eq!(shown(refusal), (code, text.to_owned()));
        }
    }

    #[test]
    fn too_many_requests_is_unknown_on_the_wire() {
        let expected = (Code::Unknown, "etcdserver: too many requests".to_owned());
        assert_eq!(shown(Unavailable::TooManyRequests), expected);
        assert_eq!(shown(Invalid::NoMemory), expected);
    }

    #[test]
    fn the_two_errors_for_too_large_differ() {
        assert_eq!(
            shown(Invalid::TooLarge),
            (Code::InvalidArgument, "etcdserver: request is too large".to_owned())
        );
        assert_eq!(
            shown(Invalid::MessageTooLong { size: 2_097_162, limit: 2_097_152 }),
            (
                Code::ResourceExhausted,
                "grpc: received message larger than max (2097162 vs. 2097152)".to_owned()
            )
        );
    }

    #[test]
    fn errors_of_locks_and_elections_have_no_code() {
        let failure = Failure::WithoutCode(Box::new(Refusal::LeaseNotFound.into()));
        assert_eq!(shown(failure), (Code::Unknown, "etcdserver: requested lease not found".to_owned()));
    }

    /// Regression: when the read for a range stream, a read-only transaction or a hash broke off, the member stopped.
    #[test]
    fn a_read_that_breaks_off_ends_only_its_call() {
        let failure =
            read_failure(Fault::IncompleteAnswer { detail: "3 keys fewer than counted before".to_owned() });
        let text = "etcdserver: the answer broke off: 3 keys fewer than counted before";
        assert_eq!(shown(failure), (Code::Internal, text.to_owned()));
    }

    #[test]
    fn unknown_services_and_methods_have_the_texts_of_grpc_go() {
        assert_eq!(shown(Invalid::UnknownService("foo.Bar".to_owned())).1, "unknown service foo.Bar");
        let method =
            Invalid::UnknownMethod { service: "etcdserverpb.KV".to_owned(), method: "Nope".to_owned() };
        assert_eq!(
            shown(method),
            (Code::Unimplemented, "unknown method Nope for service etcdserverpb.KV".to_owned())
        );
    }

    /// Clients retry a request if it was certainly not applied. They recognize this by the text.
    #[test]
    fn unavailability_has_the_codes_and_texts_of_etcd() {
        let cases = [
            (Unavailable::NoLeader, Code::Unavailable, "etcdserver: no leader"),
            (Unavailable::NotLeader { leader: 7 }, Code::FailedPrecondition, "etcdserver: not leader"),
            (
                Unavailable::LeaderChanged,
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            (Unavailable::TimedOut, Code::Unavailable, "etcdserver: request timed out"),
            (Unavailable::Stopped, Code::Unavailable, "etcdserver: server stopped"),
        ];
        for (unavailable, code, text) in cases {
            assert_eq!(shown(unavailable), (code, text.to_owned()));
        }
    }
}
