//! The errors of requests.

use base::error::Unavailable;
use state::Refusal;
use state::auth::AuthError;
use tonic::Code;

use crate::auth::PasswordError;
use crate::{DowngradeError, OlderMember};

/// All errors of a client's request. Only `grpc_status` converts them to gRPC codes and texts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The state machine refused the command, as on every member.
    #[error(transparent)]
    Refusal(#[from] Refusal),
    /// This member cannot serve the request now. Another member, or a later try, may succeed.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The committed entries were not applied in time.
    #[error("request timed out, waiting for the applied index took too long")]
    ApplyTimedOut,
    /// The request itself is invalid.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// A change of the membership or the leader was refused.
    #[error(transparent)]
    Reconfiguration(#[from] Reconfiguration),
    /// A request for a downgrade was refused.
    #[error(transparent)]
    Downgrade(#[from] DowngradeError),
    /// A member runs an older build that does not know the command.
    #[error(transparent)]
    OlderMember(#[from] OlderMember),
    /// This member follows etcd, which must not get the request.
    #[error(transparent)]
    Mixed(#[from] super::mixed::Unsupported),
    /// A request for a lock or an election failed.
    #[error(transparent)]
    LockOrElection(#[from] LockOrElectionError),
    /// This member made a request of its own for the client, and that failed. The client gets only the text: etcd's
    /// members make such requests with a client of their own, whose errors have no code.
    #[error(transparent)]
    WithoutCode(Box<Failure>),
    /// A read could not be completed. The state itself is intact.
    #[error("the answer broke off: {0}")]
    IncompleteAnswer(String),
    /// The files could not be rewritten. The data in them is unchanged.
    #[error("cannot defragment: {0}")]
    Defragmentation(String),
    /// The deadline that the client set has passed.
    #[error("context deadline exceeded")]
    DeadlineExceeded,
    /// The leader refused the request with this error.
    #[error("{text}")]
    Relayed {
        /// The gRPC code.
        code: Code,
        /// The text for the client.
        text: String,
    },
    /// The leader did not answer. It may have executed the request.
    #[error("request timed out, possibly due to connection lost")]
    ConnectionLost,
}

impl From<AuthError> for Failure {
    fn from(error: AuthError) -> Self {
        Refusal::Auth(error).into()
    }
}

impl From<PasswordError> for Failure {
    fn from(error: PasswordError) -> Self {
        Invalid::Password(error).into()
    }
}

impl Failure {
    /// The error of a request that the member made with a client of its own: the same text without a code. Only a
    /// passed deadline and a stopping member keep their code.
    #[must_use]
    pub fn without_code(self) -> Self {
        match self {
            Self::DeadlineExceeded | Self::Unavailable(Unavailable::Stopped) => self,
            other => Self::WithoutCode(Box::new(other)),
        }
    }
}

/// The reason why a request for a lock or an election failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LockOrElectionError {
    /// The key was deleted before its turn came, with its lease or by a client.
    #[error("session is expired")]
    Expired,
    /// The key no longer exists, or was created again.
    #[error("not leader")]
    NotLeader,
    /// The election has no leader.
    #[error("no leader")]
    NoLeader,
    /// The request does not contain the leader's key.
    #[error("no leader key")]
    NoLeaderKey,
}

/// The reason why a change of the membership or the leader was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Reconfiguration {
    /// There are no URLs, or one is invalid.
    #[error("given member URLs are invalid")]
    BadUrls,
    /// Another member already has one of the URLs.
    #[error("Peer URLs already exists")]
    UrlsExist,
    /// Two members with the same URLs were added in the same second.
    #[error("member ID already exist")]
    IdExists,
    /// The cluster already has `--max-learners` learners.
    #[error("too many learner members in cluster")]
    TooManyLearners,
    /// After the change, the started members would not be a quorum.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The healthy members are too few for a quorum.
    #[error("unhealthy cluster")]
    Unhealthy,
    /// There is no such member.
    #[error("member not found")]
    NotFound,
    /// The member already has a vote.
    #[error("can only promote a learner member")]
    NotLearner,
    /// The learner lacks too much of the log.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The member cannot lead: it does not exist, or is a learner.
    #[error("bad leader transferee")]
    BadTransferee,
    /// The member has `--leadership=never`.
    #[error("the transferee never leads")]
    NeverLeads,
    /// The member cannot lead now, but may later.
    #[error("the transferee is not ready to lead")]
    UnfitToLead,
    /// It is not known yet whether the other member leads.
    #[error("request timed out, leader transfer took too long")]
    TransferTimedOut,
}

/// The reason why a request is invalid. It is found before the request is proposed or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// The request breaks a rule for keys, sorting, options or transactions.
    #[error(transparent)]
    Request(#[from] state::validate::Invalid),
    /// A range stream cannot sort.
    #[error("range stream with a sort order")]
    StreamSortOrder,
    /// A range stream cannot filter by revision.
    #[error("range stream with a revision filter")]
    StreamRevisionFilter,
    /// The command is longer than the limit.
    #[error("request too large")]
    TooLarge,
    /// This member is a learner, and learners answer only few requests.
    #[error("not served by a learner")]
    Learner,
    /// The client's version is not text.
    #[error("client version is not text")]
    ClientApiVersion,
    /// Only the leader keeps leases alive, and this member does not lead.
    #[error("not the leader")]
    NotPrimary,
    /// A health check named an unknown service.
    #[error("unknown service")]
    UnknownHealthService,
    /// The client's token is not valid.
    #[error("invalid token")]
    Token,
    /// This member has no private key to sign tokens.
    #[error("no private key for tokens")]
    CannotSignToken,
    /// The password was not hashed or checked.
    #[error(transparent)]
    Password(#[from] PasswordError),
    /// The delimiter or the depth for the statistics by prefix is out of bounds.
    #[error("invalid delimiter or depth")]
    Split,
    /// Statistics are already collected for as many delimiters and depths as possible.
    #[error("too many delimiters and depths")]
    TooManyViewers,
    /// This version does not have this part of the API.
    #[error("{0} is not implemented")]
    NotImplemented(&'static str),
    /// There is no service with this name.
    #[error("unknown service {0}")]
    UnknownService(String),
    /// The service exists, but not the method.
    #[error("unknown method {method} for service {service}")]
    UnknownMethod {
        /// The service.
        service: String,
        /// The missing method.
        method: String,
    },
    /// The path does not have the form `/service/method`.
    #[error("malformed method name {0:?}")]
    MalformedPath(String),
    /// The message is longer than the limit.
    #[error("message of {size} bytes, the limit is {limit}")]
    MessageTooLong {
        /// The length in the message's prefix.
        size: u64,
        /// The limit in bytes.
        limit: usize,
    },
    /// The response would be longer than a gRPC message can be.
    #[error("answer of {0} bytes")]
    AnswerTooLong(u64),
    /// The bytes are not the expected message.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// The message is compressed with an unsupported method.
    #[error("compressed message ({0:?})")]
    Compressed(String),
    /// The flag before a message is neither 0 nor 1.
    #[error("message with the flag {0}")]
    MessageFlag(u8),
    /// The HTTP method of a call is not POST.
    #[error("call with the method {0}")]
    NotPost(String),
    /// The header `grpc-timeout` is not a time.
    #[error("malformed grpc-timeout: {0}")]
    MalformedTimeout(String),
    /// The message is marked as gzip, but has another format.
    #[error("malformed gzip: {0}")]
    NotGzip(String),
    /// The decompressed message is too long.
    #[error("compressed message of more than {limit} bytes")]
    UnzippedTooLong {
        /// The limit in bytes.
        limit: usize,
    },
    /// The system cannot start a thread for the request.
    #[error("no thread for the request")]
    NoThread,
    /// Other watches or streams use all the memory that this one may take.
    #[error("no memory for the request")]
    NoMemory,
    /// The new storage quota is so small that it can only be a mistake.
    #[error("a storage quota of less than 1 MiB")]
    QuotaTooSmall,
    /// The client read nothing of a long response for too long.
    #[error("no part of the answer was received for too long")]
    NotTaken,
    /// The client did not continue a long message, while other requests needed the memory.
    #[error("no part of the request was sent for too long")]
    NotSent,
    /// The client ended the request before a whole message had arrived.
    #[error("the request ended early")]
    Truncated,
    /// The client ended a unary call without its request message.
    #[error("the request has no message")]
    NoMessage,
    /// The same for a call whose response is a stream. etcd reports this in another way.
    #[error("the request for a stream has no message")]
    NoMessageForStream,
}
