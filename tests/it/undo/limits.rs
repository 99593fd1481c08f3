//! The storage quota, and the size of a request.

use super::*;

scenarios! {
    a_plan_must_fit_the_quota: FitsQuota;
    a_value_must_fit_a_request: FitsRequest;
}

/// Regression: `undo` wrote until the quota was full, and the alarm stopped the writes of all clients.
async fn a_plan_must_fit_the_quota(site: Site) -> Result<()> {
    let site = site.with_flag("--quota-backend-bytes=8000000").await?;
    let apply = lose_large_values(&site).await?;
    site.refuses(&apply, "the plan needs a quota of").await?;
    site.client.put("/other", "still possible").await?;
    ensure!(site.run("etcdctl alarm list").await?.stdout.is_empty());
    Ok(())
}

/// Regression: a value that a put had accepted was too large with its guard, and `undo` noticed that after other writes.
async fn a_value_must_fit_a_request(site: Site) -> Result<()> {
    let site = site.with_flag("--max-request-bytes=10000").await?;
    let long_key = format!("/shop/z{}", "z".repeat(1000));
    site.client.put("/shop/a", "small").await?;
    let before = site.client.put(long_key.as_str(), vec![b'x'; 8500]).await?.revision;
    site.run("etcdctl del --prefix /shop/").await?;
    let apply = site.plan(&format!("etcdctl undo --prefix /shop/ --rev {before}")).await?;
    let refusal = site.refuses(&apply, "needs a request of").await?;
    let applied = site.try_run(refusal.lines().last().context("no command")?).await?;
    ensure!(applied.status == 1 && applied.last_line().contains("1 of 2 keys back"), "{applied:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_quota_is_enough_also_for_a_second_run() -> Result<()> {
    let site = Site::start(Options::new(Program::ours()).arg("--quota-backend-bytes=8000000")).await?;
    let apply = lose_large_values(&site).await?;
    let refusal = site.refuses(&apply, "First raise the quota").await?;
    site.run(refusal.lines().last().context("no command")?).await?;
    for _ in 0..2 {
        site.run(&apply).await?;
    }
    assert_eq!(site.client.count("/shop/").await?, 50);
    Ok(())
}

/// Writes and deletes 5 MB. Returns the command that applies the plan.
async fn lose_large_values(site: &Site) -> Result<String> {
    for number in 0..50 {
        site.client.put(format!("/shop/{number}"), vec![b'x'; 100_000]).await?;
    }
    let before = site.revision().await?;
    site.run("etcdctl del --prefix /shop/").await?;
    site.plan(&format!("etcdctl undo --prefix /shop/ --rev {before}")).await
}
