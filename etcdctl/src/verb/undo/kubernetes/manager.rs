//! Makes sure that the active controller manager has never seen the deletion.
//!
//! Its garbage collector remembers the UIDs of deleted owners, and never takes one back. It would delete the dependents of an
//! owner that has returned. A new leader begins without such memories.

use std::time::Duration;

use bytes::Bytes;
use diagnosis::text::printable;
use k8s::{Layout, Object};
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::failure::Failure;
use crate::output::eprint_line;
use crate::verb::undo::source::{self, SourceError, State};

/// The pause between two looks at the Lease.
const PAUSE: Duration = Duration::from_millis(500);
/// Kubernetes' default for `--leader-elect-lease-duration`, in seconds.
const USUAL_DURATION: u64 = 15;

/// The Lease of the controller manager.
#[derive(Debug)]
pub struct Lease {
    key: Bytes,
    holder: String,
    duration: Duration,
}

impl Lease {
    /// `None`: no controller manager holds a Lease, or the Lease cannot be read.
    pub async fn read(layout: &Layout, state: &State<'_>) -> Result<Option<Self>, SourceError> {
        let key = Bytes::from(layout.manager_key());
        let Some(lease) = state.object(&key).await? else { return Ok(None) };
        let seconds = lease.json["spec"]["leaseDurationSeconds"].as_u64().unwrap_or(USUAL_DURATION);
        let duration = Duration::from_secs(seconds.min(u32::MAX.into()));
        Ok(holder(&lease).map(|holder| Self { key, holder: holder.to_owned(), duration }))
    }

    /// Returns when the Lease has another holder. Fails if the old holder still renews it, or nobody takes it over.
    pub async fn await_other_holder(&self, client: &Client) -> Result<(), SourceError> {
        // A new process takes the Lease over after it has seen no renewal for its duration.
        let deadline = Instant::now() + 3 * self.duration;
        let mut first_seen = None;
        while Instant::now() < deadline {
            let Some(value) = source::read_values(client, &[&self.key], 0).await?.pop().flatten() else {
                break;
            };
            if holder(&Object::decode(&value.bytes)) != Some(&self.holder) {
                return Ok(());
            }
            match &first_seen {
                Some(first) if *first != value => break,
                Some(_) => {}
                None => eprint_line("Waiting for another controller manager to take the lead."),
            }
            first_seen = Some(value);
            sleep(PAUSE).await;
        }
        let advice = restart_advice(Some(self));
        Err(Failure::general(format!(
            "the controller manager has not been restarted since the plan, so this run has changed nothing. {advice}"
        ))
        .into())
    }
}

/// The step before `--apply`. The last line is a command.
pub fn restart_advice(lease: Option<&Lease>) -> String {
    let place = match lease {
        // The holder is the name of a host, and a random part.
        Some(lease) => {
            format!("On the host {}", printable(lease.holder.split('_').next().unwrap_or_default()))
        }
        None => "It has no Lease, so undo cannot check this step. On its host".to_owned(),
    };
    format!(
        "First restart the active controller manager, or its garbage collector deletes objects again. {place}, end the process; \
         the kubelet or systemd starts it again:\npkill -x kube-controller"
    )
}

fn holder(lease: &Object) -> Option<&str> {
    lease.text("/spec/holderIdentity")
}
