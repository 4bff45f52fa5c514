//! Startup and graceful shutdown of a witness.

use std::{sync::Arc, time::Duration};

use paxos::{GroupId, Node};
use tokio::{sync::SetOnce, time::Instant};

use super::status::Instance;
use crate::common::{
    admin::Protocol,
    cli::serve::{Stop, Supervised},
    failure::{Failure, Result},
    http::{self, Limits, Site},
    net::{Certificates, Reloader, Secret},
    node::{Activity, BoundService, Launch, Promotion, Setup, StartError, Tasks, consensus},
    platform::Startup,
};

/// The bytes of entries that each of a witness's queues may hold, across all groups.
const QUEUE_BYTES: usize = 8 << 20;

pub struct WitnessConfig {
    pub setup: Setup,
    pub version: &'static str,
    /// The groups have consecutive ids.
    pub first_group: GroupId,
    /// How the witness asks the other nodes to add it.
    pub protocol: Arc<dyn Protocol>,
    pub http: Option<String>,
    pub tls_http: Option<String>,
    pub password: Option<Secret>,
    pub certificates: Option<Certificates>,
}

pub struct Witness {
    instance: Arc<Instance>,
    must_rebuild: Arc<SetOnce<()>>,
    background: Tasks,
    consensus: Arc<Node>,
    http: Tasks,
}

impl Witness {
    pub async fn start(config: WitnessConfig) -> Result<Self> {
        let (startup, http) = (Arc::new(Startup::default()), Tasks::default());
        let site = Site::starting(Arc::clone(&startup));
        let port = BoundService::bind(
            &*config.setup.prober.platform,
            ("--http", config.http.as_ref()),
            ("--tls-http", config.tls_http.as_ref()),
            config.certificates.as_ref().map(http::acceptor),
        )?;
        http.spawn(http::serve(
            Arc::clone(&site),
            port.listeners,
            Limits::OPERATORS,
            http.drain_token().cancelled_owned(),
        ));

        let mut launch = Launch::new(config.setup.clone(), &startup).await?;
        let consensus = Arc::new(open(&mut launch, &startup).await?);
        let mut groups = Vec::new();
        for id in (config.first_group.0..).take(launch.manifest.groups.into()) {
            let group = consensus.witness_group(GroupId(id), launch.manifest.initial_membership()).await;
            groups.push(group.map_err(|error| StartError::Group(id, error))?);
        }
        let manifest = launch.manifest.clone();
        tracing::info!(
            node = manifest.node,
            storage = manifest.storage,
            groups = manifest.groups,
            "running as a witness"
        );
        let membership =
            launch.into_membership_task(groups.clone(), Arc::clone(&config.protocol), String::new());
        let instance = Arc::new(Instance {
            config,
            manifest,
            groups,
            consensus: Arc::downgrade(&consensus),
            started: Instant::now(),
            reloader: Reloader::default(),
            activity: Activity::default(),
        });
        site.attach(instance.routes(), drop);

        let witness =
            Self { instance, must_rebuild: Arc::default(), background: Tasks::default(), consensus, http };
        let (instance, must_rebuild) = (Arc::clone(&witness.instance), Arc::clone(&witness.must_rebuild));
        witness.background.spawn(Arc::clone(&instance).observe());
        witness.background.spawn(async move {
            membership.run(&*instance, &instance.activity).await;
            let _ = must_rebuild.set(());
        });
        Ok(witness)
    }
}

async fn open(launch: &mut Launch, startup: &Arc<Startup>) -> Result<Node> {
    let (setup, owner, startup) = (launch.setup.clone(), launch.manifest.owner(), Arc::clone(startup));
    let (platform, log) = (Arc::clone(&setup.prober.platform), setup.config.data_dir.join("witness"));
    let transport = platform
        .bind_peers(owner, launch.tcp_config(""), setup.prober.security.clone())
        .map_err(StartError::Transport)?;
    let stores = platform
        .blocking(move || consensus::open(&setup, &log, owner, &startup))
        .await
        .map_err(StartError::StartupAborted)??;
    launch.finish()?;
    let share = (QUEUE_BYTES / usize::from(launch.manifest.groups)).max(2 << 20);
    let shrink = |settings: &mut paxos::node::Config| {
        (settings.max_inbox_bytes, settings.max_write_bytes) = (share, QUEUE_BYTES / 2);
        let replica = &mut settings.replica;
        (replica.max_window_bytes, replica.max_peer_inflight_bytes) = (2 * share, share);
        replica.max_cache_bytes = 0;
    };
    Ok(consensus::spawn(&launch.setup, &launch.manifest, stores, transport, shrink).await?)
}

impl Promotion for &Instance {
    /// A restored cluster serves once a majority votes. That must take a second copy of the data.
    async fn wait_until_safe(&self) {
        let copies = self.manifest.members.len().div_ceil(2);
        for group in &self.groups {
            let _ = group.membership().wait_for(|now| now.voters().count() >= copies).await;
        }
    }

    fn finish(&self) {}
}

impl Supervised for Witness {
    async fn is_ready(&self) -> bool {
        self.instance.report().await.ready
    }

    fn is_alive(&self) -> bool {
        self.instance.halted().next().is_none()
    }

    async fn stop_requested(&self) -> Stop {
        let node = self.instance.manifest.node;
        tokio::select! {
            why = self.consensus.halted() => Stop::Failed(Failure::error(format!("node {node} has halted: {why}"))),
            () = self.must_rebuild.wait() => {
                Stop::Repair(Failure::error(format!("node {node} must restart to rebuild its quarantined log")))
            }
        }
    }

    async fn shutdown(self) {
        self.background.stop(Duration::ZERO).await;
        self.http.stop(Limits::OPERATORS.drain).await;
        consensus::close(self.consensus).await;
    }
}
