//! `kvstore` as an application of `paxos-server`.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use paxos_server::{
    Failure, Server,
    admin::Protocol,
    backup::BackupFormat,
    internal,
    node::{Application, Clients, Exposure, Layout, Opening, Ports, Running, Starting},
};

use super::{
    config::Config,
    error::Cause,
    listeners::{Addresses, Bound},
    open_files, restore,
    serving::Serving,
    values::{self, Machines},
};
use crate::{
    admin::{backup::Backups, protocol::Resp},
    net::{PeerTls, TLS_SCHEME},
    program::Result,
    server::{self, http::Operators},
    values::ValueDirectory,
};

/// How long the Redis server may take to write its last replies.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn server(config: Config) -> Server<Arc<Serving>> {
    let config = config.resolved();
    let program = config.program();
    let store = Store { config, bound: Bound::default(), machines: None };
    Server::application(program, store).task(async |serving| serving.run().await)
}

struct Store {
    config: Config,
    bound: Bound,
    /// Present between `open` and `start`.
    machines: Option<Machines>,
}

#[async_trait]
impl Application for Store {
    type Replica = Arc<Serving>;

    fn layout(&self) -> Layout {
        let mut layout = Layout::default();
        layout.groups = self.config.groups;
        layout.is_sharded = self.config.sharded;
        layout.log = "";
        layout.state = ValueDirectory::built_in_stores().collect();
        layout.peer_connections = open_files::peer_connections(&self.config);
        layout
    }

    fn backups(&self) -> Arc<dyn BackupFormat> {
        Arc::new(Backups { plugins: self.config.platform.plugins(), value_cache: self.config.value_cache })
    }

    fn protocol(&self) -> Option<Arc<dyn Protocol>> {
        Some(Arc::new(Resp(Arc::clone(&self.config.platform))))
    }

    fn check(&self) -> Result<Vec<String>> {
        self.config.check_own().map(|()| self.config.warnings())
    }

    fn exposure(&self) -> Exposure {
        let config = &self.config;
        let mut ports = Exposure::default();
        let access = &config.server.access;
        ports.has_password = !access.password.0.is_empty();
        ports.has_protected_mode = access.protected_mode;
        ports.checks_http_logins = true;
        ports.add("--resp", config.resp.as_ref());
        ports.add("--sentinel", config.sentinel.as_ref());
        let advertised = config.advertise_tls_resp.as_ref().or(config.advertise_resp.as_ref());
        ports.add_tls("--tls-resp", config.tls.resp.as_ref(), advertised);
        ports.guard("--resp", false);
        ports.guard("--tls-resp", config.tls.client_auth);
        // The Sentinel port speaks TLS only if Redis clients have no plaintext port.
        ports.guard("--sentinel", config.tls.client_auth && config.resp.is_none());
        ports
    }

    fn listen(&mut self, ports: &mut Ports<Arc<Serving>>) -> Result<()> {
        let (bound, listeners) = Bound::bind(ports, &self.config)?;
        self.bound = bound;
        open_files::raise_limit(&self.config)?;
        let drain = self.config.request_timeout() + FLUSH_TIMEOUT;
        let quorum_loss_timeout = self.config.quorum_loss_timeout;
        ports.serve("Redis clients", drain, |clients| serve(clients, listeners, quorum_loss_timeout));
        Ok(())
    }

    fn endpoint(&self, peer: &str) -> Option<String> {
        let config = &self.config;
        let Addresses { resp, tls_resp, .. } = self.bound.addresses(config, peer, None);
        // Callers send the password. Only `require` shows that all of them have certificates.
        let prefers_tls =
            config.peer_tls() == PeerTls::Require && !config.server.access.password.0.is_empty();
        let tls = tls_resp.filter(|_| config.resp.is_none() || prefers_tls);
        Some(tls.map_or(resp, |address| format!("{TLS_SCHEME}{address}")))
    }

    /// Applies a change of `--value-cache` first.
    fn open(&mut self, opening: &mut Opening<'_>) -> Result<()> {
        self.config.max_clients = open_files::max_clients(&self.config, opening.groups)?;
        let config = &self.config;
        let engine = self.config.value_engine()?;
        let startup = opening.startup;
        let failed = |error| Cause::Values(config.data_dir.clone(), error);
        if config.storage.is_durable() {
            startup.begin("preparing the value store", 0);
            values::convert(config, engine, opening).map_err(failed)?;
        }
        restore::load(config, opening)?;
        startup.begin("loading the keys of the value store", 0);
        self.machines = Some(values::open_machines(config, engine, opening.groups).map_err(failed)?);
        Ok(())
    }

    fn tune(&self, settings: &mut paxos::node::Config) {
        let has_several_groups = self.machines.as_ref().is_some_and(|machines| machines.by_group.len() > 1);
        settings.replica.balance_leaders = self.config.balance_leaders && has_several_groups;
        if let Ok(Some(limit)) = self.config.platform.memory_limit() {
            fit_queues(settings, limit);
        }
    }

    async fn start(self: Box<Self>, starting: &Starting) -> Result<(Arc<Serving>, Arc<dyn Running>)> {
        let Self { mut config, bound, machines } = *self;
        config.server.access.protected_mode = config.runs_in_protected_mode();
        let machines = machines.ok_or(Failure::error("the state machines are not open"))?;
        let addresses = bound.addresses(&config, &starting.peer, starting.http);
        let serving = Serving::start(config, addresses, machines, starting).await?;
        let operators = Arc::new(Operators(Arc::clone(&serving.server)));
        internal::set_page(starting, operators.clone());
        Ok((Arc::new(serving), operators))
    }
}

async fn serve(
    clients: Clients<Arc<Serving>>,
    listeners: server::Ports,
    quorum_loss_timeout: Option<Duration>,
) {
    let loaded = tokio::select! {
        biased;
        loaded = clients.loaded() => loaded,
        never = server::loading::serve(&listeners.data, clients.startup()) => match never {},
    };
    if let Some(serving) = loaded {
        server::serve_clients(
            Arc::clone(&serving.server),
            listeners,
            quorum_loss_timeout,
            clients.draining(),
        )
        .await;
    }
}

/// A replica that falls behind large writes fills all these queues at once.
fn fit_queues(settings: &mut paxos::node::Config, cgroup_bytes: u64) {
    let share = usize::try_from(cgroup_bytes / 64).unwrap_or(usize::MAX).max(4 << 20);
    let replica = &mut settings.replica;
    for bytes in [
        &mut settings.max_inbox_bytes,
        &mut settings.max_unapplied_bytes,
        &mut settings.max_write_bytes,
        &mut replica.max_window_bytes,
        &mut replica.max_peer_inflight_bytes,
        &mut replica.max_cache_bytes,
    ] {
        *bytes = share.min(*bytes);
    }
}
