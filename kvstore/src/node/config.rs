//! The settings of a node, and their validation.

use std::{
    ops::{Deref, DerefMut},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use kvstore_blobs::BlobPlugin;
use kvstore_engine::eviction::EvictionPolicy;
use paxos::plugins::Plugins;

use paxos_server::{
    Failure, NodeConfig, Program,
    internal::{check_advertised, check_for_server, check_listener, hold_rollback, peer_tls, set_platform},
};

use super::{ValueStorage, error::Cause};
use crate::{
    net::{self, PeerTls, Secret, TlsConfig, is_wildcard},
    platform::{Platform, System},
    program,
    program::Result,
    settings::{Options, Route, Shutdown},
    values::ValueDirectory,
};

pub(crate) const DEFAULT_RESP: &str = "127.0.0.1:6379";

/// Distinguishes the default of [`Config::resp`] from the choice of the same address.
const AUTO: &str = "auto";

/// The settings of a node. Each field corresponds to a flag of `kvstore serve`, whose `--help` has the
/// details. Addresses are `host:port`.
///
/// It dereferences to its [`node`](Self::node), so `config.cluster` is `config.node.cluster`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The node's identity, storage and replication.
    pub node: NodeConfig,
    /// The most bytes of values to keep in memory; the others are on disk. Zero keeps all values in memory.
    pub value_cache: u64,
    /// The engine for values on disk. The default is that of the data directory, or else the best that is
    /// built in.
    pub value_storage: Option<ValueStorage>,
    /// Whether the restored keys and hash fields lose their TTLs.
    pub restore_without_ttls: bool,
    /// The number of groups. The default is that of the existing cluster or the backup, or else 1.
    pub groups: Option<u16>,
    /// Whether to shard a cluster that has never been sharded, once all its nodes are up.
    pub sharded: bool,
    /// The plaintext listener for Redis clients. With port 0, the system picks a port. The default is `auto`, which
    /// means `127.0.0.1:6379`, or no listener with [`client_auth`](TlsConfig::client_auth).
    pub resp: Option<String>,
    /// The plaintext HTTP listener. With port 0, the system picks a port.
    pub http: Option<String>,
    /// The dedicated Sentinel listener.
    pub sentinel: Option<String>,
    /// Whether clients of `sentinel` find the master without logging in.
    pub sentinel_without_password: bool,
    /// Lets ports that other machines can reach serve without a password or a client certificate. Otherwise the node
    /// refuses to start with such a port, and runs in protected mode. A password is still enforced.
    pub allow_unauthenticated_access: bool,
    /// Admits nodes that do not prove the password.
    pub allow_unauthenticated_peers: bool,
    /// A second password, which gives access only to the web page, the status, `INFO` and the metrics.
    pub monitor_password: Option<Secret>,
    /// The TLS listeners, and TLS between nodes.
    pub tls: TlsConfig,
    /// The address at which clients reach `resp`, if it differs.
    pub advertise_resp: Option<String>,
    /// The address at which clients reach `tls.resp`, if it differs.
    pub advertise_tls_resp: Option<String>,
    /// The address at which clients reach `sentinel`, if it differs.
    pub advertise_sentinel: Option<String>,
    /// The address at which clients reach `http`, if it differs.
    pub advertise_http: Option<String>,
    /// The maximum number of connected clients.
    pub max_clients: usize,
    /// How commands for a group with another leader are handled.
    pub route: Route,
    /// Which clients may use `SHUTDOWN`.
    pub shutdown_command: Shutdown,
    /// The password, memory limit and other settings of the Redis server.
    pub server: Options,
    /// Which keys are evicted at the memory limit.
    pub max_memory_policy: EvictionPolicy,
    /// Whether the memory limit follows the size of the cgroup.
    pub(crate) derives_max_memory: bool,
    /// How long the node may be without a majority before it disconnects its clients. Zero means never.
    pub quorum_loss_timeout: Option<Duration>,
    /// Whether the leaders of several groups are spread over the nodes.
    pub balance_leaders: bool,
    pub(crate) platform: Arc<dyn Platform>,
}

impl Deref for Config {
    type Target = NodeConfig;

    fn deref(&self) -> &NodeConfig {
        &self.node
    }
}

impl DerefMut for Config {
    fn deref_mut(&mut self) -> &mut NodeConfig {
        &mut self.node
    }
}

impl Config {
    /// The defaults of `kvstore serve`. A new node also needs [`cluster`](NodeConfig::cluster) or
    /// [`join`](NodeConfig::join).
    pub fn new(id: u64, data_dir: impl Into<PathBuf>) -> Self {
        Self::with_node(NodeConfig::new(id, data_dir))
    }

    /// Registers plug-ins, as [`main_with`](crate::cli::main_with) does. This does not change
    /// [`storage`](NodeConfig::storage) or [`value_storage`](Self::value_storage).
    #[must_use]
    pub fn with_plugins(self, plugins: Plugins) -> Self {
        Self { platform: Arc::new(System(plugins)), ..self }
    }

    pub(super) fn program(&self) -> Program {
        program::with_plugins(self.platform.plugins())
    }

    /// The defaults of all other settings.
    pub(crate) fn with_node(node: NodeConfig) -> Self {
        Self {
            node,
            value_cache: 0,
            value_storage: None,
            restore_without_ttls: false,
            groups: None,
            sharded: false,
            resp: Some(AUTO.into()),
            http: Some("127.0.0.1:7201".into()),
            sentinel: None,
            sentinel_without_password: false,
            allow_unauthenticated_access: false,
            allow_unauthenticated_peers: false,
            monitor_password: None,
            tls: TlsConfig::default(),
            advertise_resp: None,
            advertise_tls_resp: None,
            advertise_sentinel: None,
            advertise_http: None,
            max_clients: 10_000,
            route: Route::default(),
            shutdown_command: Shutdown::default(),
            server: Options::default(),
            max_memory_policy: EvictionPolicy::default(),
            derives_max_memory: false,
            quorum_loss_timeout: None,
            balance_leaders: true,
            platform: Arc::new(System::default()),
        }
    }

    /// The settings for [`paxos_server::Server`].
    pub(crate) fn for_server(&self) -> paxos_server::Config {
        let mut config = paxos_server::Config::new(self.id, &self.data_dir);
        config.node.clone_from(&self.node);
        config.http.clone_from(&self.http);
        config.tls_http.clone_from(&self.tls.http);
        config.advertise_http.clone_from(&self.advertise_http);
        config.password = Some(self.server.access.password.clone()).filter(|password| !password.0.is_empty());
        config.monitor_password.clone_from(&self.monitor_password);
        config.allow_unauthenticated_access = self.allow_unauthenticated_access;
        config.allow_unauthenticated_peers = self.allow_unauthenticated_peers;
        hold_rollback(&mut config, self.server.upgrade.hold_level);
        config.certificates = net::certificates().cloned();
        config.tls_peers = self.tls.peers;
        config.tls_peer_name.clone_from(&self.tls.peer_name);
        set_platform(&mut config, self.platform.clone());
        config
    }

    /// Decides the defaults that depend on other settings.
    pub(crate) fn resolved(mut self) -> Self {
        if self.resp.as_deref() == Some(AUTO) {
            // A plaintext port would bypass the client certificates.
            self.resp = (!self.tls.client_auth).then(|| DEFAULT_RESP.into());
        }
        self
    }

    pub(super) fn peer_tls(&self) -> PeerTls {
        peer_tls(&self.for_server())
    }

    /// Validates the settings that `paxos-server` does not know.
    pub(super) fn check_own(&self) -> Result<()> {
        self.check_addresses()?;
        self.check_ranges()?;
        self.value_engine()?;
        self.tls.check_listeners().map_err(Cause::Tls)?;
        self.check_listeners()
    }

    /// Protected mode cannot tell which clients have presented a certificate, so it is not implied if only that admits them.
    pub(super) fn runs_in_protected_mode(&self) -> bool {
        let access = &self.server.access;
        let relies_on_certificates = self.tls.client_auth && access.password.0.is_empty();
        access.protected_mode || !(self.allow_unauthenticated_access || relies_on_certificates)
    }

    /// The engine that the node is to use; `None` without `--value-cache`.
    pub(super) fn value_engine(&self) -> Result<Option<ValueStorage>> {
        if !self.storage.is_durable() {
            return match self.value_cache {
                0 => Ok(None),
                _ => Err(Cause::Requires("--value-cache", "a --storage other than memory").into()),
            };
        }
        let plugins = self.platform.plugins();
        let own = plugins.of::<BlobPlugin>().map(|plugin| plugin.name);
        let names: Vec<_> = ValueStorage::ALL.iter().map(|engine| engine.name()).chain(own).collect();
        // A data directory records only the name of an engine.
        if let Some(name) = names.iter().find(|name| names.iter().filter(|other| other == name).count() > 1) {
            return Err(Failure::usage(format!(
                "this program has two engines named {name} for --value-storage; rename the plug-in"
            )));
        }
        let existing = ValueDirectory::new(&self.data_dir).engine(plugins);
        let existing = existing.map_err(|error| Cause::Values(self.data_dir.clone(), error.into()))?;
        let built_in = ValueStorage::available(plugins).next();
        let wanted = self.value_storage.or(existing).or(built_in).unwrap_or(ValueStorage::Fjall);
        let wanted = (self.value_cache > 0).then_some(wanted);
        match [(wanted, "--value-cache"), (existing, "the data directory")] {
            [(Some(engine), user), _] | [_, (Some(engine), user)] if !engine.is_built_in() => {
                Err(Cause::MissingValueEngine(user, engine).into())
            }
            _ => Ok(wanted),
        }
    }

    /// Valid settings that have no effect, or not the expected one.
    pub(super) fn warnings(&self) -> Vec<String> {
        let certificate = net::certificates().filter(|certificates| certificates.can_serve());
        let serves_tls =
            self.tls.resp.is_some() || self.tls.http.is_some() || self.peer_tls() != PeerTls::Off;
        let ignored = (!self.storage.is_durable() && self.server.room.min_free_disk.is_some())
            .then(|| "--min-free-disk is ignored with --storage memory".to_owned());
        let defect =
            certificate.filter(|_| serves_tls).and_then(|it| check_for_server(it, self.host()).err());
        let defect = defect.map(|defect| {
            format!(
                "other nodes, the kvstore command and many clients will reject this certificate: {defect}"
            )
        });
        ignored.into_iter().chain(defect).collect()
    }

    /// The host that this node's certificate should name.
    fn host(&self) -> &str {
        let member = self.cluster.as_ref().and_then(|members| members.get(&self.id));
        let clients = [&self.advertise_tls_resp, &self.advertise_resp, &self.tls.resp];
        let mut addresses =
            clients.into_iter().flatten().chain(&self.advertise_peer).chain(&self.peer).chain(member);
        addresses.find(|address| !is_wildcard(address)).map_or("HOST", |address| net::host(address))
    }

    fn check_addresses(&self) -> Result<()> {
        check_advertised("--advertise-resp", self.advertise_resp.as_ref())?;
        check_advertised("--advertise-tls-resp", self.advertise_tls_resp.as_ref())?;
        check_advertised("--advertise-sentinel", self.advertise_sentinel.as_ref())
    }

    fn check_listeners(&self) -> Result<()> {
        let (flag, needs) = if self.resp.is_none() && self.tls.resp.is_none() {
            ("--resp off", "--tls-resp host:port, or no client could connect")
        } else if self.http.is_none() && self.tls.http.is_none() {
            ("--http off", "--tls-http host:port, or no client could connect")
        } else if self.advertise_sentinel.is_some() && self.sentinel.is_none() {
            ("--advertise-sentinel", "--sentinel host:port, the address to listen on")
        } else if self.sentinel_without_password && self.sentinel.is_none() {
            ("--sentinel-without-password", "--sentinel host:port, the address to listen on")
        } else if self.advertise_tls_resp.is_some() && (self.resp.is_none() || self.tls.resp.is_none()) {
            ("--advertise-tls-resp", "both --tls-resp and --resp; with only one, use --advertise-resp")
        } else {
            let listeners =
                [("--resp", &self.resp), ("--tls-resp", &self.tls.resp), ("--sentinel", &self.sentinel)];
            return listeners
                .into_iter()
                .try_for_each(|(flag, address)| check_listener(flag, address.as_ref()));
        };
        Err(Cause::Requires(flag, needs).into())
    }

    fn check_ranges(&self) -> Result<()> {
        if self.sharded && (self.route != Route::Redirect || self.groups == Some(1)) {
            return Err(Cause::Requires("--sharded", "--route redirect, and --groups of 2 or more").into());
        }
        if !(1..=1_000_000).contains(&self.max_clients) {
            return Err(Failure::usage("--max-clients is out of range; it must be in 1..=1000000"));
        }
        let quorum_loss = self.quorum_loss_timeout.unwrap_or_default();
        if !quorum_loss.is_zero() && quorum_loss < self.election_timeout {
            let expected = "at least --election-timeout, or 0 for never";
            return Err(Failure::usage(format!(
                "--quorum-loss-timeout {quorum_loss:?} is out of range; it must be {expected}"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protected_mode_is_implied_unless_the_opt_out_or_only_certificates_admit_other_machines() {
        for (given, expected) in [
            ("", true),
            ("password", true),
            ("opt-out", false),
            ("opt-out protected-mode", true),
            ("client-auth", false),
            ("client-auth password", true),
            ("client-auth protected-mode", true),
        ] {
            let mut config = Config::new(1, "data");
            config.allow_unauthenticated_access = given.contains("opt-out");
            config.tls.client_auth = given.contains("client-auth");
            config.server.access.protected_mode = given.contains("protected-mode");
            config.server.access.password.0 = if given.contains("password") { "secret" } else { "" }.into();
            assert_eq!(config.runs_in_protected_mode(), expected, "{given}");
        }
    }
}
