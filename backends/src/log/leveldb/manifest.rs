//! LevelDB's manifest, which lists the files of a database.
//!
//! ```text
//! fragment = checksum u32, length u16, kind u8, bytes       never crosses a multiple of 32 KiB
//! edit     = (tag, value)*                                  one or more fragments; numbers are varints
//! ```

use std::{cmp::Reverse, collections::BTreeMap};

use super::encoding::{checksum, put_varint, take_bytes, take_varint};

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

const WHOLE: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

const COMPARATOR: u64 = 1;
const LOG: u64 = 2;
const NEXT_FILE: u64 = 3;
const LAST_SEQUENCE: u64 = 4;
const COMPACTION_POINTER: u64 = 5;
const DELETED_TABLE: u64 = 6;
const NEW_TABLE: u64 = 7;
const PREVIOUS_LOG: u64 = 9;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    /// The logs from this number on hold changes that no table has.
    pub(crate) log: u64,
    pub(crate) next_file: u64,
    pub(crate) last_sequence: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableFile {
    pub(crate) level: u64,
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// The first and the last key, each followed by its sequence number.
    pub(crate) bounds: [Vec<u8>; 2],
}

impl TableFile {
    pub(crate) fn name(&self) -> String {
        format!("{:06}.ldb", self.number)
    }

    pub(crate) fn first_key(&self) -> &[u8] {
        self.bounds[0].split_last_chunk::<8>().map_or(&[], |(key, _)| key)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) counters: Counters,
    /// Oldest data first.
    pub(crate) tables: Vec<TableFile>,
}

impl Manifest {
    /// Stops at an invalid fragment, because LevelDB appends edits and a crash may have torn the last one.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut counters = Counters::default();
        let mut tables = BTreeMap::new();
        let mut edit = Vec::new();
        'file: for mut block in bytes.chunks(BLOCK_BYTES) {
            while block.len() >= HEADER_BYTES {
                let Some((&kind, fragment)) = take_fragment(&mut block) else { break 'file };
                edit.extend_from_slice(fragment);
                if matches!(kind, WHOLE | LAST) {
                    apply(&mut counters, &mut tables, &std::mem::take(&mut edit))?;
                }
            }
        }
        (counters.next_file > 0).then(|| Self { counters, tables: tables.into_values().collect() })
    }

    /// A file with a single edit.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Counters { log, next_file, last_sequence } = self.counters;
        let mut edit = Vec::new();
        for number in [LOG, log, NEXT_FILE, next_file, LAST_SEQUENCE, last_sequence, COMPARATOR] {
            put_varint(&mut edit, number);
        }
        put_string(&mut edit, b"leveldb.BytewiseComparator");
        for table in &self.tables {
            for number in [NEW_TABLE, table.level, table.number, table.bytes] {
                put_varint(&mut edit, number);
            }
            table.bounds.iter().for_each(|key| put_string(&mut edit, key));
        }
        let mut file = Vec::new();
        let mut fragments = edit.chunks(BLOCK_BYTES - HEADER_BYTES);
        while let Some(fragment) = fragments.next() {
            let kind = match (file.is_empty(), fragments.len()) {
                (true, 0) => WHOLE,
                (true, _) => FIRST,
                (false, 0) => LAST,
                (false, _) => MIDDLE,
            };
            let checked = [&[kind], fragment].concat();
            file.extend([&checksum(&checked)[..], &(fragment.len() as u16).to_le_bytes(), &checked].concat());
        }
        file
    }
}

fn apply(
    counters: &mut Counters,
    tables: &mut BTreeMap<(Reverse<u64>, u64), TableFile>,
    mut edit: &[u8],
) -> Option<()> {
    let from = &mut edit;
    while !from.is_empty() {
        match take_varint(from)? {
            LOG => counters.log = take_varint(from)?,
            NEXT_FILE => counters.next_file = take_varint(from)?,
            LAST_SEQUENCE => counters.last_sequence = take_varint(from)?,
            COMPARATOR => _ = take_string(from)?,
            PREVIOUS_LOG => _ = take_varint(from)?,
            COMPACTION_POINTER => _ = (take_varint(from)?, take_string(from)?),
            DELETED_TABLE => _ = tables.remove(&(Reverse(take_varint(from)?), take_varint(from)?)),
            NEW_TABLE => {
                let level = take_varint(from)?;
                let number = take_varint(from)?;
                let bytes = take_varint(from)?;
                let bounds = [take_string(from)?, take_string(from)?];
                tables.insert((Reverse(level), number), TableFile { level, number, bytes, bounds });
            }
            _ => return None,
        }
    }
    Some(())
}

/// Whether a manifest or a log, which has the same fragments, has no invalid one.
pub(crate) fn is_intact(file: &[u8]) -> bool {
    file.chunks(BLOCK_BYTES).all(|mut block| {
        while block.len() >= HEADER_BYTES {
            if take_fragment(&mut block).is_none() {
                return false;
            }
        }
        true
    })
}

/// The kind and the bytes of an intact fragment.
fn take_fragment<'a>(block: &mut &'a [u8]) -> Option<(&'a u8, &'a [u8])> {
    let stored = take_bytes(block, 4)?;
    let length = take_bytes(block, 2)?.try_into().ok()?;
    let checked = take_bytes(block, 1 + u64::from(u16::from_le_bytes(length)))?;
    checked.split_first().filter(|_| checksum(checked) == stored)
}

fn take_string(from: &mut &[u8]) -> Option<Vec<u8>> {
    let length = take_varint(from)?;
    take_bytes(from, length).map(Vec::from)
}

fn put_string(to: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(to, bytes.len() as u64);
    to.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_of_any_length_round_trips_and_a_truncated_one_is_rejected() {
        for tables in [0, 1, 700, 2_000] {
            let table =
                |number| TableFile { level: 0, number, bytes: 8 << 20, bounds: [vec![1; 21], vec![2; 21]] };
            let counters = Counters { log: 7, next_file: 300, last_sequence: u64::MAX };
            let manifest = Manifest { counters, tables: (0..tables).map(table).collect() };
            let bytes = manifest.encode();
            assert_eq!(Manifest::decode(&bytes), Some(manifest));
            assert_eq!(Manifest::decode(&bytes[..bytes.len() - 1]), None);
        }
    }
}
