//! Opens and starts the state of a service.

use std::{path::Path, sync::Arc};

use anyhow::ensure;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use paxos::{
    internal::{GroupExt as _, tasks::spawn},
    service::Origin,
};
use paxos_transports::internal::Keyed as _;

use super::{
    backups::Backups,
    directory::DataDir,
    host::Host,
    replay::ReplayMachines,
    running::{Replicas, RunningService},
    set_aside,
    state::{Open, Opened, Serving, State},
};
use crate::{
    admin::Http,
    backup::{BackupFormat, file, rescue::warn_of_caveats},
    draining::Draining,
    error::StartError,
    failure::{Failure, Result},
    net::PeerTls,
    node::{Application, Kind, Layout, Opening, Running, Starting},
    program::Program,
    restore::Source,
    shards::{Dialer, GROUP},
};

pub(crate) struct Service<R> {
    program: Program,
    state: State<R>,
    data: DataDir,
    /// The state machine of a service without shards, between `open` and `start`.
    opened: Option<Box<dyn Opened<R>>>,
    /// Whether this process has loaded it from a backup.
    is_restored: bool,
}

impl<R: 'static> Service<R> {
    pub(crate) fn new(program: Program, mut state: State<R>) -> Self {
        match &mut state {
            State::Single { open, .. } => *open = set_aside::report(Arc::clone(open)),
            State::Sharded { open, .. } => *open = set_aside::report(Arc::clone(open)),
        }
        Self { program, state, data: DataDir::new(program, Path::new("")), opened: None, is_restored: false }
    }
}

#[async_trait]
impl<R: Clone + Send + Sync + 'static> Application for Service<R> {
    type Replica = R;

    fn layout(&self) -> Layout {
        let shards = self.state.shards();
        let entries = DataDir::new(self.program, Path::new("")).entries();
        Layout {
            groups: Some(shards + 1),
            is_sharded: shards > 0,
            state: entries.map(|name| name.to_string_lossy().into()).collect(),
            accepts_handles: true,
            kind: if shards > 0 { Kind::ShardedService } else { Kind::Service },
            ..Layout::default()
        }
    }

    fn backups(&self) -> Arc<dyn BackupFormat> {
        Arc::new(Backups::new(&self.state, Http::new(self.program, None, None)))
    }

    fn open(&mut self, opening: &mut Opening<'_>) -> Result<()> {
        self.data = DataDir::new(self.program, opening.directory);
        self.data.has_peers = opening.has_peers;
        let program = self.program;
        let data = &self.data;
        let startup = opening.startup;
        match &self.state {
            State::Single { open, import } => {
                let load = |source| match (source, import) {
                    (Source::Import(file), Some(import)) => import(&file, data).map_err(Failure::error),
                    (source, _) => Ok(ReplayMachines::single(Arc::clone(open), data.clone())
                        .load(program, None, source, startup)?),
                };
                let restored = opening.restore(load)?;
                self.is_restored = restored.is_some();
                let opened = restored.map_or_else(|| open(data), Ok);
                self.opened =
                    Some(opened.map_err(|error| Failure::error(format!("cannot open the state: {error}")))?);
            }
            // The shards are only checked here. Placement then has each of them loaded by one node.
            State::Sharded { count, .. } => {
                opening.restore(|source| Ok(check_shards(program, *count, source)?))?;
                opening.mark_stored();
            }
        }
        Ok(())
    }

    async fn start(self: Box<Self>, starting: &Starting) -> Result<(R, Arc<dyn Running>)> {
        let Self { state, data, opened, is_restored, .. } = *self;
        let open = state.open_machine();
        let root = data.clone();
        let is_sharded = state.shards() > 0;
        let reopen =
            move |group| Ok(open(&if is_sharded { root.shard(group) } else { root.clone() })?.into_machine());
        let draining = Draining(starting.local.context.state.watch());
        let (replica, replicas) = if let State::Sharded { count, open, connect, announce } = state {
            announce(&starting.node).map_err(StartError::Consensus)?;
            let replicas = start_shards(starting, data, open).await?;
            (connect(dialer(starting).shards(count)?, Some(&draining)), replicas)
        } else {
            let origin = match starting.origin() {
                // Only the import creates the group of a restored cluster.
                Origin::Members(_) if starting.manifest.backup.is_some() => Origin::Join,
                origin => origin,
            };
            let mut opened = opened.expect("`open` precedes `start`");
            if is_restored && starting.config.node.restore_reset_time {
                opened
                    .set_time_back_to(starting.local.context.prober.platform.unix_time().as_millis() as u64);
            }
            let started = opened.start(&starting.node, GROUP, origin).await;
            let (replica, serving) = started.map_err(|error| StartError::Group(GROUP.0, error))?;
            serving.group().admit_requests_while(starting.local.context.state.admission());
            end_watches_when(draining, &serving);
            (replica, Replicas::Single(serving))
        };
        Ok((replica, Arc::new(RunningService::new(starting, replicas, Arc::new(reopen)))))
    }
}

/// Boxed, so that the generic caller does not compile placement into each program.
fn start_shards(starting: &Starting, data: DataDir, open: Open<()>) -> BoxFuture<'_, Result<Replicas>> {
    Box::pin(async move {
        let clients = starting.clients.clone().expect("a sharded service requires TCP");
        let host = Host::new(starting, data, open, clients.clone());
        let placement = starting.start_placement(host.clone()).await?;
        clients.redirect_with(&placement);
        Ok(Replicas::Sharded(placement, Box::new(host)))
    })
}

fn end_watches_when(draining: Draining, replica: &Arc<dyn Serving>) {
    let replica = Arc::downgrade(replica);
    spawn(async move {
        draining.wait().await;
        if let Some(replica) = replica.upgrade() {
            replica.end_watches();
        }
    });
}

/// Fails unless `source` has all `count` shards, and a backup is intact.
fn check_shards(program: Program, count: u16, source: Source) -> anyhow::Result<()> {
    let found = match source {
        Source::Archive(archive) => archive.groups(),
        Source::Backup(from) => {
            let header = file::verify(program, from)?;
            // The server has seen only the header of the first shard.
            warn_of_caveats(&header.caveats);
            header.shards.into()
        }
        Source::Import(_) => 1,
    };
    ensure!(found == usize::from(count), "this program has {count} shards, but it has {}", found.max(1));
    Ok(())
}

/// A node redirects its own handles, like those of any other process.
fn dialer(Starting { config, owner, peer, security, setup, .. }: &Starting) -> Dialer<'_> {
    let certificates = config.certificates.as_ref().filter(|_| config.peer_tls() == PeerTls::Require);
    Dialer {
        cluster: owner.cluster,
        seeds: vec![peer.clone()],
        tls: certificates.map(|own| (own, Some(config.peer_name(setup.program)))),
        keyring: security.keyring().clone(),
    }
}
