//! `serve`: one node of a cluster.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use clap::Args;
use tracing_subscriber::EnvFilter;

use super::{
    Exit, Failure, directory,
    listeners::{Listeners, is_off},
    node,
    plan::{Plan, ScrubOptions, SnapshotOptions, backend},
};
use crate::{
    is_address, is_everywhere, output,
    server::{self, Route, Shutdown},
    shards::Shards,
    tls::TlsOptions,
};

/// The flags of `serve`.
#[derive(Clone, Debug, Args)]
pub(super) struct ServeOptions {
    /// A file with any of these settings, see 'kvstore config init'; flags and variables count before it
    #[arg(long, env = "KVSTORE_CONFIG")]
    config: Option<PathBuf>,
    /// This node's id in the cluster
    #[arg(long, env = "KVSTORE_ID", value_parser = clap::value_parser!(u64).range(1..))]
    id: u64,
    /// Found a cluster of these nodes: 1=host:port,2=host:port,... where they talk to each other; the same on each of
    /// them. Not needed any more once the data directory is made; given then with other addresses, it says where all nodes
    /// are now (the cluster needs a name, --cluster-id); never for a founder that was removed, which --join brings back
    #[arg(long, env = "KVSTORE_CLUSTER")]
    cluster: Option<String>,
    /// Join a running cluster as a new node: where some of its nodes talk to each other, host:port,... A name may stand for
    /// many nodes. Remembered: not needed any more once the data directory is made; given to a node that has joined, or
    /// founded the cluster, it tells where to look for the others if all of them have moved
    #[arg(long, env = "KVSTORE_JOIN", value_delimiter = ',', conflicts_with = "cluster")]
    join: Vec<String>,
    /// Found the cluster with all that is in this backup, see 'kvstore backup'. Every node of --cluster is started so, with
    /// the same file; the first one reads it, and the others get everything from there
    #[arg(long, env = "KVSTORE_RESTORE", value_name = "FILE", conflicts_with = "join")]
    restore: Option<PathBuf>,
    /// Where this node listens to the others, host:port; needed for a new node that joins, else it is what --cluster says
    #[arg(long, env = "KVSTORE_PEER")]
    peer: Option<String>,
    /// Where the others reach this node, host:port, if that is not where it listens: behind a port that a container
    /// publishes, say, or another address of the machine [default: --peer, or what --cluster says]
    #[arg(long, env = "KVSTORE_ADVERTISE_PEER")]
    advertise_peer: Option<String>,
    /// Where to serve Redis clients; off: only at --tls-resp
    #[arg(long, env = "KVSTORE_RESP", default_value = "127.0.0.1:6379")]
    resp: String,
    /// Where Redis clients reach this node, host:port, if that is not where it listens: other nodes send them there, and
    /// clients of a cluster are told [default: --resp, with the host of this node's peer address if that is 0.0.0.0]
    #[arg(long, env = "KVSTORE_ADVERTISE_RESP")]
    advertise_resp: Option<String>,
    /// The same of clients with TLS, who are told of --tls-resp [default: the host of --advertise-resp, with the port of
    /// --tls-resp]
    #[arg(long, env = "KVSTORE_ADVERTISE_TLS_RESP")]
    advertise_tls_resp: Option<String>,
    /// Where to serve a dedicated Sentinel port, such as 0.0.0.0:26379, for clients that need
    /// redis_mode:sentinel or check the role of replicas; followers then report role:slave. It speaks TLS with
    /// --resp off. SENTINEL also works at --resp without it
    #[allow(clippy::doc_markdown, reason = "this is the help text")]
    #[arg(long, env = "KVSTORE_SENTINEL", default_value = "off")]
    sentinel: String,
    /// Where clients reach --sentinel, host:port, if that is not where it listens [default: the host of
    /// --advertise-resp, with the port of --sentinel]
    #[arg(long, env = "KVSTORE_ADVERTISE_SENTINEL")]
    advertise_sentinel: Option<String>,
    /// Where to serve HTTP (off: only at --tls-http): /livez /readyz /metrics /status
    #[arg(long, env = "KVSTORE_HTTP", default_value = "127.0.0.1:7201")]
    http: String,
    /// Where HTTP reaches this node, host:port, if that is not where it listens [default: as for --advertise-resp]
    #[arg(long, env = "KVSTORE_ADVERTISE_HTTP")]
    advertise_http: Option<String>,
    /// Where this node keeps its data
    #[arg(long, env = "KVSTORE_DATA_DIR", default_value = "kvstore-data")]
    data_dir: PathBuf,
    /// The storage engine (wal, leveldb, sqlite, memory); the fastest durable one that is built in if not given
    #[arg(long, env = "KVSTORE_STORAGE")]
    storage: Option<String>,
    /// Among how many groups (independent logs) the keys are dealt out; the same on every node, for ever [default: 1, or as
    /// in the backup]
    #[arg(long, env = "KVSTORE_GROUPS", value_parser = clap::value_parser!(u16).range(1..=i64::from(Shards::MAX_GROUPS)))]
    groups: Option<u16>,
    /// What to do with commands that another node must lead
    #[arg(long, env = "KVSTORE_ROUTE", value_enum, default_value_t)]
    route: Route,
    /// The cluster's name, the same on every node; without one the addresses in --cluster must never change
    #[arg(long, env = "KVSTORE_CLUSTER_ID")]
    cluster_id: Option<String>,
    /// How many clients may be connected
    #[arg(long, env = "KVSTORE_MAX_CLIENTS", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    max_clients: u32,
    /// How many threads serve clients and groups, a group on one of them at a time. More than one is for several groups on a
    /// machine with cores to spare; who waits in BLPOP and the like is then served in any order
    #[arg(long, env = "KVSTORE_THREADS", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    /// Whose SHUTDOWN stops this node: that of clients on this machine, anybody's, or nobody's
    #[arg(long, env = "KVSTORE_SHUTDOWN_COMMAND", value_enum, default_value_t)]
    shutdown_command: Shutdown,
    /// Without a sign of life from the leader for this long, another node is elected
    #[arg(long, env = "KVSTORE_ELECTION_TIMEOUT", value_parser = crate::input::duration, default_value = "500ms")]
    election_timeout: Duration,
    /// After this long without a majority, and so without a leader, the node names no master and disconnects
    /// its clients, so that they move to another node; 0: never [default: twice --election-timeout plus 2s]
    #[arg(long, env = "KVSTORE_QUORUM_LOSS_TIMEOUT", value_parser = crate::input::duration)]
    quorum_loss_timeout: Option<Duration>,
    /// How often a leader gives signs of life
    #[arg(long, env = "KVSTORE_HEARTBEAT_INTERVAL", value_parser = crate::input::duration, default_value = "100ms")]
    heartbeat_interval: Duration,
    /// Answer reads from the leader without asking the others, while it holds a lease of --election-timeout: right as long
    /// as no node's monotonic clock runs fast or slow by more than 1 %, or stands still. The same on every node; to turn
    /// it off, stop all nodes for that long
    #[arg(long, env = "KVSTORE_LEASE_READS")]
    lease_reads: bool,
    /// Deal out the leadership of several groups evenly. A leader that was chosen by hand stays until it is gone or the
    /// voters change
    #[arg(long, env = "KVSTORE_BALANCE_LEADERS", default_value_t = true, action = clap::ArgAction::Set)]
    balance_leaders: bool,
    #[command(flatten)]
    serving: server::Options,
    #[command(flatten)]
    tls: TlsOptions,
    #[command(flatten)]
    snapshots: SnapshotOptions,
    #[command(flatten)]
    scrub: ScrubOptions,
    /// What to log: error, warn, info, debug, trace, or a filter like info,paxos=debug
    #[arg(long, env = "KVSTORE_LOG", default_value = "info")]
    log: String,
    /// How to write the log: text for people, or json, an object in each line, for programs
    #[arg(long, env = "KVSTORE_LOG_FORMAT", value_enum, default_value_t)]
    log_format: LogFormat,
    /// Stop when standard input is closed: for programs that start nodes
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
}

/// How the log is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum LogFormat {
    #[default]
    Text,
    Json,
}

pub(super) fn run(options: &ServeOptions, config_warnings: &[String]) -> Result<Exit, Failure> {
    let filter = EnvFilter::try_new(&options.log)
        .map_err(|error| Failure::usage(format!("--log {}: {error}; try --log info", options.log)))?;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(output::errors);
    match options.log_format {
        LogFormat::Text => log.with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr())).init(),
        LogFormat::Json => log.json().flatten_event(true).init(),
    }
    for warning in config_warnings {
        tracing::warn!("{warning}");
    }
    let plan = plan(options)?;
    super::block_on_threads(options.threads.into(), node::run(plan))
}

fn plan(options: &ServeOptions) -> Result<Plan, Failure> {
    let members = options.cluster.as_deref().map(members).transpose()?;
    if let Some(members) = &members
        && !members.contains_key(&options.id)
    {
        let ids: Vec<u64> = members.keys().copied().collect();
        return Err(Failure::usage(format!(
            "--id {} is not in --cluster, which has {}; give this node one of those ids or add it to --cluster",
            options.id,
            directory::listed(&ids)
        )));
    }
    check_addresses(options)?;
    let is_told = |peer: &&String| !is_everywhere(peer);
    let peer = options.advertise_peer.as_ref().or(options.peer.as_ref().filter(is_told));
    check_times(options.heartbeat_interval, options.election_timeout)?;
    if let Some(timeout) = options.quorum_loss_timeout
        && !timeout.is_zero()
        && timeout < options.election_timeout
    {
        return Err(Failure::usage(format!(
            "--quorum-loss-timeout {timeout:?} would disconnect clients at every election; it must be at least \
             --election-timeout, or 0 for never"
        )));
    }
    if options.scrub.interval.is_zero() {
        return Err(Failure::usage(
            "--scrub-interval 0s is out of range; write 1h, say, or turn the scrub off with --scrub-bytes-per-second 0",
        ));
    }
    let mut serving = options.serving.clone();
    serving.access.read().map_err(|why| Failure::usage(format!("--password-file {why}")))?;
    let backend = backend(options.storage.as_deref())?;
    let security = options.tls.security().map_err(Failure::usage)?;
    let resp = Listeners::new(["--resp", "--tls-resp"], &options.resp, options.tls.resp.as_deref())?;
    Ok(Plan {
        id: options.id,
        cluster_name: options.cluster_id.clone(),
        members,
        join: options.join.clone(),
        restore: options.restore.clone(),
        peer: peer.cloned(),
        listen: options.peer.clone().filter(|listen| Some(listen) != peer),
        advertise_resp: options.advertise_resp.clone(),
        advertise_tls_resp: options.advertise_tls_resp.clone(),
        advertise_sentinel: options.advertise_sentinel.clone(),
        advertise_http: options.advertise_http.clone(),
        backend,
        data_dir: options.data_dir.clone(),
        groups: options.groups,
        lease_reads: options.lease_reads,
        balance_leaders: options.balance_leaders,
        serving,
        snapshots: options.snapshots.clone(),
        scrub: options.scrub.clone(),
        route: options.route,
        max_clients: options.max_clients as usize,
        shutdown: options.shutdown_command,
        election_timeout: options.election_timeout,
        heartbeat_interval: options.heartbeat_interval,
        quorum_loss_timeout: options.quorum_loss_timeout,
        sentinel: Listeners::sentinel(&options.sentinel, &resp)?,
        resp,
        http: Listeners::new(["--http", "--tls-http"], &options.http, options.tls.http.as_deref())?,
        security,
        client_auth: options.tls.client_auth,
        exit_with_stdin: options.exit_with_stdin,
    })
}

/// Whether each address is one, and can be told to others if it will be.
fn check_addresses(options: &ServeOptions) -> Result<(), Failure> {
    let advertised = [
        ("--advertise-peer", &options.advertise_peer),
        ("--advertise-resp", &options.advertise_resp),
        ("--advertise-tls-resp", &options.advertise_tls_resp),
        ("--advertise-sentinel", &options.advertise_sentinel),
        ("--advertise-http", &options.advertise_http),
    ];
    let advertised = advertised.into_iter().filter_map(|(flag, address)| Some((flag, address.as_ref()?)));
    let seeds = options.join.iter().map(|seed| ("--join", seed));
    let peer = options.peer.iter().map(|peer| ("--peer", peer));
    for (flag, address) in peer.chain(advertised).chain(seeds) {
        if !is_address(address) {
            return Err(Failure::usage(format!(
                "{flag} {address} is no address; write host:port, as in 127.0.0.1:7101"
            )));
        }
        if flag != "--peer" && is_everywhere(address) {
            return Err(Failure::usage(format!(
                "{flag} {address} stands for all of a machine, nobody is reached there; name one host"
            )));
        }
    }
    if options.advertise_sentinel.is_some() && is_off(&options.sentinel) {
        return Err(Failure::usage(
            "--advertise-sentinel needs --sentinel host:port, the address to listen on",
        ));
    }
    let is_beside = options.tls.resp.is_some() && !is_off(&options.resp);
    if options.advertise_tls_resp.is_some() && !is_beside {
        return Err(Failure::usage(
            "--advertise-tls-resp needs --tls-resp beside --resp; of a node with one of them --advertise-resp says where it is",
        ));
    }
    if let Some(peer) = &options.peer
        && is_everywhere(peer)
        && options.advertise_peer.is_none()
        && options.cluster.is_none()
        && !options.join.is_empty()
    {
        return Err(Failure::usage(format!(
            "--peer {peer} listens everywhere; say with --advertise-peer host:port where the others reach this node"
        )));
    }
    Ok(())
}

/// The longest time between a leader's signs of life.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_mins(1);
/// The longest time without a leader's sign of life.
const MAX_ELECTION_TIMEOUT: Duration = Duration::from_mins(10);

fn check_times(heartbeat_interval: Duration, election_timeout: Duration) -> Result<(), Failure> {
    let (flag, given, expected) = if heartbeat_interval < Duration::from_millis(1) {
        ("--heartbeat-interval", heartbeat_interval, "at least 1ms")
    } else if heartbeat_interval > MAX_HEARTBEAT_INTERVAL {
        ("--heartbeat-interval", heartbeat_interval, "at most 1m")
    } else if election_timeout > MAX_ELECTION_TIMEOUT {
        ("--election-timeout", election_timeout, "at most 10m")
    } else if election_timeout < heartbeat_interval * 2 {
        ("--election-timeout", election_timeout, "at least twice --heartbeat-interval, better five times")
    } else {
        return Ok(());
    };
    Err(Failure::usage(format!("{flag} {given:?} is out of range; it must be {expected}")))
}

/// `1=host:port,2=host:port`.
fn members(cluster: &str) -> Result<BTreeMap<u64, String>, Failure> {
    let mut members = BTreeMap::new();
    for member in cluster.split(',').map(str::trim) {
        let bad = |why: &str| {
            Failure::usage(format!("--cluster: '{member}' {why}; write 1=host:port,2=host:port,..."))
        };
        let (id, address) = member.split_once('=').ok_or_else(|| bad("has no id"))?;
        let id: u64 =
            id.parse().ok().filter(|id| *id > 0).ok_or_else(|| bad("has no number above 0 as id"))?;
        if !address.contains(':') {
            return Err(bad("has no port"));
        }
        if !is_address(address) {
            return Err(bad("is no address"));
        }
        if members.values().any(|other| other == address) {
            return Err(bad("has the address of another node"));
        }
        if members.insert(id, address.to_owned()).is_some() {
            return Err(bad("has the id of another node"));
        }
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::{super::plan::cluster_id, *};

    #[test]
    fn nodes_that_were_told_different_clusters_are_strangers() {
        let id = |name, cluster: &str, groups| cluster_id(name, &members(cluster).unwrap(), groups);
        assert_eq!(id(None, "1=a:1,2=b:2", 1), id(None, "2=b:2, 1=a:1", 1));
        assert_eq!(id(Some("x"), "1=a:1,2=b:2", 1), id(Some("x"), "1=c:1,2=d:2", 1));
        let told = [
            id(None, "1=a:1,2=b:2", 1),
            id(None, "1=a:1,2=b:3", 1),
            id(None, "1=a:1", 1),
            id(None, "1=a:1,2=b:2", 2),
            id(Some("x"), "1=a:1,2=b:2", 1),
            id(Some("y"), "1=a:1,2=b:2", 1),
            id(Some("x"), "1=a:1", 1),
            id(Some("x"), "1=a:1,2=b:2", 2),
        ];
        let different: std::collections::BTreeSet<u64> = told.iter().map(|id| id.0).collect();
        assert_eq!(different.len(), told.len());
    }

    #[test]
    fn a_cluster_is_ids_and_addresses() {
        let found = members("2=b:2, 1=[::1]:1").unwrap();
        assert_eq!(found.into_iter().collect::<Vec<_>>(), [(1, "[::1]:1".to_owned()), (2, "b:2".to_owned())]);
        for (cluster, why) in [
            ("", "has no id"),
            ("host:1", "has no id"),
            ("x=host:1", "number above 0"),
            ("0=host:1", "number above 0"),
            ("1=host", "has no port"),
            ("1=host:0", "is no address"),
            ("1=:1", "is no address"),
            ("1=a:1,1=b:1", "id of another"),
            ("1=a:1,2=a:1", "address of another"),
        ] {
            let refused = members(cluster).unwrap_err();
            assert_eq!(refused.exit, Exit::Usage);
            assert!(refused.text.contains(why) && refused.text.contains("write 1="), "{cluster}: {refused}");
        }
    }
}
