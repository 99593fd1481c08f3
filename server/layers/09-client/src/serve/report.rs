//! The member's report about itself, for `etcdctl doctor`: `GET /quorate/report` on the client port.
//!
//! gRPC cannot give it when it matters most. A login by password needs a leader, and a member that starts serves no clients. So
//! this path checks the password by itself, and is open during the start.

use http::header::AUTHORIZATION;
use http::{HeaderMap, Response, StatusCode};
use net::http::{Visitor, plain_error, respond};
use node::insight::INSIGHT;
use node::reads::long_read::blocking;
use node::{Credentials, Node};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::insight::{Health, REPORT_PATH, SelfReport};

use crate::api::Body;
use crate::examination::Examiner;
use crate::logins::Logins;

/// Answers the requests for the report.
pub(super) struct Reporter {
    examiner: Examiner,
    logins: Logins,
}

impl Reporter {
    pub(super) fn new(examiner: Examiner) -> Self {
        Self { examiner, logins: Logins::new(REPORT_PATH) }
    }

    pub(super) async fn respond(&self, headers: &HeaderMap, visitor: &Visitor) -> Response<Body> {
        let credentials = Credentials { address: visitor.address, ..Credentials::default() };
        let node = self.examiner.node().for_client(credentials);
        let login =
            self.logins.check(&node, visitor.common_name.as_deref(), headers.get(AUTHORIZATION)).await;
        if let Err(refused) = login {
            return plain_error(refused.status(), &refused.to_string()).map(Body::whole);
        }
        let health = node.tried_health(!INSIGHT.is_starting()).await;
        let asked = node.clone();
        let status = blocking(move || asked.reported_status()).await;
        let members = self.examiner.members();
        let report = match knows_users(&node) {
            true => SelfReport { status: Some(status), health: Some(health), members },
            false => for_anybody(status, health, members),
        };
        respond(StatusCode::OK, "application/protobuf", report.encode_to_vec()).map(Body::whole)
    }
}

/// Returns false for a state that is new, or stands in for a damaged one. It may lack the users of its cluster.
pub(crate) fn knows_users(node: &Node) -> bool {
    let serves = !INSIGHT.is_starting() && !node.status().is_fenced;
    serves || node.auth_enabled() || node.reader().has_published(node.member_id())
}

/// A report without addresses, files and keys. The names of the members tell why a cluster does not form.
fn for_anybody(status: pb::StatusResponse, health: Health, members: Vec<pb::Member>) -> SelfReport {
    let Health { unix_nanos, version, is_fenced, silent_peers, standing, other_histories, .. } = health;
    let health = Health {
        unix_nanos,
        version,
        is_fenced,
        silent_peers,
        standing,
        other_histories,
        ..Health::default()
    };
    let named = |pb::Member { id, name, is_learner, .. }| pb::Member {
        id,
        name,
        is_learner,
        ..pb::Member::default()
    };
    let members =
        if status.leader == 0 && !is_fenced { members.into_iter().map(named).collect() } else { Vec::new() };
    SelfReport { status: Some(status), health: Some(health), members }
}
