//! The clients of the members: requests that wait, and access to the peer port.

use proto::insight::PeerPort;

use crate::text::time;
use crate::{Cluster, Finding, Member};

/// Requests that wait for memory for less than this many seconds only show a burst.
const WAIT_LONG: f64 = 1.0;

/// Checks the clients.
pub fn check(cluster: &Cluster) -> Vec<Finding> {
    cluster.members.iter().filter_map(waiting).chain(peer_ports(cluster)).collect()
}

fn waiting(member: &Member) -> Option<Finding> {
    let health = member.health.value()?;
    let requests = health.requests_waiting;
    let seconds = Some(health.longest_wait_nanos as f64 / 1e9).filter(|seconds| *seconds >= WAIT_LONG)?;
    let fact = format!(
        "Requests wait for memory at {}: {requests}, the oldest one for {}",
        member.label(),
        time(seconds)
    );
    let advice = "A client sends many large requests, or does not read its responses. The member's log names a client when \
                  it loses a stream, and --audit-log shows all requests. If the load is wanted, raise --request-memory.";
    Some(
        Finding::warning("request-memory", fact, advice)
            .of(member)
            .see("server/docs/runbooks.md#too-many-requests"),
    )
}

/// One finding for all members with the same weakness.
fn peer_ports(cluster: &Cluster) -> impl Iterator<Item = Finding> {
    let weaknesses = [
        (
            PeerPort::NeedsNoCertificate,
            "needs no certificate",
            "Use https:// peer URLs with --peer-client-cert-auth and --peer-trusted-ca-file.",
        ),
        (
            PeerPort::AcceptsClientCertificates,
            "accepts the certificates of clients",
            "Use another CA in --peer-trusted-ca-file, or name the members in --peer-cert-allowed-cn.",
        ),
    ];
    weaknesses.into_iter().filter_map(|(port, weakness, mend)| {
        let is_open =
            |member: &&Member| member.health.value().is_some_and(|health| health.peer_port() == port);
        let open: Vec<_> = cluster.members.iter().filter(is_open).map(Member::label).collect();
        let fact = format!("Authentication is on, but the peer port of {} {weakness}", open.join(", "));
        let advice = format!(
            "The peer port knows no users: a client that reaches it can read and change everything. {mend}"
        );
        (!open.is_empty()).then(|| {
            Finding::warning("peer-port", fact, &advice).see("server/docs/security.md#close-the-peer-port")
        })
    })
}
