//! Connects a node to the state machine, the Redis server and the HTTP server. No other file of `node` uses
//! them.

use std::sync::Arc;

use kvstore_engine::{NodeAddresses, session_limits};
use paxos::{
    GroupId, Member, Membership, NodeError, NodeId, Read, StorageError, node::Group, sessions::Sessions,
};
use tokio::sync::SetOnce;

use super::{
    config::Config,
    error::Cause,
    listeners::{Addresses, Ports},
    manifest::Manifest,
    open_files,
    tasks::Tasks,
    values::{Machines, Maintenance, Restart},
};
use crate::{
    admin::status,
    net::{self, ListenerKind, NodeTls},
    resp::Limits,
    server::{self, Server, http},
    settings::{Settings, Tuning},
    values::ValueDirectory,
};

pub(super) const MAX_HTTP_CONNECTIONS: usize = http::MAX_CONNECTIONS;

/// The running servers of a node, and their tasks in the order in which they are stopped.
#[derive(Debug)]
pub(super) struct Servers {
    server: Arc<Server>,
    pub(super) groups: Vec<Group>,
    restart: Arc<SetOnce<Restart>>,
    pub(super) background: Tasks,
    pub(super) resp: Tasks,
    pub(super) http: Tasks,
}

impl Servers {
    /// Starts the groups on `consensus`, and serves clients on `ports`.
    pub(super) async fn start(
        config: &Config,
        manifest: &Manifest,
        consensus: &Arc<paxos::Node>,
        Machines { by_group, feed, values }: Machines,
        ports: Ports,
        addresses: &Addresses,
        tls: NodeTls,
    ) -> Result<Self, Cause> {
        let voters = manifest.initial_voters().into_iter();
        let membership = Membership::new(voters.map(|(id, address)| Member::voter(NodeId(id), address)));
        let mut groups = Vec::new();
        for (id, machine) in (0..).zip(by_group) {
            // Sessions make the server's retries idempotent.
            let machine = Sessions::with_limits(machine, session_limits());
            let group = if membership.members.is_empty() {
                consensus.join_group(GroupId(id), machine).await
            } else {
                consensus.add_group(GroupId(id), membership.clone(), machine).await
            };
            groups.push(group.map_err(|error| group_error(config, id, error))?);
        }

        let settings = Settings {
            node: NodeId(config.id),
            cluster: manifest.cluster_label(),
            cluster_id: manifest.cluster,
            storage: manifest.storage.clone(),
            addresses: NodeAddresses { resp: addresses.resp.clone(), http: addresses.http.clone() },
            route: config.route,
            max_clients: config.max_clients,
            shutdown: config.shutdown_command,
            request_timeout: config.request_timeout(),
            read: if config.lease_reads { Read::Lease } else { Read::Linearizable },
            limits: Limits::default(),
        };
        let mut tuning = Tuning::new(&settings, &config.server);
        tuning.eviction_policy.set(config.max_memory_policy as u64);
        tuning.client_capacity = open_files::capacity(config).ok().map(|clients| clients as u64);
        let server = Arc::new(Server::with_tuning(settings, config.server.clone(), tuning, groups.clone()));
        server.attach(Arc::downgrade(consensus));
        server.services.notifier.set_feed(feed);
        if config.derives_max_memory {
            server.services.quota.memory.derive_limit();
        }
        server.cluster.directory.set_tls(tls);
        if let Some(address) = &addresses.sentinel {
            server.cluster.directory.set_sentinel_address(address.clone());
        }

        let [background, resp, http] = <[Tasks; 3]>::default();
        let restart = Arc::new(SetOnce::new());
        if let Some(store) = values {
            server.cluster.set_value_store(Arc::clone(&store));
            let (data_dir, groups, restart) = (config.data_dir.clone(), groups.clone(), Arc::clone(&restart));
            let maintenance = Maintenance { cluster: Arc::clone(&server.cluster), data_dir, store, groups };
            background.spawn(async move { drop(restart.set(maintenance.run().await)) });
        }
        let (clients, timeout) = (
            server::Ports { data: ports.resp.listeners, sentinel: ports.sentinel.listeners },
            config.quorum_loss_timeout,
        );
        resp.spawn(server::serve_clients(
            server.clone(),
            clients,
            timeout,
            resp.drain_token().cancelled_owned(),
        ));
        http.spawn(http::serve(server.clone(), ports.http.listeners, http.drain_token().cancelled_owned()));
        let (running, data_dir) = (server.clone(), config.data_dir.clone());
        background.spawn(async move {
            let certificates = net::reload_certificates(running.cluster.directory.tls());
            tokio::join!(running.announce(), running.enforce_quota(&data_dir), certificates);
        });
        Ok(Self { server, groups, restart, background, resp, http })
    }

    pub(super) async fn is_ready(&self) -> bool {
        status::report(&self.server.cluster, &self.server.services, ListenerKind::Plain).await.ready
    }

    /// Waits for an authorized `SHUTDOWN` command.
    pub(super) async fn shutdown_requested(&self) {
        self.server.services.shutdown.cancelled().await;
    }

    /// Waits until the value store needs a restart.
    pub(super) async fn restart_requested(&self) -> Restart {
        self.restart.wait().await.clone()
    }

    /// Makes `/readyz` and the status report say that the node is stopping.
    pub(super) fn mark_stopping(&self) {
        self.server.services.metrics.stopping.set(1);
    }
}

fn group_error(config: &Config, group: u32, error: NodeError) -> Cause {
    match (ValueDirectory::new(&config.data_dir).damaged(), error) {
        (Some(store), NodeError::Storage(error @ StorageError::Corrupt(_))) => {
            Cause::Unrepairable { group, store, error }
        }
        (_, error) => Cause::Group(group, error),
    }
}
