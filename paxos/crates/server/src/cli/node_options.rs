//! The flags of `serve` that make up a [`NodeConfig`].

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use clap::Args;

use super::archive::ArchiveOptions;
use crate::{
    config::{Automatic, NodeConfig, storage_engine},
    duration::duration,
    failure::{Failure, Result},
    net::is_address,
    program::Program,
    restore::RestorePoint,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct NodeOptions {
    /// A configuration file; see '{program} config init'
    ///
    /// Flags and environment variables override the file.
    #[arg(long, env = "PROGRAM_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// This node's id in the cluster, from 1; auto: the number that ends its host name, plus 1
    #[arg(long, env = "PROGRAM_ID", value_parser = node_id)]
    id: u64,
    /// Bootstrap a cluster with these peer addresses: 1=host:port,2=host:port,...
    ///
    /// Must be the same on all initial members, and is optional after the first start. Passing other
    /// addresses later moves the whole cluster, which requires --cluster-id. To bring back a removed node,
    /// use --join
    #[arg(long, env = "PROGRAM_CLUSTER", value_name = "MEMBERS")]
    cluster: Option<String>,
    /// The cluster's name, the same on every node
    ///
    /// Without a name, the addresses in --cluster identify the cluster and must never change
    #[arg(long, env = "PROGRAM_CLUSTER_ID", value_name = "NAME")]
    cluster_id: Option<String>,
    /// Join a running cluster through these peer addresses: host:port,...
    ///
    /// A name may resolve to many nodes. Optional after the first start. On an existing member, it sets where
    /// to look for the other nodes if all of them have moved
    #[arg(long, env = "PROGRAM_JOIN", value_delimiter = ',', conflicts_with = "cluster")]
    join: Vec<String>,
    /// Run as a witness, which votes and keeps the log, but has no data and serves no clients
    ///
    /// Two nodes with data and a witness tolerate one failure. Its data directory must be new
    #[arg(long, env = "PROGRAM_WITNESS", conflicts_with = "restore", help_heading = "Replication")]
    pub witness: bool,
    /// The listener for other nodes; required with --join [default: this node's address in --cluster]
    #[arg(long, env = "PROGRAM_PEER", value_name = "HOST:PORT")]
    peer: Option<String>,
    /// The data directory
    #[arg(long, env = "PROGRAM_DATA_DIR", value_name = "DIR", default_value = "{program}-data")]
    data_dir: PathBuf,
    /// The address that other nodes connect to, if it is not the listener's, as behind NAT or in a container
    /// [default: --peer, or this node's address in --cluster]
    #[arg(id = "advertise-peer", long, env = "PROGRAM_ADVERTISE_PEER", value_name = "HOST:PORT")]
    #[arg(help_heading = "Advertised addresses")]
    advertise_peer: Option<String>,
    #[command(flatten, next_help_heading = "Automatic membership")]
    automatic: AutomaticOptions,
    #[command(flatten, next_help_heading = "Replication")]
    replication: TimingOptions,
    #[command(flatten, next_help_heading = "Archive")]
    archive: ArchiveOptions,
    #[command(flatten, next_help_heading = "Storage")]
    storage: StorageOptions,
}

#[derive(Clone, Debug, Args)]
struct AutomaticOptions {
    /// Look for the cluster at these peer addresses, instead of --cluster and --join: host:port,...
    ///
    /// A name may resolve to many nodes, including this one. A new node joins the cluster named by --cluster-id,
    /// or waits for '{program} bootstrap'
    #[arg(long, env = "PROGRAM_DISCOVER", value_name = "ADDRESSES", value_delimiter = ',')]
    discover: Vec<String>,
    /// Bootstrap without that command, once the nodes 1 to N are all waiting with empty disks. This also happens
    /// if they have all lost their disks
    #[arg(long, env = "PROGRAM_BOOTSTRAP_EXPECT", value_name = "N")]
    bootstrap_expect: Option<u8>,
    /// Promote, replace and remove members to keep this odd number of voters. Use the same value on every node
    #[arg(long, env = "PROGRAM_VOTERS", value_name = "N")]
    voters: Option<u8>,
    /// With --voters, how long a member must be down before it is replaced
    #[arg(long, env = "PROGRAM_REPLACE_AFTER", value_parser = duration, default_value = "10m")]
    replace_after: Duration,
    /// This node's failure domain. With --voters, the voters are spread over the zones
    #[arg(long, env = "PROGRAM_ZONE", value_name = "NAME")]
    zone: Option<String>,
}

#[derive(Clone, Debug, Args)]
struct TimingOptions {
    /// How long a follower waits for a heartbeat before it starts an election
    #[arg(long, env = "PROGRAM_ELECTION_TIMEOUT", value_parser = duration, default_value = "500ms")]
    election_timeout: Duration,
    /// How often the leader sends heartbeats
    #[arg(long, env = "PROGRAM_HEARTBEAT_INTERVAL", value_parser = duration, default_value = "100ms")]
    heartbeat_interval: Duration,
    /// Let the leader serve reads without a round trip while it holds a lease of --election-timeout
    ///
    /// This is safe only if no node's monotonic clock drifts by more than 1% or stops. It must be the same on
    /// every node. To turn it off, stop all nodes for at least --election-timeout
    #[arg(long, env = "PROGRAM_LEASE_READS")]
    lease_reads: bool,
}

#[derive(Clone, Debug, Args)]
struct StorageOptions {
    /// The storage engine: {storage} [default: the first durable one]
    #[arg(long = "storage", env = "PROGRAM_STORAGE")]
    engine: Option<String>,
    /// Bootstrap the cluster from this backup or archive: a file, s3://bucket/prefix or file:///path. Start every
    /// node in --cluster with the same one: the node with the lowest id loads it, and the others replicate from it
    #[arg(long, env = "PROGRAM_RESTORE", value_name = "FILE|URL", conflicts_with = "join")]
    restore: Option<PathBuf>,
    /// The point to which an archive is restored: a time such as 2026-12-20T03:15:23Z, a slot, GROUP:SLOT,... or
    /// what '{program} archive log' suggests [default: latest]
    #[arg(long, env = "PROGRAM_RESTORE_TO", value_name = "POINT")]
    restore_to: Option<RestorePoint>,
    /// The history to restore, if several clusters have written to the archive; see '{program} archive list'
    #[arg(long, env = "PROGRAM_RESTORE_HISTORY", value_name = "ID")]
    restore_history: Option<String>,
    /// If the restored cluster time is ahead of this machine's clock, set it back
    #[arg(long, env = "PROGRAM_RESTORE_RESET_TIME")]
    restore_reset_time: bool,
    /// Take a snapshot of a group and trim its log after this many entries; 0: no limit [default: 100000
    /// divided by the number of groups, at least 10000]
    #[arg(long, env = "PROGRAM_SNAPSHOT_ENTRIES")]
    snapshot_entries: Option<u64>,
    /// Take a snapshot of a group after this many bytes of log; 0: no limit. If the last snapshot exceeds 64
    /// MiB, the log must also grow by half its size [default: 256 MiB divided by the number of groups, at
    /// least 16 MiB]
    #[arg(long, env = "PROGRAM_SNAPSHOT_BYTES")]
    snapshot_bytes: Option<u64>,
    /// How many log entries a group retains before its snapshot, for nodes that were briefly down [default:
    /// 10000 divided by the number of groups, at least 1000]
    #[arg(long, env = "PROGRAM_SNAPSHOT_TAIL")]
    snapshot_tail: Option<u64>,
    /// How many snapshots to keep per group
    #[arg(long, env = "PROGRAM_SNAPSHOT_KEEP", default_value_t = 2)]
    snapshot_keep: u16,
    /// The read rate of the background scrub, which finds damage in logs and key-value states, and repairs it
    /// from other nodes; 0: no scrub
    #[arg(long, env = "PROGRAM_SCRUB_BYTES_PER_SECOND", default_value_t = 1 << 20)]
    scrub_bytes_per_second: u64,
    /// How often the scrub reads all logs and key-value states
    #[arg(long, env = "PROGRAM_SCRUB_INTERVAL", value_parser = duration, default_value = "1h")]
    scrub_interval: Duration,
}

impl NodeOptions {
    /// Not validated yet.
    pub(crate) fn config(&self, program: Program) -> Result<NodeConfig> {
        let Self {
            id, cluster, cluster_id, join, peer, data_dir, advertise_peer, replication, storage, ..
        } = self.clone();
        let AutomaticOptions { discover, bootstrap_expect, voters, replace_after, zone } =
            self.automatic.clone();
        let automatic =
            Automatic { discover, bootstrap_expect, voters, replace_after, zone: zone.unwrap_or_default() };
        let mut cluster = cluster.as_deref().map(parse_members).transpose()?;
        // With a name and an address of its own, a node beyond the initial members is not a typing error.
        let may_join =
            cluster_id.is_some() && (peer.is_some() || advertise_peer.is_some()) && storage.restore.is_none();
        let seeds = cluster.take_if(|members| may_join && !members.contains_key(&id));
        let join = seeds.map_or(join, |members| members.into_values().collect());
        Ok(NodeConfig {
            automatic,
            archive: self.archive.config(),
            id,
            data_dir,
            cluster,
            storage: storage_engine(program, storage.engine.as_deref())?,
            join,
            restore: storage.restore,
            restore_to: storage.restore_to.unwrap_or_default(),
            restore_history: storage.restore_history,
            restore_reset_time: storage.restore_reset_time,
            cluster_name: cluster_id,
            peer,
            advertise_peer,
            election_timeout: replication.election_timeout,
            heartbeat_interval: replication.heartbeat_interval,
            lease_reads: replication.lease_reads,
            snapshot_entries: storage.snapshot_entries,
            snapshot_bytes: storage.snapshot_bytes,
            snapshot_tail: storage.snapshot_tail,
            snapshot_keep: storage.snapshot_keep,
            scrub_bytes_per_second: storage.scrub_bytes_per_second,
            scrub_interval: storage.scrub_interval,
        })
    }
}

fn node_id(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("auto") {
        let name =
            std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
        return id_of_host(name.map_err(|_| "the host name is unknown; set HOSTNAME")?.trim());
    }
    match text.parse::<u64>() {
        Ok(0) => Err("ids start at 1; for hosts that are numbered from 0, use --id auto".into()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

fn id_of_host(name: &str) -> Result<u64, String> {
    let digits =
        name.split('.').next().and_then(|label| label.rsplit(|it: char| !it.is_ascii_digit()).next());
    let ordinal = digits.and_then(|digits| digits.parse::<u32>().ok());
    ordinal
        .map(|it| u64::from(it) + 1)
        .ok_or_else(|| format!("the host name '{name}' does not end in a number; pass an id"))
}

/// The address in the flag of a listener, unless that is empty or `off`.
pub fn listener(address: &str) -> Option<String> {
    (!matches!(&*address.to_ascii_lowercase(), "" | "off")).then(|| address.to_owned())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[test]
    fn an_id_is_the_ordinal_of_the_host_plus_one() {
        let ids =
            ["db-0", "k8s-db-11.zone2.example", "db7", "db", "3db.4", ""].map(|name| id_of_host(name).ok());
        assert_eq!(ids, [Some(1), Some(12), Some(8), None, None, None]);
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
