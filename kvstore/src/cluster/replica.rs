//! This node's replica of one group.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::Either;
use kvstore_engine::{InterleavedReads, Machine, Totals, ValueCache, eviction::GroupMemory, may_read_values};
use paxos::{
    Ballot, GroupId, Membership, NodeId, ReadError, Slot, SnapshotError, TransferError,
    internal::GroupExt as _,
    metrics::GroupMetrics,
    node::{Answers, Group, GroupStatus, Poison, Read},
    sessions::Sessions,
};
use tokio::sync::{Mutex, watch};

use super::exemptions::{Exemptions, Seen};
use super::writer::{Proposal, WriteError, Writer};
use crate::platform::Platform;

/// Reads the local replica as it is: it needs no leader, and may be stale.
pub(crate) const LOCAL: Read = Read::Stale { at_least: Slot::ZERO };

/// A replica with at most this many unapplied slots is up to date.
const MAX_LAG_SLOTS: u64 = 64;

const MAX_TOTALS_WAIT: Duration = Duration::from_millis(100);

/// The handle through which the server reads, writes and administers a group.
#[derive(Debug)]
pub(crate) struct Replica {
    /// The number by which the server knows the group.
    pub(crate) index: usize,
    group: Group,
    leader: watch::Receiver<Option<Ballot>>,
    writer: Writer,
    platform: Arc<dyn Platform>,
    request_timeout: Duration,
    /// The writes that wait for a leader, and have not been proposed.
    parked: AtomicUsize,
    interleaved_reads: OnceLock<InterleavedReads>,
    /// Set if this node keeps values on disk.
    pub(super) value_cache: OnceLock<ValueCache>,
    last_totals: watch::Sender<Option<Totals>>,
    /// Set once the state machine reports its memory.
    pub(crate) memory: OnceLock<GroupMemory>,
    /// Each update of the memory limit renews the group's credit, so writers that find it outdated share one update.
    pub(crate) updating_limit: Mutex<()>,
    pub(super) clock_offset: watch::Sender<Option<Seen>>,
    pub(super) exemptions: Arc<Exemptions>,
}

impl Replica {
    pub(crate) fn new(
        index: usize,
        group: Group,
        request_timeout: Duration,
        platform: Arc<dyn Platform>,
    ) -> Self {
        Self {
            index,
            leader: group.leader(),
            writer: Writer::new(group.clone(), platform.unix_time()),
            platform,
            group,
            request_timeout,
            parked: AtomicUsize::default(),
            interleaved_reads: OnceLock::new(),
            value_cache: OnceLock::new(),
            last_totals: watch::Sender::new(None),
            memory: OnceLock::new(),
            updating_limit: Mutex::default(),
            clock_offset: watch::Sender::new(None),
            exemptions: Arc::default(),
        }
    }

    pub(crate) const fn group(&self) -> &Group {
        &self.group
    }

    pub(crate) fn id(&self) -> GroupId {
        self.group.id()
    }

    pub(crate) fn leader(&self) -> Option<Ballot> {
        *self.leader.borrow()
    }

    /// Counts these writes as [parked](Self::parked) until the result is dropped.
    pub(crate) fn park(&self, writes: usize) -> impl Drop + '_ {
        struct Parked<'a>(&'a AtomicUsize, usize);
        impl Drop for Parked<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(self.1, Relaxed);
            }
        }
        self.parked.fetch_add(writes, Relaxed);
        Parked(&self.parked, writes)
    }

    /// Waits until there is a leader, or until requests fail for another reason than the lack of one.
    pub(crate) async fn wait_for_leader(&self, writes: usize) {
        let _parked = self.park(writes);
        // The read also wakes a quiesced group.
        let read = async {
            if !matches!(
                self.read_barrier().await,
                Ok(_)
                    | Err(ReadError::Stopped(_)
                        | ReadError::Left
                        | ReadError::Failed(_)
                        | ReadError::NotLeader { .. })
            ) {
                std::future::pending::<()>().await;
            }
        };
        let mut leader = self.watch_leader();
        tokio::select! {
            biased;
            _ = leader.wait_for(Option::is_some) => {}
            () = read => {}
        }
    }

    /// The writes that wait for a leader, proposed or not.
    pub(crate) fn parked(&self) -> u64 {
        if self.leader().is_some() {
            return 0;
        }
        self.metrics().proposals_pending.get() + self.parked.load(Relaxed) as u64
    }

    pub(crate) fn identity(&self) -> Option<paxos::GroupIdentity> {
        self.group.identity()
    }

    pub(super) fn watch_leader(&self) -> watch::Receiver<Option<Ballot>> {
        self.leader.clone()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.group.is_leader()
    }

    pub(crate) fn membership(&self) -> watch::Receiver<Membership> {
        self.group.membership()
    }

    /// The members that have data, which excludes witnesses.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        self.membership().borrow().members.iter().filter(|it| !it.is_witness()).map(|it| it.node).collect()
    }

    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.membership().borrow().voters().collect()
    }

    pub(crate) fn metrics(&self) -> &Arc<GroupMetrics> {
        self.group.metrics()
    }

    pub(crate) fn recent_latency(&self) -> Duration {
        self.group.recent_latency()
    }

    pub(crate) async fn status(&self) -> GroupStatus {
        self.group.status().await
    }

    pub(crate) fn halted(&self) -> Option<String> {
        self.group.halted()
    }

    pub(crate) fn poison(&self) -> Option<Poison> {
        self.group.poison().borrow().clone()
    }

    /// Runs an encoded read command. Like all reads, it is submitted at the call and not when first polled.
    pub(crate) fn query(
        &self,
        read: Read,
        query: Bytes,
    ) -> impl Future<Output = Result<Bytes, ReadError>> + use<> {
        self.group.query(read, query)
    }

    /// Runs a short read on this thread, if it has nothing to wait for.
    pub(crate) fn try_query(&self, read: Read, query: &Bytes) -> Option<Bytes> {
        self.group.try_query(read, query)
    }

    /// Runs queries in order until their replies exceed `max_bytes`; returns the others as unanswered.
    pub(crate) fn query_all(
        &self,
        read: Read,
        queries: Vec<Bytes>,
        max_bytes: usize,
    ) -> impl Future<Output = Result<Answers, ReadError>> + use<> {
        self.group.query_all(read, queries, max_bytes)
    }

    /// Runs a closure on the state machine, between two commands. It must not read values, which may be on
    /// disk.
    pub(crate) fn inspect<T: Send + 'static, F: FnOnce(&Machine) -> T + Send + 'static>(
        &self,
        read: Read,
        inspect: F,
    ) -> impl Future<Output = Result<T, ReadError>> + use<T, F> {
        self.group.inspect(read, |sessions: &Sessions<Machine>| inspect(sessions.machine()))
    }

    /// The size of the local replica; `None` if it cannot be read.
    pub(crate) async fn totals(&self) -> Option<Totals> {
        let totals = self.inspect(LOCAL, |machine| machine.store().totals()).await.ok();
        self.last_totals.send_replace(totals);
        totals
    }

    /// Like [`totals`](Self::totals), but returns the previous result rather than wait for a long command.
    pub(crate) async fn recent_totals(&self) -> Option<Totals> {
        tokio::time::timeout(MAX_TOTALS_WAIT, self.totals())
            .await
            .unwrap_or_else(|_| *self.last_totals.borrow())
    }

    /// Like [`inspect`](Self::inspect), for a closure that reads values. If one of them is on disk, the
    /// closure runs again on a blocking thread, with a copy of the state.
    pub(crate) async fn inspect_values<T: Send + 'static>(
        &self,
        read: Read,
        inspect: impl Fn(&Machine) -> T + Send + 'static,
    ) -> Result<T, ReadError> {
        let cached =
            self.inspect(read, |machine| machine.read_cached(&inspect).map_err(|copy| (copy, inspect)));
        let (copy, inspect) = match cached.await? {
            Ok(found) => return Ok(found),
            Err(cold) => cold,
        };
        let loaded = self.platform.blocking(move || copy.read_values(inspect)).await;
        loaded
            .unwrap_or_else(|error| Err(error.into()))
            .map_err(|error| ReadError::Failed(error.to_string().into()))
    }

    /// Whether the replica has caught up since startup, and is not far behind now.
    pub(crate) fn is_up_to_date(&self) -> bool {
        let GroupMetrics { commit_index, applied_index, .. } = &**self.metrics();
        self.has_caught_up() && commit_index.get() <= applied_index.get() + MAX_LAG_SLOTS
    }

    pub(crate) fn has_value_cache(&self) -> bool {
        self.value_cache.get().is_some()
    }

    /// `None` until [`connect`](Self::connect) has succeeded.
    pub(crate) fn interleaved_reads(&self) -> Option<&InterleavedReads> {
        self.interleaved_reads.get()
    }

    /// Whether [`connect`](Self::connect) has succeeded.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.interleaved_reads.get().is_some()
    }

    /// Waits until the replica has caught up after startup, and connects to its state machine. The events
    /// before that point repeat what the node missed while it was down, and are not published.
    pub(crate) async fn connect(&self) {
        let connect = |machine: &Machine| {
            machine.mark_caught_up();
            machine.interleaved_reads().clone()
        };
        loop {
            if let Ok(reads) = self.inspect(Read::Linearizable, connect).await {
                let _ = self.interleaved_reads.set(reads);
                return;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Waits until the replica has applied every write that was acknowledged before the call.
    pub(crate) async fn read_barrier(&self) -> Result<Slot, ReadError> {
        self.group.read_barrier().await
    }

    /// Executes a command exactly once, and returns its reply.
    pub(crate) async fn write(&self, proposal: Proposal) -> Result<Bytes, WriteError> {
        if self.may_read_disk(&proposal) {
            Box::pin(self.prefetch(std::slice::from_ref(&proposal))).await;
        }
        self.writer.write_one(proposal, self.request_timeout).await
    }

    /// Executes commands in order, each exactly once.
    pub(crate) fn write_batch(
        &self,
        batch: Vec<Proposal>,
    ) -> impl Future<Output = Vec<Result<Bytes, WriteError>>> {
        if !batch.iter().any(|proposal| self.may_read_disk(proposal)) {
            return Either::Left(self.writer.write(batch, self.request_timeout));
        }
        Either::Right(Box::pin(async move {
            self.prefetch(&batch).await;
            self.writer.write(batch, self.request_timeout).await
        }))
    }

    fn may_read_disk(&self, proposal: &Proposal) -> bool {
        self.value_cache.get().is_some_and(|cache| proposal.may_read_disk(cache))
    }

    /// Loads the values that these writes will read, so that only their client waits for the disk, and not
    /// every later command of the group. A failure is ignored here: applying the write reports it.
    async fn prefetch(&self, proposals: &[Proposal]) {
        let commands = proposals.iter().map(Proposal::command).filter(|command| may_read_values(command));
        let commands: Vec<_> = commands.map(Bytes::copy_from_slice).collect();
        if let Ok(Some(prefetch)) = self.inspect(LOCAL, move |machine| machine.prefetch(&commands)).await {
            let _ = self.platform.blocking(|| prefetch.run()).await;
        }
    }

    /// While this node leads, it sends commits to these nodes at once instead of with the next heartbeat.
    pub(crate) fn replicate_eagerly_to(&self, nodes: Vec<NodeId>) {
        self.group.notify_promptly(nodes);
    }

    pub(crate) async fn save_snapshot(&self) -> Result<Slot, SnapshotError> {
        self.group.save_snapshot().await
    }

    pub(crate) async fn transfer_leadership(&self, to: NodeId) -> Result<NodeId, TransferError> {
        self.group.transfer_leadership(to).await
    }
}
