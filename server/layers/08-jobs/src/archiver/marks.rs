//! Writes the marks of a branch (`archive::marks`), and tells a copy of the cluster from the one that wrote them.

use std::time::Duration;

use anyhow::{Context, Result};
use archive::marks::{self, End, Fact, Mark, Members, Origin, Start};
use archive::plan::Place;
use archive::{Branch, Error, Moment, time};
use datadir::url::same_but_for_scheme;
use node::Node;
use objects::Store;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The marks of the branch that this member writes.
pub(super) struct Marks {
    branch: Branch,
    /// The newest end, and when this member last made sure that the store has it.
    end: (End, Instant),
    /// When this member last looked for the ends of others.
    listed_at: Instant,
    /// Older ends that are still in the store.
    outdated: Vec<Mark>,
    removing: JoinSet<()>,
}

/// This member and its store.
#[derive(Clone, Copy)]
pub(super) struct Writer<'a> {
    pub(super) node: &'a Node,
    pub(super) store: &'a Store,
    /// The member's `--initial-advertise-peer-urls`.
    pub(super) peer_urls: &'a [String],
}

impl Marks {
    /// Writes the marks that a branch lacks. `found` are those that it has. `since`: the first known moment of its data.
    pub(super) async fn open(
        writer: Writer<'_>,
        branch: Branch,
        found: &[Mark],
        origin: Origin,
        since: Option<Moment>,
    ) -> Result<Self> {
        let mut outdated: Vec<Mark> =
            found.iter().filter(|mark| mark.fact.end().is_some()).copied().collect();
        let end = outdated.pop().and_then(|mark| mark.fact.end());
        let first_end = End { index: 0, time: time::now() };
        if end.is_none() {
            writer.save(branch, Fact::End(first_end)).await?;
        }
        if found.iter().all(|mark| mark.fact.origin().is_none()) {
            let view = writer.node.reader().view();
            let now = Start { revision: view.revision(), time: first_end.time };
            let start = since.map_or(now, |first| Start { revision: first.revision, time: first.time });
            writer.save(branch, Fact::Origin(origin, start)).await?;
        }
        Ok(Self {
            branch,
            end: (end.unwrap_or(first_end), Instant::now()),
            listed_at: Instant::now(),
            outdated,
            removing: JoinSet::new(),
        })
    }

    /// Returns false if another member has recorded a later end. A clone of the members' disks has the same branch, and must not
    /// add its entries to ours. So this looks before each upload of changes, and otherwise after `refresh`.
    pub(super) async fn are_own(
        &mut self,
        writer: Writer<'_>,
        has_changes: bool,
        refresh: Duration,
    ) -> Result<bool> {
        if !has_changes && self.listed_at.elapsed() < refresh {
            return Ok(true);
        }
        let found = writer.list(self.branch).await?;
        self.listed_at = Instant::now();
        Ok(found.iter().filter_map(|mark| mark.fact.end()).all(|end| end <= self.end.0))
    }

    /// Records that the branch restores all entries of `place`, until the time `now`. An unchanged end is written again after
    /// `refresh`, in case that the store has lost it.
    pub(super) async fn advance(
        &mut self,
        writer: Writer<'_>,
        place: &Place,
        now: u64,
        refresh: Duration,
    ) -> Result<()> {
        let (old, checked_at) = self.end;
        let index = place.archived().index;
        let end = if place.base().is_some() && index > old.index { End { index, time: now } } else { old };
        if end == old && checked_at.elapsed() < refresh {
            return Ok(());
        }
        writer.save(self.branch, Fact::End(end)).await?;
        self.end = (end, Instant::now());
        if end != old {
            self.outdated.push(Mark { branch: self.branch, fact: Fact::End(old) });
        }
        Ok(())
    }

    /// Begins to remove the older ends. No upload waits for that.
    pub(super) fn remove_outdated(&mut self, store: &Store) {
        while self.removing.try_join_next().is_some() {}
        let outdated = std::mem::take(&mut self.outdated);
        let store = store.clone();
        self.removing.spawn(async move {
            for mark in outdated {
                // The next expiry removes it too, and reports a failure.
                store.remove(&mark.to_string()).await.ok();
            }
        });
    }

    /// Waits for the removals.
    pub(super) async fn finish(&mut self) {
        while self.removing.join_next().await.is_some() {}
    }
}

impl Writer<'_> {
    /// Writes a mark, unless it exists.
    pub(super) async fn save(self, branch: Branch, fact: Fact) -> Result<()> {
        let members = self.node.reader().members();
        let ids = members.iter().map(|member| member.id).collect();
        let listed = members.into_iter().flat_map(|member| member.peer_ur_ls);
        let peer_urls = listed.chain(self.peer_urls.iter().cloned()).collect();
        let saved = Mark { branch, fact }.save(self.store, &Members { ids, peer_urls }).await;
        saved.context("record the branch in the archive")
    }

    /// The marks of a branch.
    pub(super) async fn list(self, branch: Branch) -> Result<Vec<Mark>> {
        Ok(marks::of_branch(self.store, branch).await?)
    }

    /// Returns true if this member has helped to write these marks, but the cluster now has none of its former peer URLs.
    pub(super) async fn is_elsewhere(self, marks: &[Mark]) -> Result<bool> {
        use objects::Error::{Cold, Encrypted, UnknownKey};
        let Some(newest) = marks.iter().rfind(|mark| mark.fact.end().is_some()) else { return Ok(false) };
        let recorded = match newest.members(self.store).await {
            Err(Error::Store(Cold { .. } | Encrypted { .. } | UnknownKey { .. })) => return Ok(false),
            Err(error) if error.is_damage() => return Ok(false),
            read => read?,
        };
        let members = self.node.reader().members();
        // Nobody calls the only voter, so the list of members may still have the URLs of the original.
        let is_alone = members.iter().filter(|member| !member.is_learner).count() == 1;
        let listed: Vec<String> = members.into_iter().flat_map(|member| member.peer_ur_ls).collect();
        let current = if is_alone { self.peer_urls } else { &listed };
        let is_known = |url: &String| recorded.peer_urls.iter().any(|old| same_but_for_scheme(old, url));
        Ok(recorded.ids.contains(&self.node.member_id()) && !current.iter().any(is_known))
    }
}
