//! This member's history, and its meetings with the histories of its peers. The crate [`histories`] has the rules.
//!
//! ```text
//!   newcomer ── its log or its state shows a committed Begin ──► has a history ── synced ──► may publish its URLs
//! ```
//!
//! Invariants
//!  1. A newcomer proposes no command but `Begin`. So a later command in a log proves that its first `Begin` is committed.
//!  2. A member takes a history only from its own log or state, from the cluster that it joins, or as a quorum of one.

pub(crate) mod claims;
mod first_command;
pub(crate) mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use diagnosis::GUIDES;
use histories::{
    Call, Claim, HistoryId, Lineage, LoneMember, Meeting, Need, Origin, Pedigree, RUNBOOK, Standing,
    TIMEOUTS_OF_SILENCE, meet, unix_seconds,
};
use net::dial::connection_errors::OTHER_HISTORY;
use parking_lot::Mutex;
use raftlog::Log;
use state::Reader;
use tokio::sync::{Notify, watch};
use tonic::Status;
use tracing::error;

use crate::status::Shared;

/// The most strangers that a member remembers. Any caller can invent ids.
const STRANGERS_MAX: usize = 32;

/// The history of this member.
pub struct Ancestry {
    /// This member's ids and URLs. The lineage is that of the start.
    place: LoneMember,
    status: Arc<Shared>,
    /// `None`: the state machine has no reader, as in some tests.
    sources: Option<(Reader, Log)>,
    lineage: Mutex<Lineage>,
    /// A copy for proposals, which take no lock.
    has_history: AtomicBool,
    /// Notified after each change of `lineage`.
    changed: Notify,
    /// True if the identity file has a history.
    is_stored: watch::Sender<bool>,
    /// The peers that cannot work with this member, by id. A stranger that falls silent stays one.
    strangers: Mutex<BTreeMap<u64, Pedigree>>,
    /// The last call that has challenged this member as a cluster of one, and its time.
    challenge: Mutex<Option<(Call, Instant)>>,
}

/// The permission for a stream, which may outlast the time as a newcomer.
pub struct Pass {
    /// `None`: this member has a history, so the permission is final.
    pending: Option<(Arc<Ancestry>, u64, Claim, Need)>,
}

impl Ancestry {
    /// `place` has the stored lineage.
    pub(crate) fn new(place: LoneMember, status: Arc<Shared>, sources: Option<(Reader, Log)>) -> Self {
        let lineage = place.lineage.clone();
        let has_history = lineage.pedigree.history.is_some();
        Self {
            place,
            status,
            sources,
            lineage: Mutex::new(lineage),
            has_history: has_history.into(),
            changed: Notify::new(),
            is_stored: watch::Sender::new(has_history),
            strangers: Mutex::default(),
            challenge: Mutex::default(),
        }
    }

    /// The history and its origin.
    pub fn pedigree(&self) -> Pedigree {
        self.learn(None);
        self.lineage.lock().pedigree
    }

    /// Returns false while this member is a newcomer.
    pub(crate) fn has_history(&self) -> bool {
        self.has_history.load(Ordering::Acquire)
    }

    /// Returns when the history is on disk. Only then may this member tell others that it has run.
    pub async fn until_stored(&self) {
        // The wait fails only if the sender is dropped, and `self` owns the sender.
        self.is_stored.subscribe().wait_for(|is_stored| *is_stored).await.ok();
    }

    /// The claim of this member towards a peer.
    pub(crate) fn claim(&self, to: u64) -> Claim {
        let status = self.status.status();
        Claim {
            pedigree: self.pedigree(),
            leads: status.leader == status.member_id,
            receiver: self.standing(to),
        }
    }

    /// The first client URL that a peer has published. Empty: none.
    pub(crate) fn client_url(&self, peer: u64) -> String {
        self.sources.as_ref().and_then(|(reader, _)| reader.client_url(peer)).unwrap_or_default()
    }

    /// The place of a peer in this history.
    pub(crate) fn standing(&self, peer: u64) -> Standing {
        let Some((reader, _)) = &self.sources else { return Standing::New };
        // A state that does not open has the client URLs. Without them, a voter on an empty disk would take part.
        let is_unreadable = self.status.fence.is_stuck() && reader.members().is_empty();
        match reader.removed(peer) {
            true => Standing::Removed,
            false if reader.has_published(peer) || is_unreadable => Standing::HasRun,
            false => Standing::New,
        }
    }

    /// Judges a call for this member. Ends the process if the call shows that this member has lost its disk.
    ///
    /// # Errors
    /// The refusal for the caller. With [`Meeting::HasReplaced`] there is none: the caller was removed.
    pub fn admit(self: &Arc<Self>, from: u64, peer: &Claim, need: Need) -> Result<(Meeting, Pass), Status> {
        let (meeting, own) = self.meet(from, peer);
        if meeting == Meeting::HasReplaced || meeting.allows(need) {
            let pending = own.pedigree.history.is_none().then(|| (Arc::clone(self), from, *peer, need));
            return Ok((meeting, Pass { pending }));
        }
        let text = format!("{OTHER_HISTORY}: {}", compare("it", &own.pedigree, &peer.pedigree));
        Err(claims::refusal(text, &own))
    }

    /// Takes the claim in a peer's refusal. That peer may be unable to call this member.
    pub(crate) fn note_refusal(&self, from: u64, refusal: &Status) {
        if let Some(claim) = claims::of_refusal(refusal) {
            self.meet(from, &claim);
        }
    }

    /// Records that a peer has accepted a call of this member.
    pub(crate) fn note_answer(&self, from: u64) {
        self.strangers.lock().remove(&from);
    }

    /// Takes any call, also one for another cluster or member. `is_lone`: this member is the only voter.
    pub fn note_call(&self, call: &Call, is_lone: impl FnOnce() -> bool) {
        let lineage = self.lineage.lock().clone();
        if call.claim.pedigree.id() == lineage.pedigree.id() || !is_lone() {
            return;
        }
        let lone = LoneMember { lineage, ..self.place.clone() };
        if !lone.is_challenged_by(call, unix_seconds()) {
            return;
        }
        let is_first = self.challenge.lock().replace((call.clone(), Instant::now())).is_none();
        self.status.check_again.notify_one();
        if is_first {
            self.change(|lineage| lineage.was_challenged = true);
            error!(
                "this member refuses clients, because it has another history than its cluster: {}; if that cluster has the right data, \
                 replace this member; otherwise remove the member from that cluster, or stop that cluster, and restart this member; see {GUIDES}/{RUNBOOK}",
                call.describe(unix_seconds())
            );
        }
    }

    /// Returns true if this member is a cluster of one, and refuses clients because another cluster misses it.
    pub fn gives_way(&self) -> bool {
        let Some(at) = self.challenge.lock().as_ref().map(|(_, at)| *at) else { return false };
        let is_empty = self.lineage.lock().pedigree.origin == Origin::Empty;
        is_empty || at.elapsed() < self.status.timeouts.election * TIMEOUTS_OF_SILENCE
    }

    /// Returns true if this member must refuse clients. `is_quorum` tells whether the voters are a quorum without some members.
    pub(crate) fn is_outnumbered(&self, is_quorum: impl FnOnce(&[u64]) -> bool) -> bool {
        if self.gives_way() {
            return true;
        }
        // Newcomers have no data of their own yet. Beside them, this member may have the only data that anybody can read.
        let strangers = self.strangers.lock();
        let rivals: Vec<u64> =
            strangers.iter().filter(|(_, it)| it.history.is_some()).map(|(id, _)| *id).collect();
        let is_minority = self.has_history() && !rivals.is_empty() && !is_quorum(&rivals);
        is_minority && !mutants::breaks(mutants::Rule::OutnumberedCloses)
    }

    /// One text for each peer of another history. `is_member` is false for a peer that was removed since.
    pub(crate) fn describe_others(&self, is_member: impl Fn(u64) -> bool) -> Vec<String> {
        let own = self.pedigree();
        let challenge = self.challenge.lock().as_ref().map(|(call, _)| call.describe(unix_seconds()));
        let strangers = self.strangers.lock();
        let members = strangers.iter().filter(|(id, _)| is_member(**id));
        let texts = members.map(|(id, theirs)| compare(&self.label(*id), theirs, &own));
        texts.chain(challenge).collect()
    }

    /// The id of a peer, with its name if the state has one.
    fn label(&self, id: u64) -> String {
        let members = self.sources.iter().flat_map(|(reader, _)| reader.members());
        let mut names = members.filter(|it| it.id == id && !it.name.is_empty()).map(|it| it.name);
        names.next().map_or_else(|| format!("member {id:x}"), |name| format!("member {name} ({id:x})"))
    }

    fn meet(&self, from: u64, peer: &Claim) -> (Meeting, Claim) {
        self.learn(peer.pedigree.id());
        let own = self.claim(from);
        let meeting = meet(&own, &self.lineage.lock().formers, peer);
        match meeting {
            Meeting::Together | Meeting::MayLead | Meeting::MayFollow => self.note_answer(from),
            Meeting::Stranger | Meeting::PeerWasEmptied => self.note_stranger(from, &own, peer),
            Meeting::WasEmptied => self.status.fence.lose_disk(self.status.status().member_id, from),
            Meeting::HasReplaced => {}
        }
        (meeting, own)
    }

    fn note_stranger(&self, id: u64, own: &Claim, peer: &Claim) {
        let mut strangers = self.strangers.lock();
        if strangers.len() >= STRANGERS_MAX && !strangers.contains_key(&id) {
            return;
        }
        if strangers.insert(id, peer.pedigree) != Some(peer.pedigree) {
            self.status.check_again.notify_one();
            error!(
                "a peer belongs to another history, and counts as down: {}. To go back to a snapshot, restore the remaining members \
                 from the same file. To keep the old data, stop the restored or emptied members, and replace them. See {GUIDES}/{RUNBOOK}",
                compare(&self.label(id), &peer.pedigree, &own.pedigree)
            );
        }
    }

    /// Lets a newcomer take the history of its own entries, once that is certain. `of_peer` is a history that has begun.
    fn learn(&self, of_peer: Option<HistoryId>) {
        let Some((reader, log)) = self.sources.as_ref().filter(|_| !self.has_history()) else { return };
        if let Some(id) = first_command::history(reader, log, of_peer) {
            self.change(|lineage| {
                if lineage.pedigree.history.is_none() {
                    lineage.begin(id);
                }
            });
        }
    }

    fn change(&self, change: impl FnOnce(&mut Lineage)) {
        let mut lineage = self.lineage.lock();
        change(&mut lineage);
        self.has_history.store(lineage.pedigree.history.is_some(), Ordering::Release);
        self.changed.notify_one();
    }
}

impl Pass {
    /// The permission of a caller that needs none.
    pub const FINAL: Self = Self { pending: None };

    /// Returns false if this member has got a history since the stream began, and the caller's claim does not fit that. The caller then
    /// opens a new stream, with its present claim.
    pub fn holds(&mut self) -> bool {
        let Some((ancestry, from, peer, need)) = &self.pending else { return true };
        let own = ancestry.claim(*from);
        if own.pedigree.history.is_none() {
            return true;
        }
        let holds = meet(&own, &[], peer).allows(*need);
        self.pending.take_if(|_| holds);
        holds
    }
}

/// The origins and the ages of two histories, as the member with the second one would say it.
fn compare(name: &str, theirs: &Pedigree, own: &Pedigree) -> String {
    let now = unix_seconds();
    format!("{name} {}, and this member {}", theirs.describe(now), own.describe(now))
}
