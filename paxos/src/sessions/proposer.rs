//! Where a client with a session proposes.

use std::{time::Duration, vec, vec::Vec};

use bytes::Bytes;

use crate::{error::ProposeError, node::Group, types::NodeId};

pub(super) type Outcome = Result<Bytes, ProposeError>;

/// Where a [`SessionClient`](super::SessionClient) proposes: a [`Group`] handle, or any `Fn(Vec<Bytes>, Duration) -> Future`,
/// for example over your own network.
pub trait Proposer: Send + Sync + 'static {
    /// Proposes commands in order, for at most `timeout`; one outcome for each. An error other than
    /// [`Unknown`](ProposeError::Unknown) must mean that the command certainly did not happen and never will.
    fn propose_all(
        &self,
        commands: Vec<Bytes>,
        timeout: Duration,
    ) -> impl Future<Output = Vec<Outcome>> + Send;

    /// As [`propose_all`](Self::propose_all), for a single command.
    fn propose(&self, command: Bytes, timeout: Duration) -> impl Future<Output = Outcome> + Send {
        let outcomes = self.propose_all(vec![command], timeout);
        async { outcomes.await.pop().unwrap_or(Err(ProposeError::Unknown)) }
    }

    /// The node that it proposes at, if that is known: so that the client can follow hints of who leads.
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
