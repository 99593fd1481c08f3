//! The rules for a call between two members whose visible IDs fit. The first row that fits decides.
//!
//! Invariants
//!  1. Members of two histories never work together, and neither stops the other, unless one has forced a cluster from it.
//!  2. A member publishes its client URLs only after it has stored a history. So a newcomer that has run has lost its disk.
//!  3. A newcomer may have any log. A member with a history may lead it, but never follows it, and never votes for it.

use mutants::{Rule, breaks};

use crate::lineage::{HistoryId, Origin, Pedigree};

/// The statement of a member to one peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    /// The member's history.
    pub pedigree: Pedigree,
    /// True if the member leads.
    pub leads: bool,
    /// The place of the peer in that history.
    pub receiver: Standing,
}

impl Claim {
    /// The claim that stands for a call without one. Only members of history 0 send such calls.
    pub const MISSING: Self = Self { pedigree: Pedigree::ZERO, leads: false, receiver: Standing::New };
}

/// The place of a member in a history, as far as another member has applied it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It has not published its client URLs.
    New,
    /// It has published them.
    HasRun,
    /// It was removed.
    Removed,
}

/// The relation of this member to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meeting {
    /// They work together.
    Together,
    /// The peer is a newcomer, which may follow this member.
    MayLead,
    /// This member is a newcomer, which may follow the peer.
    MayFollow,
    /// Each counts the other as down.
    Stranger,
    /// The peer has run in this history, and has lost its data. It counts as down.
    PeerWasEmptied,
    /// This member has run in the peer's history, and has lost its data. It must stop.
    WasEmptied,
    /// This member has forced a new cluster from the peer's history. The peer must stop.
    HasReplaced,
}

/// The trust that a call needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The call only keeps contact, or asks for facts about the receiver.
    Contact,
    /// The receiver would follow the caller, or vote for it.
    CallerLeads,
    /// The caller would follow the receiver, or read through it.
    ReceiverLeads,
}

impl Meeting {
    /// Returns true if this member answers such a call of the peer.
    pub fn allows(self, need: Need) -> bool {
        match self {
            Self::Together => true,
            Self::MayLead => need != Need::CallerLeads,
            Self::MayFollow => need != Need::ReceiverLeads,
            Self::Stranger | Self::PeerWasEmptied | Self::WasEmptied | Self::HasReplaced => false,
        }
    }
}

/// The relation of this member to a peer. `formers` are the histories from which this member has forced a cluster.
pub fn meet(own: &Claim, formers: &[HistoryId], peer: &Claim) -> Meeting {
    match (own.pedigree.id(), peer.pedigree.id()) {
        (_, Some(theirs)) if formers.contains(&theirs) && !breaks(Rule::ForceStopsOld) => {
            Meeting::HasReplaced
        }
        (Some(ours), Some(theirs)) if ours == theirs || breaks(Rule::OneHistory) => Meeting::Together,
        (Some(_), Some(_)) => Meeting::Stranger,
        (Some(_), None) => match admit(peer.pedigree.origin, own) {
            Admission::Follows => Meeting::MayLead,
            Admission::IsStranger => Meeting::Stranger,
            Admission::WasEmptied => Meeting::PeerWasEmptied,
        },
        (None, Some(_)) => match admit(own.pedigree.origin, peer) {
            Admission::Follows => Meeting::MayFollow,
            Admission::IsStranger => Meeting::Stranger,
            Admission::WasEmptied => Meeting::WasEmptied,
        },
        (None, None) if own.pedigree.origin == peer.pedigree.origin => Meeting::Together,
        (None, None) if breaks(Rule::OneOrigin) => Meeting::Together,
        (None, None) => Meeting::Stranger,
    }
}

enum Admission {
    Follows,
    IsStranger,
    WasEmptied,
}

/// Judges a newcomer with this origin by the claim of a member that has a history.
fn admit(newcomer: Origin, member: &Claim) -> Admission {
    let standing = if breaks(Rule::NewcomerHasNotRun) { Standing::New } else { member.receiver };
    match (newcomer, standing) {
        (Origin::Empty, Standing::HasRun) => Admission::WasEmptied,
        // The member then refuses its calls as those of a removed member.
        (Origin::Empty, Standing::Removed) => Admission::Follows,
        // The operator may be restoring the members one by one. So nobody exits.
        (_, Standing::HasRun | Standing::Removed) => Admission::IsStranger,
        // No restore begins history 0.
        (Origin::Empty, Standing::New) if member.pedigree == Pedigree::ZERO => Admission::Follows,
        (_, Standing::New) if newcomer == member.pedigree.origin || breaks(Rule::OneOrigin) => {
            Admission::Follows
        }
        (_, Standing::New) => Admission::IsStranger,
    }
}
