//! The durability gate: defers every action that asserts durable state until the corresponding write is
//! durable.

use alloc::{boxed::Box, collections::VecDeque, vec::Vec};
use core::mem;

use crate::core::{
    io::{Output, PersistId},
    message::Message,
    report::DurableState,
};
use crate::types::{Ballot, NodeId, Slot, Time, WriteOp};

/// An action deferred until a write is durable.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Deferred {
    /// Send this message.
    Send(Box<(NodeId, Message)>),
    /// Acknowledge the slots up to `upto` at `ballot`, as defined by [`Message::Accepted`].
    Accepted {
        ballot: Ballot,
        upto: Slot,
        /// The driver has already taken the [message](crate::core::Replica::message_after).
        is_sent: bool,
    },
    /// Count a candidate's promise to itself.
    OwnPromise { ballot: Ballot },
    /// Confirm the membership in this slot.
    MembershipStored { at: Slot },
    /// Report the quarantine to the driver.
    Quarantined,
}

impl Deferred {
    /// Merges `later` into `self` if one acknowledgement can cover both. Returns whether it did.
    fn try_merge(&mut self, later: &Self) -> bool {
        match (self, later) {
            (Self::Accepted { ballot, upto, is_sent }, Self::Accepted { ballot: other, upto: later, .. })
                if ballot == other && (!*is_sent || *later <= *upto) =>
            {
                *upto = (*upto).max(*later);
                true
            }
            _ => false,
        }
    }
}

/// A write that is not durable yet.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct PendingWrite {
    pub(super) id: PersistId,
    /// The bytes of its entries.
    bytes: usize,
    /// The highest slot and promised ballot in the write.
    adds: DurableState,
}

/// Batches the operations of one cycle into one write, and defers the actions that depend on writes. Only the
/// log adds operations. Invariant: `durable < building` and `needed <= building`.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Gate {
    pub(super) ops: Vec<WriteOp>,
    /// The id that the write of `ops` will have.
    pub(super) building: PersistId,
    /// The id of the last write that requires a sync.
    pub(super) needed: PersistId,
    pub(super) durable: PersistId,
    /// The writes that are not durable yet.
    pub(super) pending: VecDeque<PendingWrite>,
    /// The bytes of entries in `pending`.
    pub(super) pending_bytes: usize,
    /// Since when `pending` has not been empty, and none of its writes has become durable.
    waiting_since: Option<Time>,
    /// The highest slot and promised ballot that this incarnation has made durable.
    pub(super) holds: DurableState,
    pub(super) held: VecDeque<(PersistId, Deferred)>,
}

impl Gate {
    pub(super) fn new() -> Self {
        Self { building: PersistId(1), ..Self::default() }
    }

    /// Adds an operation to the current write and returns that write's id.
    pub(super) fn write(&mut self, op: WriteOp) -> PersistId {
        self.needed = self.building;
        let bytes = op.entry_bytes();
        let mut adds = DurableState::default();
        match &op {
            WriteOp::Accept { slot, .. } => adds.slot = *slot,
            WriteOp::HardState { state, .. } => adds.promised = state.promised,
            WriteOp::Trim { .. } | WriteOp::RemoveGroup { .. } => {}
        }
        self.pending_bytes += bytes;
        match self.pending.back_mut() {
            Some(write) if write.id == self.building => {
                write.bytes += bytes;
                write.adds = write.adds.join(adds);
            }
            _ => self.pending.push_back(PendingWrite { id: self.building, bytes, adds }),
        }
        self.ops.push(op);
        self.building
    }

    /// Adds an operation on which nothing depends. It does not by itself cause a sync.
    pub(super) fn write_lazily(&mut self, op: WriteOp) {
        self.ops.push(op);
    }

    /// Defers `what` until all non-lazy operations so far are durable. Returns it immediately if they already
    /// are.
    pub(crate) fn after(&mut self, what: Deferred) -> Option<Deferred> {
        if self.needed <= self.durable {
            return Some(what);
        }
        if !self.held.back_mut().is_some_and(|(write, last)| *write == self.needed && last.try_merge(&what)) {
            self.held.push_back((self.needed, what));
        }
        None
    }

    /// Takes the next message to a node other than `own` that may be sent once write `id` is durable. `id`
    /// must be the last write emitted.
    pub(crate) fn message_after(
        &mut self,
        id: PersistId,
        own: NodeId,
        chosen: Slot,
    ) -> Option<(NodeId, Message)> {
        let first = self.held.partition_point(|(write, _)| *write < id);
        for at in first..self.held.len() {
            match self.held[at].1 {
                Deferred::Send(_) => {
                    let (_, Deferred::Send(message)) = self.held.remove(at)? else { return None };
                    return Some(*message);
                }
                Deferred::Accepted { ballot, upto, ref mut is_sent } if ballot.node != own && !*is_sent => {
                    *is_sent = true;
                    return Some((ballot.node, Message::Accepted { ballot, upto, chosen }));
                }
                _ => {}
            }
        }
        None
    }

    /// Whether all non-lazy operations are durable.
    pub(super) const fn is_idle(&self) -> bool {
        self.needed.0 <= self.durable.0
    }

    /// Starts to time the pending writes. Called at the end of each cycle.
    pub(crate) fn note_waiting(&mut self, now: Time) {
        if !self.pending.is_empty() {
            self.waiting_since.get_or_insert(now);
        }
    }

    pub(crate) const fn waiting_since(&self) -> Option<Time> {
        self.waiting_since
    }

    /// Takes the current write, unless it is empty.
    pub(crate) fn take_write(&mut self) -> Option<Output> {
        if self.ops.is_empty() {
            return None;
        }
        let id = self.building;
        self.building = PersistId(id.0 + 1);
        Some(Output::Persist { id, ops: mem::take(&mut self.ops), sync: self.needed == id })
    }

    /// Records that write `id` and all earlier ones are durable.
    pub(super) fn persisted(&mut self, id: PersistId) {
        assert!(id < self.building, "only writes that were emitted can be durable");
        self.durable = self.durable.max(id);
        while let Some(write) = self.pending.pop_front_if(|write| write.id <= id) {
            self.pending_bytes -= write.bytes;
            self.holds = self.holds.join(write.adds);
            self.waiting_since = None;
        }
    }

    /// Takes the next deferred action whose write is durable.
    pub(crate) fn released(&mut self) -> Option<Deferred> {
        self.held.pop_front_if(|(id, _)| *id <= self.durable).map(|(_, what)| what)
    }
}
