//! The durability gate: what asserts a durable fact waits here until its write is durable.

use alloc::{boxed::Box, collections::VecDeque, vec::Vec};
use core::mem;

use crate::core::{
    io::{Output, PersistId},
    message::Message,
    report::Holding,
};
use crate::types::{Ballot, NodeId, Slot, WriteOp};

/// What becomes true, or may be said, once a write is durable.
#[derive(Clone, Debug, Hash)]
pub(crate) enum After {
    /// This message may be sent.
    Send(Box<(NodeId, Message)>),
    /// This node has accepted at `ballot` all slots up to `upto` (as [`Message::Accepted`] words it).
    Accepted {
        ballot: Ballot,
        upto: Slot,
        /// The [message](crate::core::Replica::message_after) that says so is out.
        is_told: bool,
    },
    /// This node has promised itself as candidate.
    OwnPromise { ballot: Ballot },
    /// This node has put itself under quarantine.
    Quarantined,
}

impl After {
    /// Merges `later` into this one if one message can say both, as for acceptances at one ballot. Returns whether it did.
    fn takes_in(&mut self, later: &Self) -> bool {
        match (self, later) {
            (Self::Accepted { ballot, upto, is_told }, Self::Accepted { ballot: other, upto: later, .. })
                if ballot == other && (!*is_told || *later <= *upto) =>
            {
                *upto = (*upto).max(*later);
                true
            }
            _ => false,
        }
    }
}

/// A write on its way to the disk.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct PendingWrite {
    pub(super) id: PersistId,
    /// The bytes of its entries.
    bytes: usize,
    /// What it adds to what the disk holds.
    adds: Holding,
}

/// Collects the changes of one round into one write, and holds back what depends on writes. Only the log adds changes.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Gate {
    pub(super) ops: Vec<WriteOp>,
    /// The number that the collected changes will get.
    pub(super) building: PersistId,
    /// The last write on which something may depend.
    pub(super) needed: PersistId,
    pub(super) durable: PersistId,
    /// The writes that are not durable yet.
    pub(super) pending: VecDeque<PendingWrite>,
    /// The bytes of entries in them.
    pub(super) pending_bytes: usize,
    /// What the disk holds of this life's writes.
    pub(super) holds: Holding,
    pub(super) held: VecDeque<(PersistId, After)>,
}

impl Gate {
    pub(super) fn new() -> Self {
        Self { building: PersistId(1), ..Self::default() }
    }

    /// Adds a change to the write of this round; returns the number of that write.
    pub(super) fn write(&mut self, op: WriteOp) -> PersistId {
        self.needed = self.building;
        let (bytes, mut adds) = (op.entry_bytes(), Holding::default());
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

    /// Adds a change that nothing waits for: it rides along with the next write, or goes unsynced.
    pub(super) fn write_lazily(&mut self, op: WriteOp) {
        self.ops.push(op);
    }

    /// Holds `what` back until everything written so far, lazy changes aside, is durable. Returns it if that is so
    /// already.
    pub(crate) fn after(&mut self, what: After) -> Option<After> {
        if self.needed <= self.durable {
            return Some(what);
        }
        if !self.held.back_mut().is_some_and(|(write, last)| *write == self.needed && last.takes_in(&what)) {
            self.held.push_back((self.needed, what));
        }
        None
    }

    /// The next message to another node than `own` that may leave as soon as the write that was handed out last is durable.
    pub(crate) fn message_after(
        &mut self,
        id: PersistId,
        own: NodeId,
        chosen: Slot,
    ) -> Option<(NodeId, Message)> {
        let first = self.held.partition_point(|(write, _)| *write < id);
        for at in first..self.held.len() {
            match self.held[at].1 {
                After::Send(_) => {
                    let (_, After::Send(message)) = self.held.remove(at)? else { return None };
                    return Some(*message);
                }
                After::Accepted { ballot, upto, ref mut is_told } if ballot.node != own && !*is_told => {
                    *is_told = true;
                    return Some((ballot.node, Message::Accepted { ballot, upto, chosen }));
                }
                _ => {}
            }
        }
        None
    }

    /// Whether nothing that matters is collected or on its way to the disk.
    pub(super) const fn is_idle(&self) -> bool {
        self.needed.0 <= self.durable.0
    }

    /// The write of this round, if there is anything to write.
    pub(crate) fn take_write(&mut self) -> Option<Output> {
        if self.ops.is_empty() {
            return None;
        }
        let id = self.building;
        self.building = PersistId(id.0 + 1);
        Some(Output::Persist { id, ops: mem::take(&mut self.ops), sync: self.needed == id })
    }

    /// This write and all before it are durable.
    pub(super) fn persisted(&mut self, id: PersistId) {
        assert!(id < self.building, "only writes that were handed out can be durable");
        self.durable = self.durable.max(id);
        while let Some(write) = self.pending.pop_front_if(|write| write.id <= id) {
            self.pending_bytes -= write.bytes;
            self.holds = self.holds.join(write.adds);
        }
    }

    /// Takes the next item whose write has become durable.
    pub(crate) fn released(&mut self) -> Option<After> {
        self.held.pop_front_if(|(id, _)| *id <= self.durable).map(|(_, what)| what)
    }
}
