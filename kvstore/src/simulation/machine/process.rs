//! A simulated machine, and one process on it.

use std::{
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use kvstore_testkit::MachineClocks;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::disk::Disk;
use crate::simulation::world::World;

/// The Unix time at which every run starts.
pub(in crate::simulation) const START: Duration = Duration::from_hours(500_000);

#[derive(Debug)]
pub(in crate::simulation) struct Machine {
    pub(super) world: Arc<World>,
    pub(super) node: u64,
    pub(in crate::simulation) clocks: MachineClocks,
    /// How far the wall clock is ahead of that.
    pub(in crate::simulation) skew_millis: AtomicI64,
    /// The most that a disk access takes in addition to the usual.
    pub(in crate::simulation) disk_delay_millis: AtomicU64,
    /// The share of its requests that the object store rejects.
    pub(in crate::simulation) rejected_percent: AtomicU64,
}

impl Machine {
    pub(in crate::simulation) fn new(world: Arc<World>, node: u64) -> Self {
        Self {
            world,
            node,
            clocks: MachineClocks::default(),
            skew_millis: AtomicI64::new(0),
            disk_delay_millis: AtomicU64::new(0),
            rejected_percent: AtomicU64::new(0),
        }
    }

    pub(super) fn unix_time(&self) -> Duration {
        Duration::from_millis(
            (START.as_millis() as u64).saturating_add_signed(self.skew_millis.load(Relaxed)),
        ) + self.clocks.wall(self.world.trace.elapsed())
    }

    pub(super) fn trace(&self, kind: &str, bytes: &[u8]) {
        self.world.trace.add(self.node, kind, bytes);
    }
}

/// One run of a node, from its start to its exit or crash.
#[derive(Clone, Debug)]
pub(in crate::simulation) struct Process {
    pub(super) machine: Arc<Machine>,
    pub(super) disk: Arc<Disk>,
    pub(super) ended: CancellationToken,
    has_found_disk_full: Arc<AtomicBool>,
}

impl Process {
    pub(in crate::simulation) fn new(machine: Arc<Machine>, disk: Arc<Disk>) -> Self {
        Self { machine, disk, ended: CancellationToken::new(), has_found_disk_full: Arc::default() }
    }

    /// Cuts the process off from the disk and the network.
    pub(in crate::simulation) async fn end(&self) {
        self.ended.cancel();
        self.machine.world.network.unplug(self.machine.node).await;
    }

    pub(in crate::simulation) fn has_found_disk_full(&self) -> bool {
        self.has_found_disk_full.load(Relaxed)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_cancelled()
    }

    /// Takes the time of a disk access. Never returns once the process has ended.
    pub(super) async fn disk_delay(&self) {
        let millis = fastrand::u64(..=1 + self.machine.disk_delay_millis.load(Relaxed));
        if millis > 0 {
            sleep(Duration::from_millis(millis)).await;
        }
        if self.has_ended() {
            pending::<()>().await;
        }
    }

    pub(super) fn check_writable(&self) -> io::Result<()> {
        if self.has_ended() {
            return Err(io::Error::other("the process has ended"));
        } else if self.disk.is_full() {
            self.machine.world.reach("a write finds the disk full");
            self.has_found_disk_full.store(true, Relaxed);
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}
