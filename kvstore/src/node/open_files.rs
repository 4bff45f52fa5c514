//! The budget of file descriptors: the node reserves what it needs, and clients get the rest.

use rustix::process::{Resource, getrlimit, setrlimit};

use super::{config::Config, error::Cause, server::MAX_HTTP_CONNECTIONS};

/// The limit on incoming peer connections: two per node, plus those that are closing.
pub(super) const MAX_PEER_CONNECTIONS: usize = 64;
/// Standard streams, listeners, the runtime, and snapshots that are being written, read or sent.
const OTHER_FILES: usize = 64;

/// Raises the process's soft limit as far as needed and allowed, and returns how many clients fit.
pub(super) fn reserve(config: &Config) -> Result<usize, Cause> {
    // There are as many outgoing peer connections as incoming ones.
    let reserved = (OTHER_FILES + 2 * MAX_PEER_CONNECTIONS + MAX_HTTP_CONNECTIONS) as u64
        + config.storage.max_open_files();
    let wanted = config.max_clients;
    let needed = reserved + wanted as u64;
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        limit.current = Some(limit.maximum.map_or(needed, |maximum| maximum.min(needed)));
        let _ = setrlimit(Resource::Nofile, limit);
    }
    let open_files = getrlimit(Resource::Nofile).current.unwrap_or(needed);
    let max_clients = client_capacity(open_files.min(needed), reserved)?;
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

fn client_capacity(limit: u64, reserved: u64) -> Result<usize, Cause> {
    if limit > reserved { Ok((limit - reserved) as usize) } else { Err(Cause::OpenFiles { limit, reserved }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_descriptors_that_the_node_does_not_need() {
        assert_eq!(client_capacity(1024, 300).unwrap(), 724);
        assert_eq!(client_capacity(301, 300).unwrap(), 1);
        assert!(matches!(client_capacity(300, 300), Err(Cause::OpenFiles { limit: 300, reserved: 300 })));
    }
}
