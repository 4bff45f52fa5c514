//! How placement reaches its map.

use std::{boxed::Box, fmt::Debug, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::watch;

use super::{error::Error, map::Map};
use crate::node::Group;

/// A group of the service whose state machine also holds the [`Map`], for [`Placement::embed`](super::Placement::embed).
///
/// The machine starts with [`Map::disabled`], changes it only with [`Map::apply_record`], and includes
/// [`Map::to_bytes`] in its snapshots and [`Map::to_digest_bytes`] in its digest.
#[async_trait]
pub trait Home: Debug + Send + Sync + 'static {
    /// This node's replica of the group.
    fn group(&self) -> &Group;

    /// That replica's map. A change must be published before it counts as applied, so that the map is current after
    /// a read barrier.
    fn map(&self) -> watch::Receiver<Arc<Map>>;

    /// Has every replica pass `record` to [`Map::apply_record`], whose error becomes [`Error::Rejected`]. Applying a
    /// record twice is harmless.
    async fn propose(&self, record: Bytes) -> Result<(), Error>;
}
