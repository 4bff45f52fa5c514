//! The `StateMachine` trait, which a replicated service implements.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use bytes::Bytes;

use crate::{
    persistent::Persistent,
    poison::scope,
    types::{Ballot, ProposalId, Slot},
};

/// A chosen command, ready to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyCommand {
    /// The slot of the log entry that holds the command.
    pub slot: Slot,
    /// The ballot of the leader that first proposed the command. It is the same on every replica and can
    /// serve as a fencing token. A machine that fences must keep the highest ballot it has seen, since a
    /// deposed leader's entries may still be chosen later.
    pub ballot: Ballot,
    /// Identifies the proposal and the node that made it.
    pub id: ProposalId,
    /// The command's bytes.
    pub payload: Bytes,
}

impl ApplyCommand {
    /// Runs `execute`, which applies this command. If it panics, returns an error, crashes the process or
    /// never returns, the node can then name the [poison command](crate::docs::service#poison-commands).
    /// Otherwise the node knows only the slot, which may hold many commands.
    ///
    /// Call it on the thread of [`StateMachine::apply`]. It costs a few nanoseconds. Typed services do this
    /// automatically.
    #[inline]
    pub fn track<T, E>(&self, execute: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        scope::executing(Some(self));
        let result = execute()?;
        scope::executing(None);
        Ok(result)
    }
}

/// A *run*: a batch of consecutive chosen commands, in log order.
#[derive(Clone, Copy, Debug)]
pub struct Chosen<'a> {
    /// The last slot of the run. Afterwards the machine has applied all slots up to it, including those
    /// without commands.
    pub upto: Slot,
    /// The commands; may be empty.
    pub commands: &'a [ApplyCommand],
}

/// A fatal error: the replica can no longer follow the log. It halts with this reason and applies nothing
/// more.
///
/// Do not use it to reject a command. A rejection is a *reply*, which is the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("state machine failed: {0}")]
pub struct MachineError(pub String);

impl MachineError {
    /// An error with this text.
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }
}

/// A frozen state that is written out while the machine continues to apply commands.
pub trait SnapshotSource: Send {
    /// Writes the whole state. Called once, on a thread where it may block.
    fn write_to(self: Box<Self>, to: &mut dyn std::io::Write) -> std::io::Result<()>;
}

/// A query failed. The state is unchanged and the group continues; the caller gets
/// [`ReadError::Failed`](crate::ReadError::Failed) with this text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("query failed: {0}")]
pub struct QueryError(pub String);

impl QueryError {
    /// An error with this text.
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }
}

/// Answers queries on blocking threads, in parallel with each other and with
/// [`apply`](StateMachine::apply): a pool of read-only connections, for example. See
/// [`StateMachine::reader`] and [`StateMachine::freeze_reader`].
pub trait ParallelReader: Send + Sync {
    /// Opens a consistent view of the state, such as a read transaction. It must include every `apply` that
    /// has returned, and no partly applied command. For a frozen reader, only the calls that returned before
    /// the reader was created count. A view serves one `Group::query` or `Group::query_all`.
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError>;

    /// How many views may be open at once. Further reads wait without occupying a thread.
    fn max_views(&self) -> usize {
        8
    }

    /// Whether one view can answer these queries; if not, they go to [`StateMachine::try_query`]. Called on
    /// the group's thread, so it must not block.
    fn accepts(&self, queries: &[Bytes]) -> bool {
        let _ = queries;
        true
    }
}

/// A consistent view of the state, opened by [`ParallelReader::view`].
pub trait ReadView {
    /// Answers a query as [`StateMachine::try_query`] would in the state that this view shows.
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError>;
}

/// A frozen state whose digest is computed while the machine continues to apply. See
/// [`StateMachine::freeze_digest`].
pub trait DigestSource: Send {
    /// Computes the digest, on a thread where it may block. A long computation should poll `cancelled` and
    /// return an error once it is true: shutdown and [`restore`](StateMachine::restore) wait for this call.
    /// An error only skips one comparison.
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError>;
}

/// A digest that is already known.
impl DigestSource for u64 {
    fn compute(self: Box<Self>, _: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Ok(*self)
    }
}

/// A replicated service.
///
/// It must be deterministic: the same commands in the same order must produce the same state and replies on
/// every replica, however they are batched. `apply` must therefore not depend on clocks, randomness, memory
/// addresses, hash map iteration order or run boundaries. `paxos::testing::state_machine` tests a machine
/// against this contract.
///
/// Most services need not implement this trait. A [`TypedStateMachine`](crate::typed::TypedStateMachine) has
/// typed commands and gets snapshots automatically, and [`Typed`](crate::typed::Typed) adapts it to
/// `StateMachine`.
///
/// # Input
///
/// A machine must handle:
///
/// - *Runs* of commands ([`Chosen`]). Each starts after [`applied`](Self::applied) and ends at a higher slot.
///   Run boundaries differ between replicas and across restarts.
/// - *Empty runs*, and slots without commands within a run, because the log also holds no-ops and membership
///   changes. An empty run only advances [`applied`](Self::applied).
/// - *Arbitrary payloads*: empty, malformed, or identical to an earlier one if a client submits it twice.
///   Several commands may share a slot.
/// - *Decreasing ballots*, because an old leader's entry may be chosen after a newer leader's. Each node's
///   proposal ids do increase: by one, or to the first id of a later incarnation.
///
/// After a restart, an in-memory machine is given all commands after the newest snapshot, and an on-disk
/// machine all commands after its own slot. Side effects of `apply`, such as sending an email, are therefore
/// repeated after a restart, and also occur on every replica.
///
/// The node guarantees that:
///
/// - a machine never receives a slot twice, or one at or below [`applied`](Self::applied);
/// - a proposal that appears in the log twice is applied only once;
/// - nothing is called after [`apply`](Self::apply) or [`restore`](Self::restore) has failed or panicked;
/// - [`snapshot`](Self::snapshot) is called only between runs;
/// - [`restore`](Self::restore) never goes to an already applied slot, unless the machine is [`Persistent`].
///
/// # Concurrency
///
/// Calls never overlap, but may come from different threads. By default they run in the group's event loop,
/// and move to a blocking thread for a while after a [slow
/// one](crate::docs::service#slow-commands-and-queries). A machine that has to block declares that with
/// [`may_block`](Self::may_block), and a machine with only a few expensive commands identifies them with
/// [`may_be_slow`](Self::may_be_slow). To answer queries in parallel, it provides a [`reader`](Self::reader).
///
/// # Errors
///
/// A command that the service rejects or cannot parse must produce a *reply*, the same on every replica. An
/// error or a panic in `apply` means that this replica cannot continue: the group halts on this node, its
/// status shows the reason, and the machine is not called again. An error or a panic in a query fails only
/// that read, unless the machine also reports it in [`health`](Self::health). A command that fails on every
/// replica can be [skipped](crate::docs::service#poison-commands).
///
/// # Crash recovery
///
/// An in-memory machine starts empty, with [`applied`](Self::applied) and [`durable`](Self::durable) at
/// [`Slot::ZERO`], and catches up from a snapshot and the log. An on-disk machine starts at its last durable
/// slot and is given everything after it. It must persist the state and the slot atomically: if the slot
/// lags, commands are applied twice, and if it is ahead, they are lost.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a replicated state machine",
    label = "not a `StateMachine`",
    note = "a service with typed commands (`TypedStateMachine`) is wrapped: `paxos::typed::Typed::new(service)`",
    note = "or implement `paxos::StateMachine` itself, for commands and snapshots of your own format"
)]
pub trait StateMachine: Send + 'static {
    /// The last slot that has been applied to the state.
    fn applied(&self) -> Slot;

    /// The highest slot that has affected any part of the state. This is usually [`applied`](Self::applied).
    ///
    /// It is higher in a composite machine whose on-disk parts are ahead of its other parts. Until those
    /// catch up, the state corresponds to no single slot, so it has no snapshot and no digest.
    fn reaches(&self) -> Slot {
        self.applied()
    }

    /// The last slot whose effects survive a process crash. In-memory machines keep the default.
    fn durable(&self) -> Slot {
        Slot::ZERO
    }

    /// A machine that keeps its state in a database implements [`Persistent`] and returns `Some(self)`. Its
    /// log is then trimmed without copying the state, and its database cannot be mistaken for that of another
    /// log. The answer must not change during the machine's lifetime.
    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        None
    }

    /// Reports damage that was found outside `apply`, such as a bad checksum during a query or a snapshot. An
    /// error halts the group, like one from [`apply`](Self::apply). Called in every iteration of the event
    /// loop, so it must be cheap. A machine that wraps another one should forward it.
    fn health(&self) -> Result<(), MachineError> {
        Ok(())
    }

    /// Whether [`apply`](Self::apply) or [`query`](Self::query) may be slow, or wait for a disk, a lock or a
    /// future. Called once, when the group starts.
    ///
    /// If `true`, both run on a blocking thread, one call at a time. Only the group's own reads and commands
    /// wait for them; it keeps voting and answering heartbeats. That costs two thread switches per run or
    /// batch of queries, so the default is `false`.
    ///
    /// On that thread, `tokio::runtime::Handle::current().block_on(..)` can be used to wait for a future.
    fn may_block(&self) -> bool {
        false
    }

    /// Whether applying this command may take more than a few milliseconds. If so, its run is applied on a
    /// blocking thread, as if the machine [may block](Self::may_block). Other runs stay in the event loop.
    /// The timeouts of the group's requests on this node pause during that run, for up to a minute, so that
    /// the proposer and the callers behind it get their replies.
    ///
    /// Called in the event loop for the commands of a run before any of them is applied, so it must be cheap
    /// and accept arbitrary bytes. It is only a hint: replicas may answer differently. A machine that wraps
    /// another one should forward it.
    fn may_be_slow(&self, command: &[u8]) -> bool {
        let _ = command;
        false
    }

    /// Like [`may_be_slow`](Self::may_be_slow), for a query that no [`reader`](Self::reader) accepts.
    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        let _ = query;
        false
    }

    /// Applies a run of commands and pushes exactly one reply for each, in order. Afterwards
    /// [`applied`](Self::applied) must return `chosen.upto`. Slots are strictly increasing from one run to
    /// the next.
    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError>;

    /// Answers a query from the current state, without changing it.
    fn query(&self, query: Bytes) -> Bytes;

    /// [`query`](Self::query) for machines whose reads can fail, on an I/O error for example. The node calls
    /// only this method.
    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        Ok(self.query(query))
    }

    /// A reader that answers queries in parallel with each other and with [`apply`](Self::apply). Called when
    /// the group starts and after each [`restore`](Self::restore); must not block. Before a restore the node
    /// waits for all views to close, and drops the reader.
    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        None
    }

    /// A reader over a frozen copy of the current state, for queries that
    /// [may be slow](Self::query_may_be_slow). Such queries then run in parallel with each other and with
    /// [`apply`](Self::apply). Without a frozen reader, each of them has exclusive use of the machine, and
    /// delays the group's other work.
    ///
    /// Called in the event loop whenever such queries are waiting, so it must take only microseconds, as a
    /// copy-on-write clone does. The reader is dropped once they are answered.
    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        None
    }

    /// Freezes the state at [`applied`](Self::applied), without changing it. Only called while that equals
    /// [`reaches`](Self::reaches).
    ///
    /// This should take microseconds. The returned source is written later, concurrently with
    /// [`apply`](Self::apply), and must not reflect later commands.
    ///
    /// The log is trimmed once the snapshot's bytes have been read back from the store. Only the machine can
    /// check that [`restore`](Self::restore) would accept them. Wrap the source in a
    /// [`ReadBack`](crate::snapshot::ReadBack) so that an unreadable snapshot is never kept.
    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError>;

    /// Replaces the whole state with the snapshot taken at `upto`. Afterwards [`applied`](Self::applied) must
    /// return `upto`, and the machine must behave exactly like the one that took the snapshot. After an error
    /// the machine is not used again.
    fn restore(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError>;

    /// A digest of the state, for comparing replicas at the same slot; `None` if the machine has none.
    /// `Group::status` calls it on the group's thread, so a machine that would have to scan a large state
    /// returns `None` and implements [`freeze_digest`](Self::freeze_digest).
    fn digest(&self) -> Option<u64> {
        None
    }

    /// Freezes the state as of [`applied`](Self::applied), for the digest that replicas compare. Called
    /// between two runs, in the same context as [`apply`](Self::apply) (the event loop or a blocking thread);
    /// the slow part belongs in [`DigestSource::compute`].
    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(self.digest()?))
    }

    /// Whether digests are stable across versions: all versions of this machine that return `true` must have
    /// equal digests at equal slots. If so, a replica whose digest differs from a quorum's is
    /// [quarantined](crate::Quarantine). Otherwise a mismatch only raises an alarm, since an upgrade that
    /// adds a field may have caused it.
    fn digest_is_stable(&self) -> bool {
        false
    }
}

impl<M: StateMachine + ?Sized> StateMachine for Box<M> {
    fn applied(&self) -> Slot {
        (**self).applied()
    }

    fn reaches(&self) -> Slot {
        (**self).reaches()
    }

    fn durable(&self) -> Slot {
        (**self).durable()
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        (**self).persistent()
    }

    fn health(&self) -> Result<(), MachineError> {
        (**self).health()
    }

    fn may_block(&self) -> bool {
        (**self).may_block()
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        (**self).may_be_slow(command)
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        (**self).query_may_be_slow(query)
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        (**self).apply(chosen, replies)
    }

    fn query(&self, query: Bytes) -> Bytes {
        (**self).query(query)
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        (**self).try_query(query)
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        (**self).reader()
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        (**self).freeze_reader()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        (**self).snapshot()
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError> {
        (**self).restore(upto, from)
    }

    fn digest(&self) -> Option<u64> {
        (**self).digest()
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        (**self).freeze_digest()
    }

    fn digest_is_stable(&self) -> bool {
        (**self).digest_is_stable()
    }
}
