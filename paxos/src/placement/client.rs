//! Reads and changes the map through this node's replica of the home group.

use std::sync::Arc;

use tokio::sync::watch;

use super::{
    error::Error,
    home::Home,
    map::Map,
    record::{Record, encode},
};
use crate::node::Group;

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
