//! The methods of groups and nodes that only this project's other crates use.

use std::{
    collections::BTreeSet,
    string::String,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use tokio::sync::oneshot;

pub use super::clock::is_clock_paused;
use super::{
    builder::NodeBuilder,
    event::Event,
    group::Group,
    log_request::{SubscribeError, Wanted},
    request::Caller,
    running::Node,
    schedule::Record,
};
use crate::{
    cluster::version::LibraryVersions,
    core::Handover,
    error::ReadError,
    host::{self, GroupStatus, InSync, Inspection, Read},
    state_machine::StateMachine,
    support::{tasks::spawn, unwind::lock},
    types::{NodeId, ProposalId, Slot},
};

/// What a server needs from a [`Group`].
pub trait GroupExt {
    /// Pauses or resumes log trimming on this node, for example while the log is being copied. The setting
    /// does not survive a restart.
    fn pause_trimming(&self, paused: bool);

    /// Like [`inspect`](Group::inspect) of the local state, for a machine of any type.
    fn inspect_any<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&dyn StateMachine) -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, ReadError>> + Send;

    /// Refuses commands and queries with `Stopped` whenever `flag` is false. Only the first call has an effect.
    fn admit_requests_while(&self, flag: Arc<AtomicBool>);

    /// Makes stale reads wait, or fail, until this replica has caught up once. Only a quorum can confirm that
    /// it has all that it has served before a restart. Call it before the first client is served.
    fn catch_up_before_stale_reads(&self);

    /// [`Group::in_sync`] for a status that the caller already has.
    fn in_sync_at(&self, status: &GroupStatus, max_lag_slots: u64) -> InSync;

    /// The end of the log with which this replica has started.
    fn recovered_upto(&self) -> Slot;

    /// While this node leads, it notifies `nodes` as soon as a command is chosen. Use it for nodes whose
    /// clients wait for other clients' writes. The remaining nodes may find out only with the next heartbeat,
    /// which is cheaper. Each call replaces the whole set.
    fn notify_promptly(&self, nodes: Vec<NodeId>);

    /// How long a request through this node has to wait for other nodes and for disks: the best recent latency
    /// of commands, or that of quorum reads if it is higher. Zero until a few requests have completed.
    ///
    /// A caller that waits for one batch before it submits the next can size its batches by this.
    fn recent_latency(&self) -> Duration;

    /// The last leadership transfer that this node has learned of since it started, with its reason. Elections
    /// do not count.
    fn last_handover(&self) -> Option<Handover>;

    /// The slot at which the group has last changed the version of its interpreter.
    fn interpreter_since(&self) -> Slot;

    /// Whether a running peer has another version of the interpreter.
    fn do_interpreters_differ(&self) -> bool;

    /// How long ago this process has last replaced a withheld state, and why.
    fn last_repair(&self) -> Option<(Duration, String)>;

    /// Waits until this node has applied `slot`, and returns the last applied slot.
    fn wait_applied(&self, slot: Slot) -> impl Future<Output = Result<Slot, SubscribeError>> + Send;

    /// The highest commit index that this node has recently heard of, even if it lacks those entries. `None`
    /// unless it leads or follows a leader.
    fn known_chosen(&self) -> Option<Slot>;

    /// Waits until a restart would find everything that this node has applied so far to be chosen, even without a
    /// majority. Returns false if the group has stopped, or too many requests are waiting.
    fn sync_commit_index(&self) -> impl Future<Output = bool> + Send;

    /// The commands that this replica knows the group to have skipped. The archive of `paxos-server` stores them.
    fn skipped(&self) -> BTreeSet<(Slot, ProposalId)>;
}

impl GroupExt for Group {
    fn pause_trimming(&self, paused: bool) {
        self.0.notify(Event::Host(host::Event::PauseTrimming(paused)));
    }

    async fn inspect_any<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&dyn StateMachine) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let (deliver, result) = oneshot::channel();
        let inspection = Inspection::of_any(move |machine| drop(deliver.send(inspect(machine))));
        self.run_inspection(Read::Stale { at_least: Slot::ZERO }, inspection, result).await
    }

    fn admit_requests_while(&self, flag: Arc<AtomicBool>) {
        let _ = self.0.admits_clients.set(flag);
    }

    fn catch_up_before_stale_reads(&self) {
        if !self.0.may_be_behind.swap(true, Relaxed) {
            spawn(self.clone().catch_up());
        }
    }

    fn in_sync_at(&self, status: &GroupStatus, max_lag_slots: u64) -> InSync {
        self.0.in_sync(status, max_lag_slots)
    }

    fn recovered_upto(&self) -> Slot {
        self.0.recovered_upto
    }

    fn notify_promptly(&self, nodes: Vec<NodeId>) {
        self.0.update_awaiting(|awaiting| awaiting.named = nodes);
    }

    fn recent_latency(&self) -> Duration {
        self.0.admissions.commands.fastest().max(self.0.admissions.reads.fastest())
    }

    fn last_handover(&self) -> Option<Handover> {
        *lock(&self.0.metrics.last_handover)
    }

    fn interpreter_since(&self) -> Slot {
        lock(&self.0.standby).term
    }

    fn do_interpreters_differ(&self) -> bool {
        lock(&self.0.standby).do_versions_differ
    }

    fn last_repair(&self) -> Option<(Duration, String)> {
        let (at, why) = self.0.repair.borrow().last.clone()?;
        Some((self.0.clock.now().since(at), why.ok()?))
    }

    async fn wait_applied(&self, slot: Slot) -> Result<Slot, SubscribeError> {
        self.ask_log(slot, Wanted::Applied).await
    }

    fn known_chosen(&self) -> Option<Slot> {
        let has_leader = self.0.leader.borrow().is_some();
        let applied = Slot(self.0.metrics.applied_index.get());
        has_leader.then(|| lock(&self.0.last_status).replica.known.max(applied))
    }

    async fn sync_commit_index(&self) -> bool {
        let asked =
            self.ask_group(|reply| Event::request(Caller::Sync(reply), host::Request::SyncCommitIndex));
        let Ok(is_synced) = asked else { return false };
        is_synced.await.unwrap_or_default()
    }

    fn skipped(&self) -> BTreeSet<(Slot, ProposalId)> {
        self.0.guard.decided().iter().map(|skip| (skip.slot, skip.command)).collect()
    }
}

/// What a server needs from a [`Node`].
pub trait NodeExt {
    /// The library versions of the members of one of this node's groups.
    fn library_versions(&self, group: &Group) -> LibraryVersions;

    /// Adds the requests for maintenance that an earlier process has stored, and returns those to store now.
    fn merge_maintenance(&self, stored: Vec<Record>) -> Vec<Record>;

    /// Applies [`GroupExt::admit_requests_while`] to each service's replica that starts from now on.
    fn admit_requests_while(&self, flag: Arc<AtomicBool>);

    /// Counts the clocks of `voters` until they `have_votes`, so that the sole voter of a restored cluster does not set the time.
    fn expect_voters(&self, voters: Vec<NodeId>, have_votes: Arc<AtomicBool>);
}

impl NodeExt for Node {
    fn library_versions(&self, group: &Group) -> LibraryVersions {
        let members = group.membership().borrow().clone();
        self.environment.liveness.library_versions(group.node(), &members)
    }

    fn merge_maintenance(&self, stored: Vec<Record>) -> Vec<Record> {
        let liveness = self.liveness();
        liveness.maintenance.merge(stored, liveness.wall_clock());
        liveness.maintenance.records(liveness.wall_clock())
    }

    fn admit_requests_while(&self, flag: Arc<AtomicBool>) {
        let _ = self.admits_clients.set(flag);
    }

    fn expect_voters(&self, voters: Vec<NodeId>, have_votes: Arc<AtomicBool>) {
        let _ = self.liveness().time.expected.set((voters, have_votes));
    }
}

/// For simulations: maps the time since the node's start to the monotonic clock of its heartbeats and of cluster time.
pub fn distort_monotonic_clock<S, T>(
    mut builder: NodeBuilder<S, T>,
    map: impl Fn(Duration) -> Duration + Send + Sync + 'static,
) -> NodeBuilder<S, T> {
    builder.distortion = Some(Arc::new(map));
    builder
}
