//! `kvstore serve`: runs one node until it is stopped.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use clap::{
    Args, ValueEnum,
    builder::{PossibleValuesParser, TypedValueParser as _},
    value_parser,
};
use kvstore_engine::eviction::EvictionPolicy;
use sd_notify::NotifyState;
use tokio::signal::unix::SignalKind;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

use super::{
    credentials::{TlsOptions, read_password},
    failure::{Exit, Failure, Result},
    restart,
    runtime::{Signals, block_on_threads},
    systemd,
};
use crate::{
    input::duration,
    net::is_address,
    node::{self, Config, Node, ValueStorage},
    output,
    platform::System,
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

/// The flags of `serve`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "'kvstore serve --help' lists all flags.", after_long_help = "")]
#[command(mut_args(|flag| match flag.get_long() {
    Some(name) if BASIC_FLAGS.split(' ').any(|basic| basic == name) => flag.help_heading(None),
    _ => flag.hide_short_help(true),
}))]
#[command(mut_arg("max_memory", |flag| flag.value_parser(max_memory).default_value("auto").help(MAX_MEMORY_HELP)))]
pub(super) struct ServeOptions {
    /// A configuration file; see 'kvstore config init'
    ///
    /// Flags and environment variables override the file.
    #[arg(long, env = "KVSTORE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// This node's id in the cluster
    #[arg(long, env = "KVSTORE_ID", value_parser = value_parser!(u64).range(1..))]
    id: u64,
    /// Bootstrap a cluster with these peer addresses: 1=host:port,2=host:port,...
    ///
    /// Must be the same on all initial members, and is optional after the first start. Passing other
    /// addresses later moves the whole cluster, which requires --cluster-id. To bring back a removed node,
    /// use --join
    #[arg(long, env = "KVSTORE_CLUSTER", value_name = "MEMBERS")]
    cluster: Option<String>,
    /// The cluster's name, the same on every node
    ///
    /// Without a name, the addresses in --cluster identify the cluster and must never change
    #[arg(long, env = "KVSTORE_CLUSTER_ID", value_name = "NAME")]
    cluster_id: Option<String>,
    /// Join a running cluster through these peer addresses: host:port,...
    ///
    /// A name may resolve to many nodes. Optional after the first start. On an existing member, it sets where
    /// to look for the other nodes if all of them have moved
    #[arg(long, env = "KVSTORE_JOIN", value_delimiter = ',', conflicts_with = "cluster")]
    join: Vec<String>,
    /// The listener for other nodes; required with --join [default: this node's address in --cluster]
    #[arg(long, env = "KVSTORE_PEER", value_name = "HOST:PORT")]
    peer: Option<String>,
    /// The listener for Redis clients; off: only --tls-resp
    #[arg(long, env = "KVSTORE_RESP", value_name = "HOST:PORT", default_value = "127.0.0.1:6379")]
    resp: String,
    /// The listener for the web page, /metrics, /status, /livez and /readyz; off: only --tls-http
    #[arg(long, env = "KVSTORE_HTTP", value_name = "HOST:PORT", default_value = "127.0.0.1:7201")]
    http: String,
    /// The data directory
    #[arg(long, env = "KVSTORE_DATA_DIR", value_name = "DIR", default_value = "kvstore-data")]
    data_dir: PathBuf,
    #[command(flatten, next_help_heading = "Advertised addresses")]
    advertise: AdvertiseOptions,
    #[command(flatten, next_help_heading = "Replication")]
    replication: ReplicationOptions,
    #[command(flatten, next_help_heading = "Storage")]
    storage: StorageOptions,
    #[command(flatten, next_help_heading = "TLS")]
    tls: TlsOptions,
    #[command(flatten, next_help_heading = "Clients")]
    clients: ClientHandlingOptions,
    #[command(flatten, next_help_heading = "Clients")]
    server: Options,
    /// Which keys to evict at --max-memory, as in Redis' maxmemory-policy. The allkeys policies can evict any
    /// key, including locks and queues. Use the same value on every node
    #[arg(long, env = "KVSTORE_MAX_MEMORY_POLICY", default_value_t, value_name = "POLICY")]
    #[arg(value_parser = PossibleValuesParser::new(EvictionPolicy::NAMES).try_map(|name| name.parse::<EvictionPolicy>()))]
    #[arg(help_heading = "Memory and disk")]
    max_memory_policy: EvictionPolicy,
    /// The log level: error, warn, info, debug, trace, or a filter such as info,paxos=debug
    #[arg(long, env = "KVSTORE_LOG", value_name = "LEVEL", default_value = "info")]
    log: String,
    /// The log format: text, or json with one object per line
    #[arg(long, env = "KVSTORE_LOG_FORMAT", value_enum, default_value_t, help_heading = "Process")]
    log_format: LogFormat,
    /// The number of threads that run clients and groups
    ///
    /// Each group runs on one thread at a time, so more threads help only with several groups and spare
    /// cores. With more than one, clients blocked in BLPOP and similar commands are not served in arrival
    /// order
    #[arg(long, env = "KVSTORE_THREADS", default_value_t = 1, help_heading = "Process")]
    #[arg(value_parser = value_parser!(u16).range(1..=256))]
    threads: u16,
    /// Stop when standard input is closed, for programs that start nodes
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
}

#[derive(Clone, Debug, Args)]
struct AdvertiseOptions {
    /// The address that other nodes connect to, if it is not the listener's, as behind NAT or in a container
    /// [default: --peer, or this node's address in --cluster]
    #[arg(id = "advertise-peer", long, env = "KVSTORE_ADVERTISE_PEER", value_name = "HOST:PORT")]
    peer: Option<String>,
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
    /// How long a follower waits for a heartbeat before it starts an election
    #[arg(long, env = "KVSTORE_ELECTION_TIMEOUT", value_parser = duration, default_value = "500ms")]
    election_timeout: Duration,
    /// How often the leader sends heartbeats
    #[arg(long, env = "KVSTORE_HEARTBEAT_INTERVAL", value_parser = duration, default_value = "100ms")]
    heartbeat_interval: Duration,
    /// After this long without a majority, the node reports no master and disconnects its clients, so that
    /// they move to another node; 0: never [default: twice --election-timeout plus 2s]
    #[arg(long, env = "KVSTORE_QUORUM_LOSS_TIMEOUT", value_parser = duration)]
    quorum_loss_timeout: Option<Duration>,
    /// Let the leader serve reads without a round trip while it holds a lease of --election-timeout
    ///
    /// This is safe only if no node's monotonic clock drifts by more than 1% or stops. It must be the same on
    /// every node. To turn it off, stop all nodes for at least --election-timeout
    #[arg(long, env = "KVSTORE_LEASE_READS")]
    lease_reads: bool,
    /// Spread the groups' leaders evenly over the nodes that are equally healthy and fast, and have the same
    /// priority
    #[arg(long, env = "KVSTORE_BALANCE_LEADERS", default_value_t = true, action = clap::ArgAction::Set)]
    balance_leaders: bool,
}

#[derive(Clone, Debug, Args)]
struct StorageOptions {
    /// The storage engine: wal, leveldb, sqlite or memory [default: the fastest durable one that is built in]
    #[arg(long = "storage", env = "KVSTORE_STORAGE")]
    engine: Option<String>,
    /// Keep at most this much value data in memory, such as 4gb, and the rest on disk; 0: keep all in memory
    ///
    /// Keys stay in memory. Nodes may differ in this setting, and a restart can change it
    #[arg(long, env = "KVSTORE_VALUE_CACHE", value_parser = size::parse, default_value = "0", value_name = "SIZE")]
    value_cache: u64,
    /// The storage engine for --value-cache: fjall or redb [default: that of the data directory, or else
    /// fjall]
    #[arg(long, env = "KVSTORE_VALUE_STORAGE", value_name = "ENGINE")]
    value_storage: Option<ValueStorage>,
    /// Bootstrap the cluster from this backup; see 'kvstore backup'. Start every node in --cluster with the
    /// same file: the one with the lowest id loads it, and the others replicate from that node
    #[arg(long, env = "KVSTORE_RESTORE", value_name = "FILE", conflicts_with = "join")]
    restore: Option<PathBuf>,
    /// Take a snapshot of a group and trim its log after this many entries; 0: no limit [default: 100000
    /// divided by the number of groups, at least 10000]
    #[arg(long, env = "KVSTORE_SNAPSHOT_ENTRIES")]
    snapshot_entries: Option<u64>,
    /// Take a snapshot of a group after this many bytes of log; 0: no limit. If the last snapshot exceeds 64
    /// MiB, the log must also grow by half its size [default: 256 MiB divided by the number of groups, at
    /// least 16 MiB]
    #[arg(long, env = "KVSTORE_SNAPSHOT_BYTES")]
    snapshot_bytes: Option<u64>,
    /// How many log entries a group retains before its snapshot, for nodes that were briefly down [default:
    /// 10000 divided by the number of groups, at least 1000]
    #[arg(long, env = "KVSTORE_SNAPSHOT_TAIL")]
    snapshot_tail: Option<u64>,
    /// How many snapshots to keep per group
    #[arg(long, env = "KVSTORE_SNAPSHOT_KEEP", default_value_t = 2)]
    snapshot_keep: u16,
    /// The read rate of the background scrub, which finds corrupt log entries and repairs them from other
    /// nodes; 0: no scrub
    #[arg(long, env = "KVSTORE_SCRUB_BYTES_PER_SECOND", default_value_t = 1 << 20)]
    scrub_bytes_per_second: u64,
    /// How often the scrub reads all logs
    #[arg(long, env = "KVSTORE_SCRUB_INTERVAL", value_parser = duration, default_value = "1h")]
    scrub_interval: Duration,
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
    /// Which clients may stop this node with SHUTDOWN
    #[arg(long, env = "KVSTORE_SHUTDOWN_COMMAND", value_enum, default_value_t)]
    shutdown_command: Shutdown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    #[default]
    Text,
    Json,
}

impl ServeOptions {
    pub(super) fn log_filter(&self) -> Result<EnvFilter> {
        EnvFilter::try_new(&self.log)
            .map_err(|error| Failure::usage(format!("--log {}: {error}; try --log info", self.log)))
    }

    /// The node's configuration, not validated yet. Reads the password file.
    pub(super) fn node_config(&self) -> Result<Config> {
        let Self { advertise, replication, storage, clients, mut server, .. } = self.clone();
        if let Some(file) = &server.access.password_file {
            server.access.password = read_password(file)?;
        }
        if server.room.max_memory == AUTO_MAX_MEMORY {
            server.room.max_memory = 0;
        }
        let listener = |address: &str| (!matches!(address, "" | "off")).then(|| address.to_owned());
        Ok(Config {
            id: self.id,
            data_dir: self.data_dir.clone(),
            cluster: self.cluster.as_deref().map(parse_members).transpose()?,
            storage: node::storage_engine(storage.engine.as_deref())?,
            value_cache: storage.value_cache,
            value_storage: storage.value_storage,
            join: self.join.clone(),
            restore: storage.restore,
            cluster_name: self.cluster_id.clone(),
            groups: replication.groups,
            peer: self.peer.clone(),
            resp: listener(&self.resp),
            http: listener(&self.http),
            sentinel: listener(&clients.sentinel),
            tls: self.tls.config(),
            advertise_peer: advertise.peer,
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
            election_timeout: replication.election_timeout,
            heartbeat_interval: replication.heartbeat_interval,
            quorum_loss_timeout: replication.quorum_loss_timeout,
            lease_reads: replication.lease_reads,
            balance_leaders: replication.balance_leaders,
            snapshot_entries: storage.snapshot_entries,
            snapshot_bytes: storage.snapshot_bytes,
            snapshot_tail: storage.snapshot_tail,
            snapshot_keep: storage.snapshot_keep,
            scrub_bytes_per_second: storage.scrub_bytes_per_second,
            scrub_interval: storage.scrub_interval,
            platform: Arc::new(System),
        })
    }
}

fn max_memory(text: &str) -> Result<u64, String> {
    if text == "auto" { Ok(AUTO_MAX_MEMORY) } else { size::parse(text) }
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
    let (max_memory, fitting) = (&mut config.server.room.max_memory, max_memory_within(limit));
    let (limit, size) = (Size(limit), Size(fitting));
    if config.derives_max_memory {
        *max_memory = fitting;
        tracing::info!("--max-memory is {size}, derived from the cgroup's memory limit of {limit}");
    } else if !(1..=fitting).contains(max_memory) {
        tracing::warn!(
            "the node may be killed at its cgroup's memory limit of {limit}: set --max-memory to {size} or less"
        );
    }
}

/// Parses `1=host:port,2=host:port`.
fn parse_members(cluster: &str) -> Result<BTreeMap<u64, String>> {
    let mut members = BTreeMap::new();
    for member in cluster.split(',').map(str::trim) {
        let invalid = |why: &str| {
            Failure::usage(format!("--cluster: '{member}' {why}; write 1=host:port,2=host:port,..."))
        };
        let (id, address) = member.split_once('=').ok_or_else(|| invalid("has no id"))?;
        let id: u64 = id.parse().ok().filter(|id| *id > 0).ok_or_else(|| invalid("needs a positive id"))?;
        if !is_address(address) {
            let why = if address.contains(':') { "has an invalid address" } else { "has no port" };
            return Err(invalid(why));
        }
        if members.values().any(|other| other == address) {
            return Err(invalid("has the address of another node"));
        }
        if members.insert(id, address.to_owned()).is_some() {
            return Err(invalid("has the id of another node"));
        }
    }
    Ok(members)
}

pub(super) fn run(options: &ServeOptions, config_warnings: &[String]) -> Result {
    let log = tracing_subscriber::fmt().with_env_filter(options.log_filter()?).with_writer(output::errors);
    match options.log_format {
        LogFormat::Text => log.with_ansi(io::IsTerminal::is_terminal(&io::stderr())).init(),
        LogFormat::Json => log.json().flatten_event(true).init(),
    }
    for warning in config_warnings {
        tracing::warn!("{warning}");
    }
    let stdin_closed = if options.exit_with_stdin { watch_stdin() } else { CancellationToken::new() };
    let mut config = options.node_config()?;
    fit_to_cgroup(&mut config);
    if config.value_cache > 0 {
        disable_huge_pages();
    }
    block_on_threads(options.threads.into(), serve(config, stdin_closed))
}

/// The value cache and its storage engine constantly replace their buffers. With transparent huge pages, the
/// gaps between them stay resident, which adds up to 100 MB.
fn disable_huge_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "cannot disable transparent huge pages");
    }
}

async fn serve(config: Config, stdin_closed: CancellationToken) -> Result {
    let mut signals = Signals::new()?;
    // systemd starts its watchdog at `READY`, which a restarted process has already reported.
    let is_watched = restart::resume();
    let node = tokio::select! {
        node = Node::start(config) => node?,
        never = systemd::feed_watchdog(|| is_watched) => match never {},
        why = stop_signal(&mut signals, &stdin_closed) => {
            tracing::info!(why, "stopped during startup");
            return Ok(Exit::Ok);
        }
    };
    let outcome = tokio::select! {
        why = stop_signal(&mut signals, &stdin_closed) => Ok(why),
        outcome = node.stop_requested() => outcome.map(|()| "a client sent SHUTDOWN"),
        never = systemd::supervise(&node) => match never {},
    };
    if let Ok(why) = outcome {
        tracing::info!(why, "stopping");
    }
    let restart = outcome.as_ref().err().filter(|error| error.needs_restart());
    match restart {
        Some(error) => tracing::warn!("{error}"),
        None => systemd::notify(NotifyState::Stopping),
    }
    // Standard input may be closed already, so ignore it: only another signal cuts the shutdown short.
    let never = CancellationToken::new();
    tokio::select! {
        () = node.shutdown() => if restart.is_some() {
            tracing::error!(error = %restart::exec(), "cannot restart; start the node again");
        },
        never = systemd::feed_watchdog(|| restart.is_some()) => match never {},
        why = stop_signal(&mut signals, &never) => tracing::warn!(why, "second signal: stopping immediately"),
    }
    outcome?;
    Ok(Exit::Ok)
}

/// Waits for a reason to stop. `SIGHUP` is ignored: it reloads certificates, and log rotation sends it too.
async fn stop_signal(signals: &mut Signals, stdin_closed: &CancellationToken) -> &'static str {
    loop {
        match stdin_closed.run_until_cancelled(signals.next()).await {
            None => return "standard input was closed",
            Some(kind) if kind == SignalKind::interrupt() => return "interrupted",
            Some(kind) if kind == SignalKind::terminate() => return "terminated",
            Some(_) => {}
        }
    }
}

/// Returns a token that is cancelled when standard input closes, as it does on any exit of the parent.
fn watch_stdin() -> CancellationToken {
    // A suspended process cannot read standard input, so also have the kernel kill it when its parent exits.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    let closed = CancellationToken::new();
    let guard = closed.clone().drop_guard();
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(guard);
    });
    closed
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    #[test]
    fn the_flags_have_the_same_defaults_as_an_embedded_node() {
        let matches =
            ServeOptions::augment_args(clap::Command::new("serve")).get_matches_from(["serve", "--id=1"]);
        let config = ServeOptions::from_arg_matches(&matches).unwrap().node_config().unwrap();
        // An embedded node shares its container with the rest of the program.
        let embedded = Config { derives_max_memory: true, ..Config::new(1, "kvstore-data") };
        assert_eq!(format!("{config:#?}"), format!("{embedded:#?}"));
    }

    #[test]
    fn members_are_parsed_as_ids_and_addresses() {
        let members = parse_members("2=b:2, 1=[::1]:1").unwrap();
        assert_eq!(members, [(1, "[::1]:1".to_owned()), (2, "b:2".to_owned())].into());
        for (cluster, why) in [
            ("", "has no id"),
            ("host:1", "has no id"),
            ("x=host:1", "positive id"),
            ("0=host:1", "positive id"),
            ("1=host", "has no port"),
            ("1=host:0", "invalid address"),
            ("1=:1", "invalid address"),
            ("1=a:1,1=b:1", "id of another"),
            ("1=a:1,2=a:1", "address of another"),
        ] {
            let failure = parse_members(cluster).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage);
            assert!(failure.text.contains(why) && failure.text.contains("write 1="), "{cluster}: {failure}");
        }
    }
}
