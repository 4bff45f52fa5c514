//! The slow part of a node's start: finds the cluster, opens the data directory and starts the group.

use std::{fs, io::Read, sync::Arc};

use anyhow::Context as _;
use paxos::{ClusterId, directory::Lock, service::Origin};
use paxos_backends::Backend;
use paxos_transports::{
    Tcp,
    client::{self, ServerConfig},
};
use tempfile::TempDir;
use tokio::task::spawn_blocking;

use crate::{
    backup::{self, ReplayMachine},
    common::{
        Program,
        failure::{Failure, Result},
        net::PeerTls,
        node::{
            BackupIdentity, ConfigError, Launch, Manifest, Setup, StartError, check_data_directory, consensus,
        },
        platform::{Prober, Startup, System},
        restore::{Machines as _, Progress, Source},
    },
    config::Config,
    data_dir::DataDir,
    state::{GROUP, Import, Open, Opened, Running},
};

/// Where a node's state comes from.
pub(super) struct Sources<R> {
    pub(super) open: Open<R>,
    pub(super) import: Option<Import<R>>,
}

pub(super) struct Loaded<R> {
    pub(super) consensus: paxos::Node,
    pub(super) replica: R,
    pub(super) running: Box<dyn Running>,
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
        let temporary = (config.node.storage == Backend::Memory)
            .then(TempDir::new)
            .transpose()
            .map_err(Failure::error)?;
        let data = DataDir::new(program, temporary.as_ref().map_or(&config.node.data_dir, TempDir::path));
        Ok(Self { _lock: data.lock()?, data, _temporary: temporary })
    }
}

/// An import is a restore from another kind of file.
fn setup(program: Program, config: &Config) -> Result<Setup> {
    let mut node = config.node.clone();
    node.restore = node.restore.or(config.import.clone());
    let prober = Prober { platform: Arc::new(System), security: config.security(program)? };
    let (restore_flag, identify_backup) = match config.import {
        Some(_) => ("--import", None),
        None => ("--restore", Some(identify_backup as _)),
    };
    Ok(Setup {
        program,
        config: node,
        groups: None,
        is_witness: false,
        is_sharded: false,
        prober,
        restore_flag,
        identify_backup,
    })
}

fn identify_backup(program: Program, from: &mut dyn Read) -> anyhow::Result<BackupIdentity> {
    Ok(BackupIdentity { id: backup::open(program, from)?.0.id, groups: 1 })
}

/// Runs the startup checks that write nothing and contact no other node.
pub(crate) fn check(program: Program, config: &Config) -> Result<()> {
    config.check(program)?;
    if !is_adopted(program, config)? {
        check_data_directory(&setup(program, config)?)?;
    }
    Ok(())
}

/// Runs the same checks for a witness.
pub(crate) fn witness_setup(program: Program, config: &Config) -> Result<Setup> {
    config.check(program)?;
    if is_adopted(program, config)? {
        return Err(Failure::usage("--witness needs a --data-dir without data"));
    }
    let setup = Setup { is_witness: true, ..setup(program, config)? };
    check_data_directory(&setup)?;
    Ok(setup)
}

/// Whether the directory is that of a program that has assembled its node from the library's parts. Fails if it
/// holds any other data without a manifest.
fn is_adopted(program: Program, Config { node, .. }: &Config) -> Result<bool> {
    let data = DataDir::new(program, &node.data_dir);
    if node.storage == Backend::Memory || Manifest::read(program, &data.root)?.is_some() {
        return Ok(false);
    }
    let advice = match data.data().next() {
        None => return Ok(false),
        Some(found) if found != data.log() => {
            format!("move {} away, and pass it to --import if it is the service's database", found.display())
        }
        Some(_) if node.cluster.is_none() && node.restore.is_none() && node.advertised_peer().is_some() => {
            return Ok(true);
        }
        Some(_) => "to take over that node, pass its --id and --peer, and no --cluster".into(),
    };
    let root = data.root.display();
    Err(Failure::usage(format!(
        "the data directory {root} holds data but no {program}.json; {advice}; or choose another --data-dir"
    )))
}

pub(super) async fn find_cluster(program: Program, config: &Config, startup: &Startup) -> Result<Launch> {
    let setup = setup(program, config)?;
    if is_adopted(program, config)? {
        return Ok(Launch::adopt(
            setup,
            ClusterId::from_name(config.node.cluster_name.as_deref().unwrap_or(program.name)),
        ));
    }
    let mut launch = Launch::new(setup, startup).await?;
    if launch.manifest.must_load_backup()
        && let Some(backup) = &mut launch.manifest.backup
    {
        backup.is_only_copy = true;
    }
    Ok(launch)
}

pub(super) async fn load<R: 'static>(
    sources: Sources<R>,
    config: &Config,
    claim: &Arc<Claim>,
    launch: &mut Launch,
    endpoint: &str,
    startup: &Arc<Startup>,
) -> Result<Loaded<R>> {
    let tcp = Tcp::bind_with(launch.tcp_config(endpoint), launch.setup.prober.security.clone())
        .map_err(StartError::Transport)?;
    let clients = accept_clients(&tcp, config, launch)?;
    // An adopted directory gets its manifest only after its log has confirmed the node and the cluster.
    let is_new = !claim.data.manifest().exists() && claim.data.data().next().is_none();
    if is_new {
        launch.save()?;
    }
    let open = {
        let (config, setup, manifest) = (config.clone(), launch.setup.clone(), launch.manifest.clone());
        // The directory stays locked while this runs, even if the start is cancelled.
        let (claim, startup) = (Arc::clone(claim), Arc::clone(startup));
        move || -> Result<_> {
            let data = &claim.data;
            startup.begin("loading its initial data", 0);
            let restored = manifest
                .must_load_backup()
                .then(|| restore(setup.program, &sources, &config, data, &startup));
            let restored = restored.transpose().inspect_err(|_| {
                // No other node has seen the new cluster id, so the next attempt may use another file.
                if is_new && data.discard_unfinished_restore().is_ok() {
                    let _ = fs::remove_file(data.manifest());
                }
            })?;
            let stores = consensus::open(&setup, &data.log(), manifest.owner(), &startup)?;
            startup.begin("opening its state", 0);
            let opened = restored.map_or_else(|| (sources.open)(data), Ok);
            Ok((stores, opened.map_err(|error| Failure::error(format!("cannot open the state: {error}")))?))
        }
    };
    let (stores, opened) = spawn_blocking(open).await.map_err(StartError::StartupAborted)??;
    startup.begin("reading the log", 0);
    let consensus = consensus::spawn(&launch.setup, &launch.manifest, stores, Box::new(tcp), |_| {}).await?;
    let started = opened.start(&consensus, origin(&launch.manifest)).await;
    let (replica, running) = started.map_err(|error| StartError::Group(GROUP.0, error))?;
    launch.finish()?;
    Ok(Loaded { consensus, replica, running, clients })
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
    program: Program,
    sources: &Sources<R>,
    config: &Config,
    data: &DataDir,
    startup: &Startup,
) -> Result<Box<dyn Opened<R>>> {
    let file = config.import.as_ref().or(config.node.restore.as_ref());
    let file = file.ok_or_else(|| ConfigError::RestoreInterrupted(data.root.clone()))?;
    tracing::info!("loading {}", file.display());
    // The source is opened first: without it, an earlier attempt's copy may be the only one.
    let load = || -> anyhow::Result<_> {
        if let (Some(_), Some(import)) = (&config.import, &sources.import) {
            file.metadata()?;
            data.discard_unfinished_restore()?;
            return Ok(import(file, data)?);
        }
        let mut machines = ReplayMachine { open: Arc::clone(&sources.open), data: data.clone() };
        match Source::open(program, &config.node, file)? {
            Source::Archive(archive) => {
                Ok(archive.run(&mut machines, startup)?.pop().context("it has no group")?.0)
            }
            Source::Backup(from, bytes) => {
                let mut opened = machines.open(GROUP)?;
                let from = Progress::begin(startup, "restoring the backup", bytes).reading(from);
                backup::restore(program, from, opened.machine())?;
                Ok(opened)
            }
        }
    };
    load().map_err(|error| Failure::error(format!("cannot load {}: {error:#}", file.display())))
}

/// Lets handles in other processes connect to the peer port, by the program's or the cluster's name.
fn accept_clients(tcp: &Tcp, config: &Config, launch: &Launch) -> Result<Option<client::Server>> {
    let mut clients = ServerConfig::default();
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
