//! The questions that follow the first contact. Each round asks all members at the same time.

use diagnosis::{Fact, Hash, LAG_MIN, Member, State};
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::contact::{Contact, health, unix_time};
use crate::client::{CallError, Client};
use crate::globals::Settings;

/// Larger databases are not hashed, because this takes long and slows the member down.
const HASHED_BYTES_MAX: i64 = 1 << 30;

/// Asks for the status again, and compares it with the first one.
pub async fn measure_lag(settings: &Settings, contacts: &mut [Contact], until: Instant) {
    // Only the leader knows how many entries there are.
    let leaders = contacts.iter().filter(|contact| contact.member.leads());
    let committed =
        leaders.filter_map(|contact| contact.member.status.value()).map(|status| status.raft_index).max();
    let status = |_: &Member, client: Client| {
        Some(async move { client.status_once(Some(until), pb::StatusRequest {}).await })
    };
    let mut renewed = Vec::new();
    for (index, status) in call_all(contacts, status).await {
        match status {
            Ok(status) => contacts[index].add_status(status),
            Err(error) => contacts[index].lose_status(&error),
        }
        renewed.push(index);
    }
    for (index, contact) in contacts.iter_mut().enumerate() {
        // Such as a learner, which accepts no login.
        let has_only_report = contact.client.is_none() && contact.member.state() == State::Running;
        let is_renewed =
            renewed.contains(&index) || has_only_report && contact.add_own_report(settings, until).await;
        let member = &mut contact.member;
        member.lag = match (committed, member.status.value().filter(|_| is_renewed)) {
            (Some(committed), Some(status)) => {
                Fact::known(committed.saturating_sub(status.raft_applied_index), unix_time())
            }
            (None, _) => Fact::unknown("no leader answers"),
            (_, None) => Fact::unknown("it has not answered a second time"),
        };
    }
}

/// Asks the members of Quorate again if another member is absent, or if their own read has failed. By now they have noticed a
/// peer that has just ended, and an election is over.
pub async fn refresh_health(contacts: &mut [Contact], until: Instant) {
    let is_one_absent = contacts
        .iter()
        .any(|contact| matches!(contact.member.state(), State::NotRunning | State::Silent | State::Waiting));
    let report = |member: &Member, client: Client| {
        let tries_read = member.state() == State::NotServing;
        let is_asked = member.health.value().is_some() && (tries_read || is_one_absent);
        is_asked.then_some(async move {
            let asked = unix_time();
            (asked, health(&client, tries_read, until).await, unix_time())
        })
    };
    for (index, (asked, health, answered)) in call_all(contacts, report).await {
        if let Ok(health) = health {
            contacts[index].member.add_health(health, asked, answered);
        }
    }
}

/// Tries a linearizable read at each member that has not tried one itself.
pub async fn try_reads(contacts: &mut [Contact], patience: std::time::Duration, until: Instant) {
    let has_time = Instant::now() + patience <= until;
    let until = until.min(Instant::now() + patience);
    let read = |member: &Member, client: Client| {
        let is_needed = member.state() == State::Running && member.serving.value().is_none();
        let request = pb::RangeRequest { key: "health".into(), ..Default::default() };
        is_needed.then_some(async move { client.range(Some(until), request).await })
    };
    for (index, read) in call_all(contacts, read).await {
        let member = &mut contacts[index].member;
        let result = match read {
            // A member checks the permissions after it has caught up.
            Ok(_) => Ok(()),
            Err(error) if error.says(proto::refusal::DENIED) => Ok(()),
            Err(error)
                if error.is_from_learner() && member.lag.value().is_some_and(|lag| *lag <= LAG_MIN) =>
            {
                Ok(())
            }
            Err(error) if error.is_from_learner() || error.is_about_user() => {
                member.serving = Fact::unknown(error);
                continue;
            }
            Err(CallError::DeadlineExceeded) if !has_time => {
                member.serving = Fact::unknown("the time of the command was over");
                continue;
            }
            Err(error) => Err(format!("a linearizable read has failed: {error}")),
        };
        member.serving = Fact::known(result, unix_time());
    }
}

/// Adds the hashes of all voters and replicas up to the same revision. Returns the reason if they cannot be compared.
pub async fn hash(settings: &Settings, contacts: &mut [Contact], until: Instant) -> Option<String> {
    for Contact { member, client, unknown, .. } in contacts.iter_mut() {
        if client.is_none() && member.state() == State::Running && member.gives_hashes() {
            unknown.push(format!("the data on {}: the login has failed there", member.endpoint));
        }
    }
    let asked =
        || contacts.iter().filter(|contact| contact.client.is_some() && contact.member.gives_hashes());
    let statuses: Vec<_> = asked().filter_map(|contact| contact.member.status.value()).collect();
    let revision = statuses.iter().filter_map(|status| status.header).map(|header| header.revision).min()?;
    if statuses.len() < 2 {
        return None;
    }
    if let Some(large) =
        statuses.iter().map(|status| status.db_size_in_use).max().filter(|size| *size > HASHED_BYTES_MAX)
    {
        let size = diagnosis::text::size(large);
        return Some(format!(
            "whether the members have the same data, because they have {size}: run `ETCDCTL_COMMAND_TIMEOUT=10m etcdctl endpoint hashkv --cluster --rev={revision}`"
        ));
    }
    let hash = |member: &Member, client: Client| {
        let request = pb::HashKvRequest { revision };
        member.gives_hashes().then_some(async move { client.hash_kv_once(Some(until), request).await })
    };
    for (index, hash) in call_all(contacts, hash).await {
        let contact = &mut contacts[index];
        match hash {
            Ok(hash) => {
                let value = hash.hash;
                let compacted = hash.compact_revision;
                contact.member.hash = Fact::known(Hash { value, revision, compacted }, unix_time());
            }
            // A member that reads a damaged block fences itself, and closes its connections. etcd may stop.
            Err(error) if error.is_end_of_member() => {
                contact.lose_status(&error);
                let reason =
                    format!("it stopped answering while it read its data, which may be damaged: {error}");
                contact.member.status = Fact::Unknown(reason);
                contact.add_own_report(settings, until).await;
            }
            Err(error) => contact.miss("the data on", &error),
        }
    }
    None
}

/// Runs a call at each member that has sent its status, at the same time. Returns the index of each with its result.
async fn call_all<T, F>(contacts: &[Contact], call: impl Fn(&Member, Client) -> Option<F>) -> Vec<(usize, T)>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let mut calls = JoinSet::new();
    for (index, contact) in contacts.iter().enumerate() {
        if let Some(call) = contact.client.clone().and_then(|client| call(&contact.member, client)) {
            calls.spawn(async move { (index, call.await) });
        }
    }
    calls.join_all().await
}
