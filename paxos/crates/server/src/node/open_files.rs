//! The budget of file descriptors: the node reserves what it needs, and its clients share the rest.

use paxos_backends::Backend;
use rustix::process::{Resource, getrlimit};

use super::layout::Layout;
use crate::{http, platform::raise_open_files};

/// Of each port.
pub(super) const MAX_CLIENTS: usize = 10_000;
const MAX_HANDLES: usize = 512;
const HANDLES_PER_SHARD: usize = 32;

/// Standard streams, listeners, the runtime, the archive, and snapshots that are being written, read or sent.
const OTHER_FILES: usize = 64;
/// Those of the first state machine. LevelDB needs most.
const STATE_FILES: usize = 56;
const FILES_PER_SHARD: usize = 32;

/// The limits on connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shares {
    /// Of each port.
    pub(super) clients: usize,
    /// Of handles in other processes.
    pub(super) handles: usize,
}

/// The connections of remote handles that a cluster with this many groups accepts, unless files are scarce.
pub(super) const fn max_handles(groups: u16) -> usize {
    MAX_HANDLES + HANDLES_PER_SHARD * groups.saturating_sub(1) as usize
}

/// Raises the process's soft limit for this many `ports`, and warns unless that suffices.
pub(super) fn divide(layout: &Layout, storage: Backend, ports: usize) -> Shares {
    let groups = layout.groups.unwrap_or(1);
    // There are as many outgoing peer connections as incoming ones.
    let reserved = OTHER_FILES
        + STATE_FILES
        + 2 * layout.peer_connections
        + http::MAX_CONNECTIONS
        + storage.max_open_files() as usize
        + FILES_PER_SHARD * usize::from(groups.saturating_sub(1));
    let handles = if layout.accepts_handles { max_handles(groups) } else { 0 };
    let needed = reserved + handles + ports * MAX_CLIENTS;
    raise_open_files([needed as u64]);
    let limit = getrlimit(Resource::Nofile).current.and_then(|it| usize::try_from(it).ok());
    let open_files = limit.unwrap_or(usize::MAX);
    let shares = shares(open_files, reserved, handles, ports);
    if open_files < needed {
        tracing::warn!(
            open_files,
            connections = shares.clients,
            remote_handles = shares.handles,
            "the limit of open files is too low for {MAX_CLIENTS} connections per port; raise it to {needed} \
             (ulimit -n, or LimitNOFILE= in systemd)"
        );
    }
    shares
}

fn shares(limit: usize, reserved: usize, handles: usize, ports: usize) -> Shares {
    // A node rarely uses all that it reserves, and one without clients would be useless.
    let spare = limit.saturating_sub(reserved).max(limit / 4);
    let beyond_clients = spare.saturating_sub(ports * MAX_CLIENTS);
    let handles = handles.min(beyond_clients.max(spare.div_ceil(4)));
    Shares { clients: ((spare - handles) / ports).clamp(1, MAX_CLIENTS), handles }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_and_handles_share_the_descriptors_that_the_node_does_not_need() {
        for (limit, handles, ports, expected) in [
            (usize::MAX, 512, 2, (10_000, 512)),
            (10_836, 512, 1, (10_000, 512)),
            (44_324, 34_000, 1, (10_000, 34_000)),
            (4_096, 512, 1, (3_260, 512)),
            (1_024, 512, 1, (525, 175)),
            (1_024, 0, 2, (350, 0)),
            (256, 512, 1, (48, 16)),
        ] {
            let shares = shares(limit, 324, handles, ports);
            assert_eq!((shares.clients, shares.handles), expected, "with {limit} files");
        }
    }
}
