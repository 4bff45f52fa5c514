//! The `StateMachine` trait: the service that is replicated.

use alloc::{boxed::Box, string::String, sync::Arc, vec::Vec};

use bytes::Bytes;

use crate::{
    persistent::Persistent,
    types::{Ballot, ProposalId, Slot},
};

/// A command that is chosen and must be applied now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyCommand {
    /// The slot of the entry that holds it.
    pub slot: Slot,
    /// The ballot of the leader that first proposed it, the same on every replica: a fencing token. A machine that
    /// fences keeps the highest it has seen, since entries of a deposed leader may still be chosen later.
    pub ballot: Ballot,
    /// Who proposed it.
    pub id: ProposalId,
    /// The command itself.
    pub payload: Bytes,
}

/// A run of chosen commands, in order.
#[derive(Clone, Copy, Debug)]
pub struct Chosen<'a> {
    /// After this run the machine has applied all slots up to this one, whether or not they held commands.
    pub upto: Slot,
    /// The commands; may be empty.
    pub commands: &'a [ApplyCommand],
}

/// A replica cannot follow the log any more: it halts, says why, and never applies again. Not for a command that the
/// service rejects: that is a *reply*, the same on every replica.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("state machine failed: {0}")]
pub struct MachineError(pub String);

impl MachineError {
    /// An error with this text.
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }
}

/// A frozen state, to be written somewhere while the machine goes on applying.
pub trait SnapshotSource: Send {
    /// Writes the whole state. Called once, from a thread where it may block.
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
/// [`apply`](StateMachine::apply): a pool of read-only connections, for example. See [`StateMachine::reader`].
pub trait ParallelReader: Send + Sync {
    /// Opens a consistent view of the state, such as a read transaction. It must include every `apply` that
    /// has returned, and no partly applied command. A view serves one `Group::query` or `Group::query_all`.
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError>;

    /// How many views may be open at once. Further reads wait without occupying a thread. Asked once.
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

/// A service. Deterministic: the same commands in the same order give the same state and the same replies on every
/// replica, however they are grouped into runs. So `apply` must not look at clocks, randomness, addresses, the order of
/// a hash map, or where a run begins. `paxos::testing::state_machine` puts a machine through this contract.
///
/// Most services need not implement this: [`TypedStateMachine`](crate::typed::TypedStateMachine) has typed commands and
/// writes its snapshots itself, and [`Typed`](crate::typed::Typed) makes a `StateMachine` of it.
///
/// # What it is sent
///
/// - *Runs* ([`Chosen`]): each goes on where the machine is, at [`applied`](Self::applied), and ends at a higher slot. Where one
///   ends and the next begins differs between replicas, and after a restart.
/// - *Runs without commands*, and slots without any in the middle of a run: the log also holds no-ops and memberships. Such
///   a run moves [`applied`](Self::applied) on, and changes nothing else.
/// - *Commands of any bytes*: none at all, garbage, and the same bytes again, if a client says the same twice. Several
///   commands may share a slot.
/// - *Ballots* that go down from one slot to the next: what an old leader began may be chosen behind what a newer one has.
///   The ids of one node's commands go up: by one, or to the first one of its next life.
///
/// After a restart a machine in memory is sent everything again that the newest snapshot does not hold, and a machine on
/// disk everything above the slot where it starts. So what `apply` does beside changing the state (a mail, a line in a
/// log) is done again then, as it is done on every replica.
///
/// Never: a slot twice in one life, or one below [`applied`](Self::applied); a command that was proposed once and is
/// in the log twice (the copy is left out); any call after an error or a panic of [`apply`](Self::apply) or
/// [`restore`](Self::restore); a call while another one is under way;
/// [`snapshot`](Self::snapshot) in the middle of a run; [`restore`](Self::restore) to a slot that is applied already,
/// unless the machine is [`Persistent`].
///
/// # Calls
///
/// One call at a time, in the group's turns. `apply` and `query` should not block; what they do delays the whole group
/// (and, on a runtime with a single thread, the whole node). A machine that must block says so:
/// [`may_block`](Self::may_block). To answer queries in parallel, it offers a [`reader`](Self::reader).
///
/// # Errors
///
/// A command that the service rejects, or cannot even read, is a *reply*: every replica gives the same, and goes on. An
/// error or a panic of `apply` says that this replica cannot follow any more: the group halts on this node, the reason
/// is in its status, and the machine is not called again. An error or a panic of a query fails only that read.
///
/// # What a crash leaves
///
/// A machine in memory starts empty, with [`applied`](Self::applied) and [`durable`](Self::durable) at
/// [`Slot::ZERO`], and is brought up to date from a snapshot and the log. A machine that keeps its state on disk
/// starts where it made it durable, and is given everything above it. It must make the state and the slot durable
/// together: a slot that is behind its state would have commands applied twice, one that is ahead would lose them.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a replicated state machine",
    label = "not a `StateMachine`",
    note = "a service with typed commands (`TypedStateMachine`) is wrapped: `paxos::typed::Typed::new(service)`",
    note = "or implement `paxos::StateMachine` itself, for commands and snapshots of your own format"
)]
pub trait StateMachine: Send + 'static {
    /// The last slot whose effects the state holds.
    fn applied(&self) -> Slot;

    /// The last slot of which any effect shows in the state: [`applied`](Self::applied), as a rule. A machine that is
    /// made of several is ahead of itself while some of them, on disk, hold more than the others. Until the others have
    /// caught up its state is that of no slot, so no snapshot is taken of it and it has no digest.
    fn reaches(&self) -> Slot {
        self.applied()
    }

    /// The last slot whose effects survive a crash of the process. Machines in memory keep the default.
    fn durable(&self) -> Slot {
        Slot::ZERO
    }

    /// A machine that keeps its state in a database implements [`Persistent`] and returns `Some(self)`. Its log is
    /// then trimmed without copying the state, and its database cannot be mistaken for that of another log. The
    /// answer must not change during the machine's lifetime.
    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        None
    }

    /// Whether [`apply`](Self::apply) or [`query`](Self::query) may take long or wait for a disk, a lock or a
    /// future. Asked once, when the group starts. If so, both run on a blocking thread, one call at a time, and
    /// only the group's own reads and commands wait for them: the group keeps voting and answering heartbeats.
    /// That costs two thread switches per run or batch of queries, so the default is no.
    ///
    /// On such a thread `tokio::runtime::Handle::current().block_on(..)` runs a future to its end.
    fn may_block(&self) -> bool {
        false
    }

    /// Applies a run of commands and pushes exactly one reply for each, in order. Afterwards
    /// [`applied`](Self::applied) is `chosen.upto`. Slots never come twice in one life and never go back.
    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError>;

    /// Answers a read from the state as it is. Must not change it.
    fn query(&self, query: Bytes) -> Bytes;

    /// [`query`](Self::query) for machines whose reads can fail, on an I/O error for example. The node calls
    /// only this method.
    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        Ok(self.query(query))
    }

    /// A reader that answers queries in parallel with each other and with [`apply`](Self::apply). Asked when
    /// the group starts and after each [`restore`](Self::restore); must not block. Before a restore the node
    /// waits for all views to close, and drops the reader.
    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        None
    }

    /// Freezes the state as of [`applied`](Self::applied), which is also what it [`reaches`](Self::reaches); should take
    /// microseconds, the writing comes later, while [`apply`](Self::apply) goes on. Changes nothing. What is applied later
    /// must not show in it.
    ///
    /// The log is trimmed behind a snapshot when all its bytes have been read back from the store. Whether they are a state
    /// that [`restore`](Self::restore) takes, only the machine can tell: wrap the source into a
    /// [`ReadBack`](crate::snapshot::ReadBack), and a snapshot that cannot be read is never kept.
    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError>;

    /// Replaces the whole state, whatever it was, by a snapshot as of `upto`; [`applied`](Self::applied) is `upto` then.
    /// From the same commands on it gives the same replies as the machine that the snapshot was taken of. After an error
    /// the machine is not used any more.
    fn restore(&mut self, upto: Slot, from: &mut dyn std::io::Read) -> Result<(), MachineError>;

    /// A digest of the state, for comparing replicas at the same slot; `None` if the machine has none.
    /// `Group::status` calls it on the group's thread, so a machine that would have to scan a large state
    /// returns `None` and implements [`freeze_digest`](Self::freeze_digest).
    fn digest(&self) -> Option<u64> {
        None
    }

    /// Freezes the state as of [`applied`](Self::applied), for the digest that replicas compare. Called where
    /// [`apply`](Self::apply) is called, between two runs; the slow part belongs in [`DigestSource::compute`].
    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(self.digest()?))
    }

    /// Promises that all versions of this machine that say so have equal digests at equal slots. A replica
    /// whose digest differs from a quorum's is then [quarantined](crate::Quarantine). Without the promise, a
    /// mismatch only raises an alarm, since an upgrade that adds a field may have caused it.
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

    fn may_block(&self) -> bool {
        (**self).may_block()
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
