//! Connects the clients of a test cluster to its nodes, through pipes instead of TCP.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use futures_util::FutureExt as _;
use paxos::{ClusterId, internal::SmallMap, service::Replica, typed::Service};
use paxos_transports::{
    client::{ClientConfig, Server, ServerConfig},
    internal::{pipe_server, serve_pipe, with_pipes},
};
use tokio::{io::duplex, task::JoinSet};

use crate::shards::GROUP;

const CLUSTER: ClusterId = ClusterId(0);
const PIPE_BYTES: usize = 1 << 20;

/// A running node's server, and its connections.
type Port = (Server, JoinSet<()>);

/// By address. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Ports(Arc<Mutex<SmallMap<String, Port>>>);

impl Ports {
    fn all(&self) -> MutexGuard<'_, SmallMap<String, Port>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn open(&self, address: &str, replica: &Replica<impl Service>) {
        // The service may use only local handles in production, which lack these limits.
        let mut config = ServerConfig::default();
        config.max_connections = 1 << 20;
        config.max_request_bytes = 1 << 30;
        config.max_response_bytes = 1 << 30;
        let server = pipe_server(config).expect("these are the highest limits");
        server.serve_replica(replica);
        self.all().insert(address.into(), (server, JoinSet::new()));
    }

    pub(super) fn close(&self, address: &str) {
        self.all().remove(address);
    }

    pub(super) fn client(&self, seeds: [&str; 3]) -> ClientConfig {
        let ports = self.clone();
        with_pipes(ClientConfig::new(CLUSTER, GROUP, seeds), move |address| {
            let mut ports = ports.all();
            let (server, connections) = ports.get_mut(address).ok_or(io::ErrorKind::ConnectionRefused)?;
            let (client, node) = duplex(PIPE_BYTES);
            while connections.try_join_next().is_some() {}
            connections.spawn(serve_pipe(server.clone(), CLUSTER, node).boxed());
            Ok(client)
        })
    }
}
