//! `undo --k8s` and `--k8s-object`, on objects in JSON without Kubernetes.

use serde_json::{Value, json};

use super::shop::{DEFINITIONS, NAMESPACE, Shop, owned_by};
use super::*;

const LIST: &str = "etcdctl undo --k8s";

scenarios! {
    a_definition_returns_with_all_that_it_took: ;
    dangerous_kinds_only_go_into_a_file: KnownKinds, RetainInManifest;
    an_object_is_written_only_if_its_uid_or_its_status_matters: OwnersKeepUid, StoredVersions, ThroughApiServer;
    nothing_goes_into_a_terminating_namespace: NotTerminating;
}

async fn a_definition_returns_with_all_that_it_took(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    shop.add_in(None, "namespaces", "other", json!({})).await?;
    let definition = shop.define("widgets").await?;
    let first = shop.add("example.com/widgets", "first", json!({})).await?;
    let second = shop.add_in(Some("other"), "example.com/widgets", "second", json!({})).await?;
    let owned = shop.add("deployments", "owned", owned_by("first")).await?;
    shop.add("configmaps", "survivor", owned_by("first")).await?;
    let deliberate = shop.add("configmaps", "deliberate", json!({})).await?;
    shop.set_clock(0).await?;
    let before = shop.site.revision().await?;
    shop.put(&definition, json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})).await?;
    shop.delete(&[&first, &second, &definition]).await?;
    shop.set_clock(1).await?;
    let later = shop.delete(&[&deliberate, &owned]).await?;
    shop.add("configmaps", "survivor", json!({})).await?;

    let listing = shop.site.run(LIST).await?;
    let words = "about 2026-01-01T00:00:00Z: 4 objects in 2 namespaces, with the definition widgets.example.com; 4 still missing";
    ensure!(listing.stdout.contains(words), "{listing:#?}");
    ensure!(listing.last_line() == format!("{LIST} --rev={before}"), "{listing:#?}");
    let plan = shop.site.run(listing.last_line()).await?;
    ensure!(plan.stdout.contains("survivor\": it exists, without its owner"), "{plan:#?}");
    let applied = shop.site.run(plan.last_line()).await?;
    ensure!(applied.stdout.contains(&format!("before: --rev={later}\n")), "{applied:#?}");
    ensure!(
        applied.stdout.contains("\nkubectl create -f undo-") && !applied.stdout.contains("Complete"),
        "{applied:#?}"
    );
    ensure!(shop.manifests("cluster").await?.contains("apiVersion: apiextensions.k8s.io/v1\n"));
    shop.has(&[&first, &second, &owned], &[&definition, &deliberate]).await
}

async fn dangerous_kinds_only_go_into_a_file(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let volume = json!({"kind": "PersistentVolume", "spec": {"persistentVolumeReclaimPolicy": "Delete"}});
    let mut keys = vec![shop.add_in(None, "persistentvolumes", "disk", volume).await?];
    for resource in
        ["minions", "validatingwebhookconfigurations", "mutatingwebhookconfigurations", "unknowns"]
    {
        keys.push(shop.add_in(None, resource, resource, json!({})).await?);
    }
    keys.push(shop.add("configmaps", "of-node", owned_by("minions")).await?);
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    let before = shop.delete(&keys).await?;
    shop.undo_in_part(&format!("{LIST} --rev={before} --force")).await?;
    let review = shop.manifests("review").await?;
    ensure!(review.matches("---").count() == 5 && review.contains("Policy: Retain"), "{review}");
    shop.has(&[], &keys).await
}

async fn an_object_is_written_only_if_its_uid_or_its_status_matters(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let plain = shop.add_in(None, "clusterroles", "plain", json!({})).await?;
    let class = shop.add_in(None, "storageclasses", "class", json!({})).await?;
    let owner = shop.add_in(None, "clusterroles", "owner", json!({})).await?;
    let dependent = shop.add("configmaps", "dependent", owned_by("owner")).await?;
    let two_versions = json!({"status": {"storedVersions": ["v1", "v2"]}});
    let definition = shop.add_in(None, DEFINITIONS, "gizmos.example.com", two_versions).await?;
    let before = shop.delete(&[&plain, &class, &owner, &dependent, &definition]).await?;
    shop.site.run(&shop.site.plan(&format!("{LIST} --rev={before}")).await?).await?;
    let cluster = shop.manifests("cluster").await?;
    ensure!(cluster.contains("name: plain") && cluster.contains("name: class"), "{cluster}");
    shop.has(&[&owner, &dependent, &definition], &[&plain, &class]).await
}

async fn nothing_goes_into_a_terminating_namespace(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let namespace = shop.add_in(None, "namespaces", "other", json!({})).await?;
    let other = shop.add_in(Some("other"), "configmaps", "settings", json!({})).await?;
    let own = shop.add("configmaps", "settings", json!({})).await?;
    let before = shop.delete(&[&other, &namespace]).await?;
    shop.begin_deletion().await?;
    shop.delete(&[&own]).await?;
    let applied = shop.undo_in_part(&format!("{LIST} --rev={before}")).await?;
    ensure!(applied.stdout.contains(&format!("LOST      \"{NAMESPACE}\"")), "{applied:#?}");
    shop.has(&[&namespace, &other], &[&own]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_object_returns_alone_with_its_last_content() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let first = shop.add("secrets", "first", json!({})).await?;
    let last = shop.add("configmaps", "pw", json!({})).await?;
    shop.add("secrets", "pw", json!({"data": "old"})).await?;
    shop.delete(&[&first]).await?;
    let password = shop.add("secrets", "pw", json!({"data": "new"})).await?;
    shop.delete(&[&password, &last]).await?;
    shop.site.run("etcdctl snapshot save after.db").await?;
    shop.site.refuses("etcdctl undo --k8s-object=secret/shop/typo", "does not have the deletion").await?;
    shop.site.compact().await?;
    let applied = shop
        .site
        .run(&shop.site.plan("etcdctl undo --k8s-object=secret/shop/pw --from=after.db").await?)
        .await?;
    ensure!(applied.stdout.matches("1 still missing").count() == 2, "{applied:#?}");
    ensure!(shop.site.value(&password).await?.is_some_and(|value| value.contains("new")));
    shop.has(&[], &[&first, &last]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_from_the_middle_of_a_cascade_gives_all_of_it() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let owner = shop.add("configmaps", "owner", json!({})).await?;
    let child = shop.add("configmaps", "child", owned_by("owner")).await?;
    let grandchild = shop.add("configmaps", "a-grandchild", owned_by("child")).await?;
    let unrelated = shop.add("configmaps", "unrelated", json!({})).await?;
    let before = shop.delete(&[&owner]).await?;
    shop.site.run("etcdctl snapshot save early.db").await?;
    shop.delete(&[&child, &grandchild, &unrelated]).await?;
    let applied =
        shop.site.run(&shop.site.plan(&format!("{LIST} --from=early.db --rev={before}")).await?).await?;
    ensure!(
        applied.last_line().contains("but undo cannot see the changes after the end of the snapshot"),
        "{applied:#?}"
    );
    shop.has(&[&owner, &child, &grandchild], &[&unrelated]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_operator_joins_incidents_and_sees_deletions_after_the_plan() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let mut keys = Vec::new();
    for name in ["a", "b", "late"] {
        keys.push(
            shop.add("configmaps", name, if name == "late" { owned_by("a") } else { json!({}) }).await?,
        );
    }
    shop.set_clock(0).await?;
    let first = shop.delete(&[&keys[0]]).await?;
    shop.set_clock(1).await?;
    let second = shop.delete(&[&keys[1]]).await?;
    let listing: Value = serde_json::from_str(&shop.site.run(&format!("{LIST} -w json")).await?.stdout)?;
    assert_eq!(listing["incidents"][1]["past_revision"], second);
    shop.site.refuses(&format!("{LIST} --rev={}", first + 1), "no incident begins").await?;

    let apply = shop.site.plan(&format!("{LIST} --rev={first} --until={}", second + 1)).await?;
    shop.delete(&[&keys[2]]).await?;
    let result: Value = serde_json::from_str(&shop.site.run(&format!("{apply} -w json")).await?.stdout)?;
    assert_eq!((&result["back"], &result["is_complete"]), (&json!(2), &json!(false)));
    assert_eq!(result["other_deletions"][0]["past_revision"], first);
    shop.site.run(&shop.site.plan(&format!("{LIST} --rev={first}")).await?).await?;
    shop.has(&[&keys[0], &keys[1], &keys[2]], &[]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_narrower_plan_does_not_offer_the_file_of_the_wider_one() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let wanted = shop.add_in(None, "clusterroles", "wanted", json!({})).await?;
    let revoked = shop.add_in(None, "clusterroles", "revoked", json!({})).await?;
    let before = shop.delete(&[&wanted, &revoked]).await?;
    let wide = shop.site.plan(&format!("{LIST} --rev={before}")).await?;
    shop.site.run(&wide).await?;
    for _ in 0..2 {
        let narrow = shop.site.run(&format!("{wide} --until={}", before + 1)).await?;
        let file = narrow.stdout.lines().find_map(|line| line.strip_prefix("kubectl create -f "));
        let file =
            file.filter(|file| file.ends_with("-cluster-2.yaml")).with_context(|| format!("{narrow:#?}"))?;
        let content = shop.site.run(&format!("cat {file}")).await?.stdout;
        ensure!(content.contains("name: wanted") && !content.contains("revoked"), "{content}");
    }
    ensure!(shop.manifests("cluster").await?.contains("name: revoked"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incident_that_a_compaction_has_cut_is_not_complete() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let first = shop.add("configmaps", "first", json!({})).await?;
    let second = shop.add("configmaps", "second", json!({})).await?;
    shop.delete(&[&first]).await?;
    shop.site.compact().await?;
    let before = shop.delete(&[&second]).await?;
    let apply = shop.site.plan(&format!("{LIST} --rev={before}")).await?;
    let applied = shop.site.run(&apply).await?;
    ensure!(applied.last_line().contains("may have begun before the compaction"), "{applied:#?}");
    shop.site.compact().await?;
    shop.site.refuses(&apply, "--from=").await?;
    shop.has(&[&second], &[&first]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_is_deleted_during_the_run_is_not_back() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let mut keys = Vec::new();
    for number in 100..600 {
        keys.push(shop.add("configmaps", &number.to_string(), json!({})).await?);
    }
    let before = shop.delete(&Vec::from_iter(keys.iter().map(String::as_str))).await?;
    let apply = shop.site.plan(&format!("{LIST} --rev={before}")).await?;
    let prune = async {
        tests::eventually("the first object", async || shop.site.value(&keys[0]).await?.context("none"))
            .await?;
        shop.site.delete(&keys[0][..]).await?;
        // The run is still under way if its last object is missing.
        anyhow::Ok(shop.site.value(&keys[499]).await?.is_none())
    };
    let (applied, was_in_time) = tokio::try_join!(shop.site.try_run(&apply), prune)?;
    let is_reported = applied.status == 1 && applied.last_line().starts_with("Incomplete: 499 of 500");
    ensure!(is_reported || !was_in_time, "{applied:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bare_pod_that_went_first_is_named() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let pod = shop.add("pods", "bare", json!({})).await?;
    let settings = shop.add("configmaps", "settings", json!({})).await?;
    shop.delete(&[&pod, &settings]).await?;
    let listing = shop.site.run(LIST).await?;
    let applied = shop.site.run(&shop.site.plan(listing.last_line()).await?).await?;
    ensure!(applied.last_line().contains("--k8s-object=pods/shop/bare"), "{applied:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_is_refused_once_its_lost_objects_can_return() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let settings = shop.add("configmaps", "settings", json!({})).await?;
    let before = shop.site.revision().await?;
    shop.begin_deletion().await?;
    shop.delete(&[&settings]).await?;
    let early = shop.site.plan(&format!("{LIST} --rev={before}")).await?;
    shop.delete(&[NAMESPACE]).await?;
    shop.site.refuses(&early, "can come back now").await.map(drop)
}
