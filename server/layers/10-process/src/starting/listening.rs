//! Listens on the peer port, before a member serves a store by itself.

use std::time::Duration;

use histories::{LoneMember, unix_seconds};
use raft::transport::http::PeerHttp;
use start::Heard;
use tokio::time::timeout;

/// Returns at the first call that challenges the member, or after `limit`.
pub(super) async fn listen(member: &LoneMember, limit: Duration, http: &PeerHttp) -> Heard {
    let mut calls = http.early_calls();
    let challenge = async {
        loop {
            // `http` has the sender, so an error only means that calls were missed.
            if let Ok(call) = calls.recv().await
                && member.is_challenged_by(&call, unix_seconds())
            {
                return Heard::Caller(call.describe(unix_seconds()));
            }
        }
    };
    timeout(limit, challenge).await.unwrap_or(Heard::Nobody)
}
