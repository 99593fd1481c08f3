//! The texts of etcd's errors on which a client or a peer decides.
//!
//! Several errors share one gRPC code, so only the text tells them apart. The sender and the receiver both use these
//! constants. The texts are etcd's and must not change.

pub const NO_LEADER: &str = "etcdserver: no leader";
pub const NOT_LEADER: &str = "etcdserver: not leader";
pub const CORRUPT: &str = "etcdserver: corrupt cluster";
pub const STOPPED: &str = "etcdserver: server stopped";
pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
pub const NOT_LEARNER: &str = "etcdserver: can only promote a learner member";
pub const LEARNER_NOT_READY: &str =
    "etcdserver: can only promote a learner member which is in sync with leader";
pub const AUTH_DISABLED: &str = "etcdserver: authentication is not enabled";
pub const NO_ROOT_ROLE: &str = "etcdserver: root user does not have root role";
pub const NO_USER: &str = "etcdserver: user name is empty";
pub const USER_NOT_FOUND: &str = "etcdserver: user name not found";
pub const DENIED: &str = "etcdserver: permission denied";
pub const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
pub const OLD_AUTH_REVISION: &str = "etcdserver: revision of auth store is old";
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
pub const TOO_MANY_LEARNERS: &str = "etcdserver: too many learner members in cluster";
