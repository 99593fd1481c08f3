//! The rules of `undo --k8s-namespace`, on objects in JSON without Kubernetes. Each scenario must catch the mutants of its
//! rules.

use serde_json::json;

use super::shop::{LEASE, NAMESPACE, PLAN, Shop, owned_by};
use super::*;

scenarios! {
    a_prefix_writes_no_object: NotByPrefix;
    an_object_that_exists_stays: OnlyCreate;
    the_namespace_returns_active: ActivePast, NotTerminating;
    a_snapshot_of_another_cluster_is_refused: SameCluster;
    only_objects_of_the_namespace_return: ConfirmNamespace;
    each_object_has_its_own_revision_after_its_owner: OneAtATime, OwnersFirst, NamespaceLast;
    generated_objects_and_orphans_stay_deleted: SkipGenerated, NeedsOwner;
    services_and_jobs_go_into_manifests: ThroughApiServer;
    a_claim_needs_its_volume: NeedsVolume, CheckAgain;
    only_readable_values_return: OnlyReadable;
    an_owner_needs_a_new_controller_manager: NewManager;
    the_replica_sets_of_a_deployment_return: ReplicaSetsReturn;
    nothing_goes_into_a_namespace_that_stays_deleted: NeedsContainer;
    the_manifest_for_a_live_object_keeps_its_owners: KeepLiveOwners;
    an_object_that_is_still_being_deleted_is_lost: StillDeleting;
}

async fn a_prefix_writes_no_object(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let site = &shop.site;
    site.client.put("/elsewhere/secrets/shop/a", "k8s:enc:aesgcm:v1:key1:x").await?;
    let before = shop.delete_namespace().await?;
    site.delete("/elsewhere/secrets/shop/a").await?;
    for prefix in ["/registry/", "/", "/elsewhere/"] {
        site.refuses(&format!("etcdctl undo --prefix {prefix} --rev {before}"), "belongs to Kubernetes")
            .await?;
    }
    Ok(())
}

async fn an_object_that_exists_stays(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let key = shop.add("configmaps", "settings", json!({"data": {"colour": "red"}})).await?;
    let lost = shop.add("configmaps", "lost", json!({})).await?;
    shop.delete_namespace().await?;
    shop.put(NAMESPACE, json!({"metadata": {"uid": "new"}})).await?;
    shop.add("configmaps", "settings", json!({"metadata": {"uid": "new"}, "data": {"colour": "blue"}}))
        .await?;
    let plan = shop.site.run(PLAN).await?;
    ensure!(plan.stdout.contains("it was created again, and differs in .data.colour"), "{plan:#?}");
    shop.site.run(plan.last_line()).await?;
    ensure!(shop.site.value(&key).await?.is_some_and(|value| value.contains("blue")));
    ensure!(shop.manifests("changed").await?.contains("colour: red"));
    shop.has(&[&lost], &[]).await
}

async fn the_namespace_returns_active(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let key = shop.add("configmaps", "settings", json!({})).await?;
    shop.begin_deletion().await?;
    let terminating = shop.site.revision().await?;
    shop.site.refuses(&format!("{PLAN} --rev {}", terminating - 1), "is Terminating").await?;
    shop.delete_namespace().await?;
    shop.site.refuses(&format!("{PLAN} --rev {terminating}"), "had begun").await?;
    shop.site.run("etcdctl snapshot save after.db").await?;
    shop.site.run(&shop.site.plan(&format!("{PLAN} --from after.db")).await?).await?;
    ensure!(shop.site.value(NAMESPACE).await?.is_some_and(|value| !value.contains("deletionTimestamp")));
    shop.has(&[&key], &[]).await
}

async fn a_snapshot_of_another_cluster_is_refused(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    shop.site.run("etcdctl snapshot save other.db").await?;
    shop.delete_namespace().await?;
    shop.put("/registry/namespaces/kube-system", json!({"metadata": {"uid": "another"}})).await?;
    shop.site.refuses(&format!("{PLAN} --from other.db"), "another Kubernetes cluster").await.map(drop)
}

async fn only_objects_of_the_namespace_return(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let own = shop.add("configmaps", "own", json!({})).await?;
    let foreign = shop.add("configmaps", "foreign", json!({"metadata": {"namespace": "other"}})).await?;
    let ending = shop
        .add("configmaps", "ending", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}))
        .await?;
    let others =
        ["/registry/persistentvolumes/shop", "/registry/example.com/shop/a", "/registry/configmaps/shop2/a"];
    for key in others {
        shop.put(key, json!({"metadata": {"uid": key}})).await?;
    }
    shop.site.client.put("/registry/configmaps/shop/damaged", &b"k8s\0\x0a\x05"[..]).await?;
    shop.delete_namespace().await?;
    for key in others {
        shop.site.delete(key).await?;
    }
    shop.undo_in_part(PLAN).await?;
    shop.has(&[&own], &[&foreign, &ending, "/registry/configmaps/shop/damaged"]).await?;
    shop.has(&[], &others).await
}

async fn each_object_has_its_own_revision_after_its_owner(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    shop.site.client.put("/registry/secrets/default/live", "k8s:enc:aesgcm:v1:key1:x").await?;
    shop.site.client.put("/registry/secrets/shop/a", "k8s:enc:aesgcm:v1:key1:y").await?;
    let dependent = shop.add("configmaps", "dependent", owned_by("owner")).await?;
    let owner = shop.add("deployments", "owner", json!({})).await?;
    shop.delete_namespace().await?;
    let before = shop.site.revision().await?;
    shop.undo().await?;
    for (revision, key) in (before + 1..).zip([&owner, &dependent, "/registry/secrets/shop/a", NAMESPACE]) {
        let found = shop.site.client.get(key).await?.map(|kv| kv.mod_revision);
        ensure!(found == Some(revision), "{key} has the revision {found:?}, and not {revision}");
    }
    Ok(())
}

async fn generated_objects_and_orphans_stay_deleted(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    shop.put("/registry/minions/node", json!({"metadata": {"uid": "node"}})).await?;
    let of_node = shop.add("configmaps", "of-node", owned_by("node")).await?;
    let deployment = shop.add("deployments", "web", json!({})).await?;
    let pod = shop.add("pods", "web-1", owned_by("web")).await?;
    let event = shop.add("events", "event", json!({})).await?;
    let orphan = shop.add("configmaps", "orphan", owned_by("gone")).await?;
    shop.delete_namespace().await?;
    let applied = shop.undo_in_part(PLAN).await?;
    ensure!(!applied.stdout.contains("-jobs.yaml"), "{applied:#?}");
    shop.has(&[&deployment, &of_node], &[&pod, &event, &orphan]).await
}

async fn services_and_jobs_go_into_manifests(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let spec = json!({"spec": {"selector": {"app": "web"}, "ports": [{"nodePort": 30080}]}});
    let service = shop.add("services/specs", "web", spec).await?;
    let endpoints = shop.add("services/endpoints", "web", json!({"subsets": []})).await?;
    let job = shop.add("jobs", "once", json!({"spec": {"selector": {}}})).await?;
    shop.delete_namespace().await?;
    let applied = shop.undo().await?;
    shop.has(&[NAMESPACE], &[&service, &endpoints, &job]).await?;
    ensure!(applied.stdout.contains("\nkubectl create -f undo-shop-"), "{applied:#?}");
    let services = shop.manifests("services").await?;
    ensure!(
        services.contains("nodePort: 30080") && !services.contains("uid") && !services.contains("subsets"),
        "{services}"
    );
    let jobs = shop.manifests("jobs").await?;
    ensure!(jobs.contains("name: once") && !jobs.contains("selector"), "{jobs}");
    Ok(())
}

async fn a_claim_needs_its_volume(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let mut claims = Vec::new();
    for (name, uid, policy) in [
        ("retained", "retained", "Retain"),
        ("taken", "another", "Retain"),
        ("reclaimed", "reclaimed", "Delete"),
        ("gone", "gone", "Retain"),
        ("gone-later", "gone-later", "Retain"),
    ] {
        let volume = json!({"spec": {"claimRef": {"uid": uid}, "persistentVolumeReclaimPolicy": policy}});
        shop.put(&format!("/registry/persistentvolumes/{name}"), volume).await?;
        claims.push(shop.add("persistentvolumeclaims", name, json!({"spec": {"volumeName": name}})).await?);
    }
    shop.delete_namespace().await?;
    shop.site.delete("/registry/persistentvolumes/gone").await?;
    let apply = shop.site.plan(PLAN).await?;
    shop.site.delete("/registry/persistentvolumes/gone-later").await?;
    let applied = shop.site.try_run(&apply).await?;
    ensure!(applied.status == 1 && applied.last_line().contains("2 of 3 objects back"), "{applied:#?}");
    shop.has(&[&claims[0]], &[&claims[1], &claims[2], &claims[3], &claims[4]]).await?;
    shop.has(&[], &["/registry/persistentvolumes/gone"]).await
}

async fn only_readable_values_return(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let current = "/registry/secrets/shop/current";
    let retired = "/registry/secrets/shop/retired";
    let other_id = "/registry/secrets/shop/other-id";
    for (key, value) in [
        ("/registry/secrets/default/live", "k8s:enc:kms:v2:vault:\x12\x01a"),
        (current, "k8s:enc:kms:v2:vault:\x12\x01a"),
        (other_id, "k8s:enc:kms:v2:vault:\x12\x01b"),
        (retired, "k8s:enc:aesgcm:v1:key1:x"),
    ] {
        shop.site.client.put(key, value).await?;
    }
    let definition = "/registry/apiextensions.k8s.io/customresourcedefinitions/gizmos.example.com";
    shop.put(definition, json!({"status": {"storedVersions": ["v2"]}})).await?;
    let stored = shop.add("example.com/gizmos", "stored", json!({"apiVersion": "example.com/v2"})).await?;
    let outdated =
        shop.add("example.com/gizmos", "outdated", json!({"apiVersion": "example.com/v1"})).await?;
    let undefined =
        shop.add("example.com/widgets", "undefined", json!({"apiVersion": "example.com/v2"})).await?;
    let plain = shop.add("secrets", "plain", json!({})).await?;
    let removed = shop.add("cronjobs", "removed", json!({"apiVersion": "batch/v1beta1"})).await?;
    let before = shop.delete_namespace().await?;
    let applied = shop.undo_in_part(PLAN).await?;
    shop.has(&[current, &stored], &[retired, other_id, &outdated, &undefined, &plain, &removed]).await?;
    ensure!(applied.stdout.contains(&format!("# etcdctl del -- {current}\n")), "{applied:#?}");
    shop.undo_in_part(&format!("{PLAN} --rev {before} --force")).await?;
    shop.has(&[retired, other_id, &plain, &removed], &[&outdated, &undefined]).await
}

async fn an_owner_needs_a_new_controller_manager(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let lease = |holder: &str| json!({"spec": {"holderIdentity": holder, "leaseDurationSeconds": 1}});
    shop.put(LEASE, lease("host_old")).await?;
    let deployment = shop.add("deployments", "web", json!({})).await?;
    shop.delete_namespace().await?;
    let apply = shop.site.plan(PLAN).await?;
    shop.site.refuses(&apply, "On the host host,").await?;
    shop.put(LEASE, lease("host_new")).await?;
    shop.site.run(&apply).await?;
    // A second run accepts an object that a controller has changed.
    shop.add("deployments", "web", json!({"status": {"replicas": 1}})).await?;
    shop.site.run(&apply).await?;
    shop.has(&[&deployment], &[]).await
}

/// Regression: a paused Deployment got no Pods, and a stuck rollout only those of its broken image.
async fn the_replica_sets_of_a_deployment_return(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let set_of = |owner: &str| {
        let mut set = owned_by(owner);
        set["kind"] = "ReplicaSet".into();
        set["spec"] = json!({"replicas": 2});
        set
    };
    let paused = shop.add("deployments", "paused", json!({"spec": {"paused": true}})).await?;
    let serving = shop.add("replicasets", "serving", set_of("paused")).await?;
    let remade = shop.add("replicasets", "remade", set_of("paused")).await?;
    shop.add("deployments", "rolled-on", json!({"spec": {"template": "old"}})).await?;
    let outdated = shop.add("replicasets", "outdated", set_of("rolled-on")).await?;
    let before = shop.delete(&[&paused, &serving, &remade, &outdated]).await?;
    shop.add("deployments", "rolled-on", json!({"spec": {"template": "new"}})).await?;
    let apply = shop.site.plan(&format!("{PLAN} --rev {before}")).await?;
    // The controller is faster than `undo`.
    let mut rival = set_of("paused");
    rival["metadata"]["uid"] = "new".into();
    shop.add("replicasets", "remade", rival).await?;
    shop.site.run(&apply).await?;
    shop.has(&[&paused, &serving], &[&outdated]).await
}

/// Regression: the objects were written without their Namespace, and the status was 0.
async fn nothing_goes_into_a_namespace_that_stays_deleted(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    shop.define("tenants").await?;
    let tenant = shop.add_in(None, "example.com/tenants", "team", json!({})).await?;
    shop.add_in(None, "namespaces", "shop", owned_by("team")).await?;
    let settings = shop.add("configmaps", "settings", json!({})).await?;
    shop.delete(&[&tenant]).await?;
    shop.delete_namespace().await?;
    shop.undo_in_part("etcdctl undo --k8s-object=cm/shop/settings").await?;
    let refusal = shop.site.refuses(PLAN, "writes nothing into it").await?;
    let listing = shop.site.run(refusal.lines().last().context("no command")?).await?;
    shop.site.run(&shop.site.plan(listing.last_line()).await?).await?;
    shop.has(&[&tenant, NAMESPACE, &settings], &[]).await
}

async fn the_manifest_for_a_live_object_keeps_its_owners(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    shop.add("configmaps", "settings", owned_by("old-owner")).await?;
    shop.add("configmaps", "fixed", json!({"immutable": true, "data": "old"})).await?;
    let before = shop.site.revision().await?;
    let mut live = owned_by("new-owner");
    live["data"] = "new".into();
    shop.add("configmaps", "settings", live).await?;
    shop.add("configmaps", "fixed", json!({"metadata": {"uid": "new"}, "immutable": true, "data": "new"}))
        .await?;
    let applied = shop.site.run(&shop.site.plan(&format!("{PLAN} --rev {before}")).await?).await?;
    ensure!(applied.last_line().contains("2 existing objects with differences"), "{applied:#?}");
    let changed = shop.manifests("changed").await?;
    ensure!(changed.contains("new-owner") && !changed.contains("old-owner"), "{changed}");
    // `kubectl replace` would fail.
    ensure!(!changed.contains("fixed") && shop.manifests("review").await?.contains("fixed"), "{changed}");
    Ok(())
}

async fn an_object_that_is_still_being_deleted_is_lost(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    shop.add("configmaps", "held", json!({})).await?;
    shop.add("configmaps", "held", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}))
        .await?;
    let applied = shop.undo_in_part(PLAN).await?;
    ensure!(applied.stdout.contains("is still deleting it"), "{applied:#?}");
    Ok(())
}

/// Regression: after `helm uninstall` and the deletion of the namespace, `undo` put an empty namespace back, and said "Complete".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletions_before_that_of_the_namespace_are_undone_or_named() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    let early = shop.add("configmaps", "early", json!({})).await?;
    let settings = shop.add("configmaps", "settings", json!({})).await?;
    let record = |status| json!({"metadata": {"labels": {"owner": "helm", "status": status}}});
    let release = shop.add("secrets", "release", record("deployed")).await?;
    shop.set_clock(0).await?;
    let before = shop.delete(&[&early]).await?;
    shop.set_clock(1).await?;
    shop.add("secrets", "release", record("uninstalling")).await?;
    shop.delete(&[&settings, &release]).await?;
    shop.delete_namespace().await?;

    let applied = shop.undo().await?;
    shop.has(&[NAMESPACE, &settings], &[&early]).await?;
    ensure!(shop.site.value(&release).await?.is_some_and(|value| value.contains("deployed")));
    let other = format!("with configmaps/shop/early; 1 still missing; before: --rev={before}\n");
    ensure!(applied.stdout.contains(&other) && !applied.stdout.contains("Complete"), "{applied:#?}");
    let rest = shop.site.run(&shop.site.plan(&format!("{PLAN} --rev={before}")).await?).await?;
    ensure!(rest.last_line().starts_with("Complete"), "{rest:#?}");
    shop.has(&[&early], &[]).await
}

/// Regression: such an object hid the earlier mistake, and the plan was empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_ends_with_its_pod_is_no_mistake() -> Result<()> {
    let shop = Shop::on(Site::of(Program::ours()).await?).await?;
    shop.define("probes").await?;
    let of_pod =
        json!({"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "uid": "pod"}]}});
    let settings = shop.add("configmaps", "settings", json!({})).await?;
    let old = shop.add("example.com/probes", "old", of_pod.clone()).await?;
    shop.delete(&[&settings]).await?;
    let new = shop.add("example.com/probes", "new", of_pod).await?;
    shop.delete(&[&old, &new]).await?;
    let applied = shop.undo().await?;
    ensure!(applied.last_line().starts_with("Complete"), "{applied:#?}");
    shop.has(&[&settings], &[&old, &new]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_objects_return_with_their_last_values_after_an_earlier_undo() -> Result<()> {
    for program in both() {
        let shop = Shop::on(Site::of(program).await?).await?;
        shop.lose_objects_after_an_undo().await?;
        shop.undo().await?;
        shop.has_those_objects().await?;
    }
    Ok(())
}
