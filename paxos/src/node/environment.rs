//! The resources that all groups of a node share.

use std::{
    collections::BTreeSet,
    string::String,
    sync::{Arc, Mutex, OnceLock},
    vec::Vec,
};

use tokio::sync::Semaphore;

use super::{
    clock::Clock, config::Config, error::NodeError, exchange::Exchange, files::Files, findings::Findings,
    halt::Halt, liveness::Liveness, shared::Routes, storage, throttle::Throttle,
};
use crate::{
    address_book::AddressBook,
    alarm::Alarms,
    cluster::identity::DiskHistory,
    core,
    snapshot::SnapshotStore,
    support::{tasks::spawn_blocking, unwind::lock},
    transport::{Peer, Transport},
    types::{Identity, NodeId, Slot},
};

pub(super) struct Environment {
    pub(super) config: Config,
    /// A shared copy of `config.replica`.
    pub(super) replica_config: Arc<core::Config>,
    pub(super) identity: Identity,
    /// See [`NodeBuilder::strict_bootstrap`](super::NodeBuilder::strict_bootstrap).
    pub(super) is_strict: bool,
    pub(super) history: OnceLock<Arc<DiskHistory>>,
    pub(super) clock: Clock,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) storage: storage::Handle,
    /// Without a store no snapshots are taken, and nothing is trimmed.
    pub(super) snapshots: Option<Arc<dyn SnapshotStore>>,
    pub(super) throttle: Throttle,
    /// Each active group saves its evidence up to 20 times a second.
    pub(super) evidence: super::serial::Serial,
    /// One permit. The digests of all groups are due together, and most take less time than starting a thread.
    pub(super) digests: Arc<Semaphore>,
    /// The slots that hold a tombstone, so that starting any other group costs no read.
    pub(super) tombstones: Mutex<BTreeSet<Slot>>,
    pub(super) address_book: Mutex<AddressBook>,
    pub(super) liveness: Arc<Liveness>,
    pub(super) routes: Arc<Routes>,
    pub(super) exchange: Exchange,
    pub(super) alarms: Arc<Alarms>,
    pub(super) files: Arc<Files>,
    pub(super) findings: Findings,
    pub(super) halt: Halt,
}

impl Environment {
    /// The first call starts the wait for former peers.
    pub(super) fn history(&self) -> Arc<DiskHistory> {
        Arc::clone(self.history.get_or_init(|| Arc::new(DiskHistory::since(self.clock.now()))))
    }

    /// Runs a job that may block on the snapshot store, if there is one. `None` if the runtime ends first.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let may_block = self.snapshots.is_some() && self.config.storage_thread;
        if may_block { spawn_blocking(job).await.ok() } else { Some(job()) }
    }

    /// The error for a request that the store did not answer.
    pub(super) fn stopped(&self) -> NodeError {
        NodeError::Stopped(self.halt.reason().unwrap_or_else(|| "the store is closed".into()))
    }

    /// Updates the address book. If `update` returns `true`, passes the new peers to the transport and the
    /// liveness monitor.
    pub(super) fn update_peers(&self, update: impl FnOnce(&mut AddressBook) -> bool) {
        // Hold the lock throughout, so that an older set of peers never replaces a newer one.
        let mut book = lock(&self.address_book);
        if !update(&mut book) {
            return;
        }
        let peer = |(node, address): (&NodeId, &String)| Peer { node: *node, address: address.clone() };
        let reached: Vec<Peer> = book.reached().iter().map(peer).collect();
        self.transport.set_peers(&reached);
        let mut others = book.members().clone();
        others.remove(&self.identity.node);
        self.liveness.watch(others);
    }
}
