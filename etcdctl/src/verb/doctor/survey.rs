//! Asks all members of the cluster.
//!
//! The given endpoints are asked first. One of them lists the members, and those that have not answered yet are asked at
//! their client URLs. A second later, the survey asks for the status again: a member that has not applied by then what
//! others had committed before lags behind.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use diagnosis::{Certificate, Cluster, Hash, Member};
use proto::etcdserverpb as pb;
use proto::insight::SampleRequest;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Code;

use super::metrics;
use crate::client::{self, CallError, Client};
use crate::failure::{Failure, exit};
use crate::globals::Settings;

/// The time between the two questions for the status.
const LAG_TIME: Duration = Duration::from_secs(1);
/// Larger databases are not hashed, because this takes long and slows the member down.
const HASHED_BYTES_MAX: i64 = 1 << 30;

/// A part of the error for a wrong name or password.
const WRONG_LOGIN: &str = "invalid user ID or password";

/// The facts about a cluster.
#[derive(Debug)]
pub struct Survey {
    /// The facts.
    pub cluster: Cluster,
    /// The facts that could not be checked, with the reasons.
    pub not_checked: Vec<String>,
}

/// An endpoint that was asked.
#[derive(Debug)]
struct Contact {
    /// The facts. The member has only an ID if it answers, and no name.
    member: Member,
    /// The client, if the member answers.
    client: Option<Client>,
    /// The reason why some facts are unknown.
    unknown: Option<String>,
}

fn unix_time() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Asks all members.
///
/// # Errors
/// If the settings or the credentials are wrong. Members that do not answer are no error.
pub async fn survey(settings: &Settings) -> Result<Survey, Failure> {
    if settings.endpoints.is_empty() {
        return Err(Failure::new(exit::BAD_CONNECTION, "etcdclient: no available endpoints"));
    }
    let began = Instant::now();
    let given = settings.endpoints.iter().map(|endpoint| vec![endpoint.clone()]).collect();
    let mut contacts = ask_all(settings, given).await?;
    let mut not_checked = Vec::new();
    if let Some(listed) = list(&contacts).await {
        contacts = ask_others(settings, contacts, &listed, &mut not_checked).await?;
    }
    tokio::time::sleep_until(began + LAG_TIME).await;
    measure_lag(&mut contacts).await;
    not_checked.extend(hash(&mut contacts).await);
    not_checked.extend(contacts.iter_mut().filter_map(|contact| contact.unknown.take()));
    let members: Vec<Member> = contacts.into_iter().map(|contact| contact.member).collect();
    let own = client::client_certificate(settings).map(|(begin, end)| Certificate {
        used_for: "client".to_owned(),
        file: settings.cert.as_ref().map(|path| path.display().to_string()).unwrap_or_default(),
        begin,
        end,
    });
    let (alarms, certificates) = (alarms(&members), own.into_iter().collect());
    let cluster = Cluster { members, alarms, certificates, unix_seconds: unix_time() as i64 };
    Ok(Survey { cluster, not_checked })
}

/// Asks each member at its URLs, one after the other until one answers. All members are asked at the same time.
async fn ask_all(settings: &Settings, members: Vec<Vec<String>>) -> Result<Vec<Contact>, Failure> {
    let mut asking = JoinSet::new();
    for (index, urls) in members.into_iter().enumerate() {
        let settings = settings.clone();
        asking.spawn(async move {
            let mut contact = silent(String::new(), "it has no client URL".to_owned());
            for url in urls {
                contact = ask(&settings, url).await?;
                if contact.client.is_some() {
                    break;
                }
            }
            Ok::<_, Failure>((index, contact))
        });
    }
    let mut contacts = BTreeMap::new();
    while let Some(asked) = asking.join_next().await {
        let (index, contact) = asked.map_err(Failure::general)??;
        contacts.insert(index, contact);
    }
    Ok(contacts.into_values().collect())
}

fn silent(endpoint: String, reason: String) -> Contact {
    let listed = pb::Member { client_ur_ls: vec![endpoint], ..Default::default() };
    Contact { member: Member::new(&listed, Err(reason)), client: None, unknown: None }
}

/// Asks one endpoint for everything that it reports.
async fn ask(settings: &Settings, endpoint: String) -> Result<Contact, Failure> {
    if let Err(reason) = client::reach(settings, &endpoint).await? {
        return Ok(silent(endpoint, reason));
    }
    let client = match Client::open_to(settings, std::slice::from_ref(&endpoint)).await {
        Ok(client) => client,
        // Without a leader, no member accepts a login. This is a finding, but a wrong password is not.
        Err(Failure { status: exit::BAD_CONNECTION, message: Some(reason) })
            if !reason.contains(WRONG_LOGIN) =>
        {
            return Ok(silent(endpoint, format!("the login failed: {reason}")));
        }
        Err(failure) => return Err(failure),
    };
    let status = match client.status(client.deadline(), pb::StatusRequest {}).await {
        Ok(status) => status,
        Err(error) if is_about_user(&error) => return Err(Failure::general(error)),
        Err(error) => return Ok(silent(endpoint, error.to_string())),
    };
    let id = status.header.map_or(0, |header| header.member_id);
    let listed = pb::Member { id, client_ur_ls: vec![endpoint], ..Default::default() };
    let mut member = Member::new(&listed, Ok(status));
    let asked = unix_time();
    let request = SampleRequest { depth: 1, ..Default::default() };
    let unknown = match client.insight(client.deadline(), request).await {
        Ok(sample) => {
            let health = sample.health.unwrap_or_default();
            member.add_health(&health, asked, unix_time());
            None
        }
        Err(CallError::Status(status)) if status.code() == Code::Unimplemented => {
            member.needs_defrag = true;
            metrics::add(settings, &mut member, unix_time).await.err()
        }
        Err(error) => Some(error.to_string()),
    };
    add_certificate(settings, &mut member).await;
    let unknown = unknown
        .map(|reason| format!("disk, clock and changes of the leader on {}: {reason}", member.endpoint));
    Ok(Contact { member, client: Some(client), unknown })
}

/// Returns true if the server refused the call because of the user.
fn is_about_user(error: &CallError) -> bool {
    let CallError::Status(status) = error else { return false };
    let texts =
        ["etcdserver: user name is empty", "etcdserver: permission denied", "etcdserver: invalid auth token"];
    texts.contains(&status.message())
}

/// Adds the certificate of the client port, if the member has not reported it.
async fn add_certificate(settings: &Settings, member: &mut Member) {
    if member.certificates.iter().any(|certificate| certificate.used_for == "client port") {
        return;
    }
    if let Some((begin, end)) = client::server_certificate(settings, &member.endpoint).await {
        let used_for = "client port".to_owned();
        member.certificates.push(Certificate { used_for, file: String::new(), begin, end });
    }
}

/// The members of the cluster, as one of the contacts knows them. Needs no leader. Learners refuse this call.
async fn list(contacts: &[Contact]) -> Option<Vec<pb::Member>> {
    for client in contacts.iter().filter_map(|contact| contact.client.as_ref()) {
        let request = pb::MemberListRequest { linearizable: false };
        if let Ok(reply) = client.member_list(client.deadline(), request).await {
            return Some(reply.members).filter(|members| !members.is_empty());
        }
    }
    None
}

/// One contact for each member: those that have answered already, and new ones at the URLs of the others.
async fn ask_others(
    settings: &Settings,
    mut contacts: Vec<Contact>,
    listed: &[pb::Member],
    not_checked: &mut Vec<String>,
) -> Result<Vec<Contact>, Failure> {
    let mut take = |id: u64| {
        let at = contacts.iter().position(|contact| contact.client.is_some() && contact.member.id == id)?;
        Some(contacts.swap_remove(at))
    };
    let mut known: Vec<Option<Contact>> = listed.iter().map(|member| take(member.id)).collect();
    let missing = listed.iter().zip(&known).filter(|(_, contact)| contact.is_none());
    let missing = missing.map(|(member, _)| member.client_ur_ls.clone()).collect();
    let mut others = ask_all(settings, missing).await?.into_iter();
    for (member, contact) in listed.iter().zip(&mut known) {
        let contact = contact.get_or_insert_with(|| others.next().expect("one for each missing member"));
        if contact.client.is_some() && contact.member.id != member.id {
            let reason = "another member answers there: check --advertise-client-urls".to_owned();
            *contact = silent(contact.member.endpoint.clone(), reason);
        }
        contact.member.id = member.id;
        contact.member.name.clone_from(&member.name);
        contact.member.peer_urls.clone_from(&member.peer_ur_ls);
        contact.member.is_learner = member.is_learner;
    }
    let urls = || listed.iter().flat_map(|member| &member.client_ur_ls);
    let is_listed = |endpoint: &str| urls().any(|url| without_scheme(url) == without_scheme(endpoint));
    for Contact { member, client, .. } in &contacts {
        if let (Err(reason), None, false) = (&member.status, client, is_listed(&member.endpoint)) {
            not_checked.push(format!(
                "the endpoint {}, which is the address of no member: {reason}",
                member.endpoint
            ));
        }
    }
    Ok(known.into_iter().flatten().collect())
}

fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// Asks for the status again, and compares it with the first one.
async fn measure_lag(contacts: &mut [Contact]) {
    let first = contacts.iter().filter_map(|contact| contact.member.status.as_ref().ok());
    let committed = first.map(|status| status.raft_index).max().unwrap_or(0);
    for Contact { member, client, .. } in contacts {
        let Some(client) = client else { continue };
        match client.status(client.deadline(), pb::StatusRequest {}).await {
            Ok(status) => {
                member.lag = committed.saturating_sub(status.raft_applied_index);
                member.status = Ok(status);
            }
            Err(error) => member.status = Err(error.to_string()),
        }
    }
}

/// Adds the hashes of all voters up to the same revision. Returns the reason if they cannot be compared.
async fn hash(contacts: &mut [Contact]) -> Option<String> {
    let voters = || contacts.iter().filter(|contact| !contact.member.is_learner);
    let statuses: Vec<_> = voters().filter_map(|contact| contact.member.status.as_ref().ok()).collect();
    let revision = statuses.iter().filter_map(|status| status.header).map(|header| header.revision).min()?;
    if statuses.len() < 2 {
        return None;
    }
    if let Some(large) =
        statuses.iter().map(|status| status.db_size_in_use).max().filter(|size| *size > HASHED_BYTES_MAX)
    {
        let size = diagnosis::text::size(large);
        return Some(format!(
            "whether the members have the same data, because they have {size}: run `etcdctl endpoint hashkv --cluster`"
        ));
    }
    let mut hashing = JoinSet::new();
    for (index, contact) in contacts.iter().enumerate().filter(|(_, contact)| !contact.member.is_learner) {
        let Some(client) = contact.client.clone() else { continue };
        let request = pb::HashKvRequest { revision };
        hashing.spawn(async move {
            let hash = client.hash_kv(client.deadline(), request).await;
            // A member stops if it reads a damaged file.
            let stopped = match hash {
                Ok(_) => None,
                Err(_) => client.status(client.deadline(), pb::StatusRequest {}).await.err(),
            };
            (index, hash, stopped)
        });
    }
    let mut unknown = None;
    for (index, hash, stopped) in hashing.join_all().await {
        let member = &mut contacts[index].member;
        if let Some(error) = stopped.filter(|_| member.status.is_ok()) {
            member.status = Err(format!("it stopped while it read its data, which may be damaged: {error}"));
        }
        match hash {
            Ok(hash) => {
                let (value, compacted) = (hash.hash, hash.compact_revision);
                member.hash = Some(Hash { value, revision, compacted });
            }
            Err(error) => unknown = Some(format!("the data of {}: {error}", member.label())),
        }
    }
    unknown
}

/// The alarms in the statuses. So they are known even without a leader.
fn alarms(members: &[Member]) -> Vec<pb::AlarmMember> {
    let errors =
        members.iter().filter_map(|member| member.status.as_ref().ok()).flat_map(|status| &status.errors);
    let mut alarms: Vec<pb::AlarmMember> = errors.filter_map(|error| alarm(error)).collect();
    alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
    alarms.dedup();
    alarms
}

/// Reads `memberID:10501334649042878790 alarm:NOSPACE`.
fn alarm(error: &str) -> Option<pb::AlarmMember> {
    let value = |name: &str| error.split_whitespace().find_map(|word| word.strip_prefix(name));
    let alarm = pb::AlarmType::from_str_name(value("alarm:")?).unwrap_or(pb::AlarmType::None);
    let member_id = value("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0);
    Some(pb::AlarmMember { member_id, alarm: alarm.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_parsed_from_the_errors_of_a_status() {
        let found = |error| alarm(error).map(|alarm| (alarm.member_id, alarm.alarm()));
        assert_eq!(found("memberID:7  alarm:NOSPACE "), Some((7, pb::AlarmType::Nospace)));
        assert_eq!(found("alarm:CORRUPT"), Some((0, pb::AlarmType::Corrupt)));
        assert_eq!(found("etcdserver: no leader"), None);
    }
}
