//! The slow part of a node's start: opens the data directory and starts the groups.

use std::{fs, sync::Arc};

use anyhow::{Context as _, ensure};
use paxos::{ClusterId, Transport, directory::Lock, service::Origin};
use paxos_transports::{
    Tcp,
    client::{self, ServerConfig},
};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

use super::replicas::Replicas;
use crate::{
    backup::{self, ReplayMachines},
    common::{
        Program,
        failure::{Failure, Result},
        net::PeerTls,
        node::{ConfigError, Launch, Manifest, Setup, StartError, consensus},
        platform::Startup,
        restore::{Machines as _, Progress, Source},
    },
    config::Config,
    data_dir::DataDir,
    definition::State,
    sharding::{self, Dialer, Parts, Sharded},
    state::{GROUP, Import, Open, Opened},
};

/// The connections of remote handles that a node accepts for each shard, in addition to the default.
pub(super) const CONNECTIONS_PER_SHARD: usize = 32;

pub(super) struct Loaded<R> {
    pub(super) consensus: Arc<paxos::Node>,
    pub(super) replica: R,
    pub(super) replicas: Replicas,
    pub(super) clients: Option<client::Server>,
}

/// A data directory that belongs to this process.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) data: DataDir,
    _lock: Lock,
    /// With `--storage memory`, a state machine's files must not outlive the log.
    _temporary: Option<TempDir>,
}

impl Claim {
    pub(super) fn new(program: Program, config: &Config) -> Result<Self> {
        let temporary =
            (!config.node.storage.is_durable()).then(TempDir::new).transpose().map_err(Failure::error)?;
        let data = DataDir::new(program, temporary.as_ref().map_or(&config.node.data_dir, TempDir::path));
        Ok(Self { _lock: data.lock()?, data, _temporary: temporary })
    }
}

/// A node that has found its cluster.
pub(super) struct Loader<'a> {
    pub(super) config: &'a Config,
    pub(super) claim: &'a Arc<Claim>,
    pub(super) launch: &'a mut Launch,
    pub(super) startup: &'a Arc<Startup>,
}

impl Loader<'_> {
    pub(super) async fn load<R: 'static>(mut self, state: State<R>, endpoint: &str) -> Result<Loaded<R>> {
        let (transport, clients) = self.bind_peers(endpoint)?;
        let (consensus, replica, replicas) = match state {
            State::Single { open, import } => self.load_single(transport, open, import).await?,
            State::Sharded { count, open, connect } => {
                let clients =
                    clients.clone().expect("`check_settings` requires TCP, and --tls-peer-name with TLS");
                let (consensus, sharded) = self.load_sharded(transport, count, open, clients).await?;
                (consensus, connect(self.dialer().shards(count)?), Replicas::Sharded(sharded))
            }
        };
        self.launch.finish()?;
        Ok(Loaded { consensus, replica, replicas, clients })
    }

    /// Only TCP also accepts handles in other processes.
    fn bind_peers(&self, endpoint: &str) -> Result<(Box<dyn Transport>, Option<client::Server>)> {
        let Launch { setup, manifest, .. } = &*self.launch;
        let (config, security) = (self.launch.tcp_config(endpoint), setup.prober.security.clone());
        if setup.program.transport().is_some() {
            let transport = setup.prober.platform.bind_peers(manifest.owner(), config, security);
            return Ok((transport.map_err(StartError::Transport)?, None));
        }
        let tcp = Tcp::bind_with(config, security).map_err(StartError::Transport)?;
        let clients = accept_clients(&tcp, self.config, self.launch)?;
        Ok((Box::new(tcp), clients))
    }

    async fn load_single<R: 'static>(
        &mut self,
        transport: Box<dyn Transport>,
        open: Open<R>,
        import: Option<Import<R>>,
    ) -> Result<(Arc<paxos::Node>, R, Replicas)> {
        let (import, for_restore) = (import.filter(|_| self.config.import.is_some()), Arc::clone(&open));
        let restore = move |setup: &Setup, data: &DataDir, startup: &Startup| {
            restore(setup, for_restore, import, data, startup)
        };
        let finish = move |restored: Option<_>, data: &DataDir| {
            let opened = restored.map_or_else(|| open(data), Ok);
            opened.map_err(|error| Failure::error(format!("cannot open the state: {error}")))
        };
        let (consensus, opened) = self.start_consensus(transport, restore, finish).await?;
        let started = opened.start(&consensus, GROUP, origin(&self.launch.manifest)).await;
        let (replica, running) = started.map_err(|error| StartError::Group(GROUP.0, error))?;
        Ok((consensus, replica, Replicas::Single(running)))
    }

    /// The shards of a backup are only checked here. Placement then has each of them loaded by one node.
    async fn load_sharded(
        &mut self,
        transport: Box<dyn Transport>,
        count: u16,
        open: Open<()>,
        clients: client::Server,
    ) -> Result<(Arc<paxos::Node>, Sharded)> {
        let check = move |setup: &Setup, _: &DataDir, startup: &Startup| {
            Ok(sharding::check_source(setup, count, startup)?)
        };
        let (consensus, ()) = self.start_consensus(transport, check, |_, _| Ok(())).await?;
        let (setup, manifest) = (self.launch.setup.clone(), self.launch.manifest.clone());
        let parts = Parts { setup, manifest, data: self.claim.data.clone(), open, clients };
        Ok((Arc::clone(&consensus), Sharded::start(&consensus, parts).await?))
    }

    /// Starts a node without groups. `restore` runs before the stores are opened, if this node loads a backup, and
    /// `finish` after that. Both may block.
    async fn start_consensus<B, T: Send + 'static>(
        &mut self,
        transport: Box<dyn Transport>,
        restore: impl FnOnce(&Setup, &DataDir, &Startup) -> Result<B> + Send + 'static,
        finish: impl FnOnce(Option<B>, &DataDir) -> Result<T> + Send + 'static,
    ) -> Result<(Arc<paxos::Node>, T)> {
        // An adopted directory gets its manifest only after its log has confirmed the node and the cluster.
        let is_new = !self.claim.data.manifest().exists() && self.claim.data.data().next().is_none();
        if is_new {
            self.launch.save()?;
        }
        let (setup, manifest) = (self.launch.setup.clone(), self.launch.manifest.clone());
        // The directory stays locked while this runs, even if the start is cancelled.
        let (claim, startup) = (Arc::clone(self.claim), Arc::clone(self.startup));
        let open = move || -> Result<_> {
            let data = &claim.data;
            startup.begin("loading its initial data", 0);
            let restored = manifest.must_load_backup().then(|| restore(&setup, data, &startup));
            let restored = restored.transpose().inspect_err(|_| {
                // No other node has seen the new cluster id, so the next attempt may use another file.
                if is_new && data.discard_unfinished_restore().is_ok() {
                    let _ = fs::remove_file(data.manifest());
                }
            })?;
            let stores = consensus::open(&setup, &data.log(), manifest.owner(), &startup)?;
            startup.begin("opening its state", 0);
            Ok((stores, finish(restored, data)?))
        };
        let (stores, opened) = spawn_blocking(open).await.map_err(StartError::StartupAborted)??;
        self.startup.begin("reading the log", 0);
        let Launch { setup, manifest, .. } = &*self.launch;
        Ok((Arc::new(consensus::spawn(setup, manifest, stores, transport, |_| {}).await?), opened))
    }

    /// This node redirects its own handles, like those of any other process.
    fn dialer(&self) -> Dialer<'_> {
        let (config, manifest) = (self.config, &self.launch.manifest);
        let certificates = config.certificates.as_ref().filter(|_| config.peer_tls() == PeerTls::Require);
        Dialer {
            cluster: manifest.cluster,
            seeds: vec![manifest.peer.clone()],
            tls: certificates.map(|own| (own, config.tls_peer_name.clone())),
        }
    }
}

fn origin(manifest: &Manifest) -> Origin {
    match &manifest.backup {
        Some(_) if manifest.must_load_backup() => Origin::Import { address: manifest.peer.clone() },
        Some(_) => Origin::Join,
        None => manifest.initial_membership().map_or(Origin::Join, Origin::Members),
    }
}

/// Loads the backup, the archive or the imported database. Blocks.
fn restore<R>(
    setup: &Setup,
    open: Open<R>,
    import: Option<Import<R>>,
    data: &DataDir,
    startup: &Startup,
) -> Result<Box<dyn Opened<R>>> {
    let file =
        setup.config.restore.as_ref().ok_or_else(|| ConfigError::RestoreInterrupted(data.root.clone()))?;
    tracing::info!("loading {}", file.display());
    // The source is opened first: without it, an earlier attempt's copy may be the only one.
    let load = || -> anyhow::Result<_> {
        if let Some(import) = import {
            file.metadata()?;
            data.discard_unfinished_restore()?;
            return Ok(import(file, data)?);
        }
        let mut machines = ReplayMachines::single(open, data.clone());
        match Source::open(setup.program, &setup.config, file)? {
            Source::Archive(archive) => {
                ensure!(archive.groups() <= 1, "it has {} shards", archive.groups());
                Ok(archive.run(&mut machines, startup)?.pop().context("it has no group")?.0)
            }
            Source::Backup(from, bytes) => {
                let mut opened = machines.open(GROUP)?;
                let from = Progress::begin(startup, "restoring the backup", bytes).reading(from);
                backup::restore(setup.program, from, None, opened.machine())?;
                Ok(opened)
            }
        }
    };
    load().map_err(|error| Failure::error(format!("cannot load {}: {error:#}", file.display())))
}

/// Lets handles in other processes connect to the peer port, by the program's or the cluster's name.
fn accept_clients(tcp: &Tcp, config: &Config, launch: &Launch) -> Result<Option<client::Server>> {
    let mut clients = ServerConfig::default();
    clients.max_connections += CONNECTIONS_PER_SHARD * usize::from(launch.manifest.groups - 1);
    clients.aliases =
        [launch.setup.program.name, &launch.manifest.cluster_label()].map(ClusterId::from_name).into();
    if let Some(certificates) = config.certificates.as_ref().filter(|_| config.peer_tls() == PeerTls::Require)
    {
        if config.tls_peer_name.is_none() {
            tracing::warn!(
                "without --tls-peer-name, any certificate from --tls-ca can act as a node, and remote handles are refused"
            );
            return Ok(None);
        }
        clients = certificates.secure_server(clients).map_err(Failure::usage)?;
    }
    tcp.accept_clients(clients).map(Some).map_err(Failure::usage)
}
