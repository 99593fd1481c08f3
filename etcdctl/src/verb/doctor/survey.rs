//! Asks all members of the cluster.
//!
//! The given endpoints are asked first. One of them lists the members, and those that have not answered yet are asked at
//! their client URLs. A second later, the survey asks for the status again: a member that has not applied by then what
//! others had committed before lags behind.

use std::time::Duration;

use diagnosis::{Certificate, Cluster, Member, State, Unchecked};
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::budget::Budget;
use super::contact::{Contact, unix_time};
use super::rounds;
use crate::client;
use crate::failure::{Failure, exit};
use crate::globals::Settings;

/// The time between the two questions for the status. A member probes its peers at least as often.
const LAG_TIME: Duration = Duration::from_secs(1);
/// The pause before the second question to members without a leader: an election with the default timeout.
const ELECTION_TIME: Duration = Duration::from_secs(2);

/// The facts about a cluster.
#[derive(Debug)]
pub struct Survey {
    /// The facts.
    pub cluster: Cluster,
    /// The facts that could not be checked, with the reasons.
    pub not_checked: Vec<String>,
}

/// Asks all members.
///
/// # Errors
/// If the settings or the credentials are wrong. Members that do not answer are no error.
pub async fn survey(settings: &Settings) -> Result<Survey, Failure> {
    if settings.endpoints.is_empty() {
        return Err(Failure::new(exit::BAD_CONNECTION, "etcdclient: no available endpoints"));
    }
    let budget = Budget::new(settings);
    let mut contacts = ask_given(settings, budget).await?;
    let mut not_checked = Vec::new();
    let mut strangers = Vec::new();
    let mut outsiders = Vec::new();
    if let Some(listed) = list(settings, &mut contacts, budget.others()).await {
        let others = contacts.extract_if(.., |contact| is_stranger(&contact.member, &listed));
        strangers.extend(others.map(|contact| contact.member.endpoint));
        let is_outsider = |Contact { member, .. }: &mut Contact| {
            member.gives_way() && !has_url(&listed.members, &member.endpoint)
        };
        outsiders.extend(contacts.extract_if(.., is_outsider).map(|contact| contact.member));
        contacts = ask_others(settings, contacts, &listed, budget.others(), &mut not_checked).await;
    }
    tokio::time::sleep_until(budget.others().min(Instant::now() + LAG_TIME)).await;
    rounds::measure_lag(settings, &mut contacts, budget.again()).await;
    rounds::refresh_health(&mut contacts, budget.again()).await;
    rounds::try_reads(&mut contacts, client::dial_timeout(settings), budget.again()).await;
    not_checked.extend(rounds::hash(settings, &mut contacts, budget.end()).await);
    not_checked.extend(contacts.iter_mut().flat_map(|contact| contact.unknown.drain(..)));
    let members: Vec<Member> = contacts.into_iter().map(|contact| contact.member).collect();
    let alarms = alarms(&members);
    let certificates = own_certificates(settings);
    let mut cluster = Cluster {
        members,
        strangers,
        outsiders,
        alarms,
        certificates,
        unix_seconds: unix_time() as i64,
        ..Cluster::default()
    };
    cluster.believe_witnesses();
    Ok(Survey { cluster, not_checked })
}

/// The certificate of this client, and the CA of `--cacert` that ends last.
fn own_certificates(settings: &Settings) -> Vec<Certificate> {
    let leaf = client::certificates_in(settings.cert.as_deref()).into_iter().next();
    let authority =
        client::certificates_in(settings.cacert.as_deref()).into_iter().max_by_key(|it| it.validity().1);
    let mut own = Vec::new();
    for (certificate, file, is_authority) in
        [(leaf, &settings.cert, false), (authority, &settings.cacert, true)]
    {
        let Some((certificate, file)) = certificate.zip(file.as_ref()) else { continue };
        let (begin, end) = certificate.validity();
        let used_for = certificate.common_name().unwrap_or_default().to_owned();
        own.push(Certificate { used_for, file: file.display().to_string(), begin, end, is_authority });
    }
    own
}

/// Asks the given endpoints. Asks once more if one of them knows no leader: an election may be under way.
async fn ask_given(settings: &Settings, budget: Budget) -> Result<Vec<Contact>, Failure> {
    let ask = async |until| {
        let given = settings.endpoints.iter().map(|endpoint| vec![endpoint.clone()]).collect();
        let contacts = ask_all(settings, given, until).await.into_iter();
        contacts.map(|(_, contact)| contact).collect::<Result<Vec<_>, _>>()
    };
    let began = Instant::now();
    let contacts = ask(budget.given()).await?;
    let has_time = Instant::now() + ELECTION_TIME + 2 * began.elapsed() < budget.others();
    if has_time && contacts.iter().any(|contact| contact.member.state() == State::NoLeader) {
        tokio::time::sleep(ELECTION_TIME).await;
        return ask(budget.others()).await;
    }
    Ok(contacts)
}

/// Asks each member at its URLs, one after the other until one answers. All members are asked at the same time. Returns
/// the URL that counts for each member, with the result.
async fn ask_all(
    settings: &Settings,
    members: Vec<Vec<String>>,
    until: Instant,
) -> Vec<(String, Result<Contact, Failure>)> {
    let mut asking = JoinSet::new();
    for (index, urls) in members.into_iter().enumerate() {
        let settings = settings.clone();
        asking.spawn(async move {
            let reason = "it has published no client URL".to_owned();
            let mut best = (String::new(), Ok(Contact::without_status(String::new(), State::Silent, reason)));
            for url in urls {
                let asked = Contact::ask(&settings, url.clone(), until).await;
                let state = asked.as_ref().map_or(State::NotReachable, |contact| contact.member.state());
                // A sign of life at one URL counts more than silence at another, and silence more than a refusal.
                if state != State::NotRunning || best.0.is_empty() {
                    best = (url, asked);
                }
                if !matches!(state, State::NotRunning | State::Silent | State::NotReachable) {
                    break;
                }
            }
            (index, best)
        });
    }
    let mut contacts = asking.join_all().await;
    contacts.sort_by_key(|(index, _)| *index);
    contacts.into_iter().map(|(_, contact)| contact).collect()
}

/// The members of the cluster, as the contact with the newest state knows them. Needs no leader, but prefers a contact that has
/// one: a server from before a restore has none, and a longer log.
async fn list(
    settings: &Settings,
    contacts: &mut [Contact],
    until: Instant,
) -> Option<pb::MemberListResponse> {
    let newness = |contact: &Contact| {
        contact.member.status.value().map(|status| (status.leader != 0, status.raft_applied_index))
    };
    let mut newest_first: Vec<&mut Contact> = contacts.iter_mut().collect();
    newest_first.sort_by_key(|contact| std::cmp::Reverse(newness(contact)));
    let mut failed = Vec::new();
    for contact in newest_first {
        if contact.listed.is_some() {
            return contact.listed.take();
        }
        let Some(client) = &contact.client else { continue };
        match client.member_list(Some(until), pb::MemberListRequest { linearizable: false }).await {
            // `etcd grpc-proxy` lists itself.
            Ok(reply) if reply.header.is_none() => contact.unknown.push(format!(
                "the other members: {} is a proxy, so name the members in --endpoints",
                contact.member.endpoint
            )),
            Ok(reply) => return Some(reply).filter(|reply| !reply.members.is_empty()),
            Err(_)
                if contact.member.health.value().is_some()
                    && contact.add_own_report(settings, until).await =>
            {
                return contact.listed.take();
            }
            Err(error) => failed.push((contact, error)),
        }
    }
    for (contact, error) in failed {
        contact.miss("the other members, as listed by", &error);
        if error.is_from_learner() {
            contact.member.unchecked = Some(Unchecked::Learner);
        }
    }
    None
}

/// One contact for each member: those that have answered already, and new ones at the URLs of the others.
async fn ask_others(
    settings: &Settings,
    mut contacts: Vec<Contact>,
    pb::MemberListResponse { header, members: listed }: &pb::MemberListResponse,
    until: Instant,
    not_checked: &mut Vec<String>,
) -> Vec<Contact> {
    let mut take = |member: &pb::Member| {
        let has_answered = |contact: &Contact| contact.member.id == member.id;
        // A second question at the same address would only take the same time again.
        let is_silent = |contact: &Contact| {
            contact.member.id == 0
                && matches!(contact.member.state(), State::NotRunning | State::Silent | State::Waiting)
                && matches!(&member.client_ur_ls[..], [url] if without_scheme(url) == without_scheme(&contact.member.endpoint))
        };
        let at = contacts.iter().position(has_answered).or_else(|| contacts.iter().position(is_silent))?;
        Some(contacts.swap_remove(at))
    };
    let mut known: Vec<Option<Contact>> = listed.iter().map(&mut take).collect();
    let missing = listed.iter().zip(&known).filter(|(_, contact)| contact.is_none());
    let missing = missing.map(|(member, _)| member.client_ur_ls.clone()).collect();
    // The settings work for another member. So a failure here is a finding about this one.
    let mut others = ask_all(settings, missing, until).await.into_iter().map(|(url, asked)| {
        asked.unwrap_or_else(|failure| {
            Contact::without_status(url, State::NotReachable, failure.message.unwrap_or_default())
        })
    });
    for (member, contact) in listed.iter().zip(&mut known) {
        let contact = contact.get_or_insert_with(|| others.next().expect("one for each missing member"));
        if let Some(reason) = mismatch(&contact.member, header.unwrap_or_default().cluster_id, member.id) {
            *contact = Contact::without_status(contact.member.endpoint.clone(), State::NotReachable, reason);
            contact.member.has_met_other_member = true;
        }
        contact.member.id = member.id;
        contact.member.is_listed = true;
        // A member publishes its name at its first start.
        if member.name.is_empty() && contact.member.state() == State::Silent {
            contact.member.state_without_status = State::NotRunning;
        }
        contact.member.name.clone_from(&member.name);
        contact.member.peer_urls.clone_from(&member.peer_ur_ls);
        contact.member.is_learner = member.is_learner;
    }
    // An endpoint may belong to a member that has published none yet.
    let knows_all_urls = listed.iter().all(|member| !member.client_ur_ls.is_empty());
    for Contact { member, .. } in contacts.iter().filter(|_| knows_all_urls) {
        if let Some(reason) = member.status.reason().filter(|_| !has_url(listed, &member.endpoint)) {
            not_checked.push(format!(
                "the endpoint {}, which is the address of no member: {reason}",
                member.endpoint
            ));
        }
    }
    known.into_iter().flatten().collect()
}

/// True if a server has answered that is not listed. At the URL of a member, [`mismatch`] reports that.
fn is_stranger(answered: &Member, listed: &pb::MemberListResponse) -> bool {
    let Some(header) = answered.status.value().and_then(|status| status.header) else { return false };
    let is_member = header.cluster_id == listed.header.unwrap_or_default().cluster_id
        && listed.members.iter().any(|member| member.id == header.member_id);
    !is_member && !has_url(&listed.members, &answered.endpoint)
}

fn has_url(members: &[pb::Member], endpoint: &str) -> bool {
    members
        .iter()
        .flat_map(|member| &member.client_ur_ls)
        .any(|url| without_scheme(url) == without_scheme(endpoint))
}

/// The reason why the process that has answered is not the listed member.
fn mismatch(answered: &Member, cluster_id: u64, member_id: u64) -> Option<String> {
    let its_cluster = answered.status.value()?.header?.cluster_id;
    if its_cluster != cluster_id {
        return Some(format!("a member of the cluster {its_cluster:x} answers there, not of {cluster_id:x}"));
    }
    (answered.id != member_id).then(|| "another member answers there".to_owned())
}

fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// The alarms in the statuses. So they are known even without a leader.
fn alarms(members: &[Member]) -> Vec<pb::AlarmMember> {
    let errors = members.iter().filter_map(|member| member.status.value()).flat_map(|status| &status.errors);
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
