//! Steps that end and start members, also with wrong flags.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use anyhow::Result;
use rustix::process::Signal;
use tokio::time::timeout;

use super::{Listed, Operator};

/// How long a member may take to stop, before it is killed.
const STOP_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the operator waits for a member that has started.
const START_TIME_MAX: Duration = Duration::from_secs(10);
/// The exit statuses after a panic in Go and in Rust.
const PANICS: [i32; 2] = [2, 101];
pub(super) const FORCE: &str = "--force-new-cluster";
pub(super) const EXISTING: &str = "--initial-cluster-state=existing";
/// How often a member that is forced by mistake starts again if it ends before it is ready.
const FORCED_RESTARTS: usize = 2;
/// The other members end within this time after a forced member has called them removed.
const REMOVED_END_WITHIN: Duration = Duration::from_secs(4);

impl Operator {
    pub async fn kill(&mut self, at: usize) -> Result<()> {
        if self.cluster[at].runs() {
            self.cluster[at].kill().await?;
        }
        Ok(())
    }

    pub async fn kill_all(&mut self) -> Result<()> {
        for at in self.all() {
            self.kill(at).await?;
        }
        Ok(())
    }

    /// Sends SIGTERM, and SIGKILL after a while, as systemd does.
    pub async fn stop(&mut self, at: usize) -> Result<()> {
        self.signal(at, Signal::TERM);
        self.signal(at, Signal::CONT);
        self.cluster[at].wait_exit(STOP_TIME_MAX).await.ok();
        self.kill(at).await
    }

    pub fn pause(&mut self, at: usize) {
        self.signal(at, Signal::STOP);
    }

    /// Starts a member unless it is retired, or resumes a paused one. Does not wait for it.
    pub async fn start(&mut self, at: usize) -> Result<()> {
        if self.cluster[at].runs() {
            self.signal(at, Signal::CONT);
            return Ok(());
        }
        if self.hosts[at].is_retired {
            return Ok(());
        }
        self.notice_crash(at);
        for port in std::mem::take(&mut self.hosts[at].new_ports) {
            self.network().listen(port, at, self.cluster[at].peer_port()).await?;
        }
        self.cluster[at].spawn()
    }

    /// Starts a member, and waits until it is ready, has ended, or has taken too long.
    pub async fn start_and_wait(&mut self, at: usize) -> Result<()> {
        self.start(at).await?;
        self.wait_until_ready(at).await;
        Ok(())
    }

    pub async fn start_all(&mut self) -> Result<()> {
        for at in self.all() {
            self.start(at).await?;
        }
        Ok(())
    }

    pub async fn restart(&mut self, at: usize) -> Result<()> {
        self.stop(at).await?;
        self.start(at).await
    }

    /// Ends a member for good.
    pub async fn retire(&mut self, at: usize) -> Result<()> {
        self.hosts[at].is_retired = true;
        self.kill(at).await
    }

    /// Lets a member form a cluster of its own beside the others, with its clients. Once it has been ready and has ended,
    /// nobody starts it again.
    pub async fn force_by_mistake(&mut self, at: usize) -> Result<()> {
        if self.hosts[at].is_retired {
            return Ok(());
        }
        self.copies.fork();
        self.start_wrongly(at, |options| options.args.push(FORCE.to_owned())).await?;
        self.wait_until_ready(at).await;
        // etcd may panic at the old leader's first heartbeat. systemd starts it again, and it then ends the other members.
        for _ in 0..FORCED_RESTARTS {
            self.start_and_wait(at).await?;
        }
        // Otherwise the next step would find a leader among them, but only with the store whose member starts faster.
        tokio::time::sleep(REMOVED_END_WITHIN).await;
        self.hosts[at].is_retired = true;
        self.copies.empty(at);
        Ok(())
    }

    /// Follows the manual for a lost majority. The chosen member may lack the last writes.
    pub async fn force_new_cluster(&mut self, at: usize) -> Result<()> {
        if self.hosts[at].is_retired {
            return Ok(());
        }
        let has_peers = self.others(at).iter().any(|other| self.hosts[*other].listed != Listed::No);
        for other in self.others(at) {
            self.retire(other).await?;
            self.hosts[other].listed = Listed::No;
        }
        self.stop(at).await?;
        self.correct_options(at);
        self.hosts[at].listed = Listed::Yes;
        // The only member of a cluster must vote.
        self.hosts[at].is_learner = false;
        if has_peers {
            self.copies.begin_anew(1, self.clock.now());
        }
        self.copies.shrink_to(1);
        self.cluster[at].options_mut().args.push(FORCE.to_owned());
        self.start_and_wait(at).await?;
        self.cluster[at].options_mut().args.pop();
        Ok(())
    }

    pub async fn start_with_wrong_state(&mut self, at: usize) -> Result<()> {
        self.start_wrongly(at, |options| {
            let has_joined = options.args.iter().any(|flag| flag == EXISTING);
            options.args.push(if has_joined { "--initial-cluster-state=new" } else { EXISTING }.to_owned());
        })
        .await
    }

    pub async fn start_with_old_list(&mut self, at: usize) -> Result<()> {
        let list = self.hosts[at].old_list.clone();
        self.start_wrongly(at, |options| options.initial_cluster = Some(list)).await
    }

    /// Restarts a member with changed options. They stay until [`Operator::correct_options`].
    pub(super) async fn start_wrongly(
        &mut self,
        at: usize,
        change: impl FnOnce(&mut tests::Options),
    ) -> Result<()> {
        if self.hosts[at].is_retired {
            return Ok(());
        }
        self.stop(at).await?;
        self.correct_options(at);
        self.hosts[at].right_options = Some(self.cluster[at].options().clone());
        change(self.cluster[at].options_mut());
        self.start(at).await
    }

    /// Gives a member its right options for the next start. Returns true if it had wrong ones.
    pub(super) fn correct_options(&mut self, at: usize) -> bool {
        let Some(options) = self.hosts[at].right_options.take() else { return false };
        *self.cluster[at].options_mut() = options;
        true
    }

    /// The members that run and are not paused. The founder of an old cluster comes first.
    pub(super) fn awake(&mut self) -> Vec<usize> {
        let mut all: Vec<usize> = (0..self.hosts.len()).collect();
        all.rotate_left(self.all().len());
        all.retain(|&at| self.cluster[at].runs() && !self.cluster[at].is_paused());
        all
    }

    /// Records it if the last process of a member has crashed. A refusal or a removal ends it with the status 0 or 1.
    pub(super) fn notice_crash(&mut self, at: usize) {
        let Ok(Some(status)) = self.cluster[at].exited() else { return };
        let own_signals = [Signal::ABORT, Signal::SEGV, Signal::BUS].map(|signal| Some(signal.as_raw()));
        if own_signals.contains(&status.signal()) || PANICS.map(Some).contains(&status.code()) {
            self.crashed.insert(self.hosts[at].name);
        }
    }

    async fn wait_until_ready(&mut self, at: usize) {
        timeout(START_TIME_MAX, self.cluster[at].ready()).await.ok();
    }

    pub(super) fn signal(&mut self, at: usize, signal: Signal) {
        // This fails if the member does not run.
        self.cluster[at].signal(signal).ok();
    }
}

/// The same URL with another port.
pub(super) fn with_port(url: &str, port: u16) -> String {
    let (host, _) = url.rsplit_once(':').expect("the URLs of members have ports");
    format!("{host}:{port}")
}
