//! The files of a snapshot store. Complete snapshots survive a crash; partly written or received ones do not.

use std::vec::Vec;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{
    snapshot::{Metadata, SnapshotHeader},
    support::SmallMap,
    types::Slot,
};

const MAX_CHUNKS: usize = 32;

/// The snapshots of one group on one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files {
    whole: SmallMap<Slot, Bytes>,
    partial: Option<Partial>,
    pub(super) checkpoint: Option<(SnapshotHeader, Bytes)>,
    /// False if the machine's database is behind the checkpoint, or may be.
    is_checkpoint_usable: bool,
    pub(super) metadata: SmallMap<Metadata, Vec<u8>>,
    /// The store rejects all changes until the node restarts.
    pub(crate) is_poisoned: bool,
}

/// A snapshot that is being received.
#[derive(Clone, Debug)]
struct Partial {
    upto: Slot,
    total: u64,
    bytes: Vec<u8>,
}

/// The result of storing a chunk.
#[derive(Debug)]
pub(crate) enum Stored {
    /// The number of contiguous bytes received.
    Upto(u64),
    Whole(SnapshotHeader),
    /// The complete file fails its checksum.
    Damaged,
}

impl Files {
    pub(crate) fn newest(&self) -> Slot {
        self.whole.keys().next_back().copied().unwrap_or_default()
    }

    /// The last slot whose state the node can recover without its log.
    pub(crate) fn covered(&self) -> Slot {
        let checkpoint = self.checkpoint.as_ref().filter(|_| self.is_checkpoint_usable);
        self.newest().max(checkpoint.map_or(Slot::ZERO, |(header, _)| header.upto))
    }

    pub(crate) fn save_checkpoint(&mut self, header: SnapshotHeader, machine: Bytes) {
        self.checkpoint = Some((header, machine));
        self.is_checkpoint_usable = true;
    }

    pub(crate) const fn set_checkpoint_usable(&mut self, is_usable: bool) {
        self.is_checkpoint_usable = is_usable;
    }

    /// Deletes the full snapshots at or below `upto`.
    pub(crate) fn remove_snapshots(&mut self, upto: Slot) {
        self.whole.retain(|slot, _| *slot > upto);
    }

    /// The newest snapshot's header and serialized machine state.
    pub(crate) fn open_newest(&self) -> Option<(SnapshotHeader, Bytes)> {
        self.whole.values().next_back().and_then(unseal)
    }

    /// The serialized machine state in a snapshot.
    pub(crate) fn open(&self, upto: Slot) -> Option<Bytes> {
        self.whole.get(&upto).and_then(unseal).map(|(_, machine)| machine)
    }

    /// Stores a snapshot durably, and deletes all but the newest `keep`.
    pub(crate) fn save(&mut self, header: &SnapshotHeader, machine: &[u8], keep: usize) {
        self.add(header.upto, seal(header, machine), keep);
    }

    fn add(&mut self, upto: Slot, file: Bytes, keep: usize) {
        self.whole.insert(upto, file);
        while self.whole.len() > keep {
            self.whole.pop_first();
        }
    }

    /// Returns the size of a snapshot and one chunk of it, or zero and no bytes if there is no such snapshot.
    ///
    /// The simulator's chunks are tiny, so that even a small state needs several. A large state gets larger
    /// chunks; otherwise its transfer would outlast the liveness checks.
    pub(crate) fn read(&self, upto: Slot, offset: u64, max_bytes: usize) -> (u64, Bytes) {
        let Some(file) = self.whole.get(&upto) else {
            return (0, Bytes::new());
        };
        let from = usize::try_from(offset).unwrap_or(usize::MAX).min(file.len());
        let to = from.saturating_add(max_bytes.max(file.len() / MAX_CHUNKS)).min(file.len());
        (file.len() as u64, file.slice(from..to))
    }

    /// Stores a chunk of a peer's snapshot.
    pub(crate) fn store(&mut self, upto: Slot, total: u64, offset: u64, data: &[u8], keep: usize) -> Stored {
        let other = |partial: &Partial| partial.upto != upto || partial.total != total;
        if self.partial.as_ref().is_none_or(other) {
            if offset != 0 {
                return Stored::Upto(0);
            }
            let bytes = Vec::new();
            self.partial = Some(Partial { upto, total, bytes });
        }
        let Some(partial) = &mut self.partial else {
            return Stored::Upto(0);
        };
        if offset == partial.bytes.len() as u64 {
            partial.bytes.extend_from_slice(data);
        }
        if (partial.bytes.len() as u64) < total {
            return Stored::Upto(partial.bytes.len() as u64);
        }
        let file = Bytes::from(core::mem::take(&mut partial.bytes));
        self.partial = None;
        match unseal(&file) {
            Some((header, _)) => {
                self.add(upto, file, keep);
                Stored::Whole(header)
            }
            None => Stored::Damaged,
        }
    }

    pub(crate) const fn is_receiving(&self) -> bool {
        self.partial.is_some()
    }

    /// Loses the snapshots and the checkpoint above slot `kept`.
    pub(crate) fn lose_above(&mut self, kept: Slot) {
        self.whole.retain(|upto, _| *upto <= kept);
        self.checkpoint.take_if(|(header, _)| header.upto > kept);
        self.partial = None;
    }

    pub(super) fn abort_transfer(&mut self) {
        self.partial = None;
    }

    pub(crate) fn crash(&mut self) {
        self.abort_transfer();
        self.is_poisoned = false;
    }
}

/// `header length u32, header, machine, crc32c u32`, little-endian.
fn seal(header: &SnapshotHeader, machine: &[u8]) -> Bytes {
    let header = header.encode();
    let mut file = BytesMut::new();
    file.put_u32_le(header.len() as u32);
    file.put_slice(&header);
    file.put_slice(machine);
    let sum = crc32c::crc32c(&file);
    file.put_u32_le(sum);
    file.freeze()
}

fn unseal(file: &Bytes) -> Option<(SnapshotHeader, Bytes)> {
    let mut rest = file.clone();
    let mut sum = rest.split_off(rest.len().checked_sub(4)?);
    if crc32c::crc32c(&rest) != sum.get_u32_le() || rest.len() < 4 {
        return None;
    }
    let header_bytes = rest.get_u32_le() as usize;
    if header_bytes > rest.len() {
        return None;
    }
    let header = SnapshotHeader::decode(&rest.split_to(header_bytes)).ok()?;
    Some((header, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(upto: u64) -> SnapshotHeader {
        SnapshotHeader { upto: Slot(upto), ..SnapshotHeader::default() }
    }

    #[test]
    fn a_snapshot_is_transferred_in_chunks_unless_one_is_damaged() {
        let mut from = Files::default();
        let mut to = Files::default();
        from.save(&header(7), b"state", 1);
        for damage in [true, false] {
            let mut offset = 0;
            let stored = loop {
                let (total, data) = from.read(Slot(7), offset, 10);
                let mut data = data.to_vec();
                if damage && offset == 20 {
                    data[0] ^= 1;
                }
                match to.store(Slot(7), total, offset, &data, 1) {
                    Stored::Upto(next) => offset = next,
                    end => break end,
                }
            };
            assert_eq!(matches!(stored, Stored::Damaged), damage);
        }
        assert_eq!(to.open(Slot(7)).as_deref(), Some(&b"state"[..]));
        from.save(&header(9), b"later", 1);
        assert_eq!(from.read(Slot(7), 0, 10).0, 0, "only the newest one is kept");
    }
}
