//! Connects a node to the state machine, the Redis server and the HTTP server. No other file of `node` uses
//! them.

use std::{path::Path, sync::Arc};

use paxos::{GroupId, Member, Membership, NodeId, Read, node::Group, sessions::Sessions};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{
    config::Config,
    error::Cause,
    listeners::{Addresses, Ports},
    manifest::Manifest,
    tasks::Tasks,
};
use crate::{
    http,
    machine::{Copies, Machine, NodeAddresses, events::Feed},
    net::{self, NodeTls},
    resp::Limits,
    server::{self, Service, Settings, Shared},
};

pub(super) const MAX_HTTP_CONNECTIONS: usize = http::MAX_CONNECTIONS;

/// Lowers the log limits in `replica` so that `groups` logs fit on the disk of `data_dir`.
pub(super) fn fit_to_disk(replica: &mut paxos::core::Config, data_dir: &Path, groups: u16) {
    server::RoomLimits::fit_to_disk(replica, data_dir, groups);
}

/// The running servers of a node, and their tasks in the order in which they are stopped.
#[derive(Debug)]
pub(super) struct Servers {
    shared: Arc<Shared>,
    pub(super) groups: Vec<Group>,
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
        ports: Ports,
        addresses: &Addresses,
        tls: NodeTls,
    ) -> Result<Self, Cause> {
        let (copies, feed) = (Copies::default(), Feed::default());
        let voters = manifest.initial_voters().into_iter();
        let membership = Membership::new(voters.map(|(id, address)| Member::voter(NodeId(id), address)));
        let mut groups = Vec::new();
        for id in 0..u32::from(manifest.groups) {
            // Sessions make the server's retries idempotent.
            let machine = Machine::serving(copies.clone(), feed.clone());
            let machine = Sessions::with_limits(machine, server::session_limits());
            let group = if membership.members.is_empty() {
                consensus.join_group(GroupId(id), machine).await
            } else {
                consensus.add_group(GroupId(id), membership.clone(), machine).await
            };
            groups.push(group.map_err(|error| Cause::Group(id, error))?);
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
        let shared = Shared::with_options(settings, config.server.clone(), groups.clone());
        shared.attach(Arc::downgrade(consensus));
        shared.give_backups(copies);
        shared.listen_to(feed);
        shared.secure(tls);
        if let Some(address) = &addresses.sentinel {
            shared.advertise_sentinel(address.clone());
        }

        let [background, resp, http] = <[Tasks; 3]>::default();
        let service = Service {
            data: ports.resp.listeners,
            sentinel: ports.sentinel.listeners,
            quorum_loss_timeout: config.quorum_loss_timeout,
        };
        let (state, consensus) = (|| Arc::clone(&shared), Arc::downgrade(consensus));
        let (for_resp, for_http) = (state(), state());
        resp.spawn(until(resp.drain_token(), |stop| server::serve_with(service, for_resp, stop)));
        http.spawn(until(http.drain_token(), |stop| {
            http::serve(ports.http.listeners, for_http, consensus, stop)
        }));
        background.spawn(server::announce(state()));
        background.spawn(server::watch_room(state(), config.data_dir.clone()));
        background.spawn(net::reload_certificates(state()));
        Ok(Self { shared, groups, background, resp, http })
    }

    pub(super) async fn is_ready(&self) -> bool {
        self.shared.report().await.ready
    }

    /// Waits for an authorized `SHUTDOWN` command.
    pub(super) async fn shutdown_requested(&self) {
        self.shared.shutdown_wanted().await;
    }

    /// Makes `/readyz` and the status report say that the node is stopping.
    pub(super) fn mark_stopping(&self) {
        self.shared.metrics.stopping.set(1);
    }
}

/// Runs a server that takes its stop signal as a `watch` channel, and sends the signal on `drain`.
fn until<F: Future<Output = ()>, S: FnOnce(watch::Receiver<bool>) -> F>(
    drain: CancellationToken,
    serve: S,
) -> impl Future<Output = ()> + use<F, S> {
    let (stop, receiver) = watch::channel(false);
    let server = serve(receiver);
    async move {
        let mut server = std::pin::pin!(server);
        if drain.run_until_cancelled(&mut server).await.is_none() {
            stop.send_replace(true);
            server.await;
        }
    }
}
