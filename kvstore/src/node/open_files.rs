//! The budget of file descriptors: the node reserves what it needs, and clients get the rest.

use paxos::MAX_MEMBERS;
use paxos_server::{internal::raise_open_files, node::Layout};
use rustix::process::{Resource, getrlimit};

use super::{config::Config, error::Cause};
use crate::{
    server::{RESERVED_CONNECTIONS, http},
    settings::Route,
};

/// Standard streams, listeners, the runtime, and snapshots that are being written, read or sent.
const OTHER_FILES: usize = 64;
/// The snapshot store keeps one file open per active group, up to this many.
const MAX_EVIDENCE_FILES: u16 = 128;
/// The limit on open files is not raised for more clients than this.
const MAX_CLIENTS: u64 = 1_000_000;

/// Raises the process's soft limit, before the number of groups is known, and fails if even one group does not fit.
/// The limit is raised beyond `--max-clients` if that is allowed, because `CONFIG SET maxclients` may ask for more.
pub(super) fn raise_limit(config: &Config) -> Result<(), Cause> {
    let most = reserved(config, u16::MAX);
    raise_open_files([most + MAX_CLIENTS, most + config.max_clients as u64]);
    capacity(config, 1).map(drop)
}

/// How many of `--max-clients` fit the current limit. Warns unless all do.
pub(super) fn max_clients(config: &Config, groups: u16) -> Result<usize, Cause> {
    let wanted = config.max_clients;
    let needed = reserved(config, groups) + wanted as u64;
    let open_files = getrlimit(Resource::Nofile).current.unwrap_or(needed);
    let max_clients = capacity(config, groups)?.min(wanted);
    if max_clients < wanted {
        tracing::warn!(
            open_files,
            max_clients,
            "the limit of open files is too low for --max-clients {wanted}; raise it to {needed} (ulimit -n, \
             or LimitNOFILE= in systemd)"
        );
    }
    Ok(max_clients)
}

/// How many clients fit the current limit.
pub(super) fn capacity(config: &Config, groups: u16) -> Result<usize, Cause> {
    client_capacity(getrlimit(Resource::Nofile).current.unwrap_or(u32::MAX.into()), reserved(config, groups))
}

/// The limit on incoming peer connections. A node that redirects can be sharded, and then needs two for each of the
/// most nodes that a cluster can have, plus those that are closing.
pub(super) fn peer_connections(config: &Config) -> usize {
    if config.route == Route::Redirect { 2 * MAX_MEMBERS + 32 } else { Layout::default().peer_connections }
}

fn reserved(config: &Config, groups: u16) -> u64 {
    // There are as many outgoing peer connections as incoming ones.
    (OTHER_FILES + 2 * peer_connections(config) + http::MAX_CONNECTIONS + RESERVED_CONNECTIONS) as u64
        + u64::from(groups.min(MAX_EVIDENCE_FILES))
        + config.storage.max_open_files()
        + if config.value_cache > 0 { kvstore_blobs::Engine::MAX_OPEN_FILES } else { 0 }
}

fn client_capacity(limit: u64, reserved: u64) -> Result<usize, Cause> {
    if limit > reserved { Ok((limit - reserved) as usize) } else { Err(Cause::OpenFiles { limit, reserved }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_group_reserves_one_descriptor_up_to_a_limit() {
        let config = Config::new(1, "data");
        assert_eq!([2, 64, 256].map(|groups| reserved(&config, groups) - reserved(&config, 1)), [1, 63, 127]);
    }

    #[test]
    fn clients_get_the_descriptors_that_the_node_does_not_need() {
        assert_eq!(client_capacity(1024, 300).unwrap(), 724);
        assert_eq!(client_capacity(301, 300).unwrap(), 1);
        assert!(matches!(client_capacity(300, 300), Err(Cause::OpenFiles { limit: 300, reserved: 300 })));
    }
}
