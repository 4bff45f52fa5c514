//! Keeps a replica that does not know of a skipped command from learning the log.
//!
//! Once a group has skipped a command, a replica exchanges protocol messages only with peers that have
//! acknowledged all its decisions. A node that joins, returns or has lost its disk therefore knows them
//! before it receives an entry or a snapshot.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    vec::Vec,
};

use crate::{
    support::{SmallMap, unwind::lock},
    types::{NodeId, StorageId},
};

pub(crate) struct Gate {
    has_decisions: AtomicBool,
    /// The disk with which each peer has acknowledged the decisions. `None` if the replica has a message for
    /// or from a peer that has not.
    peers: Mutex<SmallMap<NodeId, Option<StorageId>>>,
}

impl Gate {
    pub(super) fn new(has_decisions: bool) -> Self {
        Self { has_decisions: AtomicBool::new(has_decisions), peers: Mutex::default() }
    }

    pub(crate) fn has_decisions(&self) -> bool {
        self.has_decisions.load(SeqCst)
    }

    pub(crate) fn may_send(&self, to: NodeId) -> bool {
        !self.has_decisions() || lock(&self.peers).entry(to).or_default().is_some()
    }

    pub(crate) fn may_receive(&self, from: NodeId, storage: StorageId) -> bool {
        if !self.has_decisions() {
            return true;
        }
        let mut peers = lock(&self.peers);
        let acknowledged = peers.entry(from).or_default();
        acknowledged.take_if(|known| *known != storage);
        acknowledged.is_some()
    }

    /// Forgets a peer's acknowledgement, since it may have restarted, with another disk or replica.
    pub(crate) fn forget(&self, peer: NodeId) {
        lock(&self.peers).remove(&peer);
    }

    /// Closes the gate for all peers, because there is a decision that they or this replica may lack.
    pub(crate) fn close(&self) {
        lock(&self.peers).clear();
        self.has_decisions.store(true, SeqCst);
    }

    pub(crate) fn open_for(&self, peer: NodeId, storage: StorageId) {
        lock(&self.peers).insert(peer, Some(storage));
    }

    /// The `members` that have not acknowledged the decisions, and the other peers that were turned away
    /// since the last call.
    pub(crate) fn take_uninformed(&self, members: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let mut peers = lock(&self.peers);
        members.for_each(|member| _ = peers.entry(member).or_default());
        peers.extract_if(|_, acknowledged| acknowledged.is_none()).map(|(peer, _)| peer).collect()
    }
}
