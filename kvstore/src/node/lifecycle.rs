//! Startup and graceful shutdown.

use std::{sync::Arc, time::Duration};

use paxos::node::Group;
use paxos_transports::tcp::TcpConfig;

use super::{
    bootstrap,
    config::Config,
    directory,
    discovery::Introduction,
    error::{Cause, ConfigError, Error},
    listeners::{Addresses, Ports},
    manifest::Manifest,
    membership::MembershipTask,
    open_files,
    server::{Groups, Servers, Starting},
    store,
};
use crate::{admin::poison, net::NodeTls, platform::Prober};

/// How long handing over leadership and closing the store may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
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
        let security = config.tls.security().map_err(ConfigError::Tls)?;
        let prober = Prober { platform: Arc::clone(&config.platform), security };
        // Bind before opening the store: if the node is already running, "address in use" is clearer.
        let ports = Ports::bind(&config)?;
        config.max_clients = open_files::reserve(&config)?;
        let starting = Starting::new(ports);
        let Loaded { manifest, has_cluster_moved, addresses, tls, consensus, groups } =
            starting.serve_during(Box::pin(load(&config, &prober, &starting))).await?;
        let endpoint = tls.endpoint(&addresses.resp);
        let servers = Servers::start(&config, &manifest, &consensus, groups, starting, &addresses, tls);
        tracing::info!(
            node = config.id,
            resp = addresses.resp,
            sentinel = addresses.sentinel,
            http = addresses.http,
            storage = manifest.storage,
            groups = manifest.groups,
            "serving"
        );
        for group in &servers.groups {
            servers.background.spawn(poison::log_suspects(group.clone()));
        }
        let (data_dir, groups, promotion) =
            (config.data_dir.clone(), servers.groups.clone(), servers.promotion());
        let membership =
            MembershipTask { manifest, data_dir, groups, prober, endpoint, has_cluster_moved, promotion };
        servers.background.spawn(membership.run());
        Ok(Self { id: config.id, addresses, request_timeout: config.request_timeout(), servers, consensus })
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
        self.servers.groups.iter().map(Group::halted).all(|reason| reason.is_none())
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

    /// Stops gracefully: answers the commands already received, hands over leadership, and closes the store.
    /// HTTP stops last, so that it can report the shutdown. Errors are logged, since every acknowledged write
    /// is durable already.
    pub async fn shutdown(self) {
        let Self { servers, consensus, request_timeout, .. } = self;
        servers.mark_stopping();
        servers.background.stop(Duration::ZERO).await;
        servers.resp.stop(request_timeout + FLUSH_TIMEOUT).await;
        let close = async {
            // A request for status or metrics may hold a reference for a moment.
            let mut consensus = consensus;
            loop {
                match Arc::try_unwrap(consensus) {
                    Ok(consensus) => return consensus.shutdown().await,
                    Err(shared) => consensus = shared,
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        match tokio::time::timeout(CLOSE_TIMEOUT, close).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::error!(%error, "the node did not close cleanly"),
            Err(_) => tracing::error!("the node took too long to close"),
        }
        servers.http.stop(FLUSH_TIMEOUT).await;
    }
}

/// A node that is ready to serve clients.
struct Loaded {
    manifest: Manifest,
    has_cluster_moved: bool,
    addresses: Addresses,
    tls: NodeTls,
    consensus: Arc<paxos::Node>,
    groups: Groups,
}

/// The slow part of the startup: finds the cluster, opens the data directory and starts the groups.
async fn load(config: &Config, prober: &Prober, starting: &Starting) -> Result<Loaded, Error> {
    let stored = directory::load(config)?;
    if config.restore.is_some() && stored.as_ref().is_some_and(|stored| !stored.must_load_backup()) {
        tracing::warn!(
            "--restore is ignored, because this data directory already belongs to the restored cluster"
        );
    }
    let mut manifest = if let Some(stored) = &stored {
        directory::with_new_addresses(config, stored)
    } else {
        starting.progress.begin("looking for its cluster", 0);
        bootstrap::new_manifest(config, prober).await?
    };

    let addresses = starting.ports.addresses(config, &manifest.peer);
    let mut tls = NodeTls::new(prober.security.clone(), config.resp.is_none());
    tls.clients.clone_from(&addresses.tls_resp);
    tls.client_auth = config.tls.client_auth;
    let introduction = Introduction {
        groups: manifest.groups,
        name: manifest.name.clone(),
        clients: tls.endpoint(&addresses.resp),
        backup: manifest.backup.as_ref().map(|backup| backup.id.clone()),
    };
    let tcp = TcpConfig {
        introduction: introduction.encode(),
        max_inbound_connections: open_files::MAX_PEER_CONNECTIONS,
        ..TcpConfig::new(manifest.listen.as_deref().unwrap_or(&manifest.peer))
    };
    let transport = config
        .platform
        .bind_peers(manifest.owner(), tcp, prober.security.clone())
        .map_err(Cause::Transport)?;

    // The manifest is normally written under the store's lock. A restore records its random cluster id
    // first, so that it resumes under the same id if it is interrupted.
    let loads_backup = manifest.must_load_backup();
    if loads_backup {
        manifest.write(&config.data_dir)?;
    }
    let (consensus, machines) =
        store::open(config, &manifest, transport, prober.clone(), &starting.progress).await?;
    let consensus = Arc::new(consensus);
    if let Some(backup) = &mut manifest.backup {
        backup.done |= loads_backup;
    }
    if stored.as_ref() != Some(&manifest) {
        manifest.write(&config.data_dir)?;
    }

    let groups = Groups::start(config, &manifest, &consensus, machines).await?;
    let has_cluster_moved = stored.is_some_and(|stored| directory::has_cluster_moved(config, &stored));
    Ok(Loaded { manifest, has_cluster_moved, addresses, tls, consensus, groups })
}
