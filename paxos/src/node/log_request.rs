//! What a subscription asks of its group's driver, and how that can fail.

use std::{boxed::Box, string::String, sync::Weak, vec::Vec};

use tokio::sync::oneshot;

use crate::{
    snapshot::{Origins, SnapshotStore},
    types::{Entry, Slot},
};

/// Why a [`Subscription`](super::Subscription) cannot return the next entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// This node has trimmed its log. Try another node, or copy the state with
    /// [`Group::inspect`](super::Group::inspect) and subscribe to the slots after it.
    #[error("the log has been truncated; this node can provide the entries from slot {first} on")]
    Truncated {
        /// The first slot at which a new subscription can start.
        first: Slot,
    },
    /// The entry is being repaired from peers, so try again.
    #[error("the entry at slot {slot} is damaged on this node")]
    Damaged {
        /// The entry's slot.
        slot: Slot,
    },
    /// The group has stopped or halted, for this reason.
    #[error("{0}")]
    Stopped(String),
}

pub(super) type Reply<T> = oneshot::Sender<Result<T, SubscribeError>>;

/// What a subscriber asks for once a slot has been applied.
pub(super) enum Wanted {
    /// The last applied slot.
    Applied(Reply<Slot>),
    /// The duplicate filter after that slot or an earlier one, from which the log is complete.
    Mark(Reply<(Slot, Origins)>),
    /// The entry in that slot, and some that follow it.
    Entries(Reply<Vec<Entry>>),
}

impl Wanted {
    pub(super) fn is_abandoned(&self) -> bool {
        match self {
            Self::Applied(reply) => reply.is_closed(),
            Self::Mark(reply) => reply.is_closed(),
            Self::Entries(reply) => reply.is_closed(),
        }
    }
}

/// What is left of a group whose state machine has failed: its stores, up to the slot before the failure.
pub(super) struct Remains {
    pub(super) last: Slot,
    pub(super) trimmed: Slot,
    pub(super) snapshots: Option<Weak<dyn SnapshotStore>>,
    /// Takes the place of the driver. It drops a request that it cannot answer.
    pub(super) serve: Box<dyn Fn(Slot, Wanted) + Send + Sync>,
}
