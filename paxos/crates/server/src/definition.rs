//! Everything that a service's author has said about its nodes.

use std::sync::Arc;

use axum::Router;
use futures_util::future::BoxFuture;
use paxos::{Group, GroupId, metrics::Exposition};
use paxos_transports::client::ClientConfig;

use crate::{
    common::Program,
    state::{GROUP, Import, Open, erase},
};

pub(crate) type Routes<R> = Box<dyn FnOnce(R) -> Router + Send>;
pub(crate) type Task<R> = Box<dyn FnOnce(R, Group) -> BoxFuture<'static, ()> + Send>;
type Metrics<R> = Box<dyn Fn(&R, &mut Exposition) + Send + Sync>;

pub(crate) struct Definition<R> {
    pub(crate) program: Program,
    pub(crate) version: &'static str,
    pub(crate) state: State<R>,
    pub(crate) routes: Vec<Routes<R>>,
    pub(crate) tasks: Vec<Task<R>>,
    pub(crate) metrics: Vec<Metrics<R>>,
}

/// Where a node's state comes from.
pub(crate) enum State<R> {
    Single {
        open: Open<R>,
        import: Option<Import<R>>,
    },
    Sharded {
        count: u16,
        open: Open<()>,
        /// Receives the configuration of a client of each shard.
        connect: fn(Vec<ClientConfig>) -> R,
    },
}

impl<R: 'static> State<R> {
    /// 0 if the service is not sharded.
    pub(crate) const fn shards(&self) -> u16 {
        if let Self::Sharded { count, .. } = self { *count } else { 0 }
    }

    /// Includes the group of the placement map.
    pub(crate) const fn group_count(&self) -> u16 {
        self.shards() + 1
    }

    /// The groups that hold the service's own state.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        (GROUP.0..=self.shards().max(1).into()).map(GroupId).collect()
    }

    pub(crate) const fn can_import(&self) -> bool {
        matches!(self, Self::Single { import: Some(_), .. })
    }

    pub(crate) fn open_machine(&self) -> Open<()> {
        match self {
            Self::Single { open, .. } => erase(Arc::clone(open)),
            Self::Sharded { open, .. } => Arc::clone(open),
        }
    }
}
