//! The settings and the state that all tasks of a running node share.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, Weak, atomic::AtomicUsize},
    time::Duration,
};

use paxos::{Node, storage::Owner};
use tokio::{
    sync::{SetOnce, watch},
    time::Instant,
};

use super::{activity::Activity, observations::Observations, sharding::Sharding};
use crate::{
    archive::Archiver,
    failure::Failure,
    manifest::ManifestFile,
    net::Certificates,
    platform::{Prober, Startup},
    program::Program,
    state::State,
};

/// Why a node wants to be shut down.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Stop {
    /// A signal or a client has requested it. The text names which.
    Requested(&'static str),
    /// It cannot continue.
    Failed(Failure),
    /// It repairs itself when it is started again with the same configuration, as `serve` does.
    Repair(Failure),
}

pub(crate) struct NodeContext {
    pub(crate) program: Program,
    pub(crate) owner: Owner,
    /// The cluster's name, or its id.
    pub(crate) cluster: String,
    pub(crate) storage: String,
    /// `None` if the node stores nothing.
    pub(crate) data_dir: Option<PathBuf>,
    /// Weak, because the node's owner can only shut it down when it holds the last reference.
    pub(crate) consensus: Weak<Node>,
    pub(crate) prober: Prober,
    pub(crate) certificates: Option<Certificates>,
    pub(crate) request_timeout: Duration,
    /// Where this node accepts administrative requests. Empty on a witness.
    pub(crate) endpoint: String,
    pub(crate) initial_members: Vec<u64>,
    pub(crate) state: State,
    /// `None` if the node stores nothing.
    pub(crate) manifest: Option<ManifestFile>,
    /// Present while the node runs, if the cluster can be sharded.
    pub(crate) sharding: watch::Sender<Option<Sharding>>,
    pub(crate) archiver: OnceLock<Arc<Archiver>>,
    pub(crate) activity: Activity,
    pub(crate) observations: watch::Sender<Observations>,
    /// The open connections to the service's routes.
    pub(crate) connections: AtomicUsize,
    pub(crate) startup: Startup,
    pub(crate) started: Instant,
    /// The reason for [`Stage::Ending`](crate::state::Stage::Ending).
    pub(crate) stop: SetOnce<Stop>,
}

impl NodeContext {
    pub(crate) fn new(program: Program, owner: Owner, consensus: Weak<Node>, prober: Prober) -> Self {
        Self {
            program,
            owner,
            cluster: owner.cluster.to_string(),
            storage: String::new(),
            data_dir: None,
            consensus,
            prober,
            certificates: None,
            request_timeout: Duration::ZERO,
            endpoint: String::new(),
            initial_members: Vec::new(),
            state: State::serving(),
            manifest: None,
            sharding: watch::Sender::default(),
            archiver: OnceLock::new(),
            activity: Activity::default(),
            observations: watch::Sender::default(),
            connections: AtomicUsize::default(),
            startup: Startup::default(),
            started: Instant::now(),
            stop: SetOnce::new(),
        }
    }
}
