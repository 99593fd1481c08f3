//! `member keep`: shrinks a cluster to the members with the given names.

use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use proto::peer::hold_lease;
use tonic::Code;

use super::is_temporary;
use crate::client::{CallError, Client};
use crate::failure::Failure;
use crate::globals::{Globals, Settings};
use crate::output::{self, Reply};

/// The help text.
pub const ABOUT: &str =
    "Removes all members but the named ones, one after the other. A member that has never started
has no name, and stays. If a name is unknown, nobody is removed. Use the endpoints of members that
stay.

A removed member with --auto-membership waits for ten minutes before it joins again, or until
this command names it. A lease without keys records this.";

/// How long one removal is repeated. A new leader refuses it for five seconds.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// How long a removed member does not join by itself, in seconds. Helm deletes its pod right after this command, and gives up
/// after five minutes.
const HOLD_TTL: i64 = 600;
/// The pause after a refusal.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// Removes the members that have other names. `best_effort`: a cluster that does not list its members is no failure.
pub async fn run(globals: Globals, names: &[String], best_effort: bool) -> Result<(), Failure> {
    if names.is_empty() {
        return Err(Failure::args("name the members to keep"));
    }
    let settings = globals.into_settings(&[])?;
    let _quiet = gocli::log::quiet();
    if best_effort && let Some(error) = obstacle(&settings).await {
        return output::print_line(format!(
            "No member is removed, because the members cannot be listed: {error}"
        ));
    }
    let client = Client::open(&settings).await?;
    let mut progress = Instant::now();
    loop {
        let listed =
            client.member_list(client.deadline(), pb::MemberListRequest { linearizable: true }).await;
        let removed = match listed {
            Ok(list) => {
                // An unknown name may be that of a member that is held off.
                let ids = surplus(&list.members, names);
                if ids.is_err() {
                    hold(&client, [].iter(), names).await.ok();
                }
                let ids = ids?;
                let leaving = list.members.iter().filter(|member| ids.contains(&member.id));
                match hold(&client, leaving, names).await {
                    Ok(()) => remove_one(&client, &ids).await,
                    Err(error) => Err(error),
                }
            }
            Err(error) => Err(error),
        };
        match removed {
            Ok(None) => return Ok(()),
            Ok(Some((id, reply))) => {
                settings.printer.print(&Reply::MemberRemove(id, &reply))?;
                progress = Instant::now();
            }
            Err(error) if may_pass(&error) && progress.elapsed() < PATIENCE => {
                tokio::time::sleep(PAUSE).await
            }
            Err(error) => return Err(Failure::general(error)),
        }
    }
}

/// The error of a cluster that does not run, has no leader, or refuses the login. A missing certificate counts too: a hook of
/// Helm runs before the Secrets of its release exist.
async fn obstacle(settings: &Settings) -> Option<String> {
    let client = match Client::without_login(settings, &settings.endpoints) {
        Ok(client) => client,
        Err(failure) => return Some(failure.message.unwrap_or_default()),
    };
    let deadline = Some(tokio::time::Instant::now() + settings.dial_timeout);
    let asking = async {
        client.log_in(deadline).await?;
        client.member_list(deadline, pb::MemberListRequest { linearizable: true }).await
    };
    asking.await.err().map(|error| error.to_string())
}

/// The ids of the members to remove.
fn surplus(members: &[pb::Member], names: &[String]) -> Result<Vec<u64>, Failure> {
    let named = members.iter().filter(|member| !member.name.is_empty());
    let (kept, others): (Vec<_>, Vec<_>) = named.partition(|member| names.contains(&member.name));
    if kept.iter().all(|member| member.is_learner) {
        return Err(Failure::general("no voter has one of these names: see `etcdctl member list`"));
    }
    let unknown = names.iter().find(|name| kept.iter().all(|member| member.name != **name));
    if let Some(name) = unknown.filter(|_| !others.is_empty()) {
        let name = gotext::quote(name.as_bytes());
        return Err(Failure::general(format!(
            "no member has the name {name}, so none is removed: see `etcdctl member list`"
        )));
    }
    Ok(others.iter().map(|member| member.id).collect())
}

/// Keeps the leaving members from joining again by themselves, and allows it to those that are kept.
async fn hold(
    client: &Client,
    leaving: impl Iterator<Item = &pb::Member>,
    kept: &[String],
) -> Result<(), CallError> {
    // The lease exists already, or is gone already. A cluster without space must still be able to shrink.
    let unless_refused = |result: Result<(), CallError>| {
        result.or_else(|error| if is_temporary(&error) { Err(error) } else { Ok(()) })
    };
    for id in kept.iter().map(|name| hold_lease(name)) {
        unless_refused(
            client.lease_revoke(client.deadline(), pb::LeaseRevokeRequest { id }).await.map(drop),
        )?;
    }
    for id in leaving.map(|member| hold_lease(&member.name)) {
        unless_refused(
            client
                .lease_grant(client.deadline(), pb::LeaseGrantRequest { id, ttl: HOLD_TTL })
                .await
                .map(drop),
        )?;
    }
    Ok(())
}

/// Removes the first member that the leader lets go: a dead one may have to go first. `None`: there is no member.
async fn remove_one(
    client: &Client,
    ids: &[u64],
) -> Result<Option<(u64, pb::MemberRemoveResponse)>, CallError> {
    let mut result = Ok(None);
    for &id in ids {
        match client.member_remove(client.deadline(), pb::MemberRemoveRequest { id }).await {
            Ok(reply) => return Ok(Some((id, reply))),
            Err(error) => result = Err(error),
        }
    }
    result
}

/// A member is not found if the response to its removal was lost.
pub(super) fn may_pass(error: &CallError) -> bool {
    is_temporary(error) || matches!(error, CallError::Status(status) if status.code() == Code::NotFound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_must_stay_and_members_without_a_name_do() {
        let members = [(1, "a", false), (2, "b", false), (3, "c", true), (4, "", true)].map(
            |(id, name, is_learner)| pb::Member { id, name: name.into(), is_learner, ..Default::default() },
        );
        let removed =
            |names: &str| surplus(&members, &names.split(',').map(String::from).collect::<Vec<_>>()).ok();
        assert_eq!(removed("a"), Some(vec![2, 3]));
        assert_eq!(removed("a,b,c,later"), Some(vec![]));
        assert_eq!(removed("a,typo,c"), None);
        assert_eq!((removed("c"), removed("typo"), removed("")), (None, None, None));
    }
}
