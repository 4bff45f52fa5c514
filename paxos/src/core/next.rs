//! What becomes of a replica's role.

use crate::types::{Ballot, Quarantine};

/// What a replica becomes after an event. A role only says it; [`Replica::turn`](super::Replica) makes it so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Next {
    /// It keeps its role.
    Stay,
    /// A follower of this leader, or of nobody as yet.
    Follow(Option<Ballot>),
    /// A follower of nobody, which gives others an election timeout before it asks for votes.
    StepDown,
    /// Somebody who asks whether a candidacy has a chance.
    PreVote,
    /// A candidate; `released` is the leader that asks for it, `by_hand` tells that a user does.
    Stand { released: Option<Ballot>, by_hand: bool },
    /// The leader: a quorum has promised this candidate what it needs.
    Lead,
    /// Nothing any more, for good.
    Quarantine(Quarantine),
}
