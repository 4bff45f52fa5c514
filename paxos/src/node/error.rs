//! The error of a node's own operations.

use std::string::String;

use crate::{
    recovery::state::OpenError, snapshot::SnapshotError, state_machine::MachineError, storage::StorageError,
    transport::TransportError,
};

/// Why a node did not start, or a group could not be added.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The store could not be opened, or its data for the group is unusable.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The transport could not be started.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The snapshots could not be read.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The state machine failed.
    #[error(transparent)]
    Machine(#[from] MachineError),
    /// The state machine's database does not belong to the group's log. It has not been changed; the text
    /// says how to bootstrap a group from it.
    #[error("{0}")]
    ForeignState(String),
    /// The configuration or the call is invalid.
    #[error("{0}")]
    Configuration(String),
    /// The node has stopped.
    #[error("the node has stopped: {0}")]
    Stopped(String),
}

impl From<OpenError> for NodeError {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Foreign(why) => Self::ForeignState(why),
            OpenError::Snapshot(error) => error.into(),
            OpenError::Machine(error) => error.into(),
        }
    }
}
