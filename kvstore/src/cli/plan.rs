//! What `serve` is to do, as its flags say it, read and checked.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use clap::Args;
use paxos::ClusterId;
use paxos_backends::Backend;
use paxos_transports::tcp::Security;

use super::{Failure, listeners::Listeners};
use crate::server::{self, Route, Shutdown};

/// When snapshots are taken, and how much of the log is kept behind them.
#[derive(Clone, Debug, Args)]
pub(super) struct SnapshotOptions {
    /// After how many log entries a group's next snapshot is taken and its log trimmed; 0: not by their number [default:
    /// 100000 divided by the number of groups, at least 10000]
    #[arg(long = "snapshot-entries", env = "KVSTORE_SNAPSHOT_ENTRIES")]
    entries: Option<u64>,
    /// After how many bytes of log entries a group's next snapshot is taken; 0: not by their bytes; behind a snapshot of more than
    /// 64 MiB not before the log has grown by half of it [default: 256 MiB divided by the number of groups, at least 16 MiB]
    #[arg(long = "snapshot-bytes", env = "KVSTORE_SNAPSHOT_BYTES")]
    bytes: Option<u64>,
    /// How many of a group's log entries are kept behind its snapshot, for nodes that were away for a short time [default:
    /// 10000 divided by the number of groups, at least 1000]
    #[arg(long = "snapshot-tail", env = "KVSTORE_SNAPSHOT_TAIL")]
    tail: Option<u64>,
    /// How many snapshots of each group are kept
    #[arg(long = "snapshot-keep", env = "KVSTORE_SNAPSHOT_KEEP", default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(super) keep: u16,
}

impl SnapshotOptions {
    /// Sets what each of so many groups keeps of its log, in memory and between snapshots: its share of what one group would
    /// keep, but not so little that it is always taking snapshots.
    pub(super) fn configure(&self, config: &mut paxos::core::Config, groups: u16) {
        let share = |total: u64, least: u64| (total / u64::from(groups.max(1))).max(least);
        config.snapshot_entries = self.entries.unwrap_or_else(|| share(100_000, 10_000));
        config.snapshot_bytes = self.bytes.unwrap_or_else(|| share(256 << 20, 16 << 20));
        config.keep_entries = self.tail.unwrap_or_else(|| share(10_000, 1_000));
        config.keep_bytes = share(64 << 20, 4 << 20);
        config.max_cache_bytes = share(16 << 20, 256 << 10) as usize;
    }
}

/// How the logs are read in the background, in search of damage.
#[derive(Clone, Debug, Args)]
pub(super) struct ScrubOptions {
    /// How fast this node reads its logs in the background in search of damaged entries, which it then gets from the others,
    /// in bytes a second; 0: not at all
    #[arg(long = "scrub-bytes-per-second", env = "KVSTORE_SCRUB_BYTES_PER_SECOND", default_value_t = 1 << 20)]
    pub(super) bytes_per_second: u64,
    /// How often it reads all of them so
    #[arg(long = "scrub-interval", env = "KVSTORE_SCRUB_INTERVAL", value_parser = crate::input::duration, default_value = "1h")]
    pub(super) interval: Duration,
}

/// A checked configuration with everything opened that can be taken by others.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) id: u64,
    /// The nodes of the cluster that is to be founded, and their addresses.
    pub(super) members: Option<BTreeMap<u64, String>>,
    /// Where nodes of the running cluster talk to each other.
    pub(super) join: Vec<String>,
    /// The backup with which the cluster is founded.
    pub(super) restore: Option<PathBuf>,
    /// Where the others reach this node, if that was said apart.
    pub(super) peer: Option<String>,
    /// Where this node listens to the others, if that is another address.
    pub(super) listen: Option<String>,
    /// Where clients reach this node, if that was said apart.
    pub(super) advertise_resp: Option<String>,
    pub(super) advertise_tls_resp: Option<String>,
    pub(super) advertise_sentinel: Option<String>,
    pub(super) advertise_http: Option<String>,
    /// The cluster's name, if it was given one.
    pub(super) cluster_name: Option<String>,
    pub(super) backend: Backend,
    pub(super) data_dir: PathBuf,
    pub(super) groups: Option<u16>,
    pub(super) lease_reads: bool,
    pub(super) balance_leaders: bool,
    pub(super) serving: server::Options,
    pub(super) snapshots: SnapshotOptions,
    pub(super) scrub: ScrubOptions,
    pub(super) route: Route,
    pub(super) max_clients: usize,
    pub(super) shutdown: Shutdown,
    pub(super) election_timeout: Duration,
    pub(super) heartbeat_interval: Duration,
    pub(super) quorum_loss_timeout: Option<Duration>,
    pub(super) resp: Listeners,
    pub(super) sentinel: Option<Listeners>,
    pub(super) http: Listeners,
    pub(super) security: Security,
    pub(super) client_auth: bool,
    pub(super) exit_with_stdin: bool,
}

/// The id of a cluster: of its name, the ids of its nodes and the number of its groups, so that nodes which were told
/// different ones do not talk to each other. Without a name the nodes' addresses take its place.
pub(super) fn cluster_id(name: Option<&str>, members: &BTreeMap<u64, String>, groups: u16) -> ClusterId {
    let members: Vec<String> = members
        .iter()
        .map(|(id, address)| match name {
            Some(_) => id.to_string(),
            None => format!("{id}={address}"),
        })
        .collect();
    ClusterId::from_name(&format!("{name:?} {} {groups}", members.join(",")))
}

/// The engine asked for, or the fastest durable one.
pub(super) fn backend(name: Option<&str>) -> Result<Backend, Failure> {
    let Some(name) = name else {
        let durable = [Backend::Wal, Backend::LevelDb, Backend::Sqlite]
            .into_iter()
            .find(|backend| backend.is_built_in());
        return Ok(durable.unwrap_or_else(|| {
            tracing::warn!("no durable storage is built in: everything is lost when this process ends");
            Backend::Memory
        }));
    };
    let backend: Backend = name.parse().map_err(|error| Failure::usage(format!("--storage: {error}")))?;
    if !backend.is_built_in() {
        return Err(Failure::usage(format!(
            "--storage {name} is not built into this program; build it with: cargo build -p kvstore --features {name}"
        )));
    }
    Ok(backend)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_of_a_node_share_its_log_unless_told_otherwise() {
        let configured = |entries, groups| {
            let options = SnapshotOptions { entries, bytes: None, tail: None, keep: 2 };
            let mut config = paxos::core::Config::default();
            options.configure(&mut config, groups);
            (config.snapshot_entries, config.snapshot_bytes, config.keep_entries)
        };
        assert_eq!(configured(None, 1), (100_000, 256 << 20, 10_000));
        assert_eq!(configured(None, 4), (25_000, 64 << 20, 2_500));
        assert_eq!(configured(None, 100), (10_000, 16 << 20, 1_000));
        assert_eq!(configured(Some(0), 100).0, 0, "never, by their number");
        assert_eq!(configured(Some(50), 100).0, 50);
    }
}
