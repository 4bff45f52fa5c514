//! What an operator may choose about how clients are served.

use std::path::PathBuf;

use clap::{Args, ValueEnum, value_parser};

use super::{KeyspaceEvents, RoomLimits, UpgradeOptions};
use crate::net::Secret;

/// How clients are served: the flags of `serve` that concern nothing else.
#[derive(Clone, Debug, Default, Args)]
pub struct Options {
    /// How much the data may take.
    #[command(flatten)]
    pub room: RoomLimits,
    /// What the cluster may use while it is upgraded.
    #[command(flatten)]
    pub upgrade: UpgradeOptions,
    /// Who gets in.
    #[command(flatten)]
    pub access: AccessOptions,
    /// How much clients may leave waiting.
    #[command(flatten)]
    pub waiting: WaitingLimits,
    /// Which changes of keys this node tells its subscribers, in the letters of Redis: KEA tells all. CONFIG SET changes it
    #[arg(long, env = "KVSTORE_NOTIFY_KEYSPACE_EVENTS", default_value_t)]
    pub notify_keyspace_events: KeyspaceEvents,
    /// What this node calls itself to clients that ask. auto: one Redis server, or a Redis Cluster with --route redirect;
    /// CLUSTER is answered either way. yes: a Redis Cluster, where each leader serves its own hash slots and DBSIZE, KEYS and
    /// SCAN tell of these. no: one Redis server, and CLUSTER is refused
    #[arg(long, env = "KVSTORE_CLUSTER_MODE", value_enum, default_value_t)]
    pub cluster_mode: ClusterMode,
}

/// Who gets in before the cluster has users.
#[derive(Clone, Debug, Default, Args)]
pub struct AccessOptions {
    /// A file with the password of the user `default` of a new cluster: nobody gets in without it. Of a cluster that has
    /// users it changes nothing, see ACL SETUSER
    #[arg(long, env = "KVSTORE_PASSWORD_FILE")]
    pub password_file: Option<PathBuf>,
    /// What the file holds.
    #[arg(skip)]
    pub password: Secret,
    /// Reject remote clients while the default user can read, write or administer without a password
    #[arg(long, env = "KVSTORE_PROTECTED_MODE")]
    pub protected_mode: bool,
}

impl AccessOptions {
    /// Reads the password, if there is a file for it.
    pub fn read(&mut self) -> Result<(), String> {
        if let Some(file) = &self.password_file {
            self.password = Secret::read(file)?;
        }
        Ok(())
    }
}

/// How much may wait for clients that do not read their answers: these, and the commands behind them.
#[derive(Clone, Copy, Debug, Args)]
pub struct WaitingLimits {
    /// How many bytes may wait for a client that does not read its answers. With more, nothing is read from it until it
    /// does; after 5 s without that it is disconnected
    #[arg(
        long = "client-buffer-bytes",
        env = "KVSTORE_CLIENT_BUFFER_BYTES",
        default_value_t = Self::default().one_client,
        value_parser = value_parser!(u64).range(MIN_WAITING_BYTES..=MAX_WAITING_BYTES),
    )]
    pub one_client: u64,
    /// How many bytes may wait for all such clients together. With more, the client is disconnected for which most waits
    #[arg(
        long = "total-client-buffer-bytes",
        env = "KVSTORE_TOTAL_CLIENT_BUFFER_BYTES",
        default_value_t = Self::default().all_clients,
        value_parser = value_parser!(u64).range(MIN_WAITING_BYTES..),
    )]
    pub all_clients: u64,
}

/// A long pipeline must have room.
const MIN_WAITING_BYTES: u64 = 1 << 20;
/// Places in a client's buffer are kept as 32 bits.
const MAX_WAITING_BYTES: u64 = 1 << 30;

impl Default for WaitingLimits {
    fn default() -> Self {
        Self { one_client: 64 << 20, all_clients: 256 << 20 }
    }
}

/// What a node calls itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ClusterMode {
    /// One server if it serves all keys, a cluster if it redirects; `CLUSTER` is answered either way.
    #[default]
    Auto,
    /// A cluster.
    Yes,
    /// One server, which refuses `CLUSTER`.
    No,
}
