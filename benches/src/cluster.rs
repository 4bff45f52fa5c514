//! Measures the write throughput of a whole cluster, with one group or many. The three nodes share a process,
//! but each runs on its own thread (apart from its store), as it would in a separate process. The harness is
//! generic, so that plug-in authors can run it on their own storage.
//!
//! ```no_run
//! use criterion::Criterion;
//! use paxos_benches::cluster::{Wire, answered_writes};
//! # fn open_mine(owner: paxos::storage::Owner) -> Box<dyn paxos::Storage> { unimplemented!() }
//! let mut criterion = Criterion::default();
//! answered_writes(&mut criterion, "mine", Wire::Tcp, open_mine);
//! ```

use std::{
    cell::LazyCell,
    fmt, io,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use criterion::{BenchmarkGroup, Criterion, Throughput, measurement::WallTime};
use paxos::{
    Chosen, ClusterId, GroupId, MachineError, Member, Membership, Node, NodeId, Slot, SnapshotSource,
    StateMachine, Storage, Transport,
    node::{Config, Group},
    storage::Owner,
};
use paxos_transports::{Network, Tcp, TcpConfig};
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

const NODES: u64 = 3;
/// The size of a command, in bytes.
pub const COMMAND_BYTES: usize = 256;
/// The numbers of concurrent clients to measure. Each client waits for a reply before sending its next
/// command.
pub const CLIENTS: [u64; 3] = [1, 64, 256];
/// The numbers of groups over which 64 clients are spread.
pub const GROUPS: [u64; 4] = [1, 4, 16, 64];
const MANY_CLIENTS: u64 = 64;

/// The transport that connects the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wire {
    /// In-memory queues.
    InProcess,
    /// TCP over loopback.
    Tcp,
}

impl fmt::Display for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InProcess => "in process",
            Self::Tcp => "tcp",
        })
    }
}

/// A state machine that only tracks the applied slot, so that it adds no cost to the measurement.
#[derive(Default)]
pub(crate) struct Counter(Slot);

impl StateMachine for Counter {
    fn applied(&self) -> Slot {
        self.0
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.0 = chosen.upto;
        replies.extend(chosen.commands.iter().map(|_| Bytes::new()));
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        Bytes::new()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Self(self.0)))
    }

    fn restore(&mut self, upto: Slot, _: &mut dyn io::Read) -> Result<(), MachineError> {
        self.0 = upto;
        Ok(())
    }
}

impl SnapshotSource for Counter {
    fn write_to(self: Box<Self>, _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }
}

/// A node and the thread that runs it.
struct NodeThread {
    groups: Vec<Group>,
    runtime: Handle,
    stop: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
}

impl NodeThread {
    fn start(
        config: Config,
        storage: impl Storage,
        transport: impl Transport,
        members: Membership,
        groups: u64,
    ) -> mpsc::Receiver<Self> {
        let (ready, started) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let (itself, own) = mpsc::channel();
        let thread = thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be built");
            let handle = runtime.handle().clone();
            runtime.block_on(async move {
                let node = Node::spawn(config, storage, transport).await.expect("the node starts");
                for group in 0..groups {
                    node.add_group(GroupId(group as u32), members.clone(), Counter::default())
                        .await
                        .expect("the group starts");
                }
                let thread = own.recv().expect("the parent sends the thread's handle");
                let _ = ready.send(Self { groups: node.groups(), runtime: handle, stop, thread });
                let _ = stopped.await;
                node.shutdown().await.expect("the node stops");
            });
        });
        let _ = itself.send(thread);
        started
    }
}

/// A cluster in which each node leads a third of the groups.
pub struct Cluster(Vec<NodeThread>);

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cluster").field(&self.0.len()).finish()
    }
}

impl Cluster {
    /// Starts the nodes on empty stores, and waits until each group has its intended leader.
    pub fn start<S: Storage>(wire: Wire, groups: u64, open: impl FnMut(Owner) -> S) -> Self {
        Self::start_with(&Config::default(), wire, groups, open)
    }

    /// Like [`start`](Self::start), with `config` for every node.
    pub fn start_with<S: Storage>(
        config: &Config,
        wire: Wire,
        groups: u64,
        mut open: impl FnMut(Owner) -> S,
    ) -> Self {
        let ids = || (1..=NODES).map(NodeId);
        let members = |address: &dyn Fn(NodeId) -> String| {
            Membership::new(ids().map(|id| Member::voter(id, address(id))))
        };
        let mut open = |node| open(Owner { cluster: ClusterId::from_name("cluster bench"), node });
        let starting: Vec<_> = match wire {
            Wire::InProcess => {
                let network = Network::new();
                let members = members(&|_| "in this process".into());
                let start = |id| {
                    NodeThread::start(
                        config.clone(),
                        open(id),
                        network.transport(id),
                        members.clone(),
                        groups,
                    )
                };
                ids().map(start).collect()
            }
            Wire::Tcp => {
                let bind = |_| Tcp::bind(TcpConfig::new("127.0.0.1:0")).expect("a free port");
                let transports: Vec<Tcp> = ids().map(bind).collect();
                let members = members(&|id| transports[id.0 as usize - 1].local_addr().to_string());
                let start = |(id, transport)| {
                    NodeThread::start(config.clone(), open(id), transport, members.clone(), groups)
                };
                ids().zip(transports).map(start).collect()
            }
        };
        let nodes = starting.into_iter().map(|node| node.recv().expect("the node starts"));
        let cluster = Self(nodes.collect());
        for group in 0..groups as usize {
            let node = &cluster.0[group % NODES as usize];
            let group = node.groups[group].clone();
            node.runtime.block_on(async move {
                while !group.is_leader() {
                    let _ = group.transfer_leadership(group.node()).await;
                }
            });
        }
        cluster
    }

    fn leader(&self, group: usize) -> &NodeThread {
        let leader = self.0.iter().find(|node| node.groups[group].is_leader());
        leader.unwrap_or(&self.0[0])
    }

    /// Runs `clients` clients that each send `commands` commands to their group's leader. Returns the elapsed
    /// time.
    pub fn write(&self, clients: u64, commands: u64) -> Duration {
        let (done, all_done) = mpsc::channel();
        let start = Instant::now();
        for client in 0..clients as usize {
            let group = client % self.0[0].groups.len();
            let leader = self.leader(group);
            let (group, done) = (leader.groups[group].clone(), done.clone());
            leader.runtime.spawn(async move {
                let command = Bytes::from(vec![b'v'; COMMAND_BYTES]);
                for _ in 0..commands {
                    group.propose(command.clone()).await.expect("the write is answered");
                }
                drop(done);
            });
        }
        drop(done);
        // Returns when the last client has dropped its sender.
        let nothing: Result<(), _> = all_done.recv();
        debug_assert!(nothing.is_err());
        start.elapsed()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.0.drain(..) {
            let _ = node.stop.send(());
            let _ = node.thread.join();
        }
    }
}

/// Measures a backend with each client count in [`CLIENTS`]. `open` opens an empty store for a node.
/// Throughput is in acknowledged writes per second, and one iteration is one write per client.
pub fn answered_writes<S: Storage>(
    criterion: &mut Criterion,
    name: &str,
    wire: Wire,
    open: impl FnMut(Owner) -> S,
) {
    // Start the cluster only if one of these benchmarks is selected.
    let cluster = LazyCell::new(|| Cluster::start(wire, 1, open));
    let mut group = benchmark_group(criterion, &format!("cluster: answered writes, {name}, {wire}"));
    for clients in CLIENTS {
        group.throughput(Throughput::Elements(clients));
        group.bench_function(format!("{clients} clients"), |bencher| {
            // Otherwise criterion counts startup as part of the first write and runs too few iterations.
            LazyCell::force(&cluster);
            bencher.iter_custom(|rounds| cluster.write(clients, rounds));
        });
    }
    group.finish();
}

/// Measures a backend over TCP with 64 clients and each group count in [`GROUPS`]. `open` opens an empty
/// store for a node.
pub fn writes_over_groups<S: Storage>(
    criterion: &mut Criterion,
    name: &str,
    mut open: impl FnMut(Owner) -> S,
) {
    let mut group = benchmark_group(criterion, &format!("cluster: groups, {name}"));
    group.throughput(Throughput::Elements(MANY_CLIENTS));
    for groups in GROUPS {
        let cluster = LazyCell::new(|| Cluster::start(Wire::Tcp, groups, &mut open));
        group.bench_function(format!("{groups} groups"), |bencher| {
            LazyCell::force(&cluster);
            bencher.iter_custom(|rounds| cluster.write(MANY_CLIENTS, rounds));
        });
    }
    group.finish();
}

fn benchmark_group<'a>(criterion: &'a mut Criterion, name: &str) -> BenchmarkGroup<'a, WallTime> {
    let mut group = criterion.benchmark_group(name);
    group.sample_size(10).warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2));
    group
}

#[cfg(test)]
mod tests {
    use paxos_backends::Memory;

    use super::*;

    #[test]
    fn every_client_gets_replies_on_both_transports_and_in_every_group() {
        for (wire, groups) in [(Wire::InProcess, 1), (Wire::Tcp, 5)] {
            let cluster = Cluster::start(wire, groups, Memory::volatile);
            assert!(cluster.write(7, 3) > Duration::ZERO);
            for index in 0..groups as usize {
                let leader = cluster.leader(index);
                let group = leader.groups[index].clone();
                let applied = leader.runtime.block_on(async move { group.status().await.applied });
                assert!(applied > Slot::ZERO, "{wire}, group {index}: {applied:?}");
            }
        }
    }
}
