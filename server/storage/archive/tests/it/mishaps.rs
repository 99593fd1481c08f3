//! Restores from the archives of random histories with crashes, empty starts, restores and lost objects.
//!
//! Laws
//!  1. A restore gives the data that the cluster had uploaded for that revision, or for that time to one second.
//!  2. Otherwise it fails, and its reason is true. So it never fails in a history without a mishap.
//!  3. Each choice that a failure offers gives data of the branch that it names. It may name a loss of objects or of times
//!     in that branch instead.
//!
//! `MISHAP_HISTORIES=1000` runs more histories.
//!
//! Assumptions: the clocks are right, and each branch keeps at least one of its objects.

mod cluster;

use archive::marks::Origin;
use archive::restore::{self, Request, Restored, Target};
use archive::{Base, Branch, Error, Refusal};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use self::cluster::{Cluster, Life};

/// The time between two notes, in milliseconds.
const TICK: u64 = 400;
const TICKS: u64 = 120;
const PRECISION: u64 = 1000;
const RESTORES: usize = 12;

async fn live(rng: &mut StdRng, has_mishaps: bool) -> Cluster {
    let mut cluster = Cluster::start().await;
    let mut is_busy = true;
    for tick in 1..=TICKS {
        cluster.time += TICK / 2;
        is_busy ^= rng.random_ratio(1, 8);
        if is_busy {
            cluster.put();
        }
        cluster.time += TICK / 2;
        cluster.note();
        let downtime = rng.random_range(500..8000);
        match rng.random_range(0..100) {
            0..3 => cluster.save_state().await,
            3..7 if has_mishaps => cluster.crash(downtime),
            7 if has_mishaps => cluster.lose_disks(None, downtime).await,
            8..10 if has_mishaps => {
                let revision = rng.random_range(1..=cluster.life().uploaded);
                cluster.lose_disks(Some(revision), downtime).await;
            }
            _ if tick % 5 == 0 => cluster.upload().await,
            _ => {}
        }
    }
    cluster
}

/// Removes objects in one of the ways in which stores lose them. Returns true if it has removed one.
fn lose_objects(rng: &mut StdRng, cluster: &mut Cluster) -> bool {
    let newest = cluster.life().branch.to_string();
    let names = cluster.folder.names.clone();
    let of_newest = names.iter().filter(|name| name.contains(&newest));
    let lost: Vec<&String> = match rng.random_range(0..8) {
        0 => names.iter().filter(|name| name.starts_with("log/")).collect(),
        1 => of_newest.filter(|name| name.starts_with("base/")).take(rng.random_range(1..3)).collect(),
        2 => Vec::from_iter(of_newest.skip(1)).into_iter().rev().take(rng.random_range(1..6)).collect(),
        4 => of_newest.filter(|name| !name.starts_with("base/")).collect(),
        3 => names.choose(rng).into_iter().collect(),
        _ => Vec::new(),
    };
    lost.iter().for_each(|name| cluster.folder.remove(name));
    !lost.is_empty()
}

async fn restore(cluster: &Cluster, branch: Option<Branch>, target: Target) -> Result<Restored, Refusal> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let request = Request { branch, target, is_checked: true };
    let (restored, state) =
        restore::state(&cluster.folder.store, request, dir.path(), &mut |_, _, _| {}).await?;
    let life =
        cluster.lives.iter().find(|life| life.branch == restored.branch).expect("a branch of the cluster");
    assert_eq!(state.hash_kv().expect("a hash").hash, life.revisions[&restored.at.revision].1, "{request:?}");
    Ok(restored)
}

/// The position of the life that the operator means.
fn meant(cluster: &Cluster, target: Target) -> usize {
    let position = cluster.lives.iter().rposition(|life| match target {
        Target::Newest => true,
        Target::Time(time) => life.start.time <= time,
        Target::Revision(revision) => life.start.revision <= revision,
        Target::Entry(_) => unreachable!("no operator chooses an entry"),
    });
    position.expect("no target is before the first start")
}

/// Returns true if the members of this life began empty, although the lives since the last restore had archived keys.
fn hides_data(lives: &[Life]) -> bool {
    let since_restore = lives.iter().rposition(|life| life.origin == Origin::Restore).unwrap_or(0);
    lives[since_restore..lives.len() - 1].iter().any(|life| life.uploaded > 1)
}

fn check_data(cluster: &Cluster, target: Target, restored: &Restored, has_lost: bool) {
    let lives = &cluster.lives[..=meant(cluster, target)];
    let life = &lives[lives.len() - 1];
    let (least, most) = match target {
        Target::Newest => (life.uploaded, life.uploaded),
        Target::Time(time) => (life.revision_at(time - PRECISION).min(life.uploaded), life.revision_at(time)),
        Target::Revision(revision) => (revision, revision),
        Target::Entry(_) => unreachable!("no operator chooses an entry"),
    };
    assert!(
        (least..=most).contains(&restored.at.revision),
        "{target:?}: {least} to {most}, not {restored:?}"
    );
    // The first revision of a branch is also one of the branch from which it was restored.
    if has_lost && target == Target::Revision(life.start.revision) {
        return;
    }
    assert_eq!(restored.branch, life.branch, "{target:?}");
    assert!(has_lost || !hides_data(lives), "{target:?}: the data before an empty start is passed over");
}

fn is_true(cluster: &Cluster, target: Target, error: &Error, has_lost: bool) -> bool {
    let lives = &cluster.lives[..=meant(cluster, target)];
    let life = &lives[lives.len() - 1];
    let mut states = cluster.folder.names.iter().filter_map(|name| Base::parse(name));
    match (error, target) {
        (Error::Suspect(_), _) => {
            let had_data = lives[..lives.len() - 1].iter().any(|earlier| earlier.uploaded > 1);
            has_lost || life.origin == Origin::Empty && had_data
        }
        (Error::TimeUnknown { before, after, .. }, Target::Time(time)) => {
            let unknown = before.time..=after.time;
            unknown.contains(&time) && life.crashes.iter().any(|crash| unknown.contains(crash))
        }
        (Error::TooLate { revision }, Target::Revision(wanted)) => {
            *revision < wanted && (has_lost || *revision == life.uploaded)
        }
        (Error::TooEarly { .. }, Target::Time(time)) => states.all(|state| state.at.time > time),
        (Error::TooEarly { .. }, Target::Revision(wanted)) => states.all(|state| state.at.revision > wanted),
        (Error::NoArchive { .. }, _) => states.next().is_none(),
        (error, _) => has_lost && is_loss(error),
    }
}

fn is_loss(error: &Error) -> bool {
    use Error::{BetweenBranches, BranchLost, EndLost, EndUnknown, Gap, StartLost};
    matches!(
        error,
        Gap { .. }
            | EndLost { .. }
            | EndUnknown { .. }
            | StartLost { .. }
            | BranchLost { .. }
            | BetweenBranches { .. }
    )
}

async fn check(cluster: &Cluster, target: Target, has_lost: bool) {
    let Refusal { error, choices } = match restore(cluster, None, target).await {
        Ok(restored) => return check_data(cluster, target, &restored, has_lost),
        Err(refusal) => refusal,
    };
    assert!(is_true(cluster, target, &error, has_lost), "{target:?}: {error}");
    assert!(!choices.is_empty() || matches!(error, Error::NoArchive { .. }), "{target:?}: {error}");
    for choice in choices {
        match restore(cluster, Some(choice.branch), choice.target).await {
            Ok(restored) => assert_eq!(restored.branch, choice.branch),
            Err(Refusal { error: Error::TimeUnknown { before, after, .. }, .. }) => {
                let life = cluster.lives.iter().find(|life| life.branch == choice.branch).expect("offered");
                assert!(
                    life.crashes.iter().any(|crash| (before.time..=after.time).contains(crash)),
                    "{choice:?}"
                );
            }
            Err(Refusal { error, .. }) => assert!(has_lost && is_loss(&error), "{choice:?}: {error}"),
        }
    }
}

#[test]
fn a_restore_gives_what_was_uploaded_or_a_true_reason() {
    let count = std::env::var("MISHAP_HISTORIES").map_or(8, |count| count.parse().expect("a number"));
    seeds::run(count, &[], |seed| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let mut rng = StdRng::seed_from_u64(seed);
            let has_mishaps = rng.random_ratio(4, 5);
            let mut cluster = live(&mut rng, has_mishaps).await;
            let has_lost = has_mishaps && lose_objects(&mut rng, &mut cluster);
            let times = cluster.lives[0].start.time..cluster.time + 5000;
            let revisions = 1..=cluster.lives.iter().map(|life| life.uploaded).max().expect("a life");
            check(&cluster, Target::Newest, has_lost).await;
            for _ in 0..RESTORES / 3 {
                check(&cluster, Target::Time(rng.random_range(times.clone())), has_lost).await;
                check(&cluster, Target::Time(rng.random_range(times.clone())), has_lost).await;
                check(&cluster, Target::Revision(rng.random_range(revisions.clone())), has_lost).await;
            }
        });
    });
}
