//! Chooses the members from which `snapshot save` may take its snapshot, among several endpoints.

use futures::future::join_all;
use proto::etcdserverpb as pb;

use crate::client::Client;
use crate::globals::Settings;
use crate::log;

/// The endpoints of the members that are healthy and up to date, in the given order.
///
/// # Errors
/// If there is none, or they belong to different clusters.
pub async fn usable(settings: &Settings) -> Result<Vec<String>, String> {
    let answers = {
        let _quiet = log::quiet();
        join_all(settings.endpoints.iter().map(|endpoint| check(settings, endpoint))).await
    };
    let mut usable = Vec::new();
    let mut causes = String::new();
    for (endpoint, answer) in settings.endpoints.iter().zip(answers) {
        match answer {
            Ok(cluster_id) => usable.push((endpoint.clone(), cluster_id)),
            Err(cause) => {
                log::warn("skipping a member", &[("endpoint", endpoint), ("error", &cause)]);
                causes += &format!("\n  {endpoint}: {cause}");
            }
        }
    }
    let Some((first, cluster_id)) = usable.first() else {
        return Err(format!(
            "no member is healthy and up to date; to save one as it is, name only its endpoint. Without a leader, nobody can \
             log in with a password: then stop the member, and run `etcdutl snapshot salvage` on its data directory{causes}"
        ));
    };
    if let Some((other, _)) = usable.iter().find(|(_, other)| other != cluster_id) {
        return Err(format!(
            "{first} and {other} belong to different clusters: name the members of only one"
        ));
    }
    Ok(usable.into_iter().map(|(endpoint, _)| endpoint).collect())
}

/// Returns the ID of the member's cluster. After a linearizable read, the member has each write that was acknowledged before.
async fn check(settings: &Settings, endpoint: &String) -> Result<u64, String> {
    let client = Client::open_to(settings, std::slice::from_ref(endpoint)).await;
    let client = client.map_err(|failure| failure.message.unwrap_or_default())?;
    let deadline = client.deadline();
    let read = pb::RangeRequest { key: "health".into(), count_only: true, ..pb::RangeRequest::default() };
    let header =
        client.range(deadline, read).await.map_err(|error| error.to_string())?.header.unwrap_or_default();
    // A cluster without space needs its backups all the more, so only this alarm counts.
    let alarms =
        client.alarm(deadline, pb::AlarmRequest::default()).await.map_err(|error| error.to_string())?.alarms;
    if alarms
        .iter()
        .any(|alarm| alarm.alarm() == pb::AlarmType::Corrupt && alarm.member_id == header.member_id)
    {
        return Err("it has the alarm CORRUPT".to_owned());
    }
    Ok(header.cluster_id)
}
