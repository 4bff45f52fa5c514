//! Writes a table. [`scan`](crate::log::leveldb::scan) has the format, and [`table`](super::table) the filters and the stamps.

use std::{
    fs::File,
    io::{self, BufWriter, Write},
    mem,
};

use paxos::internal::{directory, varint};
use rusty_leveldb::{BloomPolicy, FilterPolicy as _};

use super::{
    block::Entry,
    table::{BLOCK_BYTES, FILTER_BITS_PER_KEY, FILTER_NAME, Stamp, Table, stamp},
};
use crate::log::leveldb::{encoding::checksum, scan::FOOTER_BYTES};

const MAGIC: u64 = 0xdb47_7524_8b80_fb57;
const UNCOMPRESSED: u8 = 0;
const RESTART_INTERVAL: usize = 16;
const FILTER_SHIFT: u8 = BLOCK_BYTES.ilog2() as u8;

/// Dropping it deletes the file.
pub(super) struct Builder {
    file: BufWriter<File>,
    table: Table,
    data: BlockBuilder,
    index: BlockBuilder,
    filters: Filters,
}

impl Builder {
    pub(super) fn create(table: Table) -> io::Result<Self> {
        let file = directory::with_descriptors(|| {
            directory::private().write(true).create_new(true).open(table.path())
        })?;
        Ok(Self {
            file: BufWriter::with_capacity(256 << 10, file),
            table,
            data: BlockBuilder::default(),
            index: BlockBuilder::default(),
            filters: Filters::default(),
        })
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.table.bytes
    }

    /// The keys must ascend.
    pub(super) fn add(&mut self, entry: Entry<'_>) -> io::Result<()> {
        if self.table.bounds[0].is_empty() {
            self.table.bounds[0] = entry.internal_key();
        }
        if self.data.bytes.len() >= BLOCK_BYTES || entry.key.len() + entry.stored.len() > BLOCK_BYTES {
            self.end_data_block()?;
        }
        self.filters.add(self.table.bytes, entry.key);
        self.data.add(&[entry.key, &entry.tag], entry.stored);
        Ok(())
    }

    /// Syncs the file, but not its directory. It must have an entry.
    pub(super) fn finish(mut self) -> io::Result<Table> {
        self.end_data_block()?;
        self.table.bounds[1] = mem::take(&mut self.index.last_key);
        let mut filters = mem::take(&mut self.filters).finish();
        let (filters, filters_stamp) = self.write_block(&mut filters)?;
        let mut index = self.index.finish();
        let (index, index_stamp) = self.write_block(&mut index)?;
        let mut meta = BlockBuilder::default();
        meta.add(&[FILTER_NAME], &[&*filters, &filters_stamp, &index_stamp].concat());
        let (mut footer, _) = self.write_block(&mut meta.finish())?;
        footer.extend(index);
        footer.resize(FOOTER_BYTES as usize - size_of_val(&MAGIC), 0);
        footer.extend(MAGIC.to_le_bytes());
        self.file.write_all(&footer)?;
        self.table.bytes += FOOTER_BYTES;
        self.file.flush()?;
        self.file.get_ref().sync_data()?;
        Ok(self.table)
    }

    fn end_data_block(&mut self) -> io::Result<()> {
        if self.data.bytes.is_empty() {
            return Ok(());
        }
        let mut block = self.data.finish();
        let (mut handle, stamp) = self.write_block(&mut block)?;
        handle.extend(stamp);
        self.index.add(&[&self.data.last_key], &handle);
        block.clear();
        self.data.bytes = block;
        Ok(())
    }

    /// Appends the trailer to `block`, and returns its handle.
    fn write_block(&mut self, block: &mut Vec<u8>) -> io::Result<(Vec<u8>, Stamp)> {
        let mut handle = Vec::new();
        varint::put(&mut handle, self.table.bytes);
        varint::put(&mut handle, block.len() as u64);
        block.push(UNCOMPRESSED);
        block.extend(checksum(block));
        self.file.write_all(block)?;
        self.table.bytes += block.len() as u64;
        Ok((handle, stamp(self.table.number, block)))
    }
}

#[derive(Default)]
struct BlockBuilder {
    bytes: Vec<u8>,
    restarts: Vec<u32>,
    count: usize,
    last_key: Vec<u8>,
    /// Only kept for its capacity.
    previous_key: Vec<u8>,
}

impl BlockBuilder {
    fn add(&mut self, key_parts: &[&[u8]], value: &[u8]) {
        mem::swap(&mut self.last_key, &mut self.previous_key);
        self.last_key.clear();
        key_parts.iter().for_each(|part| self.last_key.extend_from_slice(part));
        let shared = if self.count.is_multiple_of(RESTART_INTERVAL) {
            self.restarts.push(self.bytes.len() as u32);
            0
        } else {
            self.last_key.iter().zip(&self.previous_key).take_while(|(one, other)| one == other).count()
        };
        let (_, further) = self.last_key.split_at(shared);
        for length in [shared, further.len(), value.len()] {
            varint::put(&mut self.bytes, length as u64);
        }
        self.bytes.extend_from_slice(further);
        self.bytes.extend_from_slice(value);
        self.count += 1;
    }

    /// Begins the next block.
    fn finish(&mut self) -> Vec<u8> {
        let count = self.restarts.len() as u32;
        self.bytes.extend(self.restarts.drain(..).chain([count]).flat_map(u32::to_le_bytes));
        self.count = 0;
        mem::take(&mut self.bytes)
    }
}

#[derive(Default)]
struct Filters {
    bytes: Vec<u8>,
    offsets: Vec<u32>,
    /// Those of the next filter, and where each begins.
    keys: Vec<u8>,
    starts: Vec<usize>,
}

impl Filters {
    fn add(&mut self, block_offset: u64, key: &[u8]) {
        while (self.offsets.len() as u64) < block_offset >> FILTER_SHIFT {
            self.end_filter();
        }
        self.starts.push(self.keys.len());
        self.keys.extend_from_slice(key);
    }

    fn end_filter(&mut self) {
        self.offsets.push(self.bytes.len() as u32);
        if !self.starts.is_empty() {
            self.bytes.extend(BloomPolicy::new(FILTER_BITS_PER_KEY).create_filter(&self.keys, &self.starts));
            self.keys.clear();
            self.starts.clear();
        }
    }

    fn finish(mut self) -> Vec<u8> {
        self.end_filter();
        self.offsets.push(self.bytes.len() as u32);
        self.bytes.extend(self.offsets.into_iter().flat_map(u32::to_le_bytes));
        self.bytes.push(FILTER_SHIFT);
        self.bytes
    }
}
