//! Detects duplicate nodes. A process started from a copy of a node's disk has the same ids and may even use
//! the same ballots, so members must never confuse it with the original:
//!
//! * A node dials a peer at the peer's address in the membership, and accepts frames only from the process
//!   that listens there. It verifies an incoming connection by calling that address back. Only one process
//!   can listen on an address at a time.
//! * If nothing responds there, the peer is down or has moved. The caller is then accepted only if it *owns
//!   its address*, meaning that it has dialed the address that its own membership lists for it and reached
//!   itself. This implies that its membership is newer than this node's. A copy does not own an address until
//!   the membership lists that address.
//! * A process that finds *another* process with its storage id at its own address is the copy, and stops sending.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use paxos::{
    Identity, NodeId,
    transport::{Duplicate, Peer},
};
use tokio::{sync::watch, time::Instant};
use tracing::warn;

use super::handshake::{Me, RunId};
use crate::lock::locked;

/// How long a duplicate is reported after its last connection attempt.
const REPORT_DUPLICATE_FOR: Duration = Duration::from_mins(1);

/// This process's identity, and the duplicates that it has seen.
#[derive(Debug)]
pub(super) struct Identities {
    pub(super) run: RunId,
    /// This node's address in the membership, if it has peers.
    pub(super) own_address: watch::Sender<Option<String>>,
    pub(super) owns_address: AtomicBool,
    /// This process is itself a duplicate.
    pub(super) is_duplicate: AtomicBool,
    duplicates: Mutex<BTreeMap<NodeId, (Duplicate, Instant)>>,
    /// Signals that the callers of open connections must be verified again.
    reverifications: watch::Sender<()>,
}

impl Identities {
    pub(super) fn new() -> Self {
        Self {
            run: RunId::random(),
            own_address: watch::Sender::new(None),
            owns_address: AtomicBool::new(false),
            is_duplicate: AtomicBool::new(false),
            duplicates: Mutex::default(),
            reverifications: watch::Sender::new(()),
        }
    }

    pub(super) fn me(&self, identity: Identity) -> Me {
        Me { identity, run: self.run, owns_address: self.owns_address.load(Ordering::Relaxed) }
    }

    /// Records the address that `peers` lists for this node (`own`), and returns the peers that this process
    /// may contact.
    pub(super) fn members<'a>(&self, own: Option<NodeId>, peers: &'a [Peer]) -> Vec<&'a Peer> {
        let (itself, others): (Vec<&Peer>, Vec<&Peer>) =
            peers.iter().partition(|peer| Some(peer.node) == own);
        let own_address = itself.first().filter(|_| !others.is_empty()).map(|peer| peer.address.clone());
        self.own_address.send_if_modified(|before| {
            let is_new = *before != own_address;
            *before = own_address;
            is_new
        });
        if self.is_duplicate.load(Ordering::Relaxed) { Vec::new() } else { others }
    }

    pub(super) fn request_reverification(&self) {
        self.reverifications.send_replace(());
    }

    pub(super) fn reverifications(&self) -> watch::Receiver<()> {
        self.reverifications.subscribe()
    }

    pub(super) fn duplicates(&self) -> Vec<Duplicate> {
        let mut duplicates = locked(&self.duplicates);
        duplicates.retain(|_, (_, seen)| {
            seen.elapsed() < REPORT_DUPLICATE_FOR || self.is_duplicate.load(Ordering::Relaxed)
        });
        duplicates.values().map(|(duplicate, _)| duplicate.clone()).collect()
    }

    /// Records a duplicate, and logs it unless it was seen recently.
    pub(super) fn note(&self, duplicate: Duplicate) {
        let Duplicate { node, original, copy, is_here, .. } = duplicate.clone();
        let before = locked(&self.duplicates).insert(node, (duplicate, Instant::now()));
        if !is_here && before.is_none_or(|(_, seen)| seen.elapsed() >= REPORT_DUPLICATE_FOR) {
            warn!(%node, original, copy, "duplicate node: another process runs on a copy of its disk, and is refused");
        }
    }
}
