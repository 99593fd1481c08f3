//! Gives etcd's responses to a watcher that is not live: up to 1,000 revisions each, with the store's revision in the header.
//!
//! A step of a sweep may find fewer events than such a response has. So the sweep keeps a draft for the watcher. A draft begins
//! only if the queue has space. A complete draft is queued even if the queue has filled meanwhile, because its events would
//! otherwise be read again. A draft is dropped only if memory runs out, or if its sweep ends early.

use bytes::Bytes;
use state::Fault;

use super::Table;
use super::delivery::{Delivery, Outcome};
use super::draft::{Content, Cut, Draft, Events};
use super::watcher::State;
use crate::changes::matcher::{BODY_BYTES_MAX, WatcherKey};
use crate::queue::item::Item;
use crate::queue::postponed::Positions;

impl Table {
    /// Delivers the changes of a sweep to a watcher that is not live.
    pub(super) fn deliver_history(
        &mut self,
        key: WatcherKey,
        matched: usize,
        delivery: &mut Delivery<'_>,
    ) -> Result<Outcome, Fault> {
        let sweep = delivery.sweep.as_mut().expect("a synced watcher is live");
        let mut draft = sweep.drafts.remove(&key);
        if draft.is_none() {
            if !self.streams[self.watchers[key].stream].queue.accepts_events() {
                return Ok(self.at_full_queue(key, matched, delivery));
            }
            if sweep.is_last_step && self.has_one_body(key, matched, delivery)? {
                return self.queue_events(key, matched, delivery);
            }
            self.watchers[key].lacked_memory |= !self.budget.may_reserve();
        }
        if self.outgrows_draft(key, matched, delivery, draft.as_ref()) {
            self.watchers[key].has_large_responses = true;
            if draft.is_some() {
                self.restart_for_positions(key, draft, delivery.position);
                return Ok(Outcome::Left);
            }
        }
        let outcome = match self.watchers[key].drafts_positions() {
            true => Ok(self.draft_positions(key, matched, delivery, &mut draft)),
            false => self.draft_events(key, matched, delivery, &mut draft),
        };
        if let (Some(draft), Some(sweep)) = (draft, &mut delivery.sweep) {
            sweep.drafts.insert(key, draft);
        }
        outcome
    }

    /// Queues the last response of a watcher whose sweep has read everything up to `head`.
    pub(super) fn finish_draft(&mut self, key: WatcherKey, draft: Draft, head: i64) {
        match draft.content {
            Content::Events(events) if events.count == 0 => {}
            Content::Events(events) => self.queue_history(key, events, head),
            Content::Positions(positions) if positions.first().is_none() => {}
            Content::Positions(positions) => self.queue_postponed(key, positions, head + 1, head),
        }
    }

    /// True if all changes for the watcher can be queued as one small response.
    fn has_one_body(
        &self,
        key: WatcherKey,
        matched: usize,
        delivery: &mut Delivery<'_>,
    ) -> Result<bool, Fault> {
        if self.lacks_memory(key, matched, delivery) {
            return Ok(false);
        }
        let wanted = self.watchers[key].wanted(matched);
        let body = delivery.watchers.body(wanted, delivery.changes, delivery.view, None)?;
        Ok(body.is_none_or(|body| !body.more))
    }

    /// True if the watcher accepts fragments, and these changes make its response too large to keep the events.
    fn outgrows_draft(
        &self,
        key: WatcherKey,
        matched: usize,
        delivery: &Delivery<'_>,
        draft: Option<&Draft>,
    ) -> bool {
        let watcher = &self.watchers[key];
        if !watcher.fragment || watcher.drafts_positions() {
            return false;
        }
        let added = delivery.watchers.bytes(watcher.wanted(matched), delivery.changes);
        draft.map_or(0, Draft::event_bytes) + added > BODY_BYTES_MAX
    }

    fn draft_events(
        &mut self,
        key: WatcherKey,
        matched: usize,
        delivery: &mut Delivery<'_>,
        draft: &mut Option<Draft>,
    ) -> Result<Outcome, Fault> {
        loop {
            if !self.budget.may_reserve() {
                self.watchers[key].lacked_memory = true;
                self.restart_for_positions(key, draft.take(), delivery.position);
                return Ok(Outcome::Left);
            }
            let wanted = self.watchers[key].wanted(matched);
            let body = delivery.watchers.body(wanted, delivery.changes, delivery.view, Some(&self.budget))?;
            // Revisions count for the response even if the filters have removed all their events.
            let mut body = body.unwrap_or_default();
            loop {
                let (mut events, mut memory) = match draft.take() {
                    Some(Draft { content: Content::Events(events), memory }) => (events, memory),
                    Some(_) => unreachable!("a draft keeps its kind"),
                    None => (Events::default(), self.budget.reserve(size_of::<Draft>())),
                };
                let changes =
                    delivery.watchers.positions(self.watchers[key].wanted(matched), delivery.changes);
                let (next, revision) = match events.take_from(&mut body, changes) {
                    Some(Cut::Revisions(next)) => (next, delivery.view.revision()),
                    Some(Cut::Bytes(next)) => (next, next - 1),
                    None => {
                        memory.grow(size_of::<Bytes>());
                        *draft = Some(Draft { content: Content::Events(events), memory });
                        break;
                    }
                };
                self.watchers[key].next = next;
                self.queue_history(key, events, revision);
                if !self.streams[self.watchers[key].stream].queue.accepts_events() {
                    return Ok(Outcome::QueueFull);
                }
            }
            let watcher = &mut self.watchers[key];
            watcher.next = watcher.next.max(body.last + 1);
            if !body.more {
                return Ok(Outcome::Served);
            }
        }
    }

    /// Drops the events of a draft. Another sweep collects their positions.
    fn restart_for_positions(&mut self, key: WatcherKey, draft: Option<Draft>, position: i64) {
        Draft::abandon(draft, &mut self.watchers[key], position);
        self.wait_for_sweep(key);
    }

    fn draft_positions(
        &mut self,
        key: WatcherKey,
        matched: usize,
        delivery: &Delivery<'_>,
        draft: &mut Option<Draft>,
    ) -> Outcome {
        let mut positions = match draft.take().map(|draft| draft.content) {
            Some(Content::Positions(positions)) => positions,
            Some(Content::Events(_)) => unreachable!("a draft keeps its kind"),
            None => Positions::default(),
        };
        let wanted = self.watchers[key].wanted(matched);
        let rest = positions.add(delivery.watchers.positions(wanted, delivery.changes));
        if self.budget.is_overdrawn() {
            positions.join();
        }
        if let Some(next) = rest {
            self.queue_postponed(key, positions, next, delivery.view.revision());
            return Outcome::Left;
        }
        let memory = self.budget.reserve(size_of::<Draft>() + positions.bytes());
        *draft = Some(Draft { content: Content::Positions(positions), memory });
        Outcome::Served
    }

    fn queue_history(&mut self, key: WatcherKey, Events { parts, first, count, .. }: Events, revision: i64) {
        let watcher = &mut self.watchers[key];
        debug_assert!(watcher.state == State::CatchingUp, "only a watcher in a sweep has a draft");
        watcher.floor = watcher.floor.max(revision);
        self.streams[watcher.stream].queue.push(Item::History {
            id: watcher.id,
            revision,
            first,
            fragment: watcher.fragment,
            count,
            parts,
        });
        self.count_queued(key, count);
    }
}
