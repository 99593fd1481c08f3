//! The search for a deletion in the archive.

use super::shop::{NAMESPACE, Shop};
use super::*;

/// A member with an archive that has begun.
async fn archiving(archive: &TempDir, base_interval: &str) -> Result<Site> {
    let options = Options::new(Program::ours())
        .arg(format!("--archive=file://{}", archive.path().display()))
        .arg("--archive-interval=100ms")
        .arg(format!("--archive-base-interval={base_interval}"));
    let site = Site::start(options).await?;
    std::os::unix::fs::symlink(archive.path(), site.dir.path().join("archive"))?;
    await_archive(&site).await?;
    Ok(site)
}

async fn await_archive(site: &Site) -> Result<()> {
    let revision = site.client.put("/mark", "").await?.revision;
    let line = format!("etcdutl snapshot get archive /mark --to-revision={revision}");
    tests::eventually("the archive has all writes", || site.run(&line)).await.map(drop)
}

/// Runs the last two lines of an advice, and then the plan.
async fn follow(site: &Site, advice: &str) -> Result<Ran> {
    let [.., export, plan] = advice.lines().collect::<Vec<_>>()[..] else {
        anyhow::bail!("no commands in {advice}")
    };
    let exported = site.run(export).await?;
    assert_eq!(exported.last_line(), plan);
    site.run(&site.plan(plan).await?).await?;
    Ok(exported)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_commands_find_the_mistake_among_routine_deletions() -> Result<()> {
    for base_interval in ["24h", "1s"] {
        let archive = tempfile::tempdir()?;
        let site = archiving(&archive, base_interval).await?;
        site.client.put("/shop/old", "deleted on purpose").await?;
        site.delete("/shop/old").await?;
        for value in ["stale", "last"] {
            for number in 0..20 {
                site.client.put(format!("/shop/{number}"), value).await?;
            }
        }
        site.run("etcdctl del --prefix /shop/").await?;
        site.compact().await?;
        for _ in 0..3 {
            // With the short interval, base backups fall between the mistake and the search.
            tokio::time::sleep(std::time::Duration::from_millis(700)).await;
            site.client.put("/shop/job", "").await?;
            site.delete("/shop/job").await?;
        }
        site.compact().await?;
        await_archive(&site).await?;

        let exported = follow(&site, &site.run("etcdctl undo --prefix /shop/").await?.stdout).await?;
        ensure!(exported.stdout.contains("keys deleted: 20, still missing: 20"), "{exported:#?}");
        let found = site.client.list("/shop/").await?.kvs;
        ensure!(found.len() == 20 && found.iter().all(|kv| kv.value == "last"), "{found:?}");
        site.refuses(
            "etcdutl snapshot export archive none.db --before-deletion-of=/shops/",
            "has no deletion",
        )
        .await?;
        site.refuses("etcdutl snapshot export archive none.db --to-time=-10m", "the archive begins at")
            .await?;
        site.run("etcdutl snapshot export archive recent.db --to-time=-1ms").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_state_before_a_namespace_was_terminating_is_found() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let shop = Shop::on(archiving(&archive, "24h").await?).await?;
    let settings = shop.add("configmaps", "settings", serde_json::json!({})).await?;
    shop.delete_namespace().await?;
    shop.site.compact().await?;
    await_archive(&shop.site).await?;
    let advice = shop.site.refuses("etcdctl undo --k8s-namespace shop", "does not have the deletion").await?;
    follow(&shop.site, &advice).await?;
    ensure!(shop.site.value(&settings).await?.is_some());
    ensure!(shop.site.value(NAMESPACE).await?.is_some_and(|value| !value.contains("deletionTimestamp")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_objects_are_found_in_a_namespace_that_exists() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let shop = Shop::on(archiving(&archive, "24h").await?).await?;
    shop.lose_objects_after_an_undo().await?;
    shop.site.compact().await?;
    await_archive(&shop.site).await?;
    let advice = shop.site.refuses("etcdctl undo --k8s-namespace shop", "does not have the deletion").await?;
    follow(&shop.site, &advice).await?;
    shop.has_those_objects().await?;
    await_archive(&shop.site).await?;
    let again = "etcdutl snapshot export archive again.db --before-deletion-of-namespace=shop";
    shop.site.refuses(again, "wait for the next upload").await.map(drop)
}

/// Regression: the search ended at a missing object, and suggested an older deletion without a word.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_search_reports_a_gap() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let mut site = archiving(&archive, "24h").await?;
    site.client.put("/shop/old", "").await?;
    site.delete("/shop/old").await?;
    await_archive(&site).await?;
    let search = |file| format!("etcdutl snapshot export archive {file} --before-deletion-of=/shop/");
    let whole = site.run(&search("whole.db")).await?;
    ensure!(!whole.stdout.contains("Warning"), "{whole:#?}");

    await_archive(&site).await?;
    let newest = site.run("find archive/ -name '*.entries' | sort | tail -n 1").await?;
    await_archive(&site).await?;
    site.member.kill().await?;
    site.run(&format!("rm {}", newest.last_line())).await?;
    let cut = site.try_run(&search("cut.db")).await?;
    ensure!(cut.status == 1 && cut.stderr.contains("are missing"), "{cut:#?}");
    let choice = cut.stderr.lines().last().unwrap_or_default();
    site.run(choice.trim()).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incident_is_found_in_the_history_of_an_exported_snapshot() -> Result<()> {
    let archive = tempfile::tempdir()?;
    let shop = Shop::on(archiving(&archive, "24h").await?).await?;
    let settings = shop.add("configmaps", "settings", serde_json::json!({})).await?;
    shop.delete_namespace().await?;
    await_archive(&shop.site).await?;
    let after = shop.site.run("date -u +%FT%T.%3NZ").await?;
    await_archive(&shop.site).await?;
    await_archive(&shop.site).await?;
    shop.site.compact().await?;
    let advice = shop
        .site
        .run("etcdctl undo --k8s")
        .await?
        .stdout
        .replace("=TIME", &format!("={}", after.last_line()));
    let [.., export, list] = advice.lines().collect::<Vec<_>>()[..] else {
        anyhow::bail!("no commands in {advice}")
    };
    shop.site.run(export).await?;
    let listing = shop.site.run(list).await?;
    shop.site.run(&shop.site.plan(listing.last_line()).await?).await?;
    shop.has(&[NAMESPACE, &settings], &[]).await
}
