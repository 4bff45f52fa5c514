//! The disk, the state machine and the host of a simulated node, which report to the oracle.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use paxos::{
    Accepted, Chosen, GroupId, MachineError, Node, NodeId, Slot, SnapshotSource, StateMachine, Storage,
    StorageError, WriteBatch, WriteOp,
    placement::{Host, HostError},
    service::Origin,
    storage::Recovered,
};
use paxos_backends::Memory;

use super::oracle::Oracle;

pub(super) const HOME: GroupId = GroupId(0);
pub(super) const REPLICA_BYTES: u64 = 1 << 20;

/// What a test can change about a machine while its node runs.
#[derive(Clone, Copy, Default)]
pub(super) struct Conditions {
    /// The additional time of each write that includes a group other than the home group.
    pub(super) write_delay: Duration,
    pub(super) read_delay: Duration,
    /// The number of replicas that fit.
    pub(super) capacity: Option<u64>,
    pub(super) fails_to_open: bool,
    pub(super) fails_to_delete: bool,
}

#[derive(Clone)]
pub(super) struct Context {
    pub(super) node: NodeId,
    pub(super) oracle: Oracle,
    pub(super) conditions: Arc<Mutex<Conditions>>,
}

impl Context {
    fn conditions(&self) -> Conditions {
        *self.conditions.lock().unwrap()
    }

    fn replicas(&self) -> u64 {
        self.oracle.lock().groups.values().filter(|history| history.replicas.contains(&self.node)).count()
            as u64
    }
}

pub(super) struct Disk {
    memory: Memory,
    context: Context,
    chosen: BTreeMap<GroupId, Slot>,
    unsynced: BTreeMap<GroupId, Slot>,
}

impl Disk {
    pub(super) const fn new(memory: Memory, context: Context) -> Self {
        Self { memory, context, chosen: BTreeMap::new(), unsynced: BTreeMap::new() }
    }
}

#[async_trait]
impl Storage for Disk {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        let recovered = self.memory.recover().await?;
        self.chosen = recovered.groups.iter().map(|(group, log)| (*group, log.hard_state.chosen)).collect();
        // An unsynced write that has survived a crash is durable.
        for (group, log) in &recovered.groups {
            self.unsynced.insert(*group, log.index.keys().copied().fold(log.hard_state.chosen, Slot::max));
        }
        self.report_synced();
        Ok(recovered)
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        let is_slowed = batch.ops.iter().any(|op| op.group() != HOME);
        tokio::time::sleep(
            Duration::from_millis(1) + self.context.conditions().write_delay * is_slowed.into(),
        )
        .await;
        self.memory.write(batch.clone()).await?;
        for op in batch.ops {
            let slot = match op {
                WriteOp::HardState { group, state } => {
                    *self.chosen.entry(group).insert_entry(state.chosen).get()
                }
                WriteOp::Accept { slot, .. } => slot,
                WriteOp::Trim { .. } => continue,
                WriteOp::RemoveGroup { group } => {
                    let chosen = self.chosen.remove(&group).unwrap_or_default();
                    self.context.oracle.deleting(group, self.context.node, chosen);
                    continue;
                }
            };
            self.unsynced.entry(op.group()).and_modify(|it| *it = slot.max(*it)).or_insert(slot);
        }
        if batch.sync {
            self.report_synced();
        }
        Ok(())
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        tokio::time::sleep(self.context.conditions().read_delay).await;
        self.memory.read(group, slots, max).await
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        self.memory.close().await
    }
}

impl Disk {
    fn report_synced(&mut self) {
        for (group, slot) in std::mem::take(&mut self.unsynced) {
            self.context.oracle.synced(group, self.context.node, slot);
        }
    }
}

#[async_trait]
impl Host for Context {
    async fn open(&self, node: &Node, group: GroupId, origin: Origin) -> Result<(), HostError> {
        if self.conditions().fails_to_open {
            return Err("the database cannot be created".into());
        }
        let is_new = self.oracle.opened(group, self.node, matches!(origin, Origin::Members(_)));
        let fits = self.conditions().capacity.is_none_or(|capacity| self.replicas() <= capacity);
        self.oracle.require(fits || !is_new, || format!("node {} has no space for group {group}", self.node));
        let ledger = Ledger { group, oracle: self.oracle.clone(), applied: Slot::ZERO, length: 0 };
        let mut members = origin.start(node, group, ledger).await?.membership();
        let oracle = self.oracle.clone();
        members.mark_changed();
        tokio::spawn(async move {
            while members.changed().await.is_ok() {
                oracle.enacted(group, members.borrow_and_update().clone());
            }
        });
        Ok(())
    }

    async fn delete(&self, _: GroupId) -> Result<(), HostError> {
        if self.conditions().fails_to_delete { Err("the database is busy".into()) } else { Ok(()) }
    }

    async fn bytes(&self, group: GroupId) -> u64 {
        self.oracle.with(group, |history| history.bytes).unwrap_or(REPLICA_BYTES)
    }

    async fn free_bytes(&self) -> u64 {
        let free =
            |capacity: u64| capacity.saturating_sub(self.replicas()) * REPLICA_BYTES + REPLICA_BYTES / 2;
        self.conditions().capacity.map_or(u64::MAX, free)
    }
}

/// Counts commands, and answers with the count. The oracle has the commands themselves.
struct Ledger {
    group: GroupId,
    oracle: Oracle,
    applied: Slot,
    length: u64,
}

pub(super) fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().unwrap())
}

impl StateMachine for Ledger {
    fn applied(&self) -> Slot {
        self.applied
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        for command in chosen.commands {
            self.oracle.applied(self.group, self.length as usize, number(&command.payload));
            self.length += 1;
            replies.push(self.query(Bytes::new()));
        }
        self.applied = chosen.upto;
        Ok(())
    }

    fn query(&self, _: Bytes) -> Bytes {
        Bytes::copy_from_slice(&self.length.to_le_bytes())
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Length(self.length)))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let mut length = [0; 8];
        from.read_exact(&mut length).map_err(|error| MachineError::new(error.to_string()))?;
        (self.applied, self.length) = (upto, number(&length));
        Ok(())
    }
}

struct Length(u64);

impl SnapshotSource for Length {
    fn write_to(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&self.0.to_le_bytes())
    }
}
