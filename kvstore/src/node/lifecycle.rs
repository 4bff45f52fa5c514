//! Startup and graceful shutdown.

use std::{sync::Arc, time::Duration};

use futures_util::future::OptionFuture;
use paxos_server::common::{
    archive::Archiver,
    node::{Launch, Setup, StartError, Tasks, consensus},
};

use super::{
    config::Config,
    directory,
    error::{Cause, Error},
    listeners::{Addresses, Ports},
    open_files,
    server::{Groups, Servers, Starting},
    store,
};
use crate::{admin::protocol::Resp, cluster::fetch_chosen, net::NodeTls};

/// How long a server may take to write its last replies.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A running node. Dropping it stops it abruptly, which loses no acknowledged write; prefer
/// [`shutdown`](Self::shutdown).
#[derive(Debug)]
pub struct Node {
    id: u64,
    addresses: Addresses,
    request_timeout: Duration,
    servers: Servers,
    archiving: Tasks,
    consensus: Arc<paxos::Node>,
}

impl Node {
    /// Opens the data directory and starts serving. Does not wait for a majority: see
    /// [`is_ready`](Self::is_ready). On its first start, a node that joins or restores a cluster waits for
    /// another node to answer.
    pub async fn start(mut config: Config) -> Result<Self, Error> {
        for warning in config.warnings() {
            tracing::warn!("{warning}");
        }
        config.check()?;
        let setup = directory::setup(&config)?;
        // Bind before opening the store: if the node is already running, "address in use" is clearer.
        let ports = Ports::bind(&config)?;
        config.max_clients = open_files::reserve(&config)?;
        let starting = Starting::new(ports);
        let Loaded { launch, addresses, tls, consensus, groups } =
            starting.serve_during(Box::pin(load(&config, setup, &starting))).await?;
        let (endpoint, manifest) = (tls.endpoint(&addresses.resp), &launch.manifest);
        let archiver =
            Archiver::new(&launch, &consensus, (0..manifest.groups.into()).map(paxos::GroupId).collect())?;
        let servers = Servers::start(&config, manifest, &consensus, groups, starting, &addresses, tls)?;
        if let Some(archiver) = &archiver {
            let cluster = Arc::downgrade(&servers.server.cluster);
            archiver.set_remote_progress(Box::new(move || {
                let calls =
                    cluster.upgrade().filter(|it| it.sharding.is_on()).map(|it| Arc::clone(&it.calls));
                Box::pin(async move {
                    OptionFuture::from(calls.as_deref().map(fetch_chosen)).await.unwrap_or_default()
                })
            }));
        }
        let archiving = archiver.map(|it| servers.server.services.archiver.get_or_init(|| it).start());
        tracing::info!(
            node = config.id,
            resp = addresses.resp,
            sentinel = addresses.sentinel,
            http = addresses.http,
            storage = manifest.storage,
            groups = manifest.groups,
            "serving"
        );
        let protocol = Arc::new(Resp(Arc::clone(&config.platform)));
        let membership = launch.into_membership_task(consensus.groups(), protocol, endpoint);
        servers.spawn_membership(membership);
        Ok(Self {
            id: config.id,
            addresses,
            request_timeout: config.node().request_timeout(),
            servers,
            archiving: archiving.unwrap_or_default(),
            consensus,
        })
    }

    /// The addresses that the node advertises.
    pub const fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    #[cfg(all(test, feature = "wal", feature = "fjall"))]
    pub(crate) fn server(&self) -> &Arc<crate::server::Server> {
        &self.servers.server
    }

    /// Whether every group has a leader, and this node has its data and is admitted with its disk, as
    /// `/readyz` reports.
    pub async fn is_ready(&self) -> bool {
        self.servers.is_ready().await
    }

    /// Whether no group has halted, as `/livez` reports.
    pub fn is_alive(&self) -> bool {
        self.servers.server.cluster.residents().iter().all(|replica| replica.halted().is_none())
    }

    /// Waits until a client sends `SHUTDOWN` or the node fails. Call [`shutdown`](Self::shutdown) in either
    /// case. Cancel safe.
    pub async fn stop_requested(&self) -> Result<(), Error> {
        let cause = tokio::select! {
            biased;
            () = self.servers.shutdown_requested() => return Ok(()),
            reason = self.consensus.halted() => Cause::Halted(self.id, reason),
            restart = self.servers.restart_requested() => Cause::Restart(self.id, restart),
            why = self.servers.stranded() => Cause::Stranded(self.id, why),
            () = self.servers.resp.ended() => Cause::ServiceEnded(self.id, "Redis clients"),
            () = self.servers.http.ended() => Cause::ServiceEnded(self.id, "HTTP"),
        };
        Err(cause.into())
    }

    /// Stops gracefully: hands over leadership, answers the commands already received, and closes the store.
    /// HTTP stops last, so that it can report the shutdown. Errors are logged, since every acknowledged write
    /// is durable already.
    pub async fn shutdown(self) {
        let Self { servers, archiving, consensus, request_timeout, .. } = self;
        servers.mark_stopping();
        consensus::hand_over(&consensus, request_timeout).await;
        servers.background.stop(Duration::ZERO).await;
        servers.resp.stop(request_timeout + FLUSH_TIMEOUT).await;
        Archiver::stop(&archiving).await;
        consensus::close(consensus).await;
        servers.http.stop(FLUSH_TIMEOUT).await;
    }
}

/// A node that is ready to serve clients.
struct Loaded {
    launch: Launch,
    addresses: Addresses,
    tls: NodeTls,
    consensus: Arc<paxos::Node>,
    groups: Groups,
}

/// The slow part of the startup: finds the cluster, opens the data directory and starts the groups.
async fn load(config: &Config, setup: Setup, starting: &Starting) -> Result<Loaded, Error> {
    let security = setup.prober.security.clone();
    let mut launch = Launch::new(setup, &starting.progress).await?;
    Box::pin(launch.detect_sharding(&Resp(Arc::clone(&config.platform)))).await;
    let addresses = starting.ports.addresses(config, &launch.manifest.peer);
    let mut tls = NodeTls::new(security.clone(), config.resp.is_none());
    tls.clients.clone_from(&addresses.tls_resp);
    tls.client_auth = config.tls.client_auth;
    let mut tcp = launch.tcp_config(&tls.endpoint(&addresses.resp));
    tcp.max_inbound_connections = open_files::peer_connections(config);
    let transport =
        config.platform.bind_peers(launch.manifest.owner(), tcp, security).map_err(StartError::Transport)?;

    // The manifest is normally written under the store's lock. A restore records its random cluster id
    // first, so that it resumes under the same id if it is interrupted.
    if launch.manifest.must_load_backup() {
        launch.save()?;
    }
    let (consensus, machines) =
        store::open(config, &launch.manifest, transport, &launch.setup, &starting.progress).await?;
    let consensus = Arc::new(consensus);
    launch.finish()?;
    let groups = Groups::start(config, &launch.manifest, &consensus, machines).await?;
    Ok(Loaded { launch, addresses, tls, consensus, groups })
}
