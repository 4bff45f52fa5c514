//! The disks and the network of a test cluster: plug-ins where there are any, and otherwise memory.

use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
};

use paxos::{
    ClusterId, MemorySnapshots, NodeId, SnapshotError, SnapshotStore, Storage, StorageError, Transport,
    TransportError,
    internal::SmallMap,
    plugins::{Plugins, SnapshotPlugin, StoragePlugin, TransportPlugin},
    storage::Owner,
};
use paxos_backends::{Backend, Memory, MemoryDisk};
use paxos_transports::Network;
use tempfile::TempDir;

const KEPT_SNAPSHOTS: usize = 2;

pub(super) struct Hardware {
    plugins: Plugins,
    network: Network,
    machines: SmallMap<u64, Machine>,
    directory: TempDir,
}

struct Machine {
    log: MemoryDisk,
    snapshots: MemorySnapshots,
    address: String,
    /// How often its disk has been replaced.
    disks: u32,
}

impl Hardware {
    pub(super) fn new(plugins: Plugins, nodes: [u64; 3]) -> Self {
        // All ports are held until the last one is known, so that they differ.
        let has_transport = plugins.of::<TransportPlugin>().next().is_some();
        let ports =
            nodes.map(|_| has_transport.then(|| TcpListener::bind("127.0.0.1:0").expect("a port is free")));
        let machine = |(node, port): (u64, &Option<TcpListener>)| {
            let address = port.as_ref().and_then(|port| port.local_addr().ok());
            let address = address.map_or_else(|| format!("node-{node}"), |address| address.to_string());
            (
                node,
                Machine { log: MemoryDisk::default(), snapshots: MemorySnapshots::new(), address, disks: 0 },
            )
        };
        let machines = nodes.into_iter().zip(&ports).map(machine).collect();
        let directory = TempDir::new().expect("a temporary directory can be created");
        Self { plugins, network: Network::new(), machines, directory }
    }

    /// Panics if there is no such node.
    pub(super) fn address(&self, node: u64) -> &str {
        &self.machine(node).address
    }

    pub(super) const fn network(&self) -> &Network {
        &self.network
    }

    pub(super) fn transport_plugin(&self) -> Option<&'static TransportPlugin> {
        self.plugins.of().next()
    }

    /// A directory that belongs to a node, for one purpose.
    pub(super) fn directory(&self, node: u64, purpose: impl AsRef<Path>) -> PathBuf {
        let disk = self.machines.get(&node).map_or(0, |machine| machine.disks);
        let directory = self.directory.path().join(format!("{node}.{disk}")).join(purpose);
        fs::create_dir_all(&directory).expect("a node's directory can be created");
        directory
    }

    pub(super) fn open_log(&self, node: u64) -> Result<Box<dyn Storage>, StorageError> {
        let owner = Owner { cluster: ClusterId::from_name("test"), node: NodeId(node) };
        match self.plugins.of::<StoragePlugin>().find(|plugin| plugin.is_durable) {
            Some(plugin) => {
                paxos_backends::open(Backend::Plugin(plugin), &self.directory(node, "log"), owner)
            }
            None => Ok(Box::new(Memory::open(&self.machine(node).log, owner)?)),
        }
    }

    pub(super) fn open_snapshots(&self, node: u64) -> Result<Box<dyn SnapshotStore>, SnapshotError> {
        match self.plugins.of::<SnapshotPlugin>().next() {
            Some(plugin) => (plugin.open)(&self.directory(node, "snapshots"), KEPT_SNAPSHOTS),
            None => Ok(Box::new(self.machine(node).snapshots.clone())),
        }
    }

    pub(super) fn bind(&self, node: u64) -> Result<Box<dyn Transport>, TransportError> {
        match self.transport_plugin() {
            Some(plugin) => (plugin.bind)(self.address(node), String::new()),
            None => Ok(Box::new(self.network.transport(NodeId(node)))),
        }
    }

    /// The old directories stay, because the threads of a killed node may still write to them.
    pub(super) fn replace_disk(&mut self, node: u64) {
        let Machine { address, disks, .. } = self.machine(node);
        let log = MemoryDisk::default();
        let empty =
            Machine { log, snapshots: MemorySnapshots::new(), address: address.clone(), disks: disks + 1 };
        self.machines.insert(node, empty);
    }

    /// Loses what a log in memory has not synced.
    pub(super) fn crash(&self, node: u64) {
        self.machine(node).log.crash(0);
    }

    fn machine(&self, node: u64) -> &Machine {
        self.machines.get(&node).unwrap_or_else(|| panic!("there is no node {node}; use 1, 2 or 3"))
    }
}
