//! The rules that protect the data in volumes.

use serde_json::json;

use super::shop::{PLAN, Shop, owned_by};
use super::*;

scenarios! {
    the_output_begins_with_the_commands_that_save_volumes: SaveVolumes;
    a_new_claim_does_not_stand_for_the_old_one: NewClaim;
}

/// Regression: `undo` said "wait", and Kubernetes destroyed the disks meanwhile.
async fn the_output_begins_with_the_commands_that_save_volumes(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let ending = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    shop.add_in(Some("other"), "statefulsets", "owner", owned_by("gone")).await?;
    for (name, namespace, policy, claim) in [
        ("bound", "shop", "Delete", Some(json!({}))),
        ("released", "shop", "Delete", None),
        ("retained", "shop", "Retain", Some(json!({}))),
        ("unharmed", "other", "Delete", Some(json!({}))),
        ("with-deleted-claim", "other", "Delete", Some(ending)),
        ("with-doomed-owner", "other", "Delete", Some(owned_by("owner"))),
    ] {
        let reference = json!({"namespace": namespace, "name": name, "uid": name});
        let volume = json!({"spec": {"claimRef": reference, "persistentVolumeReclaimPolicy": policy}});
        shop.add_in(None, "persistentvolumes", name, volume).await?;
        if let Some(claim) = claim {
            shop.add_in(Some(namespace), "persistentvolumeclaims", name, claim).await?;
        }
    }
    shop.begin_deletion().await?;
    for (line, expected) in [
        (PLAN, "bound released"),
        (&format!("{PLAN} --from=missing.db"), "bound released"),
        ("etcdctl undo --k8s", "bound released with-deleted-claim with-doomed-owner"),
    ] {
        let ran = shop.site.try_run(line).await?;
        let commands = ran.stdout.lines().map_while(|line| line.strip_prefix("kubectl patch pv "));
        let retain = r#" -p '{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}'"#;
        let volumes: Vec<&str> = commands.filter_map(|command| command.strip_suffix(retain)).collect();
        ensure!(volumes.join(" ") == expected, "{line}: {ran:#?}");
    }
    Ok(())
}

/// Regression: the plan did not name the retained volume, and offered a `kubectl replace` that fails.
async fn a_new_claim_does_not_stand_for_the_old_one(site: Site) -> Result<()> {
    let shop = Shop::on(site).await?;
    let volume = json!({"spec": {"claimRef": {"uid": "data"}, "persistentVolumeReclaimPolicy": "Retain"}});
    shop.add_in(None, "persistentvolumes", "old-disk", volume).await?;
    let claim =
        shop.add("persistentvolumeclaims", "data", json!({"spec": {"volumeName": "old-disk"}})).await?;
    shop.delete(&[&claim]).await?;
    let new = json!({"metadata": {"uid": "new"}, "spec": {"volumeName": "new-disk"}});
    shop.add("persistentvolumeclaims", "data", new).await?;
    let listing = shop.site.run("etcdctl undo --k8s").await?;
    let applied = shop.undo_in_part(listing.last_line()).await?;
    ensure!(applied.stdout.contains(r#"its data is in the old volume "old-disk""#), "{applied:#?}");
    let steps: Vec<&str> = applied.stdout.lines().filter_map(|line| line.strip_prefix("# ")).collect();
    let [retain, "kubectl delete pvc --namespace=shop -- data", plan] = steps[..] else {
        anyhow::bail!("{applied:#?}")
    };
    ensure!(retain.starts_with("kubectl patch pv new-disk "), "{retain}");
    shop.delete(&[&claim]).await?;
    shop.site.run(&shop.site.plan(plan).await?).await?;
    ensure!(shop.site.value(&claim).await?.is_some_and(|value| value.contains("old-disk")));
    Ok(())
}
