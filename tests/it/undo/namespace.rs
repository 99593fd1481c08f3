//! The rules of `undo --k8s-namespace`, on objects in JSON without Kubernetes. Each scenario must catch the mutants of its
//! rules.

use serde_json::{Value, json};

use super::*;

pub const NAMESPACE: &str = "/registry/namespaces/shop";
const LEASE: &str = "/registry/leases/kube-system/kube-controller-manager";
const PLAN: &str = "etcdctl undo --k8s-namespace shop";

/// A cluster with the namespace `shop`.
pub struct Shop {
    pub site: Site,
}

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
    shop.undo().await?;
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
    let set = shop.add("replicasets", "web-1", owned_by("web")).await?;
    let event = shop.add("events", "event", json!({})).await?;
    let orphan = shop.add("configmaps", "orphan", owned_by("gone")).await?;
    shop.delete_namespace().await?;
    shop.undo().await?;
    shop.has(&[&deployment, &of_node], &[&set, &event, &orphan]).await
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
    let applied = shop.undo().await?;
    shop.has(&[current, &stored], &[retired, other_id, &outdated, &undefined, &plain, &removed]).await?;
    ensure!(applied.stdout.contains(&format!("# etcdctl del -- {current}\n")), "{applied:#?}");
    shop.site.run(&shop.site.plan(&format!("{PLAN} --rev {before} --force")).await?).await?;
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

fn owned_by(name: &str) -> Value {
    json!({"metadata": {"ownerReferences": [{"name": name, "uid": name}]}})
}

impl Shop {
    pub async fn on(site: Site) -> Result<Self> {
        let shop = Self { site };
        shop.put("/registry/namespaces/kube-system", json!({"metadata": {"uid": "cluster"}})).await?;
        shop.put("/registry/apiregistration.k8s.io/apiservices/v1.", json!({})).await?;
        shop.put(NAMESPACE, json!({"metadata": {"name": "shop", "uid": "shop"}})).await?;
        Ok(shop)
    }

    async fn put(&self, key: &str, mut object: Value) -> Result<()> {
        object["kind"] = "Thing".into();
        if object["apiVersion"].is_null() {
            object["apiVersion"] = "v1".into();
        }
        self.site.client.put(key, object.to_string()).await?;
        Ok(())
    }

    /// Puts an object into the namespace, and returns its key. By default, its UID is its name.
    pub async fn add(&self, resource: &str, name: &str, mut object: Value) -> Result<String> {
        for (field, usual) in [("name", name), ("uid", name), ("namespace", "shop")] {
            if object["metadata"][field].is_null() {
                object["metadata"][field] = usual.into();
            }
        }
        let key = format!("/registry/{resource}/shop/{name}");
        self.put(&key, object).await?;
        Ok(key)
    }

    async fn begin_deletion(&self) -> Result<()> {
        let metadata = json!({"name": "shop", "uid": "shop", "deletionTimestamp": "2026-01-01T00:00:00Z"});
        self.put(NAMESPACE, json!({"metadata": metadata})).await
    }

    /// Deletes the namespace as Kubernetes does. Returns the revision before that.
    pub async fn delete_namespace(&self) -> Result<i64> {
        let before = self.site.revision().await?;
        self.begin_deletion().await?;
        for kv in self.site.client.list("/registry/").await?.kvs {
            let key = String::from_utf8(kv.key.to_vec())?;
            if key.contains("/shop/") && !key.contains(".com/shop/") {
                self.site.delete(key).await?;
            }
        }
        self.site.delete(NAMESPACE).await?;
        Ok(before)
    }

    /// Deletes the namespace and gets it back. Then deletes two objects, one of which has a finalizer.
    pub async fn lose_objects_after_an_undo(&self) -> Result<()> {
        self.add("configmaps", "plain", json!({"data": "old"})).await?;
        self.delete_namespace().await?;
        self.undo().await?;
        let plain = self.add("configmaps", "plain", json!({"data": "last"})).await?;
        let held = self.add("configmaps", "held", json!({"data": "last"})).await?;
        for _ in 0..2 {
            self.add(
                "configmaps",
                "held",
                json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            )
            .await?;
        }
        self.site.delete(plain).await?;
        self.site.delete(held).await
    }

    pub async fn has_those_objects(&self) -> Result<()> {
        let found = self.site.client.list("/registry/configmaps/shop/").await?.kvs;
        ensure!(
            found.len() == 2 && found.iter().all(|kv| String::from_utf8_lossy(&kv.value).contains("last")),
            "{found:?}"
        );
        Ok(())
    }

    async fn undo(&self) -> Result<Ran> {
        self.site.run(&self.site.plan(PLAN).await?).await
    }

    async fn manifests(&self, content: &str) -> Result<String> {
        Ok(self.site.run(&format!("cat undo-shop-*-{content}.yaml")).await?.stdout)
    }

    async fn has(&self, present: &[&str], absent: &[&str]) -> Result<()> {
        for key in present.iter().chain(absent) {
            let exists = self.site.value(key).await?.is_some();
            ensure!(exists == present.contains(key), "{key} exists: {exists}");
        }
        Ok(())
    }
}
