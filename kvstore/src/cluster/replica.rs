//! This node's replica of one group.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use kvstore_engine::{InterleavedReads, Machine, Totals};
use paxos::{
    Ballot, Change, ChangeError, GroupId, Membership, NodeId, ReadError, Slot, SnapshotError, TransferError,
    metrics::GroupMetrics,
    node::{Answers, Group, GroupStatus, Read},
    sessions::Sessions,
};
use tokio::sync::watch;

use super::writer::{Proposal, WriteError, Writer};

/// Reads the local replica as it is: it needs no leader, and may be stale.
pub(crate) const LOCAL: Read = Read::Stale { at_least: Slot::ZERO };

const MAX_TOTALS_WAIT: Duration = Duration::from_millis(100);

/// The handle through which the server reads, writes and administers a group.
#[derive(Debug)]
pub(crate) struct Replica {
    group: Group,
    leader: watch::Receiver<Option<Ballot>>,
    writer: Writer,
    request_timeout: Duration,
    interleaved_reads: OnceLock<InterleavedReads>,
    last_totals: watch::Sender<Option<Totals>>,
}

impl Replica {
    pub(crate) fn new(group: Group, request_timeout: Duration) -> Self {
        Self {
            leader: group.leader(),
            writer: Writer::new(group.clone()),
            group,
            request_timeout,
            interleaved_reads: OnceLock::new(),
            last_totals: watch::Sender::new(None),
        }
    }

    pub(crate) fn id(&self) -> GroupId {
        self.group.id()
    }

    pub(crate) fn leader(&self) -> Option<Ballot> {
        *self.leader.borrow()
    }

    pub(crate) fn watch_leader(&self) -> watch::Receiver<Option<Ballot>> {
        self.leader.clone()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.group.is_leader()
    }

    pub(crate) fn membership(&self) -> watch::Receiver<Membership> {
        self.group.membership()
    }

    pub(crate) fn members(&self) -> Vec<NodeId> {
        self.membership().borrow().members.iter().map(|member| member.node).collect()
    }

    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.membership().borrow().voters().collect()
    }

    pub(crate) fn metrics(&self) -> &Arc<GroupMetrics> {
        self.group.metrics()
    }

    pub(crate) async fn status(&self) -> GroupStatus {
        self.group.status().await
    }

    pub(crate) fn halted(&self) -> Option<String> {
        self.group.halted()
    }

    /// Runs an encoded read command. Like all reads, it is submitted at the call and not when first polled.
    pub(crate) fn query(
        &self,
        read: Read,
        query: Bytes,
    ) -> impl Future<Output = Result<Bytes, ReadError>> + use<> {
        self.group.query(read, query)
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

    /// Runs a closure on the state machine, between two commands.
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

    /// `None` until [`connect`](Self::connect) has succeeded.
    pub(crate) fn interleaved_reads(&self) -> Option<&InterleavedReads> {
        self.interleaved_reads.get()
    }

    /// Whether [`connect`](Self::connect) has succeeded.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.interleaved_reads.get().is_some()
    }

    /// Waits until the replica has caught up after startup, and connects to its state machine. The events before
    /// that point repeat what the node missed while it was down, and are not published.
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
    pub(crate) fn write(&self, proposal: Proposal) -> impl Future<Output = Result<Bytes, WriteError>> {
        self.writer.write_one(proposal, self.request_timeout)
    }

    /// Executes commands in order, each exactly once.
    pub(crate) fn write_batch(
        &self,
        batch: Vec<Proposal>,
    ) -> impl Future<Output = Vec<Result<Bytes, WriteError>>> {
        self.writer.write(batch, self.request_timeout)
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

    /// Applies `change` if the membership is still at `version`.
    pub(crate) async fn change_membership(
        &self,
        version: u64,
        change: Change,
        force: bool,
    ) -> Result<Membership, ChangeError> {
        self.group.change_membership(version, vec![change], force).await
    }
}
