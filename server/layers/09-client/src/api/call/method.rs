//! The gRPC methods of this member, and their paths.

use std::sync::LazyLock;

use node::{Invalid, Needs};
use observe::metrics::METRICS;
use observe::metrics::grpc::Method as Series;

/// Whether a learner serves a method. A learner refuses most methods, because its data may be old.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnLearner {
    /// The learner refuses every request.
    Refused,
    /// The learner serves only serializable reads.
    Serializable,
    /// The learner serves every request.
    Served,
}

/// Declares the methods: the variant, the service and name that make its path, whether a learner serves it, and the
/// right that it needs.
macro_rules! methods {
    ($($method:ident $service:literal $name:literal $on_learner:ident $needs:ident;)*) => {
        /// A gRPC method.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Method {
            $(#[doc = concat!($service, ".", $name)] $method,)*
        }

        /// The paths of the methods. They are searched in this order, so the most frequent methods come first.
        const PATHS: &[(&str, Method)] = &[$((concat!("/", $service, "/", $name), Method::$method),)*];

        /// The service of each method.
        const SERVICES: &[&str] = &[$($service,)*];

        /// Whether a learner serves each method.
        const ON_LEARNER: &[OnLearner] = &[$(OnLearner::$on_learner,)*];

        /// The right that each method needs.
        const NEEDS: &[Needs] = &[$(Needs::$needs,)*];
    };
}

methods! {
    Put "etcdserverpb.KV" "Put" Refused Keys;
    Range "etcdserverpb.KV" "Range" Serializable Keys;
    Txn "etcdserverpb.KV" "Txn" Refused Keys;
    LeaseKeepAlive "etcdserverpb.Lease" "LeaseKeepAlive" Refused Keys;
    Watch "etcdserverpb.Watch" "Watch" Refused Keys;
    DeleteRange "etcdserverpb.KV" "DeleteRange" Refused Keys;
    RangeStream "etcdserverpb.KV" "RangeStream" Refused Keys;
    Compact "etcdserverpb.KV" "Compact" Refused Root;
    LeaseGrant "etcdserverpb.Lease" "LeaseGrant" Refused User;
    LeaseRevoke "etcdserverpb.Lease" "LeaseRevoke" Refused User;
    LeaseTimeToLive "etcdserverpb.Lease" "LeaseTimeToLive" Refused User;
    LeaseLeases "etcdserverpb.Lease" "LeaseLeases" Refused User;
    MemberAdd "etcdserverpb.Cluster" "MemberAdd" Refused Root;
    MemberRemove "etcdserverpb.Cluster" "MemberRemove" Refused Root;
    MemberUpdate "etcdserverpb.Cluster" "MemberUpdate" Refused Root;
    MemberList "etcdserverpb.Cluster" "MemberList" Refused User;
    MemberPromote "etcdserverpb.Cluster" "MemberPromote" Refused Root;
    Alarm "etcdserverpb.Maintenance" "Alarm" Refused User;
    Status "etcdserverpb.Maintenance" "Status" Served User;
    Defragment "etcdserverpb.Maintenance" "Defragment" Refused Root;
    Hash "etcdserverpb.Maintenance" "Hash" Refused Root;
    HashKv "etcdserverpb.Maintenance" "HashKV" Refused Root;
    Snapshot "etcdserverpb.Maintenance" "Snapshot" Served Root;
    MoveLeader "etcdserverpb.Maintenance" "MoveLeader" Refused Root;
    Downgrade "etcdserverpb.Maintenance" "Downgrade" Refused Root;
    AuthEnable "etcdserverpb.Auth" "AuthEnable" Refused Root;
    AuthDisable "etcdserverpb.Auth" "AuthDisable" Refused Root;
    AuthStatus "etcdserverpb.Auth" "AuthStatus" Refused ValidToken;
    Authenticate "etcdserverpb.Auth" "Authenticate" Refused Nothing;
    UserAdd "etcdserverpb.Auth" "UserAdd" Refused Root;
    UserGet "etcdserverpb.Auth" "UserGet" Refused Keys;
    UserList "etcdserverpb.Auth" "UserList" Refused Root;
    UserDelete "etcdserverpb.Auth" "UserDelete" Refused Root;
    UserChangePassword "etcdserverpb.Auth" "UserChangePassword" Refused Root;
    UserGrantRole "etcdserverpb.Auth" "UserGrantRole" Refused Root;
    UserRevokeRole "etcdserverpb.Auth" "UserRevokeRole" Refused Root;
    RoleAdd "etcdserverpb.Auth" "RoleAdd" Refused Root;
    RoleGet "etcdserverpb.Auth" "RoleGet" Refused Keys;
    RoleList "etcdserverpb.Auth" "RoleList" Refused Root;
    RoleDelete "etcdserverpb.Auth" "RoleDelete" Refused Root;
    RoleGrantPermission "etcdserverpb.Auth" "RoleGrantPermission" Refused Root;
    RoleRevokePermission "etcdserverpb.Auth" "RoleRevokePermission" Refused Root;
    HealthCheck "grpc.health.v1.Health" "Check" Refused Nothing;
    HealthList "grpc.health.v1.Health" "List" Refused Nothing;
    HealthWatch "grpc.health.v1.Health" "Watch" Refused Nothing;
    Lock "v3lockpb.Lock" "Lock" Refused Keys;
    Unlock "v3lockpb.Lock" "Unlock" Refused Keys;
    Campaign "v3electionpb.Election" "Campaign" Refused Keys;
    Proclaim "v3electionpb.Election" "Proclaim" Refused Keys;
    Leader "v3electionpb.Election" "Leader" Refused Keys;
    Observe "v3electionpb.Election" "Observe" Refused Keys;
    Resign "v3electionpb.Election" "Resign" Refused Keys;
    Sample "quorate.Insight" "Sample" Served Root;
    SetQuota "quorate.Quota" "SetQuota" Refused Root;
    FinishAdoption "quorate.Adoption" "FinishAdoption" Refused Root;
}

/// The metrics of each method, in the order of the variants. Quorate's own service has none.
static SERIES: LazyLock<Vec<Option<&'static Series>>> =
    LazyLock::new(|| PATHS.iter().map(|(path, _)| METRICS.grpc.method(path)).collect());

/// All methods that have metrics, with their paths.
pub fn counted() -> impl Iterator<Item = (&'static str, &'static Series)> {
    PATHS.iter().zip(SERIES.iter()).filter_map(|((path, _), series)| Some((*path, (*series)?)))
}

impl Method {
    /// The method of a request's path.
    ///
    /// # Errors
    /// The same as in grpc-go: malformed path, unknown service, unknown method.
    pub fn find(path: &str) -> Result<Self, Invalid> {
        if let Some((_, method)) = PATHS.iter().find(|(known, _)| *known == path) {
            return Ok(*method);
        }
        let Some((service, method)) = path.strip_prefix('/').unwrap_or(path).rsplit_once('/') else {
            return Err(Invalid::MalformedPath(path.to_owned()));
        };
        if SERVICES.contains(&service) {
            return Err(Invalid::UnknownMethod { service: service.to_owned(), method: method.to_owned() });
        }
        Err(Invalid::UnknownService(service.to_owned()))
    }

    /// The metrics of this method.
    pub fn series(self) -> Option<&'static Series> {
        SERIES[self as usize]
    }

    /// Whether a learner serves this method.
    pub fn on_learner(self) -> OnLearner {
        ON_LEARNER[self as usize]
    }

    /// The right that this method needs before its handler runs.
    pub fn needs(self) -> Needs {
        NEEDS[self as usize]
    }

    /// The path of this method.
    pub fn path(self) -> &'static str {
        PATHS[self as usize].0
    }

    /// Whether the client or the server sends a stream of messages.
    pub fn is_stream(self) -> bool {
        use Method::{HealthWatch, LeaseKeepAlive, Observe, RangeStream, Snapshot, Watch};
        matches!(self, LeaseKeepAlive | Watch | RangeStream | Snapshot | HealthWatch | Observe)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_under_its_path() {
        for (path, method) in PATHS {
            assert_eq!(Method::find(path), Ok(*method));
            assert_eq!(method.path(), *path);
        }
    }

    #[test]
    fn unknown_services_and_methods_have_different_errors() {
        assert_eq!(Method::find("/foo.Bar/Baz"), Err(Invalid::UnknownService("foo.Bar".to_owned())));
        assert_eq!(
            Method::find("/etcdserverpb.KV/Nope"),
            Err(Invalid::UnknownMethod { service: "etcdserverpb.KV".to_owned(), method: "Nope".to_owned() })
        );
        assert_eq!(Method::find("/foo"), Err(Invalid::MalformedPath("/foo".to_owned())));
    }
}
