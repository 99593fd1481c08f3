//! Checks that no rule is violated: gives the events of each step to the oracle, and compares the data at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::bail;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::{COMPARE_EVERY, Report, World};
use crate::client::{self, Answer};
use crate::host::Host;
use crate::time::MS;

impl World<'_> {
    /// Checks everything that happened in this step.
    pub(super) fn check(&mut self) -> anyhow::Result<()> {
        let oracle = Arc::clone(&self.common.oracle);
        let mut oracle = oracle.lock();
        let compare = self.is_time_for(COMPARE_EVERY);
        for host in self.hosts.values() {
            let Some(member) = host.member_even_if_paused() else { continue };
            let (term, leads) = member.node.raft().role();
            if leads {
                oracle.leads(host.id, term, &member.log);
            }
            if compare {
                let status = member.node.status();
                oracle.status(host.id, status.term.get(), status.committed.get());
                oracle.compare_log(host.id, &member.log);
                if status.is_fenced && !host.has_damaged_state
                    || member.node.raft().divergence().borrow().is_some()
                {
                    oracle.violated(format!("m{} reports that its data differs from the others", host.id));
                }
            }
        }
        let answers = std::mem::take(&mut *self.answers.lock());
        for (asked, answer) in answers {
            tracing::debug!("client {} gets: {answer:?}", asked.client);
            self.report.answers += 1;
            client::check(&mut oracle, &asked, &answer);
            if let Some(member) = self.hosts.get(&asked.host).and_then(Host::member_even_if_paused) {
                client::check_leader(&mut oracle, &asked, &answer, member.node.raft().role());
            }
            self.note(&asked, &answer);
            if let Err(violation) = self.check_served(&asked, &answer, &oracle.voters()) {
                oracle.violated(violation);
            }
            if let Some(client) = self.clients.get_mut(asked.client)
                && client.number == asked.number
            {
                client.asked = None;
                client.at = self.now + self.random.random_range(0..=self.plan.think_max);
                if answer.is_failure() {
                    client.at += 20 * MS;
                    client.host =
                        *self.hosts.keys().collect::<Vec<_>>().choose(&mut self.random).map_or(&1, |id| id);
                }
            }
        }
        for watcher in &mut self.watchers {
            watcher.check(&mut oracle);
        }
        if let Some(violation) = oracle.violation() {
            bail!("{violation}");
        }
        Ok(())
    }

    /// Checks the final data: it must be the same on all members, and the same as in the model.
    pub(super) fn finish(mut self) -> anyhow::Result<Report> {
        let mut oracle = self.common.oracle.lock();
        let mut hashes = BTreeMap::new();
        for host in self.hosts.values() {
            let Some(member) = host.member(self.now) else { continue };
            let reader = member.node.reader();
            if let Ok(hash) = reader.hash_kv(0)? {
                hashes.insert(host.id, hash.hash);
            }
            let revision = reader.view().revision();
            if revision != oracle.model.revision() {
                bail!("m{} ends at revision {revision}, not {}", host.id, oracle.model.revision());
            }
            if let Answer::Rows { revision, rows } = client::rows(&reader.view()) {
                oracle.read(&format!("m{} at the end", host.id), &client::all_keys(), revision, &rows);
            }
        }
        if hashes.values().collect::<BTreeSet<_>>().len() > 1 {
            bail!("members differ at the end: {hashes:x?}");
        }
        let both = self.refused.iter().find(|value| oracle.has_value(value));
        if let Some(value) = both {
            bail!("a refused write was executed: {}", String::from_utf8_lossy(value));
        }
        if let Some(violation) = oracle.violation() {
            bail!("{violation}");
        }
        let report = &mut self.report;
        report.simulated = self.now;
        report.entries = oracle.decided();
        report.elections = oracle.elections;
        report.installs = oracle.installs;
        report.repairs = self.hosts.values().map(Host::repairs).sum();
        report.events = self.watchers.iter().map(|watcher| watcher.events).sum();
        report.hash = oracle.trace_hash();
        drop(oracle);
        Ok(std::mem::take(&mut self.report))
    }
}
