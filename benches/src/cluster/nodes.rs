//! Three nodes in one process.

use std::{
    fmt,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use paxos::{
    ClusterId, GroupId, Member, Membership, Node, NodeId, SnapshotStore, Storage,
    node::{Config, Group},
    storage::Owner,
};
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

use super::{
    counter::Counter,
    wire::{Bind, Link, Wire},
};

pub(super) const NODES: u64 = 3;
/// The size of the commands of [`Cluster::write`], in bytes.
pub const COMMAND_BYTES: usize = 256;

/// A node's log, and its snapshot store if it takes snapshots.
pub(super) type Stores<S> = (S, Option<Box<dyn SnapshotStore>>);

pub(super) fn owner(node: NodeId) -> Owner {
    Owner { cluster: ClusterId::from_name("cluster bench"), node }
}

/// A node and the thread that runs it.
pub(super) struct NodeThread {
    pub(super) groups: Vec<Group>,
    pub(super) runtime: Handle,
    stop: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
}

impl NodeThread {
    fn start(
        config: Config,
        (storage, snapshots): Stores<impl Storage>,
        bind: Bind,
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
                let mut builder = Node::builder(storage, bind()).config(config);
                if let Some(snapshots) = snapshots {
                    builder = builder.snapshots(snapshots);
                }
                let node = builder.spawn().await.expect("the node starts");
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
pub struct Cluster(pub(super) Vec<NodeThread>);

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
        Self::start_on(config, Link::BuiltIn(wire), groups, |owner| (open(owner), None))
    }

    pub(super) fn start_on<S: Storage>(
        config: &Config,
        link: Link,
        groups: u64,
        mut open: impl FnMut(Owner) -> Stores<S>,
    ) -> Self {
        let ids = || (1..=NODES).map(NodeId);
        let (addresses, binds): (Vec<_>, Vec<_>) = link.endpoints(ids()).into_iter().unzip();
        let members = Membership::new(ids().zip(addresses).map(|(id, address)| Member::voter(id, address)));
        let start =
            |(id, bind)| NodeThread::start(config.clone(), open(owner(id)), bind, members.clone(), groups);
        let starting: Vec<_> = ids().zip(binds).map(start).collect();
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

    pub(super) fn leader(&self, group: usize) -> &NodeThread {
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
            let group = leader.groups[group].clone();
            let done = done.clone();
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

#[cfg(test)]
mod tests {
    use paxos::Slot;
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
