//! The slow part of a node's start: it finds its cluster, opens its data directory and starts its groups.

use std::{
    fs,
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use paxos::{ApplyCommand, ClusterId, Transport, internal::NodeExt as _};
use paxos_transports::{
    Tcp,
    client::{self, ServerConfig},
};

use super::{
    application::Application,
    consensus::{self, Stores},
    directory::{Claim, inspect, log_path},
    layout::{Kind, Layout},
    open_files,
    page::{Page, StandardPage},
    ports::Bound,
    refused_peers,
    running::Running,
    stages::{Opening, Starting},
};
use crate::{
    admin::{Http, LocalNode, Protocol, maintenance},
    archive::{self, Archiver},
    cluster::{Launch, Setup, check_data_directory},
    config::{Config, PeerPort, Review},
    error::StartError,
    failure::{Failure, Result},
    last_start,
    manifest::{Manifest, ManifestFile},
    net::{self, PeerTls},
    node_context::NodeContext,
    platform::Startup,
    restore::Phase,
    state::{Event, State},
};

type Boxed = Box<dyn Application<Replica = ()>>;

/// A node whose ports are bound.
pub(super) struct Start<'a> {
    pub(super) config: &'a Config,
    pub(super) layout: &'a Layout,
    pub(super) startup: &'a Startup,
    /// The plaintext and the TLS address of the operators' port.
    pub(super) http: [Option<SocketAddr>; 2],
    pub(super) listeners: &'a Bound,
    /// The limit on the connections of remote handles, if they share the open files with other clients.
    pub(super) max_handles: Option<usize>,
}

pub(super) struct Started {
    pub(super) running: Arc<dyn Running>,
    pub(super) page: Arc<dyn Page>,
    pub(super) consensus: Arc<paxos::Node>,
    pub(super) local: Registration,
    pub(super) launch: Launch,
    pub(super) protocol: Arc<dyn Protocol>,
    /// Reaches the operators' ports.
    pub(super) http: Http,
    /// The advertised URL of the operators' port.
    pub(super) url: String,
    pub(super) claim: Arc<Claim>,
}

/// Placement refers to the application, and that to its [`LocalNode`]. Dropping this breaks the cycle.
pub(super) struct Registration(pub(super) LocalNode);

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.context.sharding.send_replace(None);
    }
}

impl Start<'_> {
    pub(super) async fn run(&self, setup: Setup, application: Boxed) -> Result<Started> {
        let config = self.config;
        let own_protocol = application.protocol();
        // Nothing is created in a directory that is not this program's.
        let is_adopted = inspect(&setup, self.layout)?;
        // Nor is one created for a node that has no cluster to start or to join.
        if !self.layout.log.is_empty() && !config.node.data_dir.exists() {
            check_data_directory(&setup)?;
        }
        let claim = Arc::new(Claim::new(self.layout, &config.node)?);
        let http = Http::new(setup.program, config.password.clone(), config.certificates.clone());
        let http = Http { platform: Arc::clone(&setup.prober.platform), ..http };
        let protocol = own_protocol.clone().unwrap_or_else(|| Arc::new(http.clone()));
        let mut launch = Box::pin(self.find_cluster(setup, &*protocol, is_adopted)).await?;

        self.review(&launch, &*application)?;
        let url = self.url(&launch.manifest.peer);
        let endpoint = application.endpoint(&launch.manifest.peer).unwrap_or_else(|| url.clone());
        let (transport, clients) = self.bind_peers(&launch, &endpoint)?;
        let (application, stores, is_stored) = self.open(&mut launch, &claim, application).await?;
        self.startup.begin("reading the log", 0);
        let mut settings = consensus::settings(&launch.setup, launch.manifest.groups);
        settings.holds_rollback = config.holds_rollback;
        application.tune(&mut settings);
        let consensus =
            Arc::new(consensus::spawn(&launch.setup, &launch.manifest, stores, transport, settings).await?);
        self.check_groups(&launch, &consensus)?;
        launch.decide_move(&log_path(self.layout, &claim.root, launch.setup.is_witness))?;
        // An adopted directory gets its manifest only after its log has confirmed the node and the cluster.
        if is_stored {
            launch.finish_loading()?;
        } else {
            launch.save()?;
        }

        if launch.setup.program.transport().is_none() && launch.is_new_initial_member() {
            refused_peers::wait(&launch.setup.last_start.keyring, &launch.manifest.members, self.startup)
                .await;
        }

        let peers = (own_protocol.is_none() && !launch.setup.is_witness).then(|| http.clone());
        let local = Registration(self.local(&launch, &consensus, peers, endpoint));
        consensus.admit_requests_while(local.0.context.state.admission());
        let initial_members = launch.manifest.members.keys().copied().map(paxos::NodeId).collect();
        consensus.expect_voters(initial_members, local.0.context.state.admission());
        let starting = self.starting(&launch, &consensus, &local.0, clients);
        let ((), running) = application.start(&starting).await?;
        if launch.manifest.restore_phase() == Phase::Loading {
            local.0.update_manifest(|manifest| manifest.after(Phase::Loading))?;
        }
        launch.finish_loading()?;
        local.0.context.state.advance(Event::Restored(launch.manifest.restore_phase()));
        self.add_archiver(&launch, &consensus, &local.0)?;
        let page = starting.page.into_inner().unwrap_or_else(|| Arc::new(StandardPage));
        Ok(Started { running, page, consensus, local, launch, protocol, http, url, claim })
    }

    /// Checks the address that is about to be bound. An interrupted rebuild takes it from a manifest that the check of the
    /// settings has not seen.
    fn review(
        &self,
        Launch { setup, manifest, .. }: &Launch,
        application: &dyn Application<Replica = ()>,
    ) -> Result<()> {
        let listener = manifest.listen.as_ref().unwrap_or(&manifest.peer).clone();
        let peer = Some(PeerPort { advertised: manifest.peer.clone(), listener });
        Review { config: self.config, program: setup.program, application: application.exposure(), peer }
            .check_access()
    }

    /// The log has confirmed the node and the cluster. A manifest without a checksum may still have lost a group.
    fn check_groups(
        &self,
        Launch { setup, manifest, .. }: &Launch,
        node: &paxos::Node,
    ) -> Result<(), StartError> {
        match node.stored_groups().pop() {
            Some(last) if self.layout.kind != Kind::Service && last.0 >= manifest.groups.into() => {
                let why = format!("it has {} groups, but the log has a group {last}", manifest.groups);
                Err(StartError::StaleManifest(Manifest::path(setup.program, &setup.config.data_dir), why))
            }
            _ => Ok(()),
        }
    }

    async fn find_cluster(&self, setup: Setup, protocol: &dyn Protocol, is_adopted: bool) -> Result<Launch> {
        let program = setup.program;
        let node = &self.config.node;
        if is_adopted {
            let name = node.cluster_name.as_deref().unwrap_or(program.name);
            return Ok(Launch::adopt(setup, ClusterId::from_name(name)));
        }
        let log = log_path(self.layout, &node.data_dir, setup.is_witness);
        let launch = Launch::new(setup, &log, &self.layout.state, self.startup).await;
        let mut launch = launch.map_err(|error| self.layout.explain(error))?;
        if self.layout.kind == Kind::ShardedService {
            launch.manifest = launch.manifest.sharded_if(true);
        } else {
            launch.detect_sharding(protocol).await?;
        }
        Ok(launch)
    }

    /// The advertised URL of the operators' port.
    fn url(&self, peer: &str) -> String {
        let advertised = self.config.advertise_http.as_deref();
        let mounted = self.config.mounted_at().and(advertised).map(str::to_owned);
        let configured = self.config.tls_http.as_ref().or(self.config.http.as_ref());
        mounted.or_else(|| url(self.http, configured, advertised, peer)).unwrap_or_default()
    }

    /// Only the built-in TCP can accept handles in other processes.
    fn bind_peers(
        &self,
        launch: &Launch,
        endpoint: &str,
    ) -> Result<(Box<dyn Transport>, Option<client::Server>)> {
        let Launch { setup, manifest, .. } = launch;
        let mut config = launch.tcp_config(endpoint, self.listeners.advertised(&manifest.peer));
        let security = setup.prober.security.clone();
        config.max_inbound_connections = self.layout.peer_connections;
        let is_tcp = setup.program.transport().is_none() && self.config.platform.is_none();
        if !self.layout.accepts_handles || setup.is_witness || !is_tcp {
            let transport = setup.prober.platform.bind_peers(manifest.owner(), config, security);
            return Ok((transport.map_err(StartError::Transport)?, None));
        }
        let tcp = Tcp::bind_with(config, security).map_err(StartError::Transport)?;
        let max_handles = self.max_handles.unwrap_or_else(|| open_files::max_handles(manifest.groups));
        let clients = accept_clients(&tcp, self.config, launch, max_handles)?;
        Ok((Box::new(tcp), Some(clients)))
    }

    /// Opens the stores and the application's state. Also returns whether that has stored a restored state.
    async fn open(
        &self,
        launch: &mut Launch,
        claim: &Arc<Claim>,
        mut application: Boxed,
    ) -> Result<(Boxed, Stores, bool)> {
        let setup = launch.setup.clone();
        // The manifest comes first, so that a start that is killed never leaves data without one. A restore then
        // resumes under the same random cluster id.
        let is_new = claim.initialize(&setup, self.layout, || launch.save())?;
        let is_loading = launch.manifest.restore_phase() == Phase::Loading;
        if is_loading {
            launch.save()?;
        }
        let manifest = launch.manifest.clone();
        // The directory stays locked while this runs, even if the start is cancelled.
        let claim = Arc::clone(claim);
        let layout = self.layout.clone();
        let startup = self.startup.clone();
        let open = move || {
            let opened = open_directory(&setup, &manifest, &claim, &layout, &startup, &mut *application);
            // No other node has seen the new cluster id, so the next attempt may use another file.
            if opened.is_err()
                && is_new
                && is_loading
                && matches!(claim.discard_unfinished_restore(&layout), Ok(true))
            {
                let records = last_start::FILES.map(|name| claim.root.join(name));
                for file in records.into_iter().chain([Manifest::path(setup.program, &claim.root)]) {
                    let _ = fs::remove_file(file);
                }
            }
            opened.map(|(stores, is_stored)| (application, stores, is_stored))
        };
        launch.setup.prober.platform.blocking(open).await.map_err(StartError::StartupAborted)?
    }

    fn local(
        &self,
        launch: &Launch,
        node: &Arc<paxos::Node>,
        http: Option<Http>,
        endpoint: String,
    ) -> LocalNode {
        let Launch { setup, manifest, .. } = launch;
        let data_dir = setup.config.storage.is_durable().then(|| setup.config.data_dir.clone());
        if let Some(directory) = &data_dir {
            maintenance::resume(node, directory);
        }
        let context = NodeContext {
            cluster: manifest.cluster_label(),
            storage: manifest.storage.clone(),
            certificates: self.config.certificates.clone(),
            request_timeout: setup.config.request_timeout(),
            endpoint,
            initial_members: manifest.members.keys().copied().collect(),
            state: State::starting(manifest.restore_phase()),
            manifest: data_dir.clone().map(|root| ManifestFile::new(setup.program, root, manifest.clone())),
            startup: self.startup.clone(),
            data_dir,
            ..NodeContext::new(setup.program, manifest.owner(), Arc::downgrade(node), setup.prober.clone())
        };
        LocalNode::new(context, http)
    }

    fn starting(
        &self,
        Launch { setup, manifest, .. }: &Launch,
        node: &Arc<paxos::Node>,
        local: &LocalNode,
        clients: Option<client::Server>,
    ) -> Starting {
        let others =
            manifest.members.iter().filter(|(id, _)| **id != manifest.node).map(|(_, address)| address);
        Starting {
            node: Arc::clone(node),
            local: local.clone(),
            owner: manifest.owner(),
            cluster: manifest.cluster_label(),
            groups: manifest.groups,
            is_sharded: manifest.is_sharded(),
            peer: manifest.peer.clone(),
            seeds: manifest.join.iter().chain(others).cloned().collect(),
            http: self.http[0].or(self.http[1]),
            security: setup.prober.security.clone(),
            config: self.config.clone(),
            setup: setup.clone(),
            manifest: manifest.clone(),
            page: OnceLock::new(),
            clients,
        }
    }

    fn add_archiver(&self, launch: &Launch, node: &Arc<paxos::Node>, local: &LocalNode) -> Result<()> {
        let Launch { setup, manifest, .. } = launch;
        let Some(store) = setup.config.open_archive()?.filter(|_| !setup.is_witness) else { return Ok(()) };
        let described = archive::Manifest {
            program: setup.program.name.into(),
            cluster: manifest.cluster_label(),
            groups: self.layout.data_groups(manifest.groups),
            created_at: 0,
        };
        let platform = Arc::clone(&setup.prober.platform);
        let state = local.context.state.watch();
        let is_provisional = Box::new(move || !state.borrow().may_archive());
        let backups = Arc::clone(&setup.backups);
        let time_of = Box::new(move |command: &ApplyCommand| backups.time_of(command));
        let settings = (&setup.config.archive, &*setup.config.data_dir);
        let archiver = Archiver::new(store, settings, described, node, platform, is_provisional, time_of);
        let _ = local.context.archiver.set(archiver);
        Ok(())
    }
}

/// The URL of an HTTP port with these plaintext and TLS addresses, on a node with this `peer` address.
pub(super) fn url(
    [plain, tls]: [Option<SocketAddr>; 2],
    configured: Option<&String>,
    advertised: Option<&str>,
    peer: &str,
) -> Option<String> {
    let address =
        advertised.map(str::to_owned).or_else(|| Some(net::advertised(configured, tls.or(plain)?, peer)))?;
    Some(format!("{}://{address}", if tls.is_some() { "https" } else { "http" }))
}

/// Blocks.
fn open_directory(
    setup: &Setup,
    manifest: &Manifest,
    claim: &Claim,
    layout: &Layout,
    startup: &Startup,
    application: &mut dyn Application<Replica = ()>,
) -> Result<(Stores, bool)> {
    // The source is opened first: without it, an earlier attempt's copy may be the only one.
    let open = || {
        startup.begin("restoring the backup", 0);
        setup.open_source(manifest.cluster)
    };
    let source = (manifest.restore_phase() == Phase::Loading).then(open).transpose()?;
    if source.is_some() {
        let discarded = claim.discard_unfinished_restore(layout);
        discarded.map_err(|error| StartError::DirectoryIo("write to", claim.root.clone(), error))?;
    }
    let log = log_path(layout, &claim.root, setup.is_witness);
    let stores = consensus::open(setup, &log, manifest.owner(), startup)?;
    startup.begin("opening its state", 0);
    let mut opening = Opening::new(&claim.root, manifest, &*stores.snapshots, startup, source);
    application.open(&mut opening)?;
    if opening.source.is_some() {
        return Err(Failure::usage(format!("{} cannot restore a backup", setup.program)));
    }
    let is_stored = opening.is_stored;
    Ok((stores, is_stored))
}

/// Lets handles in other processes connect to the peer port, by the program's or the cluster's name.
fn accept_clients(tcp: &Tcp, config: &Config, launch: &Launch, max_handles: usize) -> Result<client::Server> {
    let mut clients = ServerConfig::default();
    clients.max_connections = max_handles;
    clients.aliases =
        [launch.setup.program.name, &launch.manifest.cluster_label()].map(ClusterId::from_name).into();
    if let Some(certificates) = config.certificates.as_ref().filter(|_| config.peer_tls() == PeerTls::Require)
    {
        clients = certificates.secure_server(clients).map_err(Failure::usage)?;
    }
    tcp.accept_clients(clients).map_err(Failure::usage)
}
