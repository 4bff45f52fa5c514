//! The destination of a session client's proposals.

use std::{time::Duration, vec, vec::Vec};

use bytes::Bytes;

use crate::{error::ProposeError, node::Group, types::NodeId};

pub(super) type Outcome = Result<Bytes, ProposeError>;

/// Where a [`SessionClient`](super::SessionClient) proposes: a [`Group`] handle, or any
/// `Fn(Vec<Bytes>, Duration) -> Future`, for example over your own network.
pub trait Proposer: Send + Sync + 'static {
    /// Proposes commands in order, waits at most `timeout`, and returns one outcome per command. Any error
    /// other than [`Unknown`](ProposeError::Unknown) must guarantee that the command was not executed and
    /// never will be.
    fn propose_all(
        &self,
        commands: Vec<Bytes>,
        timeout: Duration,
    ) -> impl Future<Output = Vec<Outcome>> + Send;

    /// Like [`propose_all`](Self::propose_all), for a single command.
    fn propose(&self, command: Bytes, timeout: Duration) -> impl Future<Output = Outcome> + Send {
        let outcomes = self.propose_all(vec![command], timeout);
        async { outcomes.await.pop().unwrap_or(Err(ProposeError::Unknown)) }
    }

    /// The node that receives the proposals, if known. It lets the client follow leader hints.
    fn node(&self) -> Option<NodeId> {
        None
    }
}

impl Proposer for Group {
    fn propose_all(
        &self,
        commands: Vec<Bytes>,
        timeout: Duration,
    ) -> impl Future<Output = Vec<Outcome>> + Send {
        Self::propose_all(self, commands, Some(timeout))
    }

    fn propose(&self, command: Bytes, timeout: Duration) -> impl Future<Output = Outcome> + Send {
        self.propose_within(command, timeout)
    }

    fn node(&self) -> Option<NodeId> {
        Some(Self::node(self))
    }
}

impl<F, R> Proposer for F
where
    F: Fn(Vec<Bytes>, Duration) -> R + Send + Sync + 'static,
    R: Future<Output = Vec<Outcome>> + Send,
{
    fn propose_all(
        &self,
        commands: Vec<Bytes>,
        timeout: Duration,
    ) -> impl Future<Output = Vec<Outcome>> + Send {
        self(commands, timeout)
    }
}
