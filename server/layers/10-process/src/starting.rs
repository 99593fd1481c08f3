//! The loop of a start: survey the directory, let [`start::decide`] choose one step, and take it.
//!
//! This file decides nothing. Each arm of [`Start::take`] only carries its step out.

mod etcdutl;
pub(crate) mod facts;
mod leader;
mod listening;
#[cfg(test)]
mod tests;
mod versions;

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, bail};
use config::Config;
use datadir::{DataDir, Disk, Founding, Interrupted, Member, Rejoin};
use mutants::Rule;
use net::dial::Dialer;
use observe::repeats::{Repeats, without_current_time};
use proto::peer::RetireRequest;
use raft::transport::http::PeerHttp;
use recovery::Unusable;
use start::{
    Application, Census, Data, Facts, Heard, Intent, Memory, Move, Obstacle, Run, Step, Survey, Wait,
};
use tracing::{error, info, warn};

use self::facts::Surveyed;
use crate::parts::{self, StateObserver, Stored};
use crate::waiting::{PAUSE, REPEAT};
use crate::{adoption, census};

/// A member that may run. Its state and its log are not open yet.
pub(crate) struct Ready {
    pub run: Run,
    pub founding: Founding,
    pub stored: Stored,
    /// True if its directory has the mark of a removal.
    pub was_removed: bool,
    /// False if the member has just got its id, on a directory without data.
    pub is_restart: bool,
}

/// Returns when the member has an id and usable data. That may need the other members.
///
/// # Errors
/// If the member refuses to start, or a step fails.
pub(crate) async fn until_ready(
    config: &Config,
    dir: &DataDir,
    dialer: &Dialer,
    http: &PeerHttp,
) -> anyhow::Result<Ready> {
    let intent = facts::intent(config, dir.places());
    let logged = Repeats::every(REPEAT);
    let mut start = Start {
        config,
        dir,
        dialer,
        http,
        intent,
        census: Census::default(),
        memory: Memory::default(),
        logged,
        first_pause: None,
    };
    let observer = Arc::new(StateObserver::default());
    loop {
        let began = Instant::now();
        let surveyed = start.survey(&observer)?;
        let inspected_in = began.elapsed();
        let Some(run) = start.until_change(&surveyed).await? else { continue };
        start.warn_of_ignored_flags(&surveyed.survey);
        let Surveyed {
            survey: Survey { disk: Disk::Own(founding), marks, .. },
            stored: Some(Ok(usable)),
            repairs,
        } = surveyed
        else {
            unreachable!("only a member with usable data runs")
        };
        let stored = Stored { usable, observer, inspected_in, repairs };
        return Ok(Ready {
            run,
            founding,
            stored,
            was_removed: marks.is_removed,
            is_restart: !start.memory.is_new,
        });
    }
}

struct Start<'a> {
    config: &'a Config,
    dir: &'a DataDir,
    dialer: &'a Dialer,
    http: &'a PeerHttp,
    intent: Intent,
    census: Census,
    memory: Memory,
    logged: Repeats,
    first_pause: Option<Instant>,
}

/// The result of a step.
enum Taken {
    /// The survey still holds.
    SameDisk,
    /// The files have changed, or the flags by which the survey has read them.
    OtherDisk,
    /// The member may run.
    Last(Run),
}

impl Start<'_> {
    fn survey(&self, observer: &Arc<StateObserver>) -> anyhow::Result<Surveyed> {
        let places = self.dir.places();
        let options = parts::state_options(self.config, places, observer.clone());
        let repairs_max = usize::try_from(self.config.flags.max_repairs_per_day)?;
        facts::survey(self.dir, &self.intent, repairs_max, |member_id, accepts| {
            recovery::inspect(places, member_id, options, accepts)
        })
    }

    /// Takes steps until the member may run, or the survey is out of date.
    async fn until_change(&mut self, surveyed: &Surveyed) -> anyhow::Result<Option<Run>> {
        self.census = Census::default();
        loop {
            let facts = Facts {
                intent: &self.intent,
                survey: &surveyed.survey,
                census: &self.census,
                memory: &self.memory,
            };
            census::announce(start::vacancy(facts), self.http);
            match self.take(start::decide(facts), surveyed).await? {
                Taken::SameDisk => {}
                Taken::OtherDisk => return Ok(None),
                Taken::Last(run) => return Ok(Some(run)),
            }
        }
    }

    async fn take(&mut self, step: Step, surveyed: &Surveyed) -> anyhow::Result<Taken> {
        match step {
            Step::Run(run) => Ok(Taken::Last(run)),
            Step::Found(next) => {
                if self.intent.is_automatic {
                    info!("no member has data: founding a new cluster");
                }
                self.begin(next)
            }
            Step::Join(next) => match versions::check(&next, &self.census, self.config, self.dialer).await {
                Ok(()) => self.begin(next),
                Err(error) if self.intent.is_automatic => Ok(self.wait(Wait::Empty(failed(&error))).await),
                Err(error) => Err(error),
            },
            Step::Apply(application) => self.apply(&application, &surveyed.survey).await,
            Step::Retire { rejoin, others } => self.retire(rejoin, &others, surveyed).await,
            Step::Move(change) => self.change(change, surveyed).await.map(|()| Taken::OtherDisk),
            Step::Discover => {
                self.memory.list = Some(facts::list(self.config).await?);
                Ok(Taken::SameDisk)
            }
            Step::Ask(question) => {
                self.census.0.append(&mut census::take(&question, self.dialer).await.0);
                Ok(Taken::SameDisk)
            }
            Step::Listen(member, limit) => {
                self.memory.heard = listening::listen(&member, limit, self.http).await;
                Ok(Taken::SameDisk)
            }
            Step::IgnoreForce => {
                warn!(
                    "--force-new-cluster is ignored, because it was set at the last start too, and a majority of this cluster runs: \
                     remove the flag"
                );
                self.intent.forces = false;
                Ok(Taken::OtherDisk)
            }
            Step::Wait(wait) => Ok(self.wait(wait).await),
            Step::Refuse(refusal) => bail!(refusal.explain(self.dir.places(), &self.intent.name)),
        }
    }

    async fn change(&mut self, change: Move, surveyed: &Surveyed) -> anyhow::Result<()> {
        let Self { config, dir, dialer, http, .. } = *self;
        match change {
            Move::Finish(interrupted) => dir.finish(&interrupted),
            Move::Upgrade => dir.finish(&Interrupted::FromEtcd),
            Move::RestoreSnapshot => etcdutl::restore_snapshot(config, dir).await,
            Move::AwaitBackup => dir.await_backup(),
            Move::RestoreBackup => {
                census::announce(None, http);
                self.memory.is_new = true;
                etcdutl::restore_backup(config, dir).await
            }
            Move::MakeWayForRestore => dir.make_way_for_restore(),
            Move::Convert => adoption::adopt(dir.clone(), config, dialer, http).await,
            Move::SetAside => dir.set_removed_aside(),
            Move::RecordRepair => {
                let rejoin =
                    &surveyed.survey.marks.replaced.as_ref().context("no replacement has begun")?.rejoin;
                let old_files = dir.record_repair(rejoin, &surveyed.repairs)?.display().to_string();
                warn!(
                    reason = rejoin.reason,
                    old_files,
                    "this member has repaired itself: it has a new id, and gets its data from the others; check its disk"
                );
                Ok(())
            }
        }
    }

    /// Stores the first id.
    fn begin(&mut self, mut founding: Founding) -> anyhow::Result<Taken> {
        founding.begin_if_alone();
        census::announce(None, self.http);
        self.dir.save_founding(founding)?;
        self.memory.is_new = true;
        Ok(Taken::OtherDisk)
    }

    async fn apply(&mut self, application: &Application, survey: &Survey) -> anyhow::Result<Taken> {
        // No id is wasted on a member whose log has no place.
        self.dir.lock_log()?;
        let obstacle = match leader::apply(application, self.config, self.dialer).await {
            Ok(founding) => return self.begin(founding),
            Err(error) => failed(&error),
        };
        let wait = match &survey.marks.replaced {
            Some(replaced) => Wait::WithoutId(replaced.old_files.display().to_string(), obstacle),
            None => Wait::Empty(obstacle),
        };
        Ok(self.wait(wait).await)
    }

    async fn retire(
        &mut self,
        rejoin: Rejoin,
        others: &[Member],
        surveyed: &Surveyed,
    ) -> anyhow::Result<Taken> {
        let (Disk::Own(own), Some(Err(Unusable::NeedsNewId { history, .. }))) =
            (&surveyed.survey.disk, &surveyed.stored)
        else {
            unreachable!("only a member with a lost log retires")
        };
        census::announce(None, self.http);
        self.report_damage(&rejoin.reason);
        let request = RetireRequest { member_id: own.identity.member_id, history: Some(history.clone()) };
        let mut removed = self.dir.check_replaceable();
        if removed.is_ok() {
            removed = leader::retire(request, rejoin.cluster_id, others, self.config, self.dialer).await;
        }
        match removed {
            Err(error) if !mutants::breaks(Rule::RetireFirst) => {
                let wait = Wait::Unrepaired(rejoin.reason.clone(), failed(&error));
                self.memory.retiring = Some(rejoin);
                Ok(self.wait(wait).await)
            }
            _ => self.dir.mark_replaced(&rejoin).map(|()| Taken::OtherDisk),
        }
    }

    async fn wait(&mut self, wait: Wait) -> Taken {
        if let Wait::Unrepaired(reason, _) = &wait {
            self.report_damage(reason);
        }
        let text = wait.explain(self.dir.places());
        if self.logged.allow(&without_current_time(&text)) {
            warn!("{text}");
            if matches!(wait, Wait::Empty(_)) && self.intent.survivor.is_some() {
                warn!("--survivor names this member, which has no data: name a member that has data");
            }
        }
        let first_pause = *self.first_pause.get_or_insert_with(Instant::now);
        tokio::time::sleep(PAUSE).await;
        self.memory.waited = first_pause.elapsed();
        self.memory.heard = Heard::NotYet;
        self.census = Census::default();
        Taken::SameDisk
    }

    fn report_damage(&self, reason: &str) {
        if self.logged.allow(reason) {
            error!(reason, "this member's data is damaged: it asks the others for a new id");
        }
    }

    fn warn_of_ignored_flags(&self, Survey { disk, data, .. }: &Survey) {
        let (Disk::Own(own), Some(Data::Usable { members, .. })) = (disk, data) else { return };
        if self.memory.is_new {
            return;
        }
        if !self.config.flags.discovery_endpoints.0.is_empty() {
            warn!(
                "wal-dir" = %self.config.wal_dir.display(),
                "discovery token is ignored since cluster already initialized; valid logs are found"
            );
        }
        let own_id = own.identity.member_id;
        let name = &self.intent.name;
        let members = if members.is_empty() { &own.founders } else { members };
        if let Some(named) = members.iter().find(|member| member.id != own_id && member.name == *name) {
            warn!(
                data_dir = %self.config.data_dir.display(),
                "this is the data directory of member {own_id:x}, but {name} is the name of member {:x}: check --data-dir and --name",
                named.id
            );
        }
    }
}

fn failed(error: &anyhow::Error) -> Obstacle {
    Obstacle::Failed(format!("{error:#}"))
}
