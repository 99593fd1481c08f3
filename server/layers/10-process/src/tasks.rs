//! Starts the background tasks of a member, and stops them.
//!
//! | task | at an error | at shutdown |
//! |---|---|---|
//! | [`jobs::expiry`] | tries again in the next round | ends; the next leader counts the leases again |
//! | [`jobs::space_alarm`], [`jobs::prefix_sizes`], [`compactor`], [`cluster_version`], [`promotion`] | logs it, and tries again in the next round | ends |
//! | [`flush`], [`mod@format`], [`file_check`] | logs it, and tries again in the next round | ends |
//! | [`dispute`], [`corruption`], [`data_check`] | logs it; only different data fences a member, or raises an alarm | ends; the data check continues after a start |
//! | [`etcd_check`], in a mixed cluster instead of the first and the last | tries again; only different data ends the member | ends |
//! | [`leader::end_streams`] | has none | ends all streams of clients |
//! | [`leader::log_changes`], `missing`, [`Ui::record_events`], [`Examiner::export`] | has none | ends |
//! | [`host`] | keeps the last known condition | ends |
//! | [`full_disk`] | tries again in the next round | ends |
//! | [`archiver`] | reports it, and tries again; the log keeps the entries | a leader first uploads its last entries |
//! | [`serve`] | ends the member | the member waits for open requests |
//!
//! A fault of the storage or a panic ends the process, in every task. Raft, the watches and [`jobs::database_file`] have threads of their own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use client::examination::Examiner;
use client::serve::{self, Listener, Transport};
use client::ui::Ui;
use config::Config;
use config::gates::Gate;
use config::value::GoDuration;
use datadir::{DataDir, Reserve};
use jobs::integrity::{corruption, data_check, dispute, etcd_check, file_check};
use jobs::{archiver, cluster_version, compactor, flush, format, full_disk, host, leader, promotion};
use net::dial::Dialer;
use net::tls::{CertificateFile, PeerAccess};
use node::Node;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::warn;

use crate::end::GRACE;
use crate::missing;
use crate::peer_view::PeerView;

/// How long a member that stops waits for its last upload to the archive.
const LAST_UPLOAD_MAX: Duration = Duration::from_secs(2);

/// The running tasks of a member.
pub(super) struct Tasks {
    node: Node,
    stop: watch::Sender<bool>,
    /// The archiver, and the signal for its last upload. `None`: there is no archive.
    archiver: Option<(JoinHandle<()>, oneshot::Sender<()>)>,
    /// True when the client ports may answer.
    started: watch::Sender<bool>,
    /// The task that serves the client ports, once they accept connections.
    serving: Option<JoinHandle<io::Result<()>>>,
}

impl Tasks {
    /// Starts all tasks but the checks of the data and the client ports.
    pub(super) fn start(
        config: &Config,
        node: &Node,
        dialer: &Dialer,
        cluster: PeerView,
        archive: Option<archiver::Settings>,
        reserves: Vec<Reserve>,
    ) -> anyhow::Result<Self> {
        let (stop, stopping) = watch::channel(false);
        jobs::start_essential(node, &stopping);
        let certificates = CertificateFile::all(config)?;
        let files = host::Host {
            data_dir: config.data_dir.clone(),
            certificates,
            peer_access: PeerAccess::of(config),
        };
        tokio::spawn(host::run(files, node.raft().clone(), node.reader().clone(), stopping.clone()));
        let (finish, finishing) = oneshot::channel();
        let has_archive = archive.is_some();
        let archiver = tokio::spawn(archiver::run(node.clone(), archive, finishing, stopping.clone()));
        let archiver = has_archive.then_some((archiver, finish));
        tokio::spawn(full_disk::refuse_writes(reserves, node.clone(), stopping.clone()));
        tokio::spawn(flush::run(node.clone(), stopping.clone()));
        if let Some(kept) = config.auto_compaction {
            tokio::spawn(compactor::run(node.clone(), kept, stopping.clone()));
        }
        tokio::spawn(leader::log_changes(node.clone(), stopping.clone()));
        tokio::spawn(missing::follow(cluster, dialer.connection_errors().clone(), stopping.clone()));
        let downgrade_interval = unless_zero(config.flags.downgrade_check_time);
        tokio::spawn(cluster_version::run(node.clone(), dialer.clone(), downgrade_interval, stopping));
        Ok(Self { node: node.clone(), stop, archiver, started: watch::Sender::new(false), serving: None })
    }

    /// Starts to examine the cluster regularly, for the metrics.
    pub(super) fn export_findings(&self, examiner: Examiner) {
        tokio::spawn(examiner.export(self.stop.subscribe()));
    }

    /// Starts to record the events for the page.
    pub(super) fn record_events(&self, ui: Arc<Ui>) {
        tokio::spawn(ui.record_events(self.node.clone(), self.stop.subscribe()));
    }

    /// Starts to wait for the moment at which the directory can get the newest format.
    pub(super) fn raise_format(&self, dir: &DataDir) {
        tokio::spawn(format::run(self.node.clone(), dir.format(), self.stop.subscribe()));
    }

    /// Starts the regular checks of the data. They follow the check at the start.
    pub(super) fn start_checks(&self, config: &Config, dir: &DataDir) {
        let flags = &config.flags;
        let settings = data_check::Settings::new(flags, dir.places().data_check());
        let checks = corruption::Checks {
            data: unless_zero(flags.corrupt_check_time),
            compacted: unless_zero(flags.compact_hash_check_time)
                .filter(|_| config.feature(Gate::CompactHashCheck)),
        };
        let node = self.node.clone();
        let stop = self.stop.subscribe();
        let interval = flags.data_check_interval.0;
        if !interval.is_zero() {
            node.set_index_checked(false);
            tokio::spawn(file_check::run(node.clone(), interval, stop.clone()));
        }
        tokio::spawn(corruption::run(node.clone(), checks, stop.clone()));
        tokio::spawn(async move {
            etcd_check::run(node.clone(), settings.clone(), stop.clone()).await;
            if !node.raft().is_mixed() {
                tokio::spawn(dispute::run(node.clone(), stop.clone()));
                data_check::run(node, settings, stop).await;
            }
        });
    }

    /// Returns the function that lets a learner ask for its vote. The learner must have published its name by then.
    pub(super) fn promotion(&self) -> impl FnOnce() + use<> {
        let promotion = promotion::run(self.node.clone(), self.stop.subscribe());
        move || drop(tokio::spawn(promotion))
    }

    /// Accepts the connections of clients. Until [`Tasks::serve`], they get no answer.
    pub(super) fn accept_clients(
        &mut self,
        listeners: Vec<Listener>,
        transport: Transport,
        examiner: Examiner,
    ) {
        let serving =
            serve::run(listeners, transport, examiner, self.started.subscribe(), self.stop.subscribe());
        self.serving = Some(tokio::spawn(serving));
    }

    /// Lets the client ports answer. The task ends before [`Tasks::stop`] only at an error.
    pub(super) fn serve(&mut self) -> &mut JoinHandle<io::Result<()>> {
        self.started.send_replace(true);
        self.serving.as_mut().expect("the ports accept connections before they answer")
    }

    /// Lets a leader upload its last entries. This must precede the transfer of its leadership.
    pub(super) async fn finish_archive(&mut self) {
        let Some((mut archiver, finish)) = self.archiver.take() else { return };
        // An error means that the task has ended.
        finish.send(()).ok();
        if timeout(LAST_UPLOAD_MAX, &mut archiver).await.is_err() {
            archiver.abort();
            warn!("the last upload to the archive takes too long: the next leader uploads these entries");
        }
    }

    /// Ends all tasks, and waits for open requests.
    pub(super) async fn stop(self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        if let Some(serving) = self.serving {
            match timeout(2 * GRACE, serving).await {
                Ok(ended) => ended.context("the listeners' task")?.context("listeners")?,
                Err(_elapsed) => warn!("open requests did not end in time"),
            }
        }
        Ok(())
    }
}

fn unless_zero(time: GoDuration) -> Option<Duration> {
    Some(time.get()).filter(|time| !time.is_zero())
}
