//! A node's disk and its link to the clients, which outlast its process.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use paxos::{
    Accepted, GroupId, MemorySnapshots, Slot, Storage, StorageError, WriteBatch, WriteOp, storage::Recovered,
};
use paxos_backends::{Memory, MemoryDisk};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf, duplex, split},
    sync::watch,
    time::sleep,
};

use crate::{MILLISECOND, on_disk::Database};

const PIPE_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Speed {
    #[default]
    Normal,
    PerSync(Duration),
    PerByte(Duration),
    Hung,
}

#[derive(Default)]
pub(crate) struct Hardware {
    /// The version with which a machine on disk is opened.
    pub(crate) interpreter: Mutex<u32>,
    pub(crate) log: Mutex<MemoryDisk>,
    pub(crate) snapshots: MemorySnapshots,
    pub(crate) databases: Mutex<BTreeMap<GroupId, Arc<Mutex<Database>>>>,
    pub(crate) clocks: paxos_testkit::MachineClocks,
    /// How many milliseconds the wall clock is ahead of that.
    pub(crate) clock_error: watch::Sender<i64>,
    pub(crate) speed: watch::Sender<Speed>,
    /// Whether the clients' requests, and the responses, are held back. They arrive afterwards, however late.
    pub(crate) stalls: [watch::Sender<bool>; 2],
}

impl Hardware {
    /// The client's end and the node's end of a new connection.
    pub(crate) fn connect(&self) -> (DuplexStream, DuplexStream) {
        let (client, near) = duplex(PIPE_BYTES);
        let (node, far) = duplex(PIPE_BYTES);
        let (from_client, to_client) = split(near);
        let (from_node, to_node) = split(far);
        tokio::spawn(relay(from_client, to_node, self.stalls[0].subscribe()));
        tokio::spawn(relay(from_node, to_client, self.stalls[1].subscribe()));
        (client, node)
    }
}

async fn relay(
    mut from: ReadHalf<DuplexStream>,
    mut to: WriteHalf<DuplexStream>,
    mut is_stalled: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut buffer = vec![0; PIPE_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        sleep(MILLISECOND).await;
        let _ = is_stalled.wait_for(|is_stalled| !is_stalled).await;
        if length == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..length]).await?;
    }
}

pub(crate) struct Disk(pub(crate) Memory, pub(crate) watch::Receiver<Speed>);

#[async_trait]
impl Storage for Disk {
    async fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.0.recover().await
    }

    async fn write(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        let bytes =
            |op: &WriteOp| if let WriteOp::Accept { entry, .. } = op { entry.size() as u32 } else { 0 };
        let time = match self.1.wait_for(|speed| !matches!(speed, Speed::Hung)).await.as_deref() {
            Ok(Speed::PerByte(time)) => *time * batch.ops.iter().map(bytes).sum(),
            Ok(Speed::PerSync(time)) => *time * batch.sync.into(),
            _ => MILLISECOND * batch.sync.into(),
        };
        if !time.is_zero() {
            sleep(time).await;
        }
        self.0.write(batch).await
    }

    async fn read(
        &mut self,
        group: GroupId,
        slots: Range<Slot>,
        max_bytes: usize,
    ) -> Result<Vec<(Slot, Accepted)>, StorageError> {
        self.0.read(group, slots, max_bytes).await
    }

    async fn close(&mut self) -> Result<(), StorageError> {
        self.0.close().await
    }
}
