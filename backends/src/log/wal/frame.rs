//! The frame format. A frame holds one commit of the log, across all groups.
//!
//! ```text
//! frame   = header, entries, records, zeros up to the next block of 4 KiB
//! header  = magic u32, checksum u32, segment u64, sequence u64, commit u64, entries u64, bytes u64
//! entry   = type u8, group u32, first u64, second u64
//! ```
//!
//! All integers are little-endian. `checksum` is the crc32c of the store's identity, the rest of the header
//! and the entries. `bytes` is the length of the frame without padding. Each record has its own checksum over
//! its contents, its key and the identity (see [`paxos::record`]), so every byte is checksummed exactly once.
//! The segment number distinguishes a frame from stale frames in a recycled file.

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut, Bytes};
use paxos::{
    GroupId, Identity, Slot,
    record::{Records, checksum},
};

use super::blocks::{BLOCK_BYTES, Blocks};
use crate::log::durable::{Changes, Key};

const MAGIC: u32 = u32::from_le_bytes(*b"PXWL");
const HEADER_BYTES: usize = 4 + 4 + 5 * 8;
pub(super) const ENTRY_BYTES: usize = 1 + 4 + 8 + 8;

const STORE: u8 = 1;
const GROUP: u8 = 2;
const SLOT: u8 = 3;
const GROUP_REMOVED: u8 = 4;
const SLOTS_REMOVED: u8 = 5;

/// A frame's position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) segment: u64,
    /// The frame's sequence number, which increases by 1 per frame and continues across segments.
    pub(super) sequence: u64,
    /// The number of the last commit in the frame.
    pub(super) commit: u64,
}

/// A change decoded from a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// A key and the byte range of its record within the frame.
    Put(Key, Range<usize>),
    RemoveGroup(GroupId),
    RemoveSlots(GroupId, RangeInclusive<Slot>),
}

/// A parsed frame. Its header and entries are verified, but its records are not.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub(super) position: Position,
    pub(super) changes: Vec<Change>,
    /// The frame's bytes, without padding.
    pub(super) bytes: Bytes,
}

/// Encodes and parses the frames of one store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frames {
    /// The checksum of the store's identity, which seeds every frame's checksum.
    identity: u32,
    records: Records,
}

/// An entry before encoding.
struct Entry {
    kind: u8,
    group: GroupId,
    first: u64,
    second: u64,
}

impl Entry {
    fn to_bytes(&self) -> [u8; ENTRY_BYTES] {
        let mut bytes = [0; ENTRY_BYTES];
        let mut rest = &mut bytes[..];
        rest.put_u8(self.kind);
        rest.put_u32_le(self.group.0);
        rest.put_u64_le(self.first);
        rest.put_u64_le(self.second);
        bytes
    }
}

impl Frames {
    pub(super) fn new(identity: Identity) -> Self {
        let mut key = [0; 24];
        let mut rest = &mut key[..];
        rest.put_u64_le(identity.cluster.0);
        rest.put_u64_le(identity.node.0);
        rest.put_u64_le(identity.storage.0);
        Self { identity: crc32c::crc32c(&key), records: Records::new(identity) }
    }

    /// Encodes `changes` as a padded frame, replacing the contents of `blocks`. Returns the offset of the
    /// first record; the records are contiguous and in the order of the changes.
    pub(super) fn encode(self, blocks: &mut Blocks, position: Position, changes: &Changes) -> usize {
        let frame = blocks.sized(frame_bytes(changes));
        let whole = frame.len();
        let mut rest = &mut frame[HEADER_BYTES..];
        let mut entries = 0_u64;
        for_each_entry(changes, |entry| {
            entries += 1;
            rest.put_slice(&entry.to_bytes());
        });
        let records_at = whole - rest.len();
        rest.put_slice(changes.records());
        let bytes = whole - rest.len();
        rest.fill(0);
        let mut header = &mut frame[..HEADER_BYTES];
        header.put_u32_le(MAGIC);
        header.put_u32_le(0);
        for field in [position.segment, position.sequence, position.commit, entries, bytes as u64] {
            header.put_u64_le(field);
        }
        let checksum = self.checksum(&frame[..records_at]);
        frame[4..8].copy_from_slice(&checksum.to_le_bytes());
        // The size was an upper bound: each run of removed slots takes only one entry.
        blocks.truncate(padded(bytes));
        records_at
    }

    /// Parses the frame at offset `at` of a segment, if a valid one starts there.
    pub(super) fn parse(self, segment: u64, contents: &Bytes, at: usize) -> Option<Frame> {
        let (found, entries, length) = parse_header(contents.get(at..)?)?;
        if found.segment != segment {
            return None;
        }
        let length = usize::try_from(length).ok()?;
        let bytes = contents.slice(at..at.checked_add(length).filter(|end| *end <= contents.len())?);
        let table_bytes = usize::try_from(entries).ok()?.checked_mul(ENTRY_BYTES)?;
        let records_at = table_bytes.checked_add(HEADER_BYTES)?;
        let head = bytes.get(..records_at)?;
        if checksum(head) != Some(self.checksum(head)) {
            return None;
        }
        let mut table = &head[HEADER_BYTES..];
        let mut changes = Vec::with_capacity(table.len() / ENTRY_BYTES);
        let mut next_record = records_at;
        while !table.is_empty() {
            changes.push(get_change(&mut table, &mut next_record)?);
        }
        (next_record == length).then_some(Frame { position: found, changes, bytes })
    }

    /// Whether all records in the frame are intact.
    pub(super) fn is_complete(self, frame: &Frame) -> bool {
        frame.changes.iter().all(|change| {
            let Change::Put(key, place) = change else {
                return true;
            };
            let record = frame.bytes.slice(place.clone());
            match *key {
                Key::Store => self.records.decode_store(&record).is_ok(),
                Key::Group(group) => self.records.decode_group(group, &record).is_ok(),
                Key::Slot(group, slot) => self.records.decode_slot(group, slot, &record).is_ok(),
            }
        })
    }

    /// The checksum of a frame's header and entries, excluding the magic number and the checksum field.
    fn checksum(self, head: &[u8]) -> u32 {
        crc32c::crc32c_append(self.identity, &head[8..])
    }
}

/// An upper bound on the length of the frame for `changes`, including padding.
pub(super) fn frame_bytes(changes: &Changes) -> usize {
    padded(filled_bytes(changes))
}

/// Like [`frame_bytes`], but without padding.
pub(super) fn filled_bytes(changes: &Changes) -> usize {
    filled(changes.keys().len() as u64, changes.records().len() as u64) as usize
}

/// Like [`filled_bytes`], given the number of changes and the total size of their records.
pub(super) const fn filled(changes: u64, records: u64) -> u64 {
    HEADER_BYTES as u64 + changes * ENTRY_BYTES as u64 + records
}

/// Whether the header of the given frame is at offset `at`, even if the rest of the frame is incomplete.
pub(super) fn is_started(contents: &[u8], at: usize, segment: u64, sequence: u64) -> bool {
    let header = contents.get(at..).and_then(parse_header);
    header.is_some_and(|(found, ..)| found.segment == segment && found.sequence == sequence)
}

pub(super) fn padded(bytes: usize) -> usize {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// Calls `put` for each entry, merging each run of removed slots into one.
fn for_each_entry(changes: &Changes, mut put: impl FnMut(Entry)) {
    let entry = |kind, group, first: u64, second: u64| Entry { kind, group, first, second };
    let mut removed: Option<(GroupId, Slot, Slot)> = None;
    for (key, length) in changes.keys() {
        let is_next = |group, slot: Slot| {
            removed.filter(|(of, _, last)| *of == group && last.0.checked_add(1) == Some(slot.0))
        };
        if let (Key::Slot(group, slot), None) = (*key, length) {
            if let Some((_, first, _)) = is_next(group, slot) {
                removed = Some((group, first, slot));
                continue;
            }
            if let Some((group, first, last)) = removed.replace((group, slot, slot)) {
                put(entry(SLOTS_REMOVED, group, first.0, last.0));
            }
            continue;
        }
        if let Some((group, first, last)) = removed.take() {
            put(entry(SLOTS_REMOVED, group, first.0, last.0));
        }
        let length = length.map(|bytes| bytes as u64);
        put(match (*key, length) {
            (Key::Store, length) => entry(STORE, GroupId(0), 0, length.unwrap_or(0)),
            (Key::Group(group), Some(length)) => entry(GROUP, group, 0, length),
            (Key::Group(group), None) => entry(GROUP_REMOVED, group, 0, 0),
            (Key::Slot(group, slot), length) => entry(SLOT, group, slot.0, length.unwrap_or(0)),
        });
    }
    if let Some((group, first, last)) = removed {
        put(entry(SLOTS_REMOVED, group, first.0, last.0));
    }
}

fn parse_header(mut bytes: &[u8]) -> Option<(Position, u64, u64)> {
    if bytes.len() < HEADER_BYTES || bytes.get_u32_le() != MAGIC {
        return None;
    }
    let _checksum = bytes.get_u32_le();
    let position =
        Position { segment: bytes.get_u64_le(), sequence: bytes.get_u64_le(), commit: bytes.get_u64_le() };
    Some((position, bytes.get_u64_le(), bytes.get_u64_le()))
}

/// Decodes the next entry. The caller has checked that `table` holds a complete one.
fn get_change(table: &mut &[u8], next_record: &mut usize) -> Option<Change> {
    let kind = table.get_u8();
    let group = GroupId(table.get_u32_le());
    let first = table.get_u64_le();
    let second = table.get_u64_le();
    let key = match kind {
        STORE => Key::Store,
        GROUP => Key::Group(group),
        SLOT => Key::Slot(group, Slot(first)),
        GROUP_REMOVED => return Some(Change::RemoveGroup(group)),
        SLOTS_REMOVED if first <= second => {
            return Some(Change::RemoveSlots(group, Slot(first)..=Slot(second)));
        }
        _ => return None,
    };
    let at = *next_record;
    *next_record = at.checked_add(usize::try_from(second).ok()?)?;
    Some(Change::Put(key, at..*next_record))
}
