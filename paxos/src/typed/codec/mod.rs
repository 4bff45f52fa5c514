//! CBOR for snapshots, digests, queries, replies and [commands](command).
//!
//! The `serde` layer is our own, because ciborium's is slow on small items, and
//! cannot round-trip every state, and a snapshot that cannot be restored loses data:
//!
//! - It reads `Some(None)` and `Some(())` back as `None`. Here they are encoded as `undefined`.
//! - It limits borrowed strings to the size of its scratch buffer.
//! - It has no depth limit when serializing, so a deep value overflows the stack instead of failing.

#![allow(
    clippy::inline_always,
    reason = "the caller knows the type of a header, which leaves a few instructions"
)]

mod buffer;
mod byte;
mod command;
mod copy;
mod digest;
mod fault;
mod hashes;
mod item;
mod order;
mod places;
mod reader;
mod size;
mod slice;
mod writer;

use std::{io, vec::Vec};

use serde::{Serialize, de::DeserializeOwned};

pub(crate) use self::fault::Fault;
pub use self::hashes::Hashes;
pub(super) use self::{
    buffer::Appender,
    command::{read_command, write_canonical_command, write_command},
    copy::copy,
    hashes::hashes,
    size::size,
};
use self::{digest::Digest, places::Places, reader::Reader, slice::Dialect, writer::Writer};
use crate::{state_machine::Visit, support::small_bytes::SmallBytes};

/// The nesting limit on a thread started by [`on_deep_stack`](crate::snapshot::on_deep_stack).
pub(crate) const MAX_LEVELS: usize = 4_096;

/// The nesting limit on any other thread. It equals ciborium's.
pub(crate) const SHALLOW: usize = 256;

/// Encodes a value that is nested at most `levels` deep.
pub(super) fn write(value: &impl Serialize, to: impl io::Write, levels: usize) -> Result<(), Fault> {
    value.serialize(&mut Writer::new(item::Output(to), levels))
}

/// Like [`write()`], and also returns the value's [`digest()`].
pub(super) fn write_with_digest(
    value: &impl Serialize,
    to: impl io::Write,
    levels: usize,
) -> Result<u64, Fault> {
    let mut digest = <Digest>::default();
    value.serialize(&mut Writer::new((item::Output(to), &mut digest), levels))?;
    Ok(digest.finish())
}

/// Decodes a value that is nested at most `levels` deep, and reads nothing beyond it.
pub(super) fn read<T: DeserializeOwned>(from: impl io::BufRead, levels: usize) -> Result<T, Fault> {
    T::deserialize(&mut Reader::new(from, levels))
}

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, Fault> {
    let mut bytes = Vec::new();
    write(value, &mut bytes, SHALLOW)?;
    Ok(bytes)
}

/// Like [`encode`], without an allocation for a short value.
pub(super) fn encode_small(value: &impl Serialize) -> Result<SmallBytes, Fault> {
    let mut buffer = buffer::Buffer::with_capacity(0);
    write(value, &mut buffer, SHALLOW)?;
    Ok(buffer.into_bytes())
}

/// Decodes a value that must span all of `bytes`.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Fault> {
    slice::decode(bytes, Dialect::Reader).map_or_else(|| decode_with_reader(bytes), Ok)
}

#[cold]
fn decode_with_reader<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, Fault> {
    let value = read(&mut bytes, SHALLOW)?;
    if bytes.is_empty() { Ok(value) } else { Err(Fault("trailing bytes after the value".into())) }
}

/// Hashes the serialized form of a value. Element order is ignored, because hash maps and sets have none.
pub(super) fn digest(value: &impl Serialize, levels: usize) -> Result<u64, Fault> {
    let mut digest = <Digest>::default();
    value.serialize(&mut Writer::new(&mut digest, levels))?;
    Ok(digest.finish())
}

/// The [`digest()`] of a state, one in which [order] counts, and the number of items in which it does.
pub(super) fn both_digests(state: &impl Serialize) -> Result<(u64, u64, u64), Fault> {
    let mut both = <(Digest, Digest<true>)>::default();
    Writer::tracking(state, &mut both, SHALLOW)?;
    let ordered_items = both.1.ordered_items;
    Ok((both.0.finish(), both.1.finish(), ordered_items))
}

pub(super) fn encode_with_sparse_digest(value: &impl Serialize) -> Result<(Vec<u8>, u64), Fault> {
    let mut both = (item::Output(Vec::new()), Digest::<true>::sparse());
    Writer::tracking(value, &mut both, SHALLOW)?;
    Ok((both.0.0, both.1.finish()))
}

pub(super) fn list(state: &impl Serialize, visit: &mut Visit<'_>) -> Result<(), Fault> {
    Writer::tracking(state, &mut Places::new(visit), SHALLOW)
}

/// Whether `bytes` are exactly one well-formed CBOR value, of any type.
pub(super) fn is_value(mut bytes: &[u8]) -> bool {
    copy(&mut bytes, &mut io::sink()).is_ok() && bytes.is_empty()
}

#[cfg(test)]
mod tests;
