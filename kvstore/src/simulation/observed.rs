//! The insides of all processes, for checks that need the truth and not a node's report.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use paxos::{Group, GroupId, service::Replica};
use tokio::time::Instant;

use super::{lock::lock, service::Counter};
use crate::server::Server;

/// A node that gives up its values may rely on an answer that is this old.
pub(super) const MAX_ANSWER_AGE: Duration = Duration::from_secs(3);

/// What a node with data runs.
#[derive(Clone, Debug)]
pub(super) enum Program {
    Store(Arc<Server>),
    Service(Replica<Counter>),
}

impl Program {
    pub(super) fn groups(&self) -> Vec<Group> {
        match self {
            Self::Store(server) => server.cluster.residents().iter().map(|it| it.group().clone()).collect(),
            Self::Service(replica) => vec![replica.group().clone()],
        }
    }

    fn group(&self, id: GroupId) -> Option<Group> {
        match self {
            Self::Store(server) => server.cluster.replicas.get(id.0 as usize).map(|it| it.group().clone()),
            Self::Service(replica) => Some(replica.group().clone()),
        }
    }

    fn store(self) -> Option<Arc<Server>> {
        if let Self::Store(server) = self { Some(server) } else { None }
    }
}

/// The processes with data so far, oldest first.
#[derive(Debug, Default)]
pub(super) struct Processes(Mutex<Vec<Observed>>);

#[derive(Debug)]
struct Observed {
    node: u64,
    program: Program,
    ended: Option<Instant>,
    has_given_up_values: bool,
}

impl Processes {
    pub(super) fn add(&self, node: u64, program: Program) {
        lock(&self.0).push(Observed { node, program, ended: None, has_given_up_values: false });
    }

    pub(super) fn end(&self, node: u64, has_given_up_values: bool) {
        for observed in lock(&self.0).iter_mut().filter(|it| it.node == node && it.ended.is_none()) {
            (observed.ended, observed.has_given_up_values) = (Some(Instant::now()), has_given_up_values);
        }
    }

    pub(super) fn running(&self, node: u64) -> Option<Program> {
        lock(&self.0).iter().find(|it| it.node == node && it.ended.is_none()).map(|it| it.program.clone())
    }

    /// The server of a node that is running `kvstore`.
    pub(super) fn store(&self, node: u64) -> Option<Arc<Server>> {
        self.running(node)?.store()
    }

    /// Includes those that have ended.
    pub(super) fn stores(&self) -> Vec<Arc<Server>> {
        lock(&self.0).iter().filter_map(|it| it.program.clone().store()).collect()
    }

    /// Includes those that have ended.
    pub(super) fn replicas(&self, group: GroupId) -> Vec<Group> {
        lock(&self.0).iter().filter_map(|it| it.program.group(group)).collect()
    }

    /// The last slot that any replica has applied.
    pub(super) fn applied(&self, group: GroupId) -> u64 {
        self.replicas(group).iter().map(|it| it.metrics().applied_index.get()).max().unwrap_or_default()
    }

    /// Whether a node other than `node` is running with the state of `group`, or was a moment ago.
    pub(super) fn has_other_copy(&self, node: u64, group: GroupId) -> bool {
        lock(&self.0).iter().any(|other| {
            other.node != node
                && !other.has_given_up_values
                && other.ended.is_none_or(|ended| ended.elapsed() <= MAX_ANSWER_AGE)
                && other.program.group(group).is_some_and(|it| it.metrics().applied_index.get() > 0)
        })
    }
}
