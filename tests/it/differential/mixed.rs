//! Sends each request of a random history to etcd or to its learner. Both must have the same keys, leases and users.

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use state::txn::ranges;
use tests::{Authority, Client, Member, Options, Program, eventually, skipped};

use super::accounts::ROOT;
use super::generate::Generator;
use super::setting;
use super::side::Side;
use super::step::{Call, Step};

/// The members are compared after this many steps.
const ROUND: u64 = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_histories_through_both_members_give_the_same_state() -> Result<()> {
    let Some(program) = Program::etcd() else {
        skipped("differential test in a mixed cluster", "REAL_ETCD_BIN is not set");
        return Ok(());
    };
    let dir = tempfile::tempdir()?;
    let seed = seeds::first();
    let authority = Authority::new(dir.path())?;
    let mut sides = start(program, &authority).await?;
    let root = authority.issue(ROOT)?;
    let roots = sides.each_ref().map(|side| Client::lazy(&side.member.client_url(), Some(&root)).unwrap());
    let is_old = !roots[0].status().await?.version.starts_with("3.7");
    let mut generator = Generator::new(seed, true);
    let mut random = StdRng::seed_from_u64(seed);
    let mut writes = [0, 0];
    for number in 1..=setting("DIFFERENTIAL_STEPS").unwrap_or(2_000) {
        let (user, step) = generator.turn();
        let mut at = random.random_range(0..2);
        match step {
            Step::Call(call) => {
                if is_old && harms_old_etcd(&call, user) {
                    at = 1;
                }
                sides[at].user = user;
                let outcome = sides[at].call(&call).await;
                ensure!(sides[at].member.runs(), "SEED={seed}: {call:?}\n{}", sides[at].member.log_tail());
                writes[at] += u32::from(outcome.is_ok() && matches!(call, Call::Put(_) | Call::Txn(_)));
                generator.learn(&call, &outcome);
                sides[1 - at].callers = sides[at].callers.clone();
            }
            Step::Expire { id, ttl, .. } => {
                drop(roots[at].clone().lease.lease_grant(pb::LeaseGrantRequest { id, ttl }).await)
            }
            Step::Restart { kill } => sides[at].restart(kill).await?,
            _ => {}
        }
        if number % ROUND == 0 {
            let same = eventually("the same state", || async {
                let etcd = state_of(roots[0].clone()).await?;
                let ours = state_of(roots[1].clone()).await?;
                ensure!(etcd == ours, "etcd {etcd:?}\nours {ours:?}");
                Ok(())
            });
            let logs = || sides.each_ref().map(|side| side.member.log_tail()).join("\n\n");
            same.await.with_context(|| format!("SEED={seed}, step {number}\n{}", logs()))?;
        }
    }
    println!(
        "seed {seed}: {writes:?} writes through etcd and the learner, revision {}",
        generator.revision()
    );
    ensure!(writes.iter().all(|count| *count > 20), "SEED={seed}: only {writes:?} writes");
    Ok(())
}

/// Whether etcd 3.5 or 3.6 must not get the call from a client. It crashes at an unknown sort order. And if a range in a
/// transaction fails, it differs from all other members.
fn harms_old_etcd(call: &Call, user: &str) -> bool {
    match call {
        Call::Range(range) => state::Query::from_request(range).is_err(),
        Call::Txn(txn) => {
            state::validate::txn(txn, usize::MAX).is_err()
                || ranges(&txn.success)
                    .chain(ranges(&txn.failure))
                    .any(|range| range.revision != 0 || user != ROOT)
        }
        _ => false,
    }
}

/// Starts etcd and its learner, with TLS.
async fn start(program: Program, authority: &Authority) -> Result<[Side; 2]> {
    let certificate = Some(authority.issue("member")?);
    let options = Options { tls: certificate.clone(), peer_tls: certificate, ..Options::new(program) }
        .arg("--bcrypt-cost=4");
    let mut etcd = Side::of("etcd", Member::start_with(options.clone()).await?).await?;
    let options = Options { program: Program::ours(), name: "learner".into(), ..options };
    let mut learner =
        Member::prepare(options.arg("--serve-as-learner").arg("--initial-cluster-state=existing"))?;
    learner.options_mut().initial_cluster =
        Some(format!("m={},learner={}", etcd.member.peer_url(), learner.peer_url()));
    etcd.client
        .cluster
        .member_add(pb::MemberAddRequest { peer_ur_ls: vec![learner.peer_url()], is_learner: true })
        .await?;
    learner.start_again().await?;
    Ok([etcd, Side::of("learner", learner).await?])
}

/// The hash, the leases, the users and the roles of a member.
async fn state_of(mut client: Client) -> Result<Vec<String>> {
    let status = client.auth.auth_status(pb::AuthStatusRequest {}).await?.into_inner();
    let revision = client.status().await?.header.unwrap_or_default().revision;
    let hash = client.hash_kv(revision).await?;
    // At a compacted revision, etcd has the hash from before the compaction.
    let before = pb::RangeRequest { key: "k".into(), revision: revision - 1, ..Default::default() };
    let hash =
        (revision > 1 && client.kv.range(before).await.is_ok()).then_some((hash.hash, hash.compact_revision));
    let mut lines = vec![format!("{revision} {hash:?} {} {}", status.enabled, status.auth_revision)];
    let leases = client.lease.lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases;
    lines.extend(leases.iter().map(|lease| format!("lease {}", lease.id)));
    for name in client.auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users {
        let user = client.auth.user_get(pb::AuthUserGetRequest { name: name.clone() }).await?;
        lines.push(format!("user {name} {:?}", user.into_inner().roles));
    }
    for name in client.auth.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles {
        let role = client.auth.role_get(pb::AuthRoleGetRequest { role: name.clone() }).await?;
        lines.extend(
            role.into_inner().perm.iter().filter(|_| name != ROOT).map(|one| format!("role {name} {one:?}")),
        );
        lines.push(format!("role {name}"));
    }
    lines.sort();
    Ok(lines)
}
