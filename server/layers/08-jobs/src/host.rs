//! Records the load of the member, and the condition of its disk and its certificates.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base::clock::unix_time;
use base::shutdown::stopped;
use base::threads;
use net::tls::{CertificateFile, PeerAccess};
use node::insight::INSIGHT;
use node::insight::history::INTERVAL_SECONDS;
use node::insight::host::Condition;
use proto::insight::{Certificate, PeerPort};
use raft::Raft;
use state::Reader;
use tokio::sync::watch;
use tracing::warn;

/// The files of a member whose host is observed.
#[derive(Debug)]
pub struct Host {
    /// The data directory.
    pub data_dir: PathBuf,
    /// The certificates.
    pub certificates: Vec<CertificateFile>,
    /// The access to the peer port.
    pub peer_access: PeerAccess,
}

impl Host {
    /// Reads the condition. Waits for the disk.
    fn condition(&self) -> Condition {
        let disk = rustix::fs::statvfs(&self.data_dir).ok();
        let certificate = |file: &CertificateFile| {
            let (begin_unix_seconds, end_unix_seconds) = file.validity()?;
            let path = file.path.display().to_string();
            Some(Certificate {
                r#use: file.used_for.to_owned(),
                file: path,
                begin_unix_seconds,
                end_unix_seconds,
                is_authority: file.is_authority,
                address: String::new(),
            })
        };
        Condition {
            disk_free_bytes: disk.as_ref().map_or(0, |disk| disk.f_bavail * disk.f_frsize),
            disk_bytes: disk.as_ref().map_or(0, |disk| disk.f_blocks * disk.f_frsize),
            certificates: self.certificates.iter().filter_map(certificate).collect(),
            peer_port: self.peer_access.check(),
        }
    }
}

/// Records the load and the condition of the host at regular intervals, until the member stops.
pub async fn run(host: Host, raft: Raft, reader: Reader, mut stop: watch::Receiver<bool>) {
    let host = Arc::new(host);
    let mut reading: Option<tokio::task::JoinHandle<()>> = None;
    let mut has_warned = false;
    loop {
        // A disk that hangs must not stop the loop. Until it answers, the last known condition stays.
        if reading.as_ref().is_none_or(tokio::task::JoinHandle::is_finished) {
            let host = Arc::clone(&host);
            let raft = raft.clone();
            let read = move || {
                forget_needless_request(&raft);
                host.condition()
            };
            reading = Some(tokio::spawn(async move {
                if let Ok(condition) = threads::blocking(read).await {
                    *INSIGHT.condition.lock() = condition;
                }
            }));
        }
        let end = (unix_time().as_secs() / INTERVAL_SECONDS + 1) * INTERVAL_SECONDS;
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(end).saturating_sub(unix_time())) => {}
            () = stopped(&mut stop) => return,
        }
        INSIGHT.history.record(end, &raft.status());
        let peer_port = INSIGHT.condition.lock().peer_port;
        let is_open = reader.auth_enabled() && peer_port != PeerPort::Closed;
        if is_open && !has_warned {
            warn!(
                reason = peer_port.as_str_name(),
                "authentication is on, but clients can bypass it through the peer port; run `etcdctl doctor`"
            );
        }
        has_warned = is_open;
    }
}

/// A request on the wrong host must not allow a later repair.
fn forget_needless_request(raft: &Raft) {
    if let Some(repairs) = raft.repairs().filter(|it| it.is_requested() && raft.fence().finding().is_none()) {
        warn!("ignored the request for a repair: this member has found no damage");
        repairs.forget_request();
    }
}
