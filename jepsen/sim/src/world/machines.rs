//! The machines of the members: they boot, crash, and come and go with the membership.

use rand::RngExt;

use super::World;
use crate::host::{Death, Host};
use crate::net::Id;
use crate::time::{MS, Nanos, SECOND, seconds};

/// How long the process of a removed member continues, so that the others can inform it.
const LEAVE_AFTER: Nanos = 5 * SECOND;

impl World<'_> {
    /// Boots the machines whose time has come.
    pub(super) fn boot(&mut self) -> anyhow::Result<()> {
        let due: Vec<Id> = self
            .hosts
            .values()
            .filter(|h| h.boots_at.is_some_and(|at| at <= self.now))
            .map(|h| h.id)
            .collect();
        for id in due {
            tracing::info!("m{id} boots");
            let host = self.hosts.get_mut(&id).expect("it is there");
            host.boot(&self.common, &self.founders)?;
        }
        Ok(())
    }

    /// Ends the process of a member. Its machine boots again after a random time.
    pub(super) fn crash(&mut self, id: Id, death: Death) -> anyhow::Result<()> {
        let down = self.random.random_range(10..6_000) * MS;
        let Some(host) = self.hosts.get_mut(&id).filter(|host| host.is_up()) else { return Ok(()) };
        tracing::info!(?death, "m{id} dies, for {} s", seconds(down));
        host.crash(&self.common, death)?;
        host.boots_at = Some(self.now + down);
        // The host may be up again before the next check.
        self.progress.set_healthy(id, id, false, self.now);
        self.common.oracle.lock().trace((id, "dies"));
        for watcher in self.watchers.iter_mut().filter(|watcher| watcher.host == Some(id)) {
            watcher.detach();
        }
        Ok(())
    }

    /// Creates machines for new members, and removes those of removed members after a while.
    pub(super) fn follow_membership(&mut self) -> anyhow::Result<()> {
        let members = self.common.oracle.lock().membership.clone();
        for (id, member) in &members {
            if !self.founders.contains(id) && self.known.insert(*id) {
                let mut host = Host::new(*id, self.dir, self.plan.wanted.seed ^ (id << 32), self.now)?;
                host.url.clone_from(&member.url);
                self.common.net.set_url(&host.url, *id);
                host.boots_at = Some(self.operator.starts_at.max(self.now));
                host.slowness = self.plan.slowness;
                host.mixed = !self.common.oracle.lock().is_native;
                self.hosts.insert(*id, host);
                self.disturb_replacement(*id);
            }
        }
        let now = self.now;
        let leaving = self.hosts.keys().filter(|id| !members.is_empty() && !members.contains_key(id));
        for id in leaving.copied().collect::<Vec<_>>() {
            let since = *self.leaving.entry(id).or_insert(now);
            if now - since > LEAVE_AFTER {
                self.crash(id, Death::Kill)?;
                self.hosts.remove(&id);
            }
        }
        Ok(())
    }
}
