//! The election service, called by gRPC and compared with etcd's.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::v3electionpb::election_client::ElectionClient;
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ResignRequest,
};
use tests::{Cluster, eventually};
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::script::{Session, grant, run_script, start_waiting_call, three_members};

fn campaign(name: &str, lease: i64, value: &str) -> CampaignRequest {
    CampaignRequest { name: name.to_owned().into(), lease, value: value.to_owned().into() }
}

/// Starts a campaign in the background, because it waits until the election is won.
fn start_campaign(
    elections: &ElectionClient<Channel>,
    lease: i64,
    value: &str,
) -> JoinHandle<Result<Response<CampaignResponse>, Status>> {
    let mut elections = elections.clone();
    let request = campaign("e", lease, value);
    tokio::spawn(async move { elections.campaign(request).await })
}

fn leader_request(name: &str) -> LeaderRequest {
    LeaderRequest { name: name.to_owned().into() }
}

fn leader_key(key: &str, rev: i64, lease: i64) -> LeaderKey {
    LeaderKey { name: "e".into(), key: key.to_owned().into(), rev, lease }
}

fn proclaim(leader: LeaderKey, value: &str) -> ProclaimRequest {
    ProclaimRequest { leader: Some(leader), value: value.to_owned().into() }
}

/// Writes the next message of an observer's stream.
async fn write_observed(session: &mut Session, stream: &mut Streaming<LeaderResponse>) -> Result<()> {
    let observed = tokio::time::timeout(Duration::from_secs(60), stream.message()).await?;
    session.write(format!("    observed {observed:?}"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_of_the_election_service_are_etcds() -> Result<()> {
    run_script("elections", include_str!("testdata/election.txt"), &[], async |session: &mut Session| {
        let mut elections = session.elections();
        for id in [0x10, 0x20, 0x30] {
            session.grant(id).await?;
        }
        session.write("-- no leader yet, and incomplete requests");
        let answer = elections.leader(leader_request("e")).await;
        session.write_response("leader", answer);
        let answer = elections.proclaim(ProclaimRequest::default()).await;
        session.write_response("proclaim", answer);
        let answer = elections.resign(ResignRequest::default()).await;
        session.write_response("resign", answer);
        let answer = elections.campaign(campaign("e", 0x99, "lost")).await;
        session.write_response("campaign with a lease that is not there", answer);

        session.write("-- the same lease campaigns three times");
        for (asked, value) in [("campaign", "one"), ("again", "one"), ("with another value", "eins")] {
            let answer = elections.campaign(campaign("e", 0x10, value)).await;
            session.write_response(asked, answer);
        }
        let answer = elections.leader(leader_request("e")).await;
        let leader =
            session.write_response("leader", answer).context("somebody is elected")?.kv.context("a key")?;
        let first = leader_key("e/10", leader.create_revision, 0x10);

        session.write("-- an observer gets the values of the leader");
        let mut observer = elections.observe(leader_request("e")).await?.into_inner();
        write_observed(session, &mut observer).await?;
        let answer = elections.proclaim(proclaim(first.clone(), "uno")).await;
        session.write_response("proclaim", answer);
        write_observed(session, &mut observer).await?;
        let others = [
            ("another revision", leader_key("e/10", 1, 0x10)),
            ("no key", leader_key("", 1, 0x10)),
            ("a key that is not there", leader_key("e/40", 7, 0x10)),
            ("a lease that is not there", LeaderKey { lease: 0x99, ..first.clone() }),
        ];
        for (asked, leader) in others {
            let answer = elections.proclaim(proclaim(leader, "no")).await;
            session.write_response(&format!("proclaim with {asked}"), answer);
        }

        session.write("-- a second candidate waits until the leader resigns");
        let second = start_campaign(&elections, 0x20, "two");
        session.wait_for_key("e/20").await?;
        ensure!(!second.is_finished(), "two are elected");
        let resign = || ResignRequest { leader: Some(first.clone()) };
        let answer = elections.resign(resign()).await;
        session.write_response("resign", answer);
        let answer = second.await?;
        let second = session.write_response("the second is elected", answer).context("elected")?.leader;
        write_observed(session, &mut observer).await?;
        let answer = elections.resign(resign()).await;
        session.write_response("resign again", answer);

        session.write("-- a candidate disconnects");
        let third = start_campaign(&elections, 0x30, "three");
        session.wait_for_key("e/30").await?;
        third.abort();
        session.wait_until_deleted("e/30").await?;

        session.write("-- the key of a candidate is deleted");
        let third = start_campaign(&elections, 0x30, "three");
        session.wait_for_key("e/30").await?;
        session.delete("e/30").await?;
        let answer = elections.resign(ResignRequest { leader: second }).await;
        session.write_response("the second resigns", answer);
        let answer = third.await?;
        session.write_response("the third", answer);
        let answer = elections.leader(leader_request("e")).await;
        session.write_response("leader", answer);

        session.write("-- an observer waits for the next leader");
        let answer = elections.campaign(campaign("e", 0x20, "two")).await;
        session.write_response("campaign", answer);
        write_observed(session, &mut observer).await?;
        let revoke = pb::LeaseRevokeRequest { id: 0x20 };
        session.client.lease.clone().lease_revoke(revoke).await?;
        let answer = elections.campaign(campaign("e", 0x10, "one")).await;
        let again = session.write_response("campaign", answer).context("elected")?.leader.context("a key")?;
        write_observed(session, &mut observer).await?;

        session.write("-- without a lease, the server grants one");
        let answer = elections.proclaim(proclaim(LeaderKey { lease: 0, ..again }, "unleased")).await;
        session.write_response("proclaim", answer);
        let lease = session.wait_for_key("e/10").await?.lease;
        let granted = session.granted_ttl(lease).await?;
        let observed = observer.message().await?.context("a value")?.kv.context("a key")?;
        session.write(format!("observed {:?}, bound to a lease of {granted} s", observed.value));
        let made =
            elections.campaign(campaign("made", 0, "v")).await?.into_inner().leader.context("a key")?;
        let granted = session.granted_ttl(made.lease).await?;
        ensure!(made.key == format!("made/{:x}", made.lease), "{made:?}");
        session.write(format!("created {} with a lease of {granted} s", made.rev));

        session.write("-- no space");
        session.set_nospace_alarm(AlarmAction::Activate).await?;
        let answer = elections.campaign(campaign("e", 0x30, "three")).await;
        session.write_response("campaign", answer);
        let answer = elections.campaign(campaign("e", 0x10, "four")).await;
        session.write_response("campaign with a value", answer);
        let leader = elections.leader(leader_request("e")).await?.into_inner().kv.context("a leader")?;
        session.write(format!("the leader's value is {:?}", leader.value));
        session.set_nospace_alarm(AlarmAction::Deactivate).await?;

        session.write("-- a candidate that cannot change its value loses its key");
        session.client.put("e/99", "old").await?;
        let answer = elections.campaign(campaign("e", 0x99, "new")).await;
        session.write_response("campaign with another value", answer);
        let left = session.client.get("e/99").await?;
        session.write(format!("left: {left:?}"));
        drop(observer);
        session.write_metrics(&["v3electionpb.Election"]).await
    })
    .await
}

/// Every member reports each change of an election. When a member has no leader, it ends only the streams that require
/// one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn elections_continue_after_the_raft_leader_is_killed() -> Result<()> {
    let mut cluster = Cluster::start(three_members()).await?;
    let leader = cluster.leader().await?;
    let others = cluster.others(&[leader]);
    let client = cluster.client(others[0]);
    let elections = |at: usize| ElectionClient::new(cluster.client(at).channel.clone());
    let one = elections(others[0]);
    let other = elections(others[1]);
    grant(&client, &[0x10, 0x20]).await?;
    let stood = || async { Ok(one.clone().campaign(campaign("e", 0x10, "one")).await?) };
    eventually("the first is elected", stood).await?;
    let observe = || async { Ok(other.clone().observe(leader_request("e")).await?) };
    let mut observer = eventually("observed", observe).await?.into_inner();
    let first = observer.message().await?.context("an elected")?.kv.context("a key")?;
    let second = start_waiting_call(&client, "e/20", || start_campaign(&other, 0x20, "two")).await?;

    cluster[leader].kill().await?;
    cluster.leader_among(&others).await?;
    let resign = || async {
        let leader = leader_key("e/10", first.create_revision, 0x10);
        Ok(one.clone().resign(ResignRequest { leader: Some(leader) }).await?)
    };
    eventually("the first resigns", resign).await?;
    let second = second.await??.into_inner().leader.context("a key")?;
    let observed = observer.message().await?.context("the next")?.kv.context("a key")?;
    ensure!(
        (&observed.key, observed.create_revision) == (&second.key, second.rev),
        "{observed:?} {second:?}"
    );

    // A member without a quorum has no leader after a while.
    let with_leader = || {
        let mut asked = Request::new(leader_request("e"));
        asked.metadata_mut().insert("hasleader", "true".parse().expect("plain ASCII"));
        asked
    };
    let observe = || async { Ok(other.clone().observe(with_leader()).await?) };
    let mut asking = eventually("observed", observe).await?.into_inner();
    asking.message().await?.context("the elected")?;
    cluster[others[0]].kill().await?;
    let ended = asking.message().await.err().context("a stream without a leader")?;
    ensure!((ended.code(), ended.message()) == (Code::Unavailable, "etcdserver: no leader"), "{ended:?}");
    let refused = other.clone().leader(with_leader()).await.err().context("no leader can be asked")?;
    ensure!(
        (refused.code(), refused.message()) == (Code::Unavailable, "etcdserver: no leader"),
        "{refused:?}"
    );
    for at in [leader, others[0]] {
        cluster[at].start_again().await?;
    }
    cluster.ready().await?;
    let proclaimed = || async { Ok(other.clone().proclaim(proclaim(second.clone(), "zwei")).await?) };
    eventually("proclaimed, with all members there again", proclaimed).await?;
    let observed = observer.message().await?.context("the same stream")?.kv.context("a key")?;
    ensure!(observed.value == "zwei", "{observed:?}");
    cluster.finish().await
}
