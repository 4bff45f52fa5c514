//! The `StateMachine` trait, which a replicated service implements.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use bytes::Bytes;

use super::{
    command::Chosen,
    comparison::{Contents, DigestSource},
    concurrent::{ParallelReader, SnapshotSource},
    error::{MachineError, QueryError},
    packing::Packing,
    persistent::Persistent,
};
use crate::types::Slot;

/// A replicated service.
///
/// It must be deterministic: the same commands in the same order must produce the same state and replies on
/// every replica, however they are batched. `apply` must therefore not depend on clocks, randomness, memory
/// addresses, hash map iteration order or run boundaries. `paxos::testing::state_machine` tests a machine
/// against this contract.
///
/// Most services need not implement this trait. A [`TypedStateMachine`](crate::typed::TypedStateMachine) has
/// typed commands and gets snapshots automatically, and [`service::Machine`](crate::service::Machine) adapts it
/// to `StateMachine`.
///
/// # Methods
///
/// Five methods are required. The defaults of the others suit a fast in-memory machine.
///
/// | Purpose | Methods |
/// |---|---|
/// | Required | [`applied`](Self::applied), [`apply`](Self::apply), [`query`](Self::query), [`snapshot`](Self::snapshot), [`restore`](Self::restore) |
/// | Failures outside `apply` | [`try_query`](Self::try_query), [`health`](Self::health) |
/// | State on disk | [`persistent`](Self::persistent), [`reaches`](Self::reaches) |
/// | Slow commands and queries | [`may_block`](Self::may_block), [`may_be_slow`](Self::may_be_slow), [`query_may_be_slow`](Self::query_may_be_slow), [`reader`](Self::reader), [`freeze_reader`](Self::freeze_reader) |
/// | Comparing replicas | [`digest`](Self::digest), [`freeze_digest`](Self::freeze_digest), [`digest_is_stable`](Self::digest_is_stable), [`freeze_contents`](Self::freeze_contents) |
/// | For the library's own machines | [`packing`](Self::packing) |
///
/// A machine that wraps another one must forward the optional methods too, or their defaults hide the inner
/// machine's. Use [`forward_state_machine!`](crate::forward_state_machine).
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
/// - nothing is called after [`apply`](Self::apply) or [`restore`](Self::restore) has failed or panicked, except
///   `restore` after [`MachineError::damaged`];
/// - [`snapshot`](Self::snapshot) is called only between runs;
/// - [`restore`](Self::restore) never goes to an already applied slot, unless the machine is [`Persistent`].
///
/// # Concurrency
///
/// Calls never overlap, but may come from different threads. By default they run in the group's event loop,
/// and move to a blocking thread for a while after a [slow one](#slow-calls).
/// A machine that has to block declares that
/// with [`may_block`](Self::may_block), and a machine with only a few expensive commands identifies them with
/// [`may_be_slow`](Self::may_be_slow). To answer queries in parallel, it provides a [`reader`](Self::reader).
///
/// # Errors
///
/// A command that the service rejects or cannot parse must produce a *reply*, the same on every replica. An
/// error or a panic in `apply` means that this replica cannot continue: the group halts on this node, its
/// status shows the reason, and the machine is not called again. An error or a panic in a query fails only
/// that read, unless the machine also reports it in [`health`](Self::health). A command that fails on every
/// replica can be skipped (`paxos/book/library/service.md#poison-commands`).
///
/// # Crash recovery
///
/// An in-memory machine starts empty, with [`applied`](Self::applied) at
/// [`Slot::ZERO`], and catches up from a snapshot and the log. An on-disk machine starts at its last durable
/// slot and is given everything after it. It must persist the state and the slot atomically: if the slot
/// lags, commands are applied twice, and if it is ahead, they are lost.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a replicated state machine",
    label = "not a `StateMachine`",
    note = "a service with typed commands (`TypedStateMachine`) is wrapped: `paxos::typed::Typed::new(service)`",
    note = "or implement `paxos::StateMachine` itself, for commands and snapshots of your own format"
)]
///
/// # Slow calls
///
/// A call that is moved to a blocking thread costs two thread switches, but delays only its group's commands
/// and queries on that node. A *run* is the batch of commands passed to one `apply` call.
///
/// | the state machine | calls moved to a blocking thread |
/// |---|---|
/// | any | every run of 256 commands or more |
/// | took 50 ms or more for a run of commands | all its runs, until 10 s after the last slow one |
/// | took 50 ms or more for a query | all its queries, until 10 s after the last slow one |
/// | says that a command `may_be_slow` | the run with that command |
/// | says that a query may be slow (`query_may_be_slow`) | that query. If the state machine can freeze a copy of its state (`freeze_reader`), the query runs on the copy and delays nothing else |
/// | declares `may_block` | all its runs and queries, one call at a time; runs alternate with queries |
/// | has a `reader` | its queries, in parallel with each other and with `apply`. Only a snapshot restore has to wait for these queries. At most `ParallelReader::max_views` run at once, and further queries wait |
///
/// A slow call that matches none of these rows blocks the event loop. The node keeps sending heartbeats from
/// another thread, so the call causes no election, but there are limits:
///
/// - Until the call returns, the node processes no messages or requests for that group. On a current-thread
///   runtime this also stalls all other groups and tasks. On a multi-thread runtime, the other groups of its
///   worker move to another thread within 0.4 election timeouts.
/// - Followers usually apply a command after the leader, so writes may pause for twice the command's duration.
/// - After ten election timeouts (5 s by default) the node is presumed hung: the heartbeats stop, and other
///   nodes take over. TCP peers may close their connections sooner, after their `silence_timeout` (4 s by
///   default).
/// - These heartbeats get through a custom transport only if it writes to the network directly in
///   `Transport::send_all`, or from a thread of its own.
///
/// Both the blocking threads and the background heartbeats require `node::Config::storage_thread`, which is on
/// by default.
pub trait StateMachine: Send + 'static {
    // Required.

    /// The last slot that has been applied to the state.
    fn applied(&self) -> Slot;

    /// Applies a run of commands and pushes exactly one reply for each, in order. Afterwards
    /// [`applied`](Self::applied) must return `chosen.upto`. Slots are strictly increasing from one run to
    /// the next.
    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError>;

    /// Answers a query from the current state, without changing it.
    fn query(&self, query: Bytes) -> Bytes;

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

    // Failures outside `apply`.

    /// [`query`](Self::query) for machines whose reads can fail, on an I/O error for example. The node calls
    /// only this method.
    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        Ok(self.query(query))
    }

    /// Reports damage that was found outside `apply`, such as a bad checksum during a query or a snapshot. An
    /// error halts the group, unless it is [`MachineError::damaged`]. Called in every iteration of the event
    /// loop, so it must be cheap.
    fn health(&self) -> Result<(), MachineError> {
        Ok(())
    }

    // State on disk.

    /// A machine that keeps its state in a database implements [`Persistent`] and returns `Some(self)`. Its
    /// log is then trimmed without copying the state, and its database cannot be mistaken for that of another
    /// log. The answer must not change during the machine's lifetime.
    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        None
    }

    /// The highest slot that has affected any part of the state. This is usually [`applied`](Self::applied).
    ///
    /// It is higher in a composite machine whose on-disk parts are ahead of its other parts. Until those
    /// catch up, the state corresponds to no single slot, so it has no snapshot and no digest. Such a machine need
    /// not be [`Persistent`].
    fn reaches(&self) -> Slot {
        self.applied()
    }

    // Slow commands and queries.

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
    /// and accept arbitrary bytes. It is only a hint: replicas may answer differently.
    fn may_be_slow(&self, command: &[u8]) -> bool {
        let _ = command;
        false
    }

    /// Like [`may_be_slow`](Self::may_be_slow), for a query that no [`reader`](Self::reader) accepts.
    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        let _ = query;
        false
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

    // Comparing replicas.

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
    /// equal digests at equal slots. If so, replicas that run another executable can outvote this one, so that it stops
    /// serving (`paxos/book/operations/divergence.md`). Otherwise a difference from them only raises an alarm.
    fn digest_is_stable(&self) -> bool {
        false
    }

    /// Freezes the state like [`freeze_digest`](Self::freeze_digest), so that a test or an operator can see where replicas
    /// differ. With `None` they see only the digests.
    fn freeze_contents(&self) -> Option<Box<dyn Contents>> {
        None
    }

    /// How one command of the log can hold several. Only the machine of a service packs commands, and a wrapper
    /// passes this on if it leaves them unchanged.
    fn packing(&self) -> Packing {
        Packing::NONE
    }
}
