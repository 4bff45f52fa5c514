//! The flags that `kvstore` adds to `serve`.

use std::{path::PathBuf, sync::Arc, time::Duration};

use clap::{
    Args, Command,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use kvstore_engine::eviction::EvictionPolicy;
use paxos::plugins::Plugins;
use paxos_server::{
    NodeConfig, Server,
    cli::read_monitor_password,
    internal::{duration, listener, show_only},
};

use super::credentials::TlsOptions;
use crate::{
    net::Secret,
    node::{self, Config, DEFAULT_RESP, Serving, ValueStorage},
    program::Result,
    settings::{
        Options, Route, Shutdown, cgroup, max_memory_within,
        size::{self, Size},
    },
};

/// The flags that a first cluster needs. `-h` shows only these.
const BASIC_FLAGS: &str =
    "config id cluster cluster-id join peer resp http data-dir password-file max-memory log";

const MAX_MEMORY_HELP: &str = "The memory limit for keys and values, such as 500mb or 2gb; 0: none; auto: derived \
    from the container's limit, if there is one. Above it, keys are evicted, or commands that add data fail with \
    -OOM. The lowest value among the voters applies to all nodes";

/// Stands for `--max-memory auto`.
const AUTO_MAX_MEMORY: u64 = u64::MAX;

/// Even in a small container, client buffers hold a few values of the maximum size.
const MIN_DERIVED_BUFFER_BYTES: u64 = 64 << 20;

pub(super) const THREADS_HELP: &str = "The number of threads that run clients and groups";

pub(super) const THREADS_DETAILS: &str = "Each group runs on one thread at a time, so more threads help only with \
    several groups and spare cores. With more than one, clients blocked in BLPOP and similar commands are not served \
    in arrival order";

/// The lines are short, because clap would wrap them without a backslash.
const EXAMPLES: &str = r"  # A single node
  kvstore serve --id 1 --cluster 1=127.0.0.1:7101

  # One of three on this machine. Give the other two their own
  # --id, --data-dir, --resp and --http.
  kvstore serve --id 1 --data-dir kvstore-data/1 \
    --resp 127.0.0.1:7001 --http 127.0.0.1:7201 \
    --cluster 1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103";

/// Completes the subcommand, once it has all its flags.
pub(super) fn finish(serve: Command) -> Command {
    let style = *serve.get_styles().get_header();
    let examples = format!("{style}Examples:{style:#}\n{EXAMPLES}");
    serve
        .after_help(format!("{examples}\n\n'kvstore serve --help' lists all flags."))
        .after_long_help(examples)
        .mut_args(|flag| show_only(BASIC_FLAGS, flag))
        .mut_arg("max_memory", |flag| {
            flag.value_parser(max_memory).default_value("auto").help(MAX_MEMORY_HELP)
        })
}

#[derive(Clone, Debug, Args)]
pub(super) struct ServeOptions {
    /// The listener for Redis clients; off: only --tls-resp, which is the default with --tls-client-auth
    #[arg(long, env = "KVSTORE_RESP", value_name = "HOST:PORT", default_value = DEFAULT_RESP)]
    #[arg(default_value_if("tls-client-auth", "true", "off"))]
    resp: String,
    /// The listener for the web page, /metrics, /status, /livez, /readyz and /trafficz; off: only --tls-http
    #[arg(long, env = "KVSTORE_HTTP", value_name = "HOST:PORT", default_value = "127.0.0.1:7201")]
    http: String,
    #[command(flatten, next_help_heading = "Advertised addresses")]
    advertise: AdvertiseOptions,
    #[command(flatten, next_help_heading = "Replication")]
    replication: ReplicationOptions,
    #[command(flatten, next_help_heading = "Storage")]
    storage: ValueOptions,
    #[command(flatten, next_help_heading = "TLS")]
    tls: TlsOptions,
    #[command(flatten, next_help_heading = "Clients")]
    clients: ClientHandlingOptions,
    #[command(flatten, next_help_heading = "Clients")]
    server: Options,
    /// A file whose only line is a password that gives access only to the web page, the status, INFO and
    /// /metrics, with any user name
    #[arg(long, env = "KVSTORE_MONITOR_PASSWORD_FILE", value_name = "FILE", help_heading = "Access")]
    monitor_password_file: Option<PathBuf>,
    /// Serve other machines without a password or a client certificate, and turn protected mode off. Anyone who
    /// reaches such a port can read and change all data. A password that is set is still enforced
    #[arg(long, env = "KVSTORE_ALLOW_UNAUTHENTICATED_ACCESS", help_heading = "Access")]
    allow_unauthenticated_access: bool,
    /// Admit nodes and remote handles that have no password, as while a cluster is getting its first one.
    /// Anyone who reaches --peer can then read and change all data, unless --tls-peers is require
    #[arg(long, env = "KVSTORE_ALLOW_UNAUTHENTICATED_PEERS", help_heading = "Access")]
    allow_unauthenticated_peers: bool,
    /// Which keys to evict at --max-memory, as in Redis' maxmemory-policy. The allkeys policies can evict any
    /// key, including locks and queues. Use the same value on every node
    #[arg(long, env = "KVSTORE_MAX_MEMORY_POLICY", default_value_t, value_name = "POLICY")]
    #[arg(value_parser = PossibleValuesParser::new(EvictionPolicy::NAMES).try_map(|name| name.parse::<EvictionPolicy>()))]
    #[arg(help_heading = "Memory and disk")]
    max_memory_policy: EvictionPolicy,
}

#[derive(Clone, Debug, Args)]
struct AdvertiseOptions {
    /// The address for Redis clients in redirects and topology replies [default: --resp, with the peer
    /// address's host instead of 0.0.0.0]
    #[arg(id = "advertise-resp", long, env = "KVSTORE_ADVERTISE_RESP", value_name = "HOST:PORT")]
    resp: Option<String>,
    /// The address for Redis clients that use TLS [default: the host of --advertise-resp, with the port of
    /// --tls-resp]
    #[arg(id = "advertise-tls-resp", long, env = "KVSTORE_ADVERTISE_TLS_RESP", value_name = "HOST:PORT")]
    tls_resp: Option<String>,
    /// The address for Sentinel clients [default: the host of --advertise-resp, with the port of --sentinel]
    #[arg(id = "advertise-sentinel", long, env = "KVSTORE_ADVERTISE_SENTINEL", value_name = "HOST:PORT")]
    sentinel: Option<String>,
    /// The address for HTTP [default: --http, with the peer address's host instead of 0.0.0.0]
    #[arg(id = "advertise-http", long, env = "KVSTORE_ADVERTISE_HTTP", value_name = "HOST:PORT")]
    http: Option<String>,
}

#[derive(Clone, Debug, Args)]
struct ReplicationOptions {
    /// The number of groups (independent logs) that the keys are sharded over. It must be the same on every
    /// node and cannot be changed [default: 1, or the number in the backup]
    #[arg(long, env = "KVSTORE_GROUPS")]
    groups: Option<u16>,
    /// Shard the cluster once it has formed, like 'placement set --sharded' with this node's --voters and
    /// --replace-after. With --restore, each initial member loads only its share
    #[arg(long, env = "KVSTORE_SHARDED")]
    sharded: bool,
    /// After this long without a majority, the node reports no master and disconnects its clients, so that
    /// they move to another node; 0: never [default: twice --election-timeout plus 2s]
    #[arg(long, env = "KVSTORE_QUORUM_LOSS_TIMEOUT", value_parser = duration)]
    quorum_loss_timeout: Option<Duration>,
    /// Spread the groups' leaders evenly over the nodes that are equally healthy and fast, and have the same
    /// priority
    #[arg(long, env = "KVSTORE_BALANCE_LEADERS", default_value_t = true, action = clap::ArgAction::Set)]
    balance_leaders: bool,
}

#[derive(Clone, Debug, Args)]
struct ValueOptions {
    /// Keep at most this much value data in memory, such as 4gb, and the rest on disk; 0: keep all in memory
    ///
    /// Keys stay in memory. Nodes may differ in this setting, and a restart can change it
    #[arg(long, env = "KVSTORE_VALUE_CACHE", value_parser = size::parse, default_value = "0", value_name = "SIZE")]
    value_cache: u64,
    // Its help and its parser depend on the plug-ins: see `program`.
    #[arg(long, env = "KVSTORE_VALUE_STORAGE", value_name = "ENGINE")]
    value_storage: Option<ValueStorage>,
    /// Restore the keys and hash fields without their TTLs, to inspect those that have expired since
    #[arg(long, env = "KVSTORE_RESTORE_WITHOUT_TTLS", requires = "restore")]
    restore_without_ttls: bool,
}

#[derive(Clone, Debug, Args)]
struct ClientHandlingOptions {
    /// The maximum number of connected clients
    #[arg(long, env = "KVSTORE_MAX_CLIENTS", default_value_t = 10_000)]
    max_clients: usize,
    /// How to handle commands for a group that another node leads
    #[arg(long, env = "KVSTORE_ROUTE", value_enum, default_value_t)]
    route: Route,
    /// A dedicated Sentinel listener, such as 0.0.0.0:26379, for clients that need redis_mode:sentinel or
    /// check the role of replicas; followers then report role:slave. It speaks TLS with --resp off. SENTINEL
    /// also works on --resp without it
    #[arg(long, env = "KVSTORE_SENTINEL", value_name = "HOST:PORT", default_value = "off")]
    sentinel: String,
    /// Let clients of --sentinel find the master without logging in
    #[arg(long, env = "KVSTORE_SENTINEL_WITHOUT_PASSWORD")]
    sentinel_without_password: bool,
    /// Which clients may stop this node with SHUTDOWN
    #[arg(long, env = "KVSTORE_SHUTDOWN_COMMAND", value_enum, default_value_t)]
    shutdown_command: Shutdown,
}

impl ServeOptions {
    /// The node's configuration, not validated yet.
    pub(super) fn node_config(
        &self,
        node: NodeConfig,
        plugins: Plugins,
        password: Option<Secret>,
    ) -> Result<Config> {
        let Self { advertise, replication, storage, clients, mut server, .. } = self.clone();
        server.access.password = password.unwrap_or_default();
        if server.room.max_memory == AUTO_MAX_MEMORY {
            server.room.max_memory = 0;
        }
        Ok(Config {
            value_cache: storage.value_cache,
            value_storage: storage.value_storage,
            restore_without_ttls: storage.restore_without_ttls,
            groups: replication.groups,
            sharded: replication.sharded,
            resp: listener(&self.resp),
            http: listener(&self.http),
            sentinel: listener(&clients.sentinel),
            sentinel_without_password: clients.sentinel_without_password,
            allow_unauthenticated_access: self.allow_unauthenticated_access,
            allow_unauthenticated_peers: self.allow_unauthenticated_peers,
            monitor_password: read_monitor_password(self.monitor_password_file.as_deref())?,
            tls: self.tls.config(),
            advertise_resp: advertise.resp,
            advertise_tls_resp: advertise.tls_resp,
            advertise_sentinel: advertise.sentinel,
            advertise_http: advertise.http,
            max_clients: clients.max_clients,
            route: clients.route,
            shutdown_command: clients.shutdown_command,
            server,
            max_memory_policy: self.max_memory_policy,
            derives_max_memory: self.server.room.max_memory == AUTO_MAX_MEMORY && storage.value_cache == 0,
            quorum_loss_timeout: replication.quorum_loss_timeout,
            balance_leaders: replication.balance_leaders,
            ..Config::with_node(node).with_plugins(plugins)
        })
    }
}

fn max_memory(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("auto") { Ok(AUTO_MAX_MEMORY) } else { size::parse(text) }
}

/// Lowers the default for client buffers to fit the cgroup. Derives the memory limit from that of the cgroup,
/// or warns if the given one does not fit.
fn fit_to_cgroup(config: &mut Config) {
    let buffers = &mut config.server.waiting.all_clients;
    if let Some(limit) = cgroup::memory_limit().filter(|_| *buffers == Options::default().waiting.all_clients)
    {
        *buffers = (limit / 4).clamp(MIN_DERIVED_BUFFER_BYTES, *buffers);
    }
    // `--max-memory` also counts values on disk, which the cgroup does not limit.
    let Some(limit) = cgroup::memory_limit().filter(|_| config.value_cache == 0) else { return };
    let max_memory = &mut config.server.room.max_memory;
    let fitting = max_memory_within(limit);
    let limit = Size(limit);
    let size = Size(fitting);
    if config.derives_max_memory {
        *max_memory = fitting;
        tracing::info!("--max-memory is {size}, derived from the cgroup's memory limit of {limit}");
    } else if !(1..=fitting).contains(max_memory) {
        tracing::warn!(
            "the node may be killed at its cgroup's memory limit of {limit}: set --max-memory to {size} or less"
        );
    }
}

/// The node, adapted to the process that it has to itself.
pub(super) fn server(mut config: Config, is_witness: bool) -> (Server<Arc<Serving>>, paxos_server::Config) {
    if is_witness
        || config.value_cache > 0
        || cgroup::memory_limit().is_some_and(|limit| limit <= SMALL_CGROUP_BYTES)
    {
        disable_huge_pages();
    }
    if !is_witness {
        fit_to_cgroup(&mut config);
    }
    let settings = config.for_server();
    (node::server(config), settings)
}

/// A cgroup up to this size cannot spare the memory for huge pages.
const SMALL_CGROUP_BYTES: u64 = 2 << 30;

/// A witness, the value cache and large writes constantly replace their buffers. With transparent huge pages, the
/// gaps between them stay resident, which adds up to 100 MB.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
}
