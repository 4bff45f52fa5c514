//! The rows and the workloads of the three-node comparison.

use paxos::plugins::Plugins;
use paxos_backends::Backend;

use super::{
    load::LoadedCluster,
    wire::{Link, Wire},
};
use crate::harness::{self, Candidate, Workload};

const WORKLOADS: [Workload; 4] = [
    Workload { name: "3.3 KB, 1 client", commit_bytes: 3_300, groups: 1, clients: 1 },
    Workload { name: "256 B, 64 clients", commit_bytes: 256, groups: 1, clients: 64 },
    Workload { name: "256 B, 64 clients, 16 groups", commit_bytes: 256, groups: 16, clients: 64 },
    Workload { name: "256 KiB, 4 clients", commit_bytes: 256 << 10, groups: 1, clients: 4 },
];

/// A set of backends and transports to compare. The [module](super) describes the workloads.
#[derive(Debug)]
pub struct Comparison {
    rows: Vec<(Backend, Link)>,
}

impl Comparison {
    /// A comparison of all compiled-in backends and transports.
    pub fn of_built_in() -> Self {
        let mut rows = vec![with_transport(Link::BuiltIn(Wire::InProcess))];
        rows.extend(Backend::built_in().map(with_backend));
        Self { rows }
    }

    /// Adds the storage backends and the transports among `plugins`. A transport is bound to
    /// `127.0.0.1:PORT`, with a free TCP port and an empty introduction.
    #[must_use]
    pub fn with_plugins(mut self, plugins: Plugins) -> Self {
        self.rows.extend(plugins.of().map(Backend::Plugin).map(with_backend));
        self.rows.extend(plugins.of().map(Link::Plugin).map(with_transport));
        // Keep the rows that differ only in their transport together.
        self.rows.sort_by_key(|(backend, _)| *backend != Backend::Memory);
        self
    }

    /// Runs the measurements selected on the [command line](crate#arguments), prints the table and writes the
    /// chart.
    ///
    /// # Panics
    ///
    /// If a node fails or stops making progress, or two plug-ins of a kind have the same name.
    pub fn run(self) {
        harness::run("cluster", &WORKLOADS, &self.candidates());
    }

    fn candidates(self) -> Vec<Candidate> {
        let candidate = |(backend, link)| Candidate {
            name: format!("{backend}, {link}"),
            start: Box::new(move |workload, plan| {
                Box::new(LoadedCluster::start(backend, link, workload, plan))
            }),
        };
        self.rows.into_iter().map(candidate).collect()
    }
}

const fn with_backend(backend: Backend) -> (Backend, Link) {
    (backend, Link::BuiltIn(Wire::Tcp))
}

const fn with_transport(link: Link) -> (Backend, Link) {
    (Backend::Memory, link)
}

#[cfg(test)]
mod tests {
    use paxos::plugins::{StoragePlugin, TransportPlugin};
    use paxos_backends::Wal;
    use paxos_transports::{Tcp, TcpConfig};

    use super::*;

    static LOG: StoragePlugin =
        StoragePlugin::new("my-log", |path, owner| Ok(Box::new(Wal::open(path, owner)?)));
    static WIRE: TransportPlugin = TransportPlugin::new(
        "my-wire",
        |address, _| Ok(Box::new(Tcp::bind(TcpConfig::new(address))?)),
        |_, _| unreachable!(),
    );
    static PLUGINS: Plugins = Plugins::new(&[&LOG, &WIRE]);

    #[test]
    fn a_backend_runs_over_tcp_and_a_transport_with_the_memory_backend() {
        let comparison = Comparison { rows: Vec::new() }.with_plugins(PLUGINS);
        let expected = [
            "memory, my-wire: commits/s spread p99 longest",
            "my-log, tcp: commits/s spread p99 longest catch-up recovery space",
            "disk (reference): commits/s spread p99 longest",
        ];
        assert_eq!(harness::measured_columns(WORKLOADS[1], &comparison.candidates()), expected);
    }
}
