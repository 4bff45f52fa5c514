//! Starting the groups of a witness, and keeping witnesses and nodes with data apart.

use std::{any::Any, format};

use super::super::{config::Config, error::NodeError, group::Group, running::Node};
use crate::{
    host::Stateless,
    types::{GroupId, Membership},
};

pub(super) fn check_config(config: &Config) -> Result<(), NodeError> {
    if config.replica.snapshots && config.replica.pin_storages {
        return Ok(());
    }
    Err(NodeError::Configuration("a witness needs a snapshot store, and replica.pin_storages".into()))
}

impl Node {
    /// Starts a group on a [witness](crate::node::NodeBuilder::witness): like [`add_group`](Self::add_group)
    /// with an `initial` membership, and like [`join_group`](Self::join_group) without.
    ///
    /// The handle rejects commands and queries. It reports the status, and can administer the group.
    pub async fn witness_group(
        &self,
        group: GroupId,
        initial: Option<Membership>,
    ) -> Result<Group, NodeError> {
        match initial {
            Some(membership) => self.add_group(group, membership, Stateless::default()).await,
            None => self.join_group(group, Stateless::default()).await,
        }
    }

    pub(super) fn check_machine(&self, group: GroupId, machine: &dyn Any) -> Result<(), NodeError> {
        let why = match (self.environment.identity.storage.is_witness(), machine.is::<Stateless>()) {
            (true, false) => "a witness runs no state machine; use Node::witness_group",
            (false, true) => "this node is not a witness; see NodeBuilder::witness",
            _ => return Ok(()),
        };
        Err(NodeError::Configuration(format!("group {group} cannot be started: {why}")))
    }

    /// Fails if the group has recorded this store in the other role.
    pub(super) fn check_store(&self, group: GroupId, members: &Membership) -> Result<(), NodeError> {
        let identity = self.environment.identity;
        let (other_id, role) = if identity.storage.is_witness() {
            (self.store_id, "a node with data")
        } else {
            (self.store_id.to_witness(), "a witness")
        };
        if !members.lists(identity.node, other_id) {
            return Ok(());
        }
        Err(NodeError::Configuration(format!(
            "the log of group {group} belongs to {role}; start the node as before, or with empty stores"
        )))
    }
}
