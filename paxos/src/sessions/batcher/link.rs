//! The way from a batcher to one node.

use std::{boxed::Box, pin::Pin, time::Duration, vec::Vec};

use bytes::Bytes;

use crate::{error::ProposeError, sessions::wire::Command};

/// One outcome per command.
pub type Outcomes = Pin<Box<dyn Future<Output = Vec<Result<Bytes, ProposeError>>> + Send>>;

/// Takes the session commands of one client to one node.
pub trait Link: Send + Sync + 'static {
    /// Like [`Proposer::propose_all`](crate::sessions::Proposer::propose_all), but submits the commands before it returns.
    fn propose(&self, commands: &[Command<&[u8]>], timeout: Duration) -> Outcomes;

    /// Whether more batches may follow those in flight. Without a leader, an earlier one could expire and be overtaken.
    fn is_steady(&self) -> bool;

    /// Whether the node proposes in the order of submission, and takes cancellations. Otherwise commands are retried as they
    /// are, in any order.
    fn keeps_order(&self) -> bool;

    /// Whether a backlog that lasts makes the batcher refuse calls early. Otherwise they wait until their deadline.
    fn sheds_overload(&self) -> bool {
        true
    }
}
