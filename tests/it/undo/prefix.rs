//! `undo --prefix`, by examples.

use serde_json::{Value, json};

use super::*;

/// 33 keys that one call deletes. Returns the revision before that call.
async fn lose_shop(site: &Site) -> Result<i64> {
    for number in 0..33 {
        site.client.put(format!("/shop/{number:02}"), number.to_string()).await?;
    }
    let before = site.revision().await?;
    site.run("etcdctl del --prefix /shop/").await?;
    Ok(before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_commands_bring_the_keys_back_and_a_later_write_wins() -> Result<()> {
    for program in both() {
        let site = Site::of(program).await?;
        lose_shop(&site).await?;
        site.client.put("/shop/01", "before the plan").await?;
        let listing = site.run("etcdctl undo --prefix /shop/").await?;
        let deletion = r#"revision 35: 33 keys deleted, from "/shop/00" to "/shop/32"; before: --rev=34"#;
        ensure!(listing.stdout.contains(deletion), "{listing:#?}");
        let apply = site.plan(listing.last_line()).await?;
        site.client.put("/shop/02", "after the plan").await?;
        site.client.put("/shop/03", "after the plan").await?;
        site.delete("/shop/03").await?;
        for _ in 0..2 {
            let applied = site.try_run(&apply).await?;
            assert_eq!(applied.status, 1);
            assert_eq!(
                applied.last_line(),
                "Incomplete: 30 of 32 keys back, and 2 not. The plan leaves out 1 key."
            );
            ensure!(applied.stdout.contains(r#"not back  "/shop/02""#), "{applied:#?}");
            // One transaction, and none in the second run.
            assert_eq!(site.revision().await?, 40);
        }
        assert_eq!(site.value("/shop/01").await?.as_deref(), Some("before the plan"));
        assert_eq!(site.value("/shop/02").await?.as_deref(), Some("after the plan"));
        assert_eq!(site.value("/shop/03").await?, None);
        assert_eq!(site.client.count("/shop/").await?, 32);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_listing_suggests_a_whole_loop_and_no_mended_mistake() -> Result<()> {
    for program in both() {
        let site = Site::of(program).await?;
        let first = lose_shop(&site).await?;
        let follow = async || {
            site.run(&site.plan(site.run("etcdctl undo --prefix /shop/").await?.last_line()).await?).await
        };
        follow().await?;
        site.client.put("/shop/00", "newer").await?;
        for number in 0..12 {
            site.delete(format!("/shop/{number:02}")).await?;
            site.client.put("/shop/status", "").await?;
        }
        let too_early = site.run(&format!("etcdctl undo --prefix /shop/ --rev {first}")).await?;
        ensure!(too_early.stdout.contains("may not have the last value of 12 keys"), "{too_early:#?}");
        follow().await?;
        assert_eq!(site.client.count("/shop/").await?, 34);
        assert_eq!(site.value("/shop/00").await?.as_deref(), Some("newer"));
        ensure!(site.run("etcdctl undo --prefix /shop/").await?.last_line().ends_with("is still missing."));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_with_a_lease_are_counted_apart() -> Result<()> {
    for program in both() {
        let site = Site::of(program).await?;
        site.client.lease.clone().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await?;
        site.run("etcdctl put /shop/lock holder --lease=7").await?;
        let before = lose_shop(&site).await?;
        let plan = site.run(&format!("etcdctl undo --prefix /shop/ --rev {before} -w json")).await?;
        let plan: Value = serde_json::from_str(&plan.stdout)?;
        let lock = json!([{"key": "L3Nob3AvbG9jaw==", "kind": "deleted", "reason": "it has or had a lease"}]);
        assert_eq!(plan["left_out"], lock);
        let apply = plan["command"].as_str().context("no command")?;
        let result: Value = serde_json::from_str(&site.run(&format!("{apply} -w json")).await?.stdout)?;
        assert_eq!((&result["back"], &result["is_complete"]), (&json!(33), &json!(true)));
        assert_eq!(
            site.run(apply).await?.last_line(),
            "Complete: all of the plan is back, 33 keys. The plan leaves out 1 key."
        );
        assert_eq!(site.value("/shop/lock").await?, None);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_stops_the_command_before_its_first_write() -> Result<()> {
    for program in both() {
        let site = Site::of(program).await?;
        let before = lose_shop(&site).await?;
        site.run("etcdctl snapshot save with-history.db").await?;
        let from_history = site.plan(&format!("etcdctl undo --prefix /shop/ --rev {before}")).await?;
        let from_file =
            site.plan(&format!("etcdctl undo --prefix /shop/ --rev {before} --from with-history.db")).await?;
        site.client.put("/other", "").await?;
        site.compact().await?;
        site.refuses(
            &from_history,
            "etcdutl snapshot export ARCHIVE_URL before-35.db --before-deletion-of=/shop/",
        )
        .await?;
        let error = site.refuses(&from_file, "make a new plan").await?;
        site.run(&site.plan(error.lines().last().context("no command")?).await?).await?;
        assert_eq!(site.client.count("/shop/").await?, 33);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lower_limits_of_the_cluster_only_cost_more_transactions() -> Result<()> {
    for program in both() {
        let site = Site::start(Options::new(program).arg("--max-txn-ops=4")).await?;
        let before = lose_shop(&site).await?;
        site.run(&site.plan(&format!("etcdctl undo --prefix /shop/ --rev {before}")).await?).await?;
        assert_eq!(site.client.count("/shop/").await?, 33);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_printed_command_keeps_any_prefix_and_no_password() -> Result<()> {
    let site = Site::of(Program::ours()).await?;
    let key = b"-$(id) '\"\\\xff\n/key";
    site.client.put(&key[..], "value").await?;
    site.delete(&key[..]).await?;
    let line = r#"etcdctl undo --rev 2 --prefix $'-$(id) \'"\\\xff\n/'"#;
    assert!(
        site.plan(&format!("{line} --user name:secret")).await?.ends_with("--rev=2 --user=name --apply=3")
    );
    site.run(&site.plan(line).await?).await?;
    assert!(site.client.get(&key[..]).await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_input_is_refused_before_any_write() -> Result<()> {
    let site = Site::of(Program::ours()).await?;
    let before = lose_shop(&site).await?;
    site.run("etcdctl snapshot save good.db").await?;
    let mut file = std::fs::read(site.dir.path().join("good.db"))?;
    std::fs::write(site.dir.path().join("cut.db"), &file[..8192])?;
    file[9000] ^= 1;
    std::fs::write(site.dir.path().join("damaged.db"), file)?;
    for (flags, text) in [
        ("", "needs --prefix, --k8s,"),
        ("--k8s --k8s-namespace shop", "exclude each other"),
        ("--k8s --apply=3", "needs the --rev of an incident"),
        ("--k8s --rev 9 --until 9", "--until needs"),
        ("--k8s-object secret", "write KIND/NAMESPACE/NAME"),
        ("--prefix /shop/ 41", "takes no arguments"),
        ("--prefix /shop/ --apply=3", "needs --rev or --from"),
        ("--prefix /shop/ --rev 0", "1 or more"),
        ("--prefix /shop/ --rev 999", "future revision"),
        ("--prefix /shop/ --rev 9 --apply=999", "no plan of this cluster"),
        ("--prefix /shop/ --rev 9 --apply=8", "is later than"),
        ("--prefix /shop/ --rev 9 --apply=9", "nothing to put back"),
        ("--prefix /shop/ --rev 9 -w table", "not supported"),
        ("--prefix /shop/ --from missing.db", "no such file"),
        ("--prefix /shop/ --from .", "is no snapshot"),
        ("--prefix /shop/ --from cut.db", "use a complete file"),
        (&format!("--prefix /shop/ --from damaged.db --rev {before} --apply=35"), "use another snapshot"),
        ("--k8s-namespace ../x", "no name of a namespace"),
        ("--k8s-namespace shop", "no key begins with /registry/"),
    ] {
        site.refuses(&format!("etcdctl undo {flags}"), text).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_plan_warns_of_a_snapshot_of_another_cluster() -> Result<()> {
    let staging = Site::of(Program::ours()).await?;
    let site = Site::of(Program::ours()).await?;
    staging.client.put("/shop/test", "").await?;
    let file = site.dir.path().join("staging.db");
    staging.run(&format!("etcdctl snapshot save {}", file.display())).await?;
    let before = lose_shop(&site).await?;
    site.run("etcdctl snapshot save own.db").await?;
    let foreign = site.run("etcdctl undo --prefix /shop/ --from staging.db").await?;
    ensure!(foreign.stdout.contains("is of another cluster"), "{foreign:#?}");
    let own = site.run(&format!("etcdctl undo --prefix /shop/ --from own.db --rev {before}")).await?;
    ensure!(!own.stdout.contains("Warning"), "{own:#?}");
    Ok(())
}

/// The usual cure for a full quota is a compaction, which would delete the old values.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_quota_comes_with_a_warning_of_compaction() -> Result<()> {
    for program in both() {
        let site = Site::of(program).await?;
        let before = lose_shop(&site).await?;
        let apply = site.plan(&format!("etcdctl undo --prefix /shop/ --rev {before}")).await?;
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: site.client.status().await?.header.context("no header")?.member_id,
            alarm: pb::AlarmType::Nospace.into(),
        };
        site.client.maintenance.clone().alarm(alarm).await?;
        site.refuses(&apply, "a compaction would delete the old values").await?;
    }
    Ok(())
}
