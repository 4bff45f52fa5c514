//! What the comparisons so far say about a replica's state.
//!
//! At most one state has a majority of the voters with data, so once a difference is known, only such a state serves, or
//! one that an operator has chosen. Refusing clients can be undone, and therefore needs no proof that the state is wrong.

use std::{format, string::String};

use crate::{
    core::Restraint,
    host::{
        audit::{Depth, Replay, Review, Ruling, Vote},
        condition::Condition,
    },
    planted::{self, Bug},
    types::{Slot, Time},
    wire::audit::Succession,
};

/// `needs` is the depth of the comparison that can confirm the state again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Trust {
    /// Nothing is known against it.
    Confirmed,
    /// It was replayed from the log, which may not give a state that an operator has adopted, or copied in a dispute or an adoption.
    Unconfirmed,
    /// Another executable is replaying the log, and has yet to reach the slot of the recorded digest.
    Replaying,
    /// Another executable has computed it up to this slot, and the results since have yet to be compared.
    Inherited(Slot),
    /// A replay has reached another state at this slot. No majority confirms it, because all replicas may have done the same.
    Rewritten(Slot),
    /// The checksums of its database were computed again, and may cover damage.
    Unverified,
    /// It differs from a peer's, but serves `until` the other voters have had time to report. Without that limit, the
    /// service has opted out of repairs.
    Challenged { needs: Depth, until: Option<Time> },
    /// It differs from a peer's, and no state has a majority.
    Disputed { needs: Depth },
    /// Another state has a majority.
    Outvoted { needs: Depth, why: String },
    /// An operator has chosen it, so no vote replaces it. It serves unless another state still has a majority.
    Chosen { needs: Depth, is_outvoted: bool },
    /// It had differed when the replica left its group, and an operator has given it up.
    Abandoned,
}

#[derive(Clone, Debug)]
pub(super) enum Evidence {
    Round(Ruling),
    /// Only time has passed.
    Silence,
    /// A new disk is replaying the whole log.
    NewDisk,
    /// The replay since the start was compared with the recorded digest, or has yet to be.
    Replayed(Replay),
    ChecksumsLost,
    /// The replica is the only voter with data, or the machine has no digest.
    NothingToCompare,
    /// The peers have left this replica's reports unanswered, perhaps because their scans fail.
    NoPeerReports,
    /// Every other voter has said that it has no healthy state.
    LastCopy,
    /// An operator has chosen this state.
    Kept,
    /// An operator has told a peer to take this state.
    Requested,
    /// An operator has dismissed the report of a replica that has left its group.
    Dismissed,
    /// A peer's snapshot has replaced the state.
    Restored {
        is_adopted: bool,
    },
}

impl Trust {
    pub(super) fn after(self, evidence: &Evidence, now: Time) -> Self {
        let needs = self.needs();
        match (self, evidence) {
            (Self::Confirmed | Self::Replaying, Evidence::Replayed(replay)) => match replay {
                Replay::Unchecked => Self::Replaying,
                Replay::Differs(slot) => Self::Rewritten(*slot),
                Replay::Inherited(slot) => Self::Inherited(*slot),
                Replay::Accepted => Self::Confirmed,
            },
            (
                this @ (Self::Replaying | Self::Rewritten(_)),
                Evidence::Round(_) | Evidence::NothingToCompare,
            )
            | (this @ Self::Inherited(_), Evidence::Restored { is_adopted: false })
            | (this @ Self::Chosen { .. }, Evidence::Kept) => this,
            (this @ Self::Inherited(_), Evidence::Round(ruling)) => this.after_first_round(ruling, now),
            (this, Evidence::Round(ruling)) => this.after_round(ruling, now),
            (Self::Challenged { until: Some(until), .. }, Evidence::Silence) if until <= now => {
                Self::Disputed { needs }
            }
            (Self::Confirmed, Evidence::NewDisk) => Self::Unconfirmed,
            (Self::Confirmed | Self::Unconfirmed | Self::Unverified, Evidence::ChecksumsLost) => {
                Self::Unverified
            }
            (Self::Outvoted { why, .. }, Evidence::ChecksumsLost) => {
                Self::Outvoted { needs: needs.max(Depth::Whole), why }
            }
            (_, Evidence::ChecksumsLost) => Self::Disputed { needs: needs.max(Depth::Whole) },
            (Self::Outvoted { .. }, Evidence::LastCopy) => Self::Disputed { needs },
            (Self::Outvoted { .. }, Evidence::Kept) => Self::Chosen { needs, is_outvoted: true },
            (_, Evidence::Kept) | (Self::Unverified | Self::Disputed { .. }, Evidence::Requested) => {
                Self::Chosen { needs, is_outvoted: false }
            }
            (this, Evidence::Dismissed) if this.has_differed() => Self::Abandoned,
            (this, Evidence::Restored { is_adopted }) if *is_adopted || this.has_differed() => {
                Self::Unconfirmed
            }
            (_, Evidence::Restored { .. } | Evidence::NothingToCompare)
            | (Self::Unconfirmed | Self::Inherited(_), Evidence::NoPeerReports) => Self::Confirmed,
            (this, _) => this,
        }
    }

    fn after_first_round(self, ruling: &Ruling, now: Time) -> Self {
        match (&ruling.review, &ruling.vote) {
            (Review::Rewritten(slot), _) => Self::Rewritten(*slot),
            (Review::Passed, Vote::Open | Vote::Confirmed(_)) => Self::Confirmed,
            _ if ruling.declines_repair => Self::Confirmed.after_round(ruling, now),
            (Review::Superseded(_), _) | (_, Vote::Open | Vote::Confirmed(_) | Vote::Pending(_)) => self,
            _ => self.after_round(ruling, now),
        }
    }

    fn after_round(self, ruling: &Ruling, now: Time) -> Self {
        let is_enough = |depth: Depth| depth >= self.needs() || planted::is(Bug::AnyRoundConfirms);
        let is_first_comparison = matches!(self, Self::Unconfirmed | Self::Unverified);
        if matches!(ruling.vote, Vote::Confirmed(depth) if is_enough(depth))
            || (is_first_comparison
                && ruling.difference.is_none()
                && ruling.best_match.is_some_and(is_enough))
        {
            return Self::Confirmed;
        }
        let needs = self.needs().max(ruling.difference.unwrap_or_default());
        let outvoted = |caveat: &str| {
            let why = format!("it differed from the majority's at slot {}{caveat}", ruling.round.slot);
            Self::Outvoted { needs, why }
        };
        match (self, &ruling.vote) {
            (this, Vote::Open | Vote::Confirmed(_))
            | (this @ Self::Outvoted { .. }, Vote::Pending(_) | Vote::Disputed)
            | (this @ Self::Unconfirmed, Vote::Pending(_)) => this,
            (Self::Chosen { is_outvoted, .. }, Vote::Pending(_)) => Self::Chosen { needs, is_outvoted },
            (Self::Chosen { .. }, vote) => Self::Chosen { needs, is_outvoted: *vote != Vote::Disputed },
            _ if ruling.declines_repair => Self::Challenged { needs, until: None },
            (_, Vote::Refuted(_)) => outvoted(""),
            (Self::Outvoted { why, .. }, Vote::Outvoted(_)) => Self::Outvoted { needs, why },
            (_, Vote::Outvoted(caveat)) => outvoted(&format!(", which proves nothing because {caveat}")),
            _ if planted::is(Bug::DisputedStateServes) => Self::Challenged { needs, until: None },
            (Self::Challenged { until: Some(until), .. }, Vote::Pending(_)) => {
                Self::Challenged { needs, until: Some(until) }
            }
            (Self::Confirmed | Self::Challenged { .. }, Vote::Pending(wait))
                if !planted::is(Bug::FirstDifferenceStops) =>
            {
                Self::Challenged { needs, until: Some(now.plus(*wait)) }
            }
            (_, Vote::Pending(_) | Vote::Disputed) => Self::Disputed { needs },
        }
    }

    pub(super) const fn needs(&self) -> Depth {
        match self {
            Self::Confirmed | Self::Replaying | Self::Inherited(_) | Self::Rewritten(_) | Self::Abandoned => {
                Depth::Digest
            }
            Self::Unconfirmed | Self::Unverified => Depth::Whole,
            Self::Challenged { needs, .. }
            | Self::Disputed { needs }
            | Self::Outvoted { needs, .. }
            | Self::Chosen { needs, .. } => *needs,
        }
    }

    /// The depth of the rounds that the replica keeps requesting. One that is outvoted must not burden the majority.
    pub(super) const fn awaits(&self) -> Option<Depth> {
        match self {
            Self::Confirmed
            | Self::Replaying
            | Self::Rewritten(_)
            | Self::Challenged { until: None, .. }
            | Self::Outvoted { .. }
            | Self::Chosen { is_outvoted: false, .. }
            | Self::Abandoned => None,
            _ => Some(self.needs()),
        }
    }

    /// Whether the state may be the only right one, so that nothing may replace it without a copy and a report.
    pub(super) const fn has_differed(&self) -> bool {
        !matches!(
            self,
            Self::Confirmed
                | Self::Unconfirmed
                | Self::Replaying
                | Self::Inherited(_)
                | Self::Unverified
                | Self::Abandoned
        )
    }

    pub(super) const fn doubts_replay(&self) -> bool {
        matches!(self, Self::Replaying | Self::Inherited(_) | Self::Rewritten(_))
    }

    /// What the peers are told, if they were told `before` so far.
    pub(super) const fn succession(&self, before: Option<Succession>) -> Option<Succession> {
        match (self, before) {
            (Self::Inherited(slot), _) => Some(Succession::Waiting(*slot)),
            (Self::Rewritten(slot), _) => Some(Succession::Rewritten(*slot)),
            (Self::Confirmed, Some(Succession::Waiting(slot) | Succession::Serving(slot))) => {
                Some(Succession::Serving(slot))
            }
            _ => None,
        }
    }

    /// Whether it refuses clients for a reason other than being new.
    pub(super) const fn is_suspect(&self) -> bool {
        !matches!(self.condition(), Condition::Serving | Condition::Unconfirmed)
    }

    pub(super) const fn is_chosen(&self) -> bool {
        matches!(self, Self::Chosen { .. })
    }

    pub(super) const fn condition(&self) -> Condition {
        match self {
            Self::Confirmed | Self::Challenged { .. } | Self::Chosen { is_outvoted: false, .. } => {
                Condition::Serving
            }
            Self::Unconfirmed | Self::Replaying | Self::Inherited(_) => Condition::Unconfirmed,
            Self::Unverified => Condition::Unverified,
            Self::Disputed { .. } | Self::Chosen { is_outvoted: true, .. } => Condition::Disputed,
            Self::Rewritten(_) | Self::Outvoted { .. } | Self::Abandoned => Condition::Withheld,
        }
    }

    /// A disputed replica may lead, because rounds need a leader. It provides no snapshot, because a copy would decide
    /// the dispute by chance.
    pub(super) const fn restraint(&self) -> Restraint {
        match self {
            Self::Confirmed | Self::Challenged { until: None, .. } | Self::Chosen { .. } => Restraint::None,
            Self::Unconfirmed => Restraint::NoPromotion,
            Self::Replaying
            | Self::Inherited(_)
            | Self::Rewritten(_)
            | Self::Unverified
            | Self::Challenged { .. }
            | Self::Disputed { .. } => Restraint::NoSnapshots,
            Self::Outvoted { .. } | Self::Abandoned => Restraint::Withheld,
        }
    }
}
