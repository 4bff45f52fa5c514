//! Three nodes in one process.

use std::{sync::mpsc, thread};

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
    wire::{Bind, Link},
};

pub(super) const NODES: u64 = 3;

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
pub(super) struct Cluster(pub(super) Vec<NodeThread>);

impl Cluster {
    /// Starts the nodes on empty stores, and waits until each group has its intended leader.
    pub(super) fn start<S: Storage>(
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
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.0.drain(..) {
            let _ = node.stop.send(());
            let _ = node.thread.join();
        }
    }
}
