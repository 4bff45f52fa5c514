//! The replicas of a node: that of an ordinary service, or its share of the shards.

use std::{future::pending, sync::Arc};

use paxos::{Group, GroupId};
use paxos_transports::client;

use crate::{
    common::{
        admin::placement::Sharding,
        failure::{Failure, Result},
    },
    sharding::Sharded,
    state::Running,
};

pub(super) enum Replicas {
    Single(Arc<dyn Running>),
    Sharded(Sharded),
}

impl Replicas {
    /// The group of which every node is a member.
    pub(super) fn first_group(&self) -> &Group {
        match self {
            Self::Single(replica) => replica.group(),
            Self::Sharded(sharded) => sharded.home(),
        }
    }

    /// The replicas of the service's own state.
    pub(super) fn serving(&self) -> Vec<Arc<dyn Running>> {
        match self {
            Self::Single(replica) => vec![Arc::clone(replica)],
            Self::Sharded(sharded) => sharded.serving(),
        }
    }

    /// `None` selects the only replica of a service that is not sharded.
    pub(super) fn get(&self, group: Option<GroupId>) -> Option<Arc<dyn Running>> {
        let group = group.unwrap_or(self.first_group().id());
        self.serving().into_iter().find(|replica| replica.group().id() == group)
    }

    /// The first group, and those that this node serves.
    pub(super) fn groups(&self) -> Vec<Group> {
        let shards = self.sharded().into_iter().flat_map(Sharded::serving).map(|it| it.group().clone());
        [self.first_group().clone()].into_iter().chain(shards).collect()
    }

    const fn sharded(&self) -> Option<&Sharded> {
        if let Self::Sharded(sharded) = self { Some(sharded) } else { None }
    }

    pub(super) fn sharding(&self) -> Option<Sharding> {
        self.sharded().map(Sharded::administration)
    }

    /// Why a node that serves its routes is not ready.
    pub(super) fn obstacle(&self) -> Option<String> {
        self.sharded()?.obstacle()
    }

    /// The lowest active version of the service, and that of this program.
    pub(super) fn versions(&self) -> (u32, u32) {
        self.serving().iter().map(|replica| replica.versions()).min().unwrap_or_default()
    }

    /// Runs before the node serves clients. An error stops the node.
    pub(super) async fn prepare(&self) -> Result<()> {
        match self {
            Self::Single(replica) => replica.prepare().await?,
            Self::Sharded(sharded) => sharded.prepare().await,
        }
        Ok(())
    }

    /// Each shard is offered on its own, once it is prepared.
    pub(super) fn offer(&self, clients: &client::Server) {
        if let Self::Single(replica) = self {
            replica.offer(clients);
        }
    }

    pub(super) async fn failed(&self) -> Failure {
        match self {
            Self::Single(_) => pending().await,
            Self::Sharded(sharded) => sharded.failed().await,
        }
    }

    pub(super) async fn stop(&self) {
        if let Self::Sharded(sharded) = self {
            sharded.stop().await;
        }
    }
}
