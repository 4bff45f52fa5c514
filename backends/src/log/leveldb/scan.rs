//! Finds the keys in a LevelDB table, including the deletions and the old versions that an iterator hides.
//!
//! ```text
//! table  = data blocks, other blocks, index block, footer of 48 bytes
//! footer = handle of the meta index, handle of the index, padding       a handle is an offset and a length
//! block  = entries, restart offsets u32, their count u32, compression u8, checksum u32
//! entry  = shared key length, further key length, value length, further key bytes, value
//! ```

use std::{borrow::Cow, ops::Range};

use paxos::StorageError;

use super::{
    encoding::{checksum, decode_key, take_bytes, take_varint},
    files::Reader,
};
use crate::log::durable::Key;

pub(crate) const FOOTER_BYTES: u64 = 48;
const TRAILER_BYTES: u64 = 5;

/// One version of a key.
pub(super) struct Version {
    pub(super) key: Key,
    pub(super) sequence: u64,
    /// Where the record is in the file, or among its [`Compressed`] blocks. `None` for a deletion.
    pub(super) record: Option<Range<u64>>,
}

/// The blocks of a table that the original LevelDB has written with Snappy. Their contents get addresses beyond the end of
/// the file.
#[derive(Default)]
pub(super) struct Compressed(Vec<(u64, Range<u64>)>);

impl Compressed {
    /// Like [`Reader::read`], for the range of any [`Version`].
    pub(super) fn read(&self, table: &Reader, record: Range<u64>) -> Result<Vec<u8>, StorageError> {
        let before = &self.0[..self.0.partition_point(|(address, _)| *address <= record.start)];
        let Some((address, block)) = before.last() else { return table.read(record) };
        let within = (record.start - address) as usize..(record.end - address) as usize;
        Ok(contents(&table.read(block.clone())?)
            .and_then(|it| it.get(within).map(Vec::from))
            .unwrap_or_default())
    }
}

/// Visits the versions in key order, each key's newest first. Returns `false` if it has skipped a damaged block.
pub(super) fn scan(
    table: &Reader,
    bytes: u64,
    compressed: &mut Compressed,
    mut visit: impl FnMut(Version),
) -> Result<bool, StorageError> {
    let damaged = || StorageError::Corrupt(format!("{}: the table's index is damaged", table.path.display()));
    let footer = table.read(bytes.saturating_sub(FOOTER_BYTES)..bytes)?;
    let from = &mut &footer[..];
    let index = take_handle(from, bytes).and_then(|_| take_handle(from, bytes)).ok_or_else(damaged)?;
    let mut blocks = Vec::new();
    let indexed = entries(&contents(&table.read(index)?).unwrap_or_default(), |_, _, mut handle| {
        take_handle(&mut handle, bytes).map(|it| blocks.push(it))
    });
    indexed.ok_or_else(damaged)?;
    let mut is_intact = true;
    let mut unused = bytes;
    for block in blocks {
        let stored = table.read(block.clone())?;
        let contents = contents(&stored).unwrap_or(Cow::Borrowed(&[]));
        let mut address = block.start;
        if let Cow::Owned(expanded) = &contents {
            address = unused;
            unused += expanded.len() as u64;
            compressed.0.push((address, block));
        }
        let scanned = entries(&contents, |key, offset, value| {
            let (key, tag) = key.split_last_chunk()?;
            let tag = u64::from_le_bytes(*tag);
            let at = address + offset as u64;
            if let Some(key) = decode_key(key) {
                let record = (tag & 0xff != 0).then_some(at..at + value.len() as u64);
                visit(Version { key, sequence: tag >> 8, record });
            }
            Some(())
        });
        is_intact &= scanned.is_some();
    }
    Ok(is_intact)
}

/// The bytes of a block with its trailer, if they are within the file.
pub(crate) fn take_handle(from: &mut &[u8], file_bytes: u64) -> Option<Range<u64>> {
    let at = take_varint(from)?;
    let end = at.checked_add(take_varint(from)?)?.checked_add(TRAILER_BYTES)?;
    (end <= file_bytes).then_some(at..end)
}

/// An intact block without its trailer, decompressed if necessary.
fn contents(block: &[u8]) -> Option<Cow<'_, [u8]>> {
    let (checked, _) = block.split_last_chunk().filter(|(checked, stored)| checksum(checked) == **stored)?;
    match checked.split_last()? {
        (0, plain) => Some(plain.into()),
        (1, packed) => snap::raw::Decoder::new().decompress_vec(packed).ok().map(Cow::Owned),
        _ => None,
    }
}

/// [`contents`] without a copy.
#[cfg(feature = "kv")]
pub(crate) fn into_contents(mut block: Vec<u8>) -> Option<Vec<u8>> {
    match contents(&block)? {
        Cow::Owned(expanded) => return Some(expanded),
        Cow::Borrowed(plain) => block.truncate(plain.len()),
    }
    Some(block)
}

/// Visits each key of an uncompressed block, with the offset of its value and that value.
pub(crate) fn entries(block: &[u8], mut visit: impl FnMut(&[u8], usize, &[u8]) -> Option<()>) -> Option<()> {
    let (body, restarts) = block.split_last_chunk()?;
    let length = body.len().checked_sub((u32::from_le_bytes(*restarts) as usize).checked_mul(4)?)?;
    let from = &mut body.get(..length)?;
    let mut key = Vec::new();
    while !from.is_empty() {
        let shared = take_varint(from)?;
        let further = take_varint(from)?;
        let value = take_varint(from)?;
        key.truncate(usize::try_from(shared).ok()?);
        key.extend_from_slice(take_bytes(from, further)?);
        visit(&key, length - from.len(), take_bytes(from, value)?)?;
    }
    Some(())
}
