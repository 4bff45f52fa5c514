//! Reads and changes the map through this node's replica of the home group.

use std::{string::String, sync::Arc};

use tokio::sync::watch;

use super::{
    home::Home,
    map::Map,
    record::{Record, encode},
};
use crate::{
    error::{ProposeError, ReadError},
    node::Group,
};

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
    writer: Arc<dyn Home>,
}

impl Client {
    pub(super) fn new(home: impl Home) -> Self {
        Self { home: home.group().clone(), map: home.map(), writer: Arc::new(home) }
    }

    /// The local copy, which may be stale.
    pub(super) fn local(&self) -> Arc<Map> {
        self.map.borrow().clone()
    }

    pub(super) async fn read(&self) -> Result<Arc<Map>, Error> {
        self.home.read_barrier().await?;
        Ok(self.local())
    }

    pub(super) async fn write(&self, record: Record) -> Result<(), Error> {
        self.writer.propose(encode(&record).into()).await
    }
}
