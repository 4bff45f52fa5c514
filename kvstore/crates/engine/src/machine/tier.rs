//! The part of a machine that is on disk: opening it, and checkpoints.

use std::{
    io::{self, Write},
    sync::Arc,
};

use paxos::{MachineError, Provenance, Slot, SnapshotSource};

use super::snapshot;
use crate::store::{
    Damage, Store,
    tier::{Begun, Disk, Index, Opened, ValueCache, catch_disk_errors},
};

/// Whether a machine may change its blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    ReadOnly,
    ReadWrite,
}

/// The database of a tiered machine: its blobs and its last checkpoint.
#[derive(Debug)]
pub(super) struct Tier {
    index: Arc<Index>,
    access: Access,
    provenance: Option<Provenance>,
    /// The slot of the checkpoint from which the machine was opened, until a restore replaces that state.
    opened_at: Option<Slot>,
}

impl Tier {
    /// Opens the database of `group`, and also returns the state and the slot of its last checkpoint.
    pub(super) fn open(cache: &ValueCache, group: u32, access: Access) -> io::Result<(Self, Store, Slot)> {
        let writable = |disk: &Disk| (access == Access::ReadWrite).then(|| disk.clone());
        let open = || {
            Index::open(cache, group, |disk, from, stubs| snapshot::read(from, writable(disk), Some(stubs)))
        };
        let Opened { index, checkpoint, orphans } = catch_disk_errors(open)??;
        let (store, header) = match checkpoint {
            Some((header, store)) => (store, Some(decode_header(&header)?)),
            None => (Store::on_disk(writable(index.disk())), None),
        };
        if access == Access::ReadWrite {
            index.delete(&orphans)?;
        }
        let (opened_at, provenance) = header.unzip();
        let tier = Self { index: Arc::new(index), access, provenance: provenance.flatten(), opened_at };
        Ok((tier, store, opened_at.unwrap_or_default()))
    }

    pub(super) fn disk(&self) -> &Disk {
        self.index.disk()
    }

    pub(super) const fn provenance(&self) -> Option<Provenance> {
        self.provenance
    }

    pub(super) fn index_bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Call this before the machine's state is replaced.
    pub(super) const fn begin_restore(&mut self) {
        self.opened_at = None;
    }

    /// Makes `provenance` durable, together with `store`, which is the state at `applied`.
    pub(super) fn set_provenance(
        &mut self,
        provenance: Provenance,
        store: &Store,
        applied: Slot,
        damage: Damage,
    ) -> Result<(), MachineError> {
        self.check_writable()?;
        self.provenance = Some(provenance);
        let saved = if self.opened_at == Some(applied) {
            self.index.replace_header(&encode_header(applied, self.provenance))
        } else {
            self.checkpoint(store, applied, damage)?.write_to(&mut io::sink())
        };
        saved.map_err(|error| MachineError::new(format!("cannot write a checkpoint: {error}")))
    }

    pub(super) fn checkpoint(
        &self,
        store: &Store,
        applied: Slot,
        damage: Damage,
    ) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.check_writable()?;
        let index = self.index.clone();
        let header = encode_header(applied, self.provenance);
        Ok(Box::new(Checkpoint { begun: index.begin(), index, header, store: store.clone(), damage }))
    }

    fn check_writable(&self) -> Result<(), MachineError> {
        match self.access {
            Access::ReadWrite => Ok(()),
            Access::ReadOnly => Err(MachineError::new("the values on disk were opened read-only")),
        }
    }
}

/// The slot as 8 bytes, little-endian, followed by the provenance if there is one.
fn encode_header(applied: Slot, provenance: Option<Provenance>) -> Vec<u8> {
    applied.0.to_le_bytes().into_iter().chain(provenance.into_iter().flat_map(Provenance::to_bytes)).collect()
}

fn decode_header(header: &[u8]) -> io::Result<(Slot, Option<Provenance>)> {
    let (slot, provenance) = header
        .split_first_chunk()
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "malformed checkpoint header"))?;
    Ok((Slot(u64::from_le_bytes(*slot)), Provenance::from_bytes(provenance)))
}

struct Checkpoint {
    index: Arc<Index>,
    begun: Begun,
    header: Vec<u8>,
    store: Store,
    damage: Damage,
}

/// Everything goes to the blob store, and nothing to the library's checkpoint file.
impl SnapshotSource for Checkpoint {
    fn write_to(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
        let Self { index, begun, header, store, damage } = *self;
        index.save(begun, &header, |to, stubs| snapshot::write(store, to, Some(stubs), &damage))
    }
}
