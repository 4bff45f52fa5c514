//! What placement needs from a service.

use std::{boxed::Box, error::Error};

use async_trait::async_trait;

use crate::{node::Node, service::Origin, types::GroupId};

/// Why a [`Host`] could not open or delete a replica. It is logged, and the call is repeated later.
pub type HostError = Box<dyn Error + Send + Sync>;

/// Opens and deletes a service's replicas on one node.
///
/// `open`, `close` and `delete` never overlap for one group, but do for different groups.
#[async_trait]
pub trait Host: Send + Sync + 'static {
    /// Opens the group's state machine, which is empty unless it has files here, and starts it with `origin`; for
    /// example with [`Replica::start`](crate::service::Replica::start).
    ///
    /// It must not wait for the group to have a leader, because a new replica is added only after this returns.
    /// Spawn a task for work such as migrations.
    async fn open(&self, node: &Node, group: GroupId, origin: Origin) -> Result<(), HostError>;

    /// Stops using a group that is about to be stopped and deleted. It may not be open.
    async fn close(&self, _group: GroupId) -> Result<(), HostError> {
        Ok(())
    }

    /// Durably deletes the files of a group that has stopped, and whose log and snapshots are deleted. It must
    /// succeed if there are none.
    async fn delete(&self, group: GroupId) -> Result<(), HostError>;

    /// The space that a replica of this open group needs. Called every few seconds on the group's leader.
    async fn bytes(&self, group: GroupId) -> u64;

    /// The space for further replicas. A node receives only groups that fit. The default is unlimited.
    async fn free_bytes(&self) -> u64 {
        u64::MAX
    }
}
