//! Role transitions.

use crate::types::{Ballot, Quarantine};

/// The role transition that an event causes. Handlers only return it; [`Replica::transition`](super::Replica)
/// performs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Transition {
    /// Keep the current role.
    Stay,
    /// Become a follower of this leader, or with no known leader.
    Follow(Option<Ballot>),
    /// Become a follower with no known leader, and reset the election timer.
    StepDown,
    /// Like `StepDown`, but let the other voters run for election first.
    Yield,
    /// Start a pre-vote.
    PreVote,
    /// Become a candidate. `released` is the leader that is transferring leadership, and `by_hand` means that
    /// a client named this node.
    Campaign { released: Option<Ballot>, by_hand: bool },
    /// Become leader: phase 1 is complete.
    Lead,
    /// Stop participating permanently.
    Quarantine(Quarantine),
}
