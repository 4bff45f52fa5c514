//! What the coordinator is given, and what it submits to a group.

use std::time::Duration;

use bytes::Bytes;
use paxos::{ProposeError, Read, ReadError};

use crate::{
    cluster::{Proposal, WriteError},
    net::ListenerKind,
};

/// The state of a connection that affects how its commands are routed and encoded.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Caller<'a> {
    pub(crate) database: u8,
    /// Redirects point to a listener of the same kind as this one.
    pub(crate) listener: ListenerKind,
    /// `READONLY`: reads are not redirected to the leader.
    pub(crate) read_only: bool,
    /// `None` if reads are linearizable.
    pub(crate) max_staleness: Option<Duration>,
    /// `CLIENT NO-TOUCH`: reads do not affect eviction.
    pub(crate) no_touch: bool,
    /// Tags the client's writes for `CLIENT TRACKING NOLOOP`.
    pub(crate) write_tag: Option<u64>,
    /// The permissions under which its scripts run; `None` if it has all.
    pub(crate) grant: Option<&'a str>,
}

/// An encoded command.
#[derive(Debug)]
pub(crate) enum Request {
    Read(Read, Bytes),
    Write(Proposal),
}

/// Why a group did not reply to a request.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    Read(ReadError),
    Write(WriteError),
    /// A read between two writes was not executed, because this replica did not execute the write before it.
    Skipped,
    /// A command was not executed, because too few nodes of a restored cluster have the data.
    Restoring,
    /// A command was not executed, because its client had left.
    Departed,
}

impl Failure {
    /// A write for a group that has left this node.
    pub(super) const MOVED: Self = Self::Write(WriteError::Proposal(ProposeError::Leaving));

    pub(crate) const fn may_have_executed(&self) -> bool {
        matches!(self, Self::Write(error) if !error.is_definite())
    }

    /// Whether this is a write that was not executed, and may succeed later.
    pub(crate) const fn is_transient_write(&self) -> bool {
        matches!(self, Self::Write(error) if error.is_transient())
    }
}
