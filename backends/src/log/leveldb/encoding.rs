//! The keys of our records, and the primitives of LevelDB's files.
//!
//! The key of a group record is `group u32, 'h'`, that of a slot record is `group u32, 'a', slot u64`, and
//! that of the store record is `0xFFFFFFFF, "store"`. Integers are big-endian, so that a group's slots sort
//! in order.

use bytes::BufMut;
use paxos::{GroupId, Slot};

use crate::log::durable::Key;

const GROUP: u8 = b'h';
const SLOT: u8 = b'a';
const STORE_KEY: &[u8] = b"\xff\xff\xff\xffstore";

/// An upper bound on LevelDB's overhead per key in a file.
pub(super) const KEY_BYTES: u64 = 48;

pub(super) fn encode_key(key: Key) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + 1 + 8);
    match key {
        Key::Store => bytes.put_slice(STORE_KEY),
        Key::Group(group) => {
            bytes.put_u32(group.0);
            bytes.put_u8(GROUP);
        }
        Key::Slot(group, slot) => {
            bytes.put_u32(group.0);
            bytes.put_u8(SLOT);
            bytes.put_u64(slot.0);
        }
    }
    bytes
}

/// Orders encoded keys like LevelDB, in less memory than a vector.
pub(super) fn sort_key(key: &[u8]) -> [u8; 13] {
    std::array::from_fn(|at| key.get(at).copied().unwrap_or_default())
}

/// Returns `None` for an unknown key, which the caller skips. If it was a valid key that got corrupted,
/// verification later reports its record as missing.
pub(super) fn decode_key(key: &[u8]) -> Option<Key> {
    if key == STORE_KEY {
        return Some(Key::Store);
    }
    let (group, rest) = key.split_first_chunk::<4>()?;
    let group = GroupId(u32::from_be_bytes(*group));
    match *rest {
        [GROUP] => Some(Key::Group(group)),
        [SLOT, ref slot @ ..] => {
            let slot = u64::from_be_bytes(slot.try_into().ok()?);
            Some(Key::Slot(group, Slot(slot)))
        }
        _ => None,
    }
}

pub(super) use paxos::internal::varint::{put as put_varint, take as take_varint};

pub(super) fn take_bytes<'a>(from: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    from.split_off(..usize::try_from(length).ok()?)
}

/// The masked CRC-32C that LevelDB stores.
pub(crate) fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32c::crc32c(bytes).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}
