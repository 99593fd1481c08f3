//! The health service of gRPC. It knows only the server as a whole, which is always serving.

use bytes::Bytes;
use futures::StreamExt;
use node::{Failure, Invalid, Node};
use proto::health::health_check_response::ServingStatus;
use proto::health::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};

use crate::api::call::interceptor::{Answer, Call};
use crate::api::wire::body::{Pieces, stream};
use crate::api::wire::message::decode;
use crate::api::wire::message::framed;

fn status_of(service: &str) -> Option<ServingStatus> {
    service.is_empty().then_some(ServingStatus::Serving)
}

/// Whether a service is serving. The empty name means the whole server.
pub async fn check(_node: Node, request: HealthCheckRequest) -> Result<HealthCheckResponse, Failure> {
    let status = status_of(&request.service).ok_or(Invalid::UnknownHealthService)?;
    Ok(HealthCheckResponse { status: status as i32 })
}

/// All services whose health is known.
pub async fn list(_node: Node, _request: HealthListRequest) -> Result<HealthListResponse, Failure> {
    let serving = HealthCheckResponse { status: ServingStatus::Serving as i32 };
    Ok(HealthListResponse { statuses: [(String::new(), serving)].into() })
}

/// The same as a stream. It has one message and stays open, because the status never changes.
pub fn watch(call: &Call<'_>, message: Bytes) -> Answer {
    let request: HealthCheckRequest = decode(message)?;
    let checked = call.check_stream()?;
    let status = status_of(&request.service).unwrap_or(ServingStatus::ServiceUnknown);
    let first = framed(&HealthCheckResponse { status: status as i32 });
    let messages = futures::stream::iter([Ok(first)]).chain(futures::stream::pending());
    Ok(stream(checked.over(Pieces::new(messages))))
}
