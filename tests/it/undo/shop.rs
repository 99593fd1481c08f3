//! Objects in JSON under the keys of Kubernetes, and the steps that its controllers would take.

use serde_json::{Value, json};

use super::*;

pub const NAMESPACE: &str = "/registry/namespaces/shop";
pub const LEASE: &str = "/registry/leases/kube-system/kube-controller-manager";
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
pub const PLAN: &str = "etcdctl undo --k8s-namespace shop";

/// A cluster with the namespace `shop`.
pub struct Shop {
    pub site: Site,
}

pub fn owned_by(name: &str) -> Value {
    json!({"metadata": {"ownerReferences": [{"name": name, "uid": name, "controller": true}]}})
}

impl Shop {
    pub async fn on(site: Site) -> Result<Self> {
        let shop = Self { site };
        shop.put("/registry/namespaces/kube-system", json!({"metadata": {"uid": "cluster"}})).await?;
        shop.put("/registry/apiregistration.k8s.io/apiservices/v1.", json!({})).await?;
        shop.put(NAMESPACE, json!({"metadata": {"name": "shop", "uid": "shop"}})).await?;
        Ok(shop)
    }

    pub async fn put(&self, key: &str, mut object: Value) -> Result<()> {
        if object["kind"].is_null() {
            object["kind"] = "Thing".into();
        }
        if object["apiVersion"].is_null() {
            object["apiVersion"] = "v1".into();
        }
        self.site.client.put(key, object.to_string()).await?;
        Ok(())
    }

    /// Puts an object into the namespace, and returns its key.
    pub async fn add(&self, resource: &str, name: &str, object: Value) -> Result<String> {
        self.add_in(Some("shop"), resource, name, object).await
    }

    /// Puts an object, and returns its key. By default, its UID is its name.
    pub async fn add_in(
        &self,
        namespace: Option<&str>,
        resource: &str,
        name: &str,
        mut object: Value,
    ) -> Result<String> {
        for (field, usual) in [("name", Some(name)), ("uid", Some(name)), ("namespace", namespace)] {
            if object["metadata"][field].is_null() {
                object["metadata"][field] = usual.into();
            }
        }
        let folder = namespace.map(|namespace| format!("{namespace}/")).unwrap_or_default();
        let key = format!("/registry/{resource}/{folder}{name}");
        self.put(&key, object).await?;
        Ok(key)
    }

    /// Defines a resource of the group example.com, and returns the key of the definition.
    pub async fn define(&self, plural: &str) -> Result<String> {
        let definition =
            json!({"apiVersion": "apiextensions.k8s.io/v1beta1", "status": {"storedVersions": ["v1"]}});
        self.add_in(None, DEFINITIONS, &format!("{plural}.example.com"), definition).await
    }

    /// Deletes the keys one by one. Returns the revision before that.
    pub async fn delete(&self, keys: &[&str]) -> Result<i64> {
        let before = self.site.revision().await?;
        for key in keys {
            self.site.delete(*key).await?;
        }
        Ok(before)
    }

    /// Lets the clock of the controller manager show this minute. Its Lease has no holder, so that `undo` waits for no restart.
    pub async fn set_clock(&self, minute: u8) -> Result<()> {
        self.put(LEASE, json!({"spec": {"renewTime": format!("2026-01-01T00:{minute:02}:00.000000Z")}})).await
    }

    pub async fn begin_deletion(&self) -> Result<()> {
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

    pub async fn undo(&self) -> Result<Ran> {
        self.site.run(&self.site.plan(PLAN).await?).await
    }

    /// Applies the plan of a command, which must mark objects as LOST, and fail.
    pub async fn undo_in_part(&self, line: &str) -> Result<Ran> {
        let applied = self.site.try_run(&self.site.plan(line).await?).await?;
        ensure!(applied.status == 1 && applied.last_line().starts_with("Incomplete"), "{applied:#?}");
        ensure!(applied.stdout.contains("LOST      "), "{applied:#?}");
        Ok(applied)
    }

    pub async fn manifests(&self, content: &str) -> Result<String> {
        Ok(self.site.run(&format!("cat undo-*-{content}.yaml")).await?.stdout)
    }

    pub async fn has(&self, present: &[&str], absent: &[&str]) -> Result<()> {
        for key in present.iter().chain(absent) {
            let exists = self.site.value(key).await?.is_some();
            ensure!(exists == present.contains(key), "{key} exists: {exists}");
        }
        Ok(())
    }
}
