//! The outputs of a host.

use std::{string::String, time::Duration, vec::Vec};

use bytes::Bytes;
use tracing::Span;

use super::{
    any_machine::AnyMachine,
    job::Job,
    query::{Failure, Query},
    run::Run,
    status::{DigestComparison, RepairStatus, StandbyStatus},
};
use crate::{
    cause::UnavailableCause,
    cluster::identity::Sighting,
    core::{Input, Message, Output, PersistId, Rejection, Tombstone, TransferRejection},
    recovery::fence::Fence,
    snapshot::SnapshotError,
    state_machine::ApplyCommand,
    types::{Ballot, ChangeRejection, GroupIdentity, Membership, NodeId, Slot, Time, WriteOp},
    wire::audit::{AuditMessage, Listed},
};

/// Receives a host's outputs. No method may block or call the host: results return as
/// [`Event`](super::Event)s.
pub(crate) trait Io {
    type Caller: Caller;

    /// Reads the monotonic clock. The host measures calls into the state machine with it.
    fn clock(&mut self) -> Time;

    /// Sends a message, which may be lost. `to` is not empty.
    fn send(&mut self, to: &[NodeId], message: Message);

    /// Sends a message about state digests, which may be lost. It must leave ahead of all later messages.
    fn send_audit(&mut self, to: &[NodeId], message: AuditMessage);

    /// Executes an [`Output::Persist`], and sends the messages in `then` once the write is durable.
    fn persist(
        &mut self,
        id: PersistId,
        ops: Vec<WriteOp>,
        sync: bool,
        then: impl Iterator<Item = (NodeId, Message)>,
    );

    /// Executes an [`Output::Load`].
    fn load(&mut self, from: Slot, upto: Slot, max_bytes: usize);

    /// Runs a job outside the cycle. Jobs may finish in any order.
    fn spawn(&mut self, job: Job);

    /// Reports the outcome of the command at `position` of a proposal whose other commands have not all ended.
    fn answer_part(&mut self, caller: &mut Self::Caller, position: usize, answer: Answer<'_>);

    /// Completes a request. For a proposal, this is the outcome of all commands that have none yet.
    fn answer(&mut self, caller: Self::Caller, answer: Answer<'_>);

    fn notify(&mut self, notice: Notice);

    /// The machine has applied `run`, whose proposers are answered next.
    fn applied(&mut self, run: &Run, machine: &dyn AnyMachine, took: Duration, now: Time);

    /// Observes each restore from a snapshot.
    fn restored(&mut self, _upto: Slot, _machine: &dyn AnyMachine) {}

    /// Observes each input of the replica.
    fn stepping(&mut self, _input: &Input) {}

    /// Observes each output of the replica, before the host acts on it.
    fn polled(&mut self, _output: &Output) {}
}

/// The handle of whoever waits for a request.
pub(crate) trait Caller {
    /// Whether the caller of a read has stopped waiting, so that its query need not run.
    fn is_abandoned(&self) -> bool {
        false
    }

    /// The span of a proposal, if it is traced.
    fn span(&self) -> Option<&Span> {
        None
    }
}

/// The outcome of a [`Request`](super::Request).
pub(crate) enum Answer<'a> {
    /// The proposal was applied.
    Applied {
        command: &'a ApplyCommand,
        reply: Bytes,
        now: Time,
    },
    /// The read has run.
    Read {
        query: Query,
        /// The answers to a prefix of the queries.
        result: Result<&'a mut Vec<Bytes>, Failure>,
        /// The machine's slot now. A parallel read may have seen an earlier one.
        applied: Slot,
        /// Whether a lease, rather than a quorum, confirmed the read.
        by_lease: bool,
        now: Time,
    },
    Changed(Result<Membership, ChangeRejection>),
    Transferred(Result<NodeId, TransferRejection>),
    Saved(Result<Slot, SnapshotError>),
    Synced,
    /// The proposal or read was not executed.
    Rejected(Rejection),
    /// The group has agreed to skip the proposal.
    Skipped,
    /// The read was not executed, because this node has been removed from the group.
    Left,
    /// The read was not executed, because its caller has stopped waiting.
    Abandoned,
    /// The request was not executed, because the group has stopped.
    Stopped(String),
    /// The proposal or read was not executed, because this replica cannot serve it now.
    Refused(UnavailableCause, String),
    /// The read was not executed, because other queries have kept it waiting until its deadline.
    ReadersBusy,
    /// A proposal or membership change may still take effect. Other requests end this way only when the group
    /// stops.
    Unknown,
}

impl Answer<'_> {
    /// A copy of the failure of a read that has not run.
    pub(super) fn for_companion(&self) -> Answer<'static> {
        match self {
            Self::Rejected(reason) => Answer::Rejected(*reason),
            Self::Left => Answer::Left,
            Self::Stopped(why) => Answer::Stopped(why.clone()),
            Self::Refused(cause, why) => Answer::Refused(*cause, why.clone()),
            Self::ReadersBusy => Answer::ReadersBusy,
            _ => Answer::Unknown,
        }
    }
}

/// A change in the host's view of its group.
pub(crate) enum Notice {
    /// See [`Output::Leader`].
    Leader(Option<Ballot>),
    /// See [`Output::Membership`].
    Membership(Membership, Option<GroupIdentity>, Fence),
    /// A message was dropped because of its sender.
    Stranger(Sighting),
    /// See [`Output::Peers`].
    Peers(Membership),
    /// See [`Output::Departed`].
    Departed {
        node: NodeId,
        address: String,
    },
    /// The newest comparison of state digests has a new result.
    Compared(DigestComparison),
    /// A replica has answered an inquiry of this node.
    Listed(NodeId, Listed),
    Repair(RepairStatus),
    Standby(StandbyStatus),
    /// The replica's files are a copy, but need not wait again after a restart.
    CopyConfirmed,
    /// Must be stored no later than the next write.
    Tombstone(Tombstone),
}
