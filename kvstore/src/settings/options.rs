//! The optional settings, which are also flags of `kvstore serve`.

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};

use super::{keyspace_events::KeyspaceEvents, size};
use crate::net::Secret;

/// The settings that have a default.
#[derive(Clone, Debug, Default, Args)]
pub struct Options {
    /// Memory and disk limits.
    #[command(flatten)]
    pub room: QuotaLimits,
    /// Rolling upgrades.
    #[command(flatten)]
    pub upgrade: UpgradeOptions,
    /// Access control.
    #[command(flatten)]
    pub access: AccessOptions,
    /// Limits of client buffers.
    #[command(flatten)]
    pub waiting: BufferLimits,
    /// Keyspace notifications to publish, in Redis' notation (KEA: all). CONFIG SET overrides it
    #[arg(long, env = "KVSTORE_NOTIFY_KEYSPACE_EVENTS", default_value_t, value_name = "FLAGS")]
    #[arg(help_heading = "Clients")]
    pub notify_keyspace_events: KeyspaceEvents,
    /// Whether this node presents itself as part of a Redis Cluster
    #[arg(long, env = "KVSTORE_CLUSTER_MODE", value_enum, default_value_t, value_name = "MODE")]
    #[arg(help_heading = "Clients")]
    pub cluster_mode: ClusterMode,
}

/// Memory and disk limits.
#[derive(Clone, Debug, Default, Args)]
pub struct QuotaLimits {
    /// The memory limit for keys and values in bytes, including the overhead of each key; 0 means none.
    #[arg(long, env = "KVSTORE_MAX_MEMORY", value_parser = size::parse, default_value = "0")]
    #[arg(value_name = "SIZE", help_heading = "Memory and disk")]
    pub max_memory: u64,
    /// Minimum free space on the disk of --data-dir, such as 500mb or 2gb. Below it, commands that add data
    /// fail with -MISCONF; reads and deletes still work [default: what the log and the next snapshots need]
    #[arg(long, env = "KVSTORE_MIN_FREE_DISK", value_parser = size::parse)]
    #[arg(value_name = "SIZE", help_heading = "Memory and disk")]
    pub min_free_disk: Option<u64>,
}

/// Rolling upgrades.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct UpgradeOptions {
    /// Keep rollback to the previous release possible. While any node runs with this flag, the cluster
    /// version is not raised, and commands that need a newer one are rejected
    #[arg(long, env = "KVSTORE_HOLD_LEVEL", help_heading = "Upgrades")]
    pub hold_level: bool,
}

/// The passwords of a node, and protected mode.
#[derive(Clone, Debug, Default, Args)]
pub struct AccessOptions {
    /// A file whose only line is the password of the peer port and of the user `default`, the same on all nodes.
    /// If the cluster stores a password for that user already, give that one
    #[arg(long, env = "KVSTORE_PASSWORD_FILE", value_name = "FILE", help_heading = "Access")]
    pub password_file: Option<PathBuf>,
    /// The password in that file.
    #[arg(skip)]
    pub password: Secret,
    /// Reject remote clients while the default user can read, write or administer without a password. That is
    /// the default; the flag lets the ports for clients and HTTP open to other machines without --password-file
    #[arg(long, env = "KVSTORE_PROTECTED_MODE", help_heading = "Access")]
    pub protected_mode: bool,
}

/// Limits on the unsent replies and unprocessed commands of clients that do not read.
#[derive(Clone, Copy, Debug, Args)]
pub struct BufferLimits {
    /// Buffer limit for one client that does not read its replies. Above it the node stops reading from the
    /// client, and disconnects it after 5 s without progress
    #[arg(
        long = "client-buffer-bytes",
        env = "KVSTORE_CLIENT_BUFFER_BYTES",
        default_value_t = Self::default().one_client,
        value_parser = value_parser!(u64).range(MIN_BUFFER_BYTES..=MAX_BUFFER_BYTES),
    )]
    #[arg(value_name = "BYTES", help_heading = "Clients")]
    pub one_client: u64,
    /// Buffer limit for all clients together (0: none). Above it the client with the largest buffers is
    /// disconnected
    #[arg(
        long = "total-client-buffer-bytes",
        env = "KVSTORE_TOTAL_CLIENT_BUFFER_BYTES",
        default_value_t = Self::default().all_clients,
        value_parser = total_buffer_bytes,
    )]
    #[arg(value_name = "BYTES", help_heading = "Clients")]
    pub all_clients: u64,
}

/// The lowest value of either buffer limit: a long pipeline must fit.
pub(super) const MIN_BUFFER_BYTES: u64 = 1 << 20;
/// The highest per-client limit: the parser stores offsets into a client's buffer in 32 bits.
pub(super) const MAX_BUFFER_BYTES: u64 = 1 << 30;

fn total_buffer_bytes(text: &str) -> Result<u64, String> {
    match size::parse(text)? {
        1..MIN_BUFFER_BYTES => Err(format!("expected 0 for no limit, or at least {MIN_BUFFER_BYTES}")),
        bytes => Ok(bytes),
    }
}

impl Default for BufferLimits {
    fn default() -> Self {
        Self { one_client: 64 << 20, all_clients: 256 << 20 }
    }
}

/// How a node presents itself to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ClusterMode {
    /// As a Redis Cluster with `--route redirect`, otherwise as one server; `CLUSTER` works in both cases.
    #[default]
    Auto,
    /// As a Redis Cluster: each leader serves its own hash slots, also in `DBSIZE`, `KEYS` and `SCAN`.
    Yes,
    /// As one server that rejects `CLUSTER`.
    No,
}

/// The memory that a node needs however few keys it has: the program, cached log entries, client buffers and
/// partly used huge pages.
const BASE_BYTES: u64 = 128 << 20;

/// The `--max-memory` that fits a cgroup. A third of the remainder is left for fragmentation, and for the old
/// values that a snapshot retains.
pub(crate) fn max_memory_within(limit: u64) -> u64 {
    (limit.saturating_sub(BASE_BYTES) / 3 * 2).max(limit / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_derived_limit_leaves_headroom() {
        assert_eq!([64, 416, 3_200].map(|limit| max_memory_within(limit << 20) >> 20), [8, 192, 2_048]);
    }
}
