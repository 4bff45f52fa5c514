//! Why a node cannot start, or has stopped.

use std::{io, path::PathBuf};

use kvstore_blobs::Engine as ValueStorage;
use paxos::{GroupId, NodeError, SnapshotError, StorageError};
use paxos_server::{Exit, Failure};

use crate::net::TlsConfigError;

/// Why a node cannot start, or has stopped. The message says what to do, and names settings by the flags of
/// `kvstore serve`.
#[derive(Debug, thiserror::Error)]
#[error("{failure}")]
pub struct Error {
    failure: Failure,
    needs_restart: bool,
}

impl Error {
    pub(super) const fn new(failure: Failure) -> Self {
        Self { failure, needs_restart: false }
    }

    pub(super) const fn repair(failure: Failure) -> Self {
        Self { failure, needs_restart: true }
    }

    /// Whether the configuration is invalid, so that starting again with it cannot succeed.
    pub fn is_invalid_config(&self) -> bool {
        self.failure.exit == Exit::Usage
    }

    /// Whether the node has stopped in order to repair itself. Shut it down and start it again with the same
    /// configuration, as `kvstore serve` does.
    pub fn needs_restart(&self) -> bool {
        self.needs_restart
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        error.failure
    }
}

impl From<Cause> for Failure {
    fn from(cause: Cause) -> Self {
        let is_usage = matches!(cause, Cause::Requires(..) | Cause::MissingValueEngine(..) | Cause::Tls(_));
        Self::new(if is_usage { Exit::Usage } else { Exit::Error }, cause)
    }
}

/// The failures to start that only `kvstore` has.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("{0} needs {1}")]
    Requires(&'static str, &'static str),
    #[error("group {0} cannot start: {1}")]
    Group(u32, NodeError),
    #[error(
        "{0} needs the engine {1}, which is not built into this program; build it with: cargo build -p kvstore \
         --features {1}"
    )]
    MissingValueEngine(&'static str, ValueStorage),
    #[error(transparent)]
    Tls(TlsConfigError),
    #[error(
        "at most {limit} files may be open, but the node needs {reserved} before it serves any client; raise \
         the limit (ulimit -n, or LimitNOFILE= in systemd)"
    )]
    OpenFiles { limit: u64, reserved: u64 },
    #[error("the value store in {0} {1}")]
    Values(PathBuf, ValueError),
    #[error(
        "the value store was damaged and is now in {store}, but group {group} cannot be rebuilt; if this node \
         is the only member, restore a backup, or retry the store with 'kvstore values put-back' ({error})"
    )]
    Unrepairable { group: u32, store: PathBuf, error: StorageError },
}

/// The data that a node waits for, and that no other node can send.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Stranded {
    #[error(
        "the values of group {0} are damaged, and the group has no other member ({1}); if the error was \
         temporary, start the node again, otherwise restore a backup"
    )]
    Damaged(GroupId, String),
    #[error(
        "the snapshots or values of group {0} are missing, and this node knows no other member; start it with \
         the files and the --value-cache that it had, pass --join if the cluster has other nodes, or restore a \
         backup"
    )]
    Missing(GroupId),
}

/// Completes the sentence "the value store in DIRECTORY ...".
#[derive(Debug, thiserror::Error)]
pub(super) enum ValueError {
    #[error("cannot be opened: {0}")]
    Open(#[from] io::Error),
    #[error("cannot be converted to a snapshot: {0}; start with its earlier --value-cache settings")]
    Conversion(#[from] SnapshotError),
    #[error(
        "is damaged or has no complete checkpoint, so it cannot be converted; start with its earlier \
         --value-cache settings, wait until the node is ready, and run 'kvstore snapshot save'"
    )]
    Incomplete,
}
