//! Reads and changes the map through this node's replica of the home group.

use std::{
    string::{String, ToString},
    sync::Arc,
    time::Duration,
};

use tokio::sync::watch;

use super::{machine::State, map::Map, record::Record};
use crate::{
    error::{ProposeError, ReadError},
    node::Group,
    typed::{TypedError, TypedGroup},
};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a request to a [`Placement`](super::Placement) failed. Every request is idempotent, and can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request is invalid, or no longer applies.
    #[error("{0}")]
    Rejected(String),
    /// The home group did not execute the request, or its outcome is unknown.
    #[error("cannot change the placement map: {0}")]
    Propose(#[from] ProposeError),
    /// The home group could not be read.
    #[error("cannot read the placement map: {0}")]
    Read(#[from] ReadError),
}

#[derive(Clone, Debug)]
pub(super) struct Client {
    pub(super) home: Group,
    pub(super) map: watch::Receiver<Arc<Map>>,
}

impl Client {
    /// The local copy, which may be stale.
    pub(super) fn local(&self) -> Arc<Map> {
        self.map.borrow().clone()
    }

    pub(super) async fn read(&self) -> Result<Arc<Map>, Error> {
        self.home.read_barrier().await?;
        Ok(self.local())
    }

    pub(super) async fn write(&self, record: Record) -> Result<(), Error> {
        match TypedGroup::<State>::new(self.home.clone()).propose_within(&record, PROPOSAL_TIMEOUT).await {
            Ok(result) => result.map_err(Error::Rejected),
            Err(TypedError::Propose(error)) => Err(error.into()),
            Err(error) => Err(Error::Rejected(error.to_string())),
        }
    }
}
