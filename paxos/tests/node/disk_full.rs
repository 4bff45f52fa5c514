//! A full store returns the batch that it cannot write. The node waits as it would for a slow disk, keeps
//! serving reads, and continues when space is freed.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use paxos::{
    Accepted, ApplyCommand, Chosen, ClusterId, GroupId, MachineError, Member, Membership, Node, NodeId, Read,
    Slot, SnapshotSource, StateMachine, Storage, StorageError, WriteOp,
    node::{Config, Group},
    storage::{Owner, Recovered, WriteBatch},
};
use paxos_backends::{Memory, MemoryDisk};
use paxos_transports::Network;

const GROUP: GroupId = GroupId(1);
const OWNER: Owner = Owner { cluster: ClusterId(1), node: NodeId(1) };

/// A disk that can be filled. A full disk still accepts small writes.
#[derive(Clone, Default)]
struct SmallDisk {
    disk: MemoryDisk,
    is_full: Arc<AtomicBool>,
    refused: Arc<AtomicU64>,
}

impl SmallDisk {
    fn fill(&self, is_full: bool) {
        self.is_full.store(is_full, SeqCst);
    }

    fn open(&self) -> Store {
        Store { inner: Memory::open(&self.disk, OWNER).unwrap(), disk: self.clone() }
    }
}

struct Store {
    inner: Memory,
    disk: SmallDisk,
}

#[async_trait::async_trait]
impl Storage for Store {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.inner.recover().await
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        let is_large =
            |op: &WriteOp| matches!(op, WriteOp::Accept { entry, .. } if entry.payload.len() > 1_000);
        if self.disk.is_full.load(SeqCst) && batch.ops.iter().any(is_large) {
            self.disk.refused.fetch_add(1, SeqCst);
            let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
            return Err(StorageError::io("writing", full).with_batch(batch));
        }
        self.inner.write(batch).await
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        self.inner.read(group, slots, max_bytes).await
    }
}

/// Counts the commands that it has applied.
#[derive(Default)]
struct Count(u64, Slot);

impl StateMachine for Count {
    fn applied(&self) -> Slot {
        self.1
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        for ApplyCommand { .. } in chosen.commands {
            self.0 += 1;
            replies.push(self.0.to_string().into());
        }
        self.1 = chosen.upto;
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        self.0.to_string().into()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Err(MachineError::new("none"))
    }

    fn restore(&mut self, _: Slot, _: &mut dyn std::io::Read) -> Result<(), MachineError> {
        Err(MachineError::new("none"))
    }
}

async fn start(disk: &SmallDisk) -> (Node, Group) {
    let config = Config { storage_thread: false, ..Config::default() };
    let transport = Network::new().transport(NodeId(1));
    let node = Node::spawn(config, disk.open(), transport).await.unwrap();
    let membership = Membership::new([Member::voter(NodeId(1), "1")]);
    let group = node.add_group(GROUP, membership, Count::default()).await.unwrap();
    (node, group)
}

fn large() -> Bytes {
    vec![7; 2_000].into()
}

async fn count(group: &Group, read: Read) -> Bytes {
    group.query(read, Bytes::new()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn writes_wait_for_disk_space_while_reads_continue() {
    let disk = SmallDisk::default();
    let (node, group) = start(&disk).await;
    assert_eq!(group.propose(Bytes::from("one")).await.unwrap(), "1");
    disk.fill(true);
    let mut waits = Box::pin(group.propose_within(large(), Duration::from_hours(1)));
    let early = tokio::time::timeout(Duration::from_mins(1), &mut waits).await;
    assert!(early.is_err(), "a write is acknowledged only when it is durable: {early:?}");
    assert!(disk.refused.load(SeqCst) > 100, "the write is retried");
    assert_eq!(count(&group, Read::Linearizable).await, "1");
    assert_eq!(node.metrics().log_waits_for_room.get(), 1);
    disk.fill(false);
    assert_eq!(waits.await.unwrap(), "2");
    assert_eq!(node.metrics().log_waits_for_room.get(), 0);
    assert_eq!(count(&group, Read::Linearizable).await, "2");
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_starts_and_stops_with_a_full_disk() {
    let disk = SmallDisk::default();
    let (node, group) = start(&disk).await;
    for command in ["one", "two", "three"] {
        group.propose(Bytes::from(command)).await.unwrap();
    }
    node.shutdown().await.unwrap();

    disk.fill(true);
    let (node, group) = start(&disk).await;
    assert_eq!(count(&group, Read::Linearizable).await, "3");
    let waits = tokio::time::timeout(Duration::from_secs(5), group.propose(large())).await;
    assert!(waits.is_err(), "{waits:?}");
    assert_eq!(count(&group, Read::Linearizable).await, "3");
    node.shutdown().await.unwrap();

    disk.fill(false);
    let (_node, group) = start(&disk).await;
    assert_eq!(
        group.propose(Bytes::from("four")).await.unwrap(),
        "4",
        "the write that was never durable is lost"
    );
}
