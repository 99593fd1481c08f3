//! Refuses to promote a member of Quorate in a cluster of etcd. etcd would accept it, and have a voter that never votes.

use std::time::Duration;

use proto::etcdserverpb as pb;
use proto::insight::SampleRequest;
use tokio::time::Instant;
use tonic::Code;

use crate::client::{CallError, Client};
use crate::failure::Failure;
use crate::globals::{Auth, Settings};

/// The time for all questions. Without answers, the cluster decides.
const LIMIT: Duration = Duration::from_secs(2);

/// Fails if the learner is known to follow etcd.
pub(super) async fn check(settings: &Settings, client: &Client, id: u64) -> Result<(), Failure> {
    let _quiet = gocli::log::quiet();
    match follows_etcd(settings, client, id).await {
        Some(true) => Err(Failure::general(format!(
            "member {id:x} is Quorate, which cannot vote beside etcd yet: keep it as a learner, and let it serve clients with --serve-as-learner"
        ))),
        _ => Ok(()),
    }
}

async fn follows_etcd(settings: &Settings, client: &Client, id: u64) -> Option<bool> {
    let until = Some(Instant::now() + LIMIT);
    let list = client.member_list(until, pb::MemberListRequest { linearizable: false }).await.ok()?;
    // The user has not named these addresses, so they get no password.
    let settings = Settings { auth: Auth::None, ..settings.clone() };
    let sample = async |id| {
        let member = list.members.iter().find(|member| member.id == id && !member.client_ur_ls.is_empty())?;
        let client = Client::without_login(&settings, &member.client_ur_ls).ok()?;
        Some(client.insight(until, SampleRequest { depth: 1, ..Default::default() }).await)
    };
    match sample(id).await? {
        Ok(sample) => Some(sample.health?.following.is_some()),
        // Only Quorate knows this call, and asks for a user.
        Err(error) if error.is_about_user() => {
            let other = sample(list.header?.member_id).await?;
            Some(matches!(other, Err(CallError::Status(status)) if status.code() == Code::Unimplemented))
        }
        Err(_) => None,
    }
}
