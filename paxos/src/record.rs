//! The on-disk record format that all backends share. Each record has a checksum over its contents and its
//! key.
//!
//! A backend stores one record per entry, one per group (the hard state, the trim point and a summary of the
//! entries), and one for the store (its incarnation and a summary of the groups). The checksum also covers
//! the store's identity and the record's key, which are not part of the record. This detects a record that
//! was read from the wrong place or copied from another store.
//!
//! All integers are little-endian:
//!
//! ```text
//! record   = version u8, type u8, kind u8, zero u8, checksum u32, body
//! checksum = crc32c(cluster u64, node u64, storage u64, group u32, slot u64, version, type, kind, zero,
//!                   body)
//! entry    = ballot round u64, ballot node u64, length u32, payload
//! damaged  = empty: the slot's entry was lost to damage
//! group    = promised round u64, promised node u64, chosen u64, membership u64, quarantined at u64,
//!            trimmed u64, last u64, overwritten u64, entries u64, digest u64
//! store    = incarnation u64, commit u64, groups u64, digest u64
//! ```
//!
//! In an entry record, `kind` is the [`EntryKind`]. In a group record it is the quarantine reason: 0 for
//! none, 1 for divergence and 2 for rollback. In other records it is 0. A group record's key has slot 0, and
//! the store record's key has group 0 and slot 0.
//!
//! Checksums detect altered records. The two summaries detect missing and stale records, which checksums
//! cannot.

use std::vec::Vec;

use bytes::{Buf, BufMut, Bytes};

use crate::types::{
    Accepted, Ballot, Entry, EntryKind, GroupId, HardState, Identity, Incarnation, NodeId, Quarantine, Slot,
};

/// The only format version that this library reads and writes.
pub const VERSION: u8 = 3;

/// The length of a record's header, in bytes.
pub const HEADER_BYTES: usize = 8;

/// The length of an entry record without its payload, in bytes.
pub const ENTRY_HEADER_BYTES: usize = HEADER_BYTES + 8 + 8 + 4;

const GROUP_BODY_BYTES: usize = 10 * 8;
const STORE_BODY_BYTES: usize = 4 * 8;

/// The length of a group record, in bytes. The store record is shorter.
pub const SUMMARY_BYTES: usize = HEADER_BYTES + GROUP_BODY_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum RecordType {
    Entry = 1,
    Group = 2,
    Store = 3,
    Damaged = 4,
}

/// Why a record could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The record is shorter than a header.
    #[error("a record of {bytes} bytes is too short")]
    Short {
        /// Its length.
        bytes: usize,
    },
    /// The record is corrupt, or was found under the wrong key.
    #[error("wrong checksum")]
    Checksum,
    /// The record is intact but has an unsupported format version.
    #[error("unsupported record format {found}, expected {VERSION}")]
    Version {
        /// The record's version.
        found: u8,
    },
    /// The record is intact but invalid, which indicates a bug in the program that wrote it.
    #[error("malformed record")]
    Malformed,
}

/// A decoded slot record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotRecord {
    /// The accepted entry.
    Entry(Accepted),
    /// The slot held an entry that was lost to damage.
    Damaged,
}

/// The record of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupRecord {
    /// The group's hard state.
    pub hard_state: HardState,
    /// All slots up to this one are trimmed.
    pub trimmed: Slot,
    /// A summary of the slot records that must exist for the group.
    pub contents: Contents,
}

/// A summary of a group's untrimmed slots, used to detect missing and stale records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The highest slot that was ever written.
    pub last: Slot,
    /// The highest slot that was ever overwritten. Only slots up to it can be stale.
    pub overwritten: Slot,
    /// The number of slots that have a record.
    pub entries: u64,
    /// The digest of those records.
    pub digest: Digest,
}

/// The record of a store, which changes with every batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreRecord {
    /// The store's latest incarnation, from [`next_incarnation`](crate::storage::next_incarnation).
    pub incarnation: Incarnation,
    /// The number of batches written, across all incarnations.
    pub commit: u64,
    /// The number of groups.
    pub groups: u64,
    /// The digest of the group records.
    pub digest: Digest,
}

/// An incrementally updated checksum of a set of records: the sum of one hash per record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(pub u64);

impl Digest {
    /// Adds a record, given its key (a slot or a group id) and its checksum.
    pub const fn add(&mut self, key: u64, checksum: u32) {
        self.0 = self.0.wrapping_add(mix(key, checksum));
    }

    /// Removes a record that was added with the same key and checksum.
    pub const fn remove(&mut self, key: u64, checksum: u32) {
        self.0 = self.0.wrapping_sub(mix(key, checksum));
    }
}

/// Mixes a key and a checksum into 64 bits, so that different sets have different sums. Applies the
/// SplitMix64 finalizer twice.
const fn mix(mut key: u64, checksum: u32) -> u64 {
    let mut state = crate::support::splitmix::next(&mut key) ^ checksum as u64;
    crate::support::splitmix::next(&mut state)
}

/// The checksum stored in a record, without verifying it. Returns `None` if the record is too short.
pub fn checksum(record: &[u8]) -> Option<u32> {
    record.get(4..HEADER_BYTES).map(|mut checksum| checksum.get_u32_le())
}

/// Encodes and decodes the records of one store.
#[derive(Clone, Copy, Debug)]
pub struct Records {
    /// The CRC of the store's identity, from which every record's checksum continues.
    identity: u32,
}

impl Records {
    /// Creates the codec for the store with this identity.
    pub fn new(identity: Identity) -> Self {
        let mut key = [0; 24];
        let mut rest = &mut key[..];
        rest.put_u64_le(identity.cluster.0);
        rest.put_u64_le(identity.node.0);
        rest.put_u64_le(identity.storage.0);
        Self { identity: crc32c::crc32c(&key) }
    }

    /// Appends an entry record and returns its checksum. The payload must be shorter than 4 GiB.
    pub fn encode_entry(
        self,
        group: GroupId,
        slot: Slot,
        ballot: Ballot,
        entry: &Entry,
        to: &mut Vec<u8>,
    ) -> u32 {
        let payload = &entry.payload;
        let length = u32::try_from(payload.len())
            .expect("a payload fits in a frame, and MAX_FRAME_BYTES is far below 4 GiB");
        let mut head = begin::<ENTRY_HEADER_BYTES>(RecordType::Entry, entry.kind as u8);
        let mut body = &mut head[HEADER_BYTES..];
        put_ballot(&mut body, ballot);
        body.put_u32_le(length);
        self.seal(group, slot, &head, payload, to)
    }

    /// Appends a record that marks a slot as damaged, and returns its checksum.
    pub fn encode_damaged(self, group: GroupId, slot: Slot, to: &mut Vec<u8>) -> u32 {
        let record = begin::<HEADER_BYTES>(RecordType::Damaged, 0);
        self.seal(group, slot, &record, &[], to)
    }

    /// Verifies and decodes the record stored under `group` and `slot`. The payload is a slice of the record.
    pub fn decode_slot(self, group: GroupId, slot: Slot, record: &Bytes) -> Result<SlotRecord, RecordError> {
        self.verify(group, slot, record)?;
        let mut body = record.slice(HEADER_BYTES..);
        if record[1] == RecordType::Damaged as u8 && body.is_empty() {
            return Ok(SlotRecord::Damaged);
        }
        if record[1] != RecordType::Entry as u8 || record.len() < ENTRY_HEADER_BYTES {
            return Err(RecordError::Malformed);
        }
        let kind = EntryKind::from_byte(record[2]).ok_or(RecordError::Malformed)?;
        let ballot = get_ballot(&mut body);
        if body.get_u32_le() as usize != body.len() {
            return Err(RecordError::Malformed);
        }
        Ok(SlotRecord::Entry(Accepted { ballot, entry: Entry { kind, payload: body } }))
    }

    /// Appends a group record and returns its checksum.
    pub fn encode_group(self, group: GroupId, state: &GroupRecord, to: &mut Vec<u8>) -> u32 {
        let (why, at) = quarantine_to_parts(state.hard_state.quarantine);
        let mut record = begin::<{ HEADER_BYTES + GROUP_BODY_BYTES }>(RecordType::Group, why);
        let mut body = &mut record[HEADER_BYTES..];
        put_ballot(&mut body, state.hard_state.promised);
        body.put_u64_le(state.hard_state.chosen.0);
        body.put_u64_le(state.hard_state.membership.0);
        body.put_u64_le(at.0);
        body.put_u64_le(state.trimmed.0);
        body.put_u64_le(state.contents.last.0);
        body.put_u64_le(state.contents.overwritten.0);
        body.put_u64_le(state.contents.entries);
        body.put_u64_le(state.contents.digest.0);
        self.seal(group, Slot::ZERO, &record, &[], to)
    }

    /// Verifies and decodes the record of `group`.
    pub fn decode_group(self, group: GroupId, record: &[u8]) -> Result<GroupRecord, RecordError> {
        let mut body = self.fixed_body(group, record, RecordType::Group, GROUP_BODY_BYTES)?;
        Ok(GroupRecord {
            hard_state: HardState {
                promised: get_ballot(&mut body),
                chosen: Slot(body.get_u64_le()),
                membership: Slot(body.get_u64_le()),
                quarantine: quarantine_from_parts(record[2], Slot(body.get_u64_le()))?,
            },
            trimmed: Slot(body.get_u64_le()),
            contents: Contents {
                last: Slot(body.get_u64_le()),
                overwritten: Slot(body.get_u64_le()),
                entries: body.get_u64_le(),
                digest: Digest(body.get_u64_le()),
            },
        })
    }

    /// Appends the store record and returns its checksum.
    pub fn encode_store(self, state: &StoreRecord, to: &mut Vec<u8>) -> u32 {
        let mut record = begin::<{ HEADER_BYTES + STORE_BODY_BYTES }>(RecordType::Store, 0);
        let mut body = &mut record[HEADER_BYTES..];
        body.put_u64_le(state.incarnation.0);
        body.put_u64_le(state.commit);
        body.put_u64_le(state.groups);
        body.put_u64_le(state.digest.0);
        self.seal(GroupId(0), Slot::ZERO, &record, &[], to)
    }

    /// Verifies and decodes the store record.
    pub fn decode_store(self, record: &[u8]) -> Result<StoreRecord, RecordError> {
        let mut body = self.fixed_body(GroupId(0), record, RecordType::Store, STORE_BODY_BYTES)?;
        Ok(StoreRecord {
            incarnation: Incarnation(body.get_u64_le()),
            commit: body.get_u64_le(),
            groups: body.get_u64_le(),
            digest: Digest(body.get_u64_le()),
        })
    }

    /// Appends `head` and `payload` as a record, then fills in and returns its checksum.
    fn seal(self, group: GroupId, slot: Slot, head: &[u8], payload: &[u8], to: &mut Vec<u8>) -> u32 {
        let begin = to.len();
        to.reserve(head.len() + payload.len());
        to.extend_from_slice(head);
        to.extend_from_slice(payload);
        let record = &mut to[begin..];
        let checksum = self.checksum(group, slot, record);
        record[4..HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
        checksum
    }

    fn verify(self, group: GroupId, slot: Slot, record: &[u8]) -> Result<(), RecordError> {
        let found = checksum(record).ok_or(RecordError::Short { bytes: record.len() })?;
        if self.checksum(group, slot, record) != found {
            return Err(RecordError::Checksum);
        }
        if record[0] != VERSION {
            return Err(RecordError::Version { found: record[0] });
        }
        Ok(())
    }

    fn fixed_body(
        self,
        group: GroupId,
        record: &[u8],
        expected: RecordType,
        bytes: usize,
    ) -> Result<&[u8], RecordError> {
        self.verify(group, Slot::ZERO, record)?;
        let body = &record[HEADER_BYTES..];
        if record[1] != expected as u8 || body.len() != bytes {
            return Err(RecordError::Malformed);
        }
        Ok(body)
    }

    /// Computes the checksum of `record`, skipping the checksum field. `record` must hold at least a header.
    fn checksum(self, group: GroupId, slot: Slot, record: &[u8]) -> u32 {
        let mut key = [0; 16];
        let mut rest = &mut key[..];
        rest.put_u32_le(group.0);
        rest.put_u64_le(slot.0);
        rest.put_slice(&record[..4]);
        let so_far = crc32c::crc32c_append(self.identity, &key);
        crc32c::crc32c_append(so_far, &record[HEADER_BYTES..])
    }
}

/// The fixed-size part of a record, with a zeroed checksum and body.
fn begin<const N: usize>(record_type: RecordType, kind: u8) -> [u8; N] {
    let mut head = [0; N];
    head[..4].copy_from_slice(&[VERSION, record_type as u8, kind, 0]);
    head
}

fn put_ballot(body: &mut impl BufMut, ballot: Ballot) {
    body.put_u64_le(ballot.round);
    body.put_u64_le(ballot.node.0);
}

const fn quarantine_to_parts(quarantine: Option<Quarantine>) -> (u8, Slot) {
    match quarantine {
        None => (0, Slot::ZERO),
        Some(Quarantine::Diverged { slot }) => (1, slot),
        Some(Quarantine::RolledBack { slot }) => (2, slot),
    }
}

const fn quarantine_from_parts(why: u8, slot: Slot) -> Result<Option<Quarantine>, RecordError> {
    match why {
        0 => Ok(None),
        1 => Ok(Some(Quarantine::Diverged { slot })),
        2 => Ok(Some(Quarantine::RolledBack { slot })),
        _ => Err(RecordError::Malformed),
    }
}

/// The caller must have checked that 16 bytes remain.
fn get_ballot(body: &mut impl Buf) -> Ballot {
    Ballot { round: body.get_u64_le(), node: NodeId(body.get_u64_le()) }
}
