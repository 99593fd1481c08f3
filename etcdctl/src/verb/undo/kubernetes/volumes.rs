//! Saves the disks that Kubernetes is about to destroy, and says how a claim gets its old disk back.
//!
//! Nothing can bring the content of a disk back. So the commands that retain volumes come before all other work and output.

use bytes::Bytes;
use gotext::{quote, shell_word};
use k8s::{Object, Place};

use super::Subject;
use super::evidence::Evidence;
use crate::client::Client;
use crate::verb::undo::report::Report;
use crate::verb::undo::rule::Rule;
use crate::verb::undo::source::{Source, SourceError, State, VALUES_AT_ONCE};

/// The longest chain of owners that is followed. Owners can form a cycle.
const OWNERS_MAX: usize = 16;

/// Prints the command that retains each endangered volume of the subject's namespace, or of the cluster.
pub async fn print_rescue(client: &Client, subject: &Subject, report: &Report) -> Result<(), SourceError> {
    let layout = &subject.layout;
    let cluster = Source::Cluster(client.clone());
    let now = cluster.state(layout.root().as_bytes(), 0).await?;
    let mut evidence = Evidence::new(layout, &now);
    let prefix = layout.key_in_cluster(Place::VOLUMES, "");
    let all: Vec<&Bytes> = now.keys_in(prefix.as_bytes()).filter(|_| Rule::SaveVolumes.holds()).collect();
    let mut is_any_endangered = false;
    let mut is_any_unreadable = false;
    for keys in all.chunks(VALUES_AT_ONCE) {
        for value in now.values(keys).await?.into_iter().flatten() {
            let volume = Object::decode(&value.bytes);
            is_any_unreadable |= volume.json.is_null();
            if let Some(name) = volume.text("/metadata/name")
                && is_endangered(&volume, subject, &now, &mut evidence).await?
            {
                report.urgent(&retain_command(name))?;
                is_any_endangered = true;
            }
        }
    }
    if is_any_endangered {
        report.urgent(
            "# Run the commands above NOW. Kubernetes is about to destroy the disks of these volumes.",
        )?;
    }
    if is_any_unreadable {
        report.urgent(
            "# undo cannot read all volumes. Find yours with `kubectl get pv`, and run this NOW for each:",
        )?;
        report.urgent(&format!("# {}", retain_command("NAME")))?;
    }
    Ok(())
}

/// Returns true if Kubernetes deletes or empties the volume when its claim is gone.
pub fn is_reclaimable(volume: &Object) -> bool {
    volume.text("/spec/persistentVolumeReclaimPolicy") != Some("Retain")
}

/// The steps after which a new plan puts the old claim in the place of the `live` one. They need a decision, so they are comments.
pub fn replacement_steps(place: Place<'_>, live: &Object, old_volume: &str, new_plan: &str) -> String {
    let namespace = shell_word(place.namespace.unwrap_or_default());
    let delete = format!("kubectl delete pvc --namespace={namespace} -- {}", shell_word(place.name));
    // The new volume has the data that was written since.
    let retain = live.text("/spec/volumeName").map(retain_command);
    let commands = retain.into_iter().chain([delete, new_plan.to_owned()]);
    let advice = format!(
        "To give the claim {} its old volume {} back, first stop the Pods that use the claim, and the tool that has created it \
         again. Then run:",
        quote(place.name.as_bytes()),
        quote(old_volume.as_bytes())
    );
    commands.fold(advice, |text, command| format!("{text}\n# {command}"))
}

fn retain_command(name: &str) -> String {
    format!(
        r#"kubectl patch pv {} -p '{{"spec":{{"persistentVolumeReclaimPolicy":"Retain"}}}}'"#,
        shell_word(name)
    )
}

/// Returns true if the volume is reclaimable, and its claim is gone or will go.
async fn is_endangered(
    volume: &Object,
    subject: &Subject,
    now: &State<'_>,
    evidence: &mut Evidence<'_>,
) -> Result<bool, SourceError> {
    let namespace = volume.text("/spec/claimRef/namespace");
    // Without a UID, the volume is only reserved for a claim.
    let (Some(name), Some(uid)) = (volume.text("/spec/claimRef/name"), volume.text("/spec/claimRef/uid"))
    else {
        return Ok(false);
    };
    let is_elsewhere = subject.target.namespace().is_some_and(|wanted| namespace != Some(wanted));
    if is_elsewhere || !is_reclaimable(volume) {
        return Ok(false);
    }
    let place = Place { resource: Place::CLAIMS, namespace, name };
    let claim = now.object(&subject.layout.key(place)).await?;
    let Some(mut object) = claim.filter(|claim| claim.uid().is_none_or(|own| own == uid)) else {
        return Ok(true);
    };
    if object.ends_with_pod_or_job() {
        return Ok(false);
    }
    if object.is_being_deleted() || evidence.is_terminating(namespace.unwrap_or_default()).await? {
        return Ok(true);
    }
    for _ in 0..OWNERS_MAX {
        if object.owners().is_empty() {
            break;
        }
        match evidence.live_owner(namespace, &object.owners()).await? {
            Some((_, owner)) => object = owner,
            None => return Ok(true),
        }
    }
    Ok(false)
}
