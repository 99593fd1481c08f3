//! Former leaders that do not know yet that there is a new leader.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use tests::Client;
use tokio::time::{sleep, timeout};

use super::{ANSWER_MAX, leader, next_leader, put, run_scenario, three, with_disks};

/// A linearizable read, which may fail; gives the number that was read.
async fn read(client: Client) -> Option<u64> {
    let pair = timeout(ANSWER_MAX, client.get("r")).await.ok()?.ok()??;
    String::from_utf8_lossy(&pair.value).parse().ok()
}

/// etcd #20418: a leader was paused, and another leader accepted a write. After the pause, the old leader answered
/// linearizable reads from its own state, without that write.
///
/// Some reads are under way when the leader is paused. Others are sent to it during the pause, after the
/// write to the new leader, and some directly after the pause. All reads that were sent after the write must
/// return it or fail.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_paused_serves_old_values() -> Result<()> {
    run_scenario(three, async |cluster| {
        for round in 0..6 {
            let before = 2 * round;
            let after = 2 * round + 1;
            let old = leader(cluster).await?;
            put(&cluster.client(old), "r", &before.to_string()).await?;
            let under_way: Vec<_> =
                (0..9).map(|n| tokio::spawn(read(cluster.client(if n < 3 { old } else { n % 3 })))).collect();
            sleep(Duration::from_micros(300 * round)).await;
            cluster.pause(old).await?;
            let new = next_leader(cluster, old).await?;
            put(&cluster.client(new), "r", &after.to_string()).await?;
            // These reads wait in the member's socket until it resumes.
            let late: Vec<_> = (0..12)
                .map(|n| tokio::spawn(read(cluster.client(if n < 8 { old } else { n % 3 }))))
                .collect();
            sleep(Duration::from_millis(100)).await;
            cluster.resume(old)?;
            let mut answered = 0;
            for _ in 0..20 {
                if let Some(seen) = read(cluster.client(old)).await {
                    ensure!(seen == after, "round {round}: the read returns {seen}, but {after} was written");
                    answered += 1;
                }
            }
            for seen in join_all(late).await {
                if let Some(seen) = seen? {
                    ensure!(seen == after, "round {round}: a read after the write of {after} returns {seen}");
                    answered += 1;
                }
            }
            for seen in join_all(under_way).await {
                ensure!(seen?.is_none_or(|seen| seen >= before), "round {round}: older than {before}");
            }
            println!("round {round}: {answered} of 32 reads are answered");
        }
        Ok(())
    })
    .await
}

/// A leader whose disk hangs cannot write, but it remains the leader if its heartbeats need no disk. etcd
/// regards a working disk as a condition for leading (#7617). The leader in #15247 was in this state.
///
/// Within seconds another member must lead and accept writes, and the old leader must not serve old values.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_hung_disk_goes_on_leading() -> Result<()> {
    run_scenario(
        |program| with_disks(program, 3),
        async |cluster| {
            for round in 0..2 {
                let old = leader(cluster).await?;
                put(&cluster.client(old), "r", &(2 * round).to_string()).await?;
                cluster.with_disk(old, |disk| disk.set_hanging(true))?;
                let began = Instant::now();
                // This write reaches the hanging disk.
                let client = cluster.client(old);
                let stuck = tokio::spawn(async move { timeout(ANSWER_MAX, client.put("stuck", "1")).await });
                let via = cluster.all().into_iter().find(|&at| at != old).context("there are others")?;
                put(&cluster.client(via), "r", &(2 * round + 1).to_string()).await?;
                println!("round {round}: a write {:?} after the disk hung", began.elapsed());
                let new = next_leader(cluster, old).await?;
                println!("round {round}: member {new} leads {:?} after the disk hung", began.elapsed());
                put(&cluster.client(new), "r", &(2 * round + 1).to_string()).await?;
                let took = began.elapsed();
                ensure!(took < Duration::from_secs(10), "a new leader accepts writes only after {took:?}");
                let seen = timeout(Duration::from_secs(1), read(cluster.client(old))).await;
                ensure!(
                    !matches!(seen, Ok(Some(seen)) if seen != 2 * round + 1),
                    "the member with the hanging disk returns {seen:?}"
                );
                cluster.with_disk(old, |disk| disk.heal())?;
                stuck.await?.ok();
            }
            Ok(())
        },
    )
    .await
}
