//! Reads ranges of keys from several tables at once.

use std::{io, ops::Range, sync::Arc};

use super::{
    block::{Block, Entry},
    table::{Index, Table},
};
use crate::kv::engine::Scan;

/// Tables in ascending order that do not overlap.
pub(super) type Run<'a> = &'a [Arc<Table>];

#[derive(Clone, Copy)]
pub(super) enum Caching {
    Keep,
    /// For blocks that will not be read again.
    Bypass,
}

/// The tables of `run` that may have keys from `first` to `last`.
pub(super) fn overlap(run: Run<'_>, first: &[u8], last: &[u8]) -> Range<usize> {
    run.partition_point(|table| table.last_key() < first)
        ..run.partition_point(|table| table.first_key() <= last)
}

/// Passes all versions of the keys in `scan` to `visit`, until that returns `false`. The newest of each comes first, and is marked.
/// So must the newest of `runs`.
pub(super) fn merge<'a>(
    runs: impl IntoIterator<Item = Run<'a>>,
    scan: Scan<'a>,
    caching: Caching,
    mut visit: impl FnMut(&Table, Entry<'_>, bool) -> io::Result<bool>,
) -> io::Result<()> {
    let mut cursors = Vec::new();
    for run in runs {
        let mut cursor = Cursor::new(run, scan, caching);
        if cursor.advance()? {
            cursors.push(cursor);
        }
    }
    let mut previous_key = Vec::new();
    loop {
        let heads =
            cursors.iter().enumerate().filter_map(|(number, cursor)| Some((number, cursor.current()?)));
        let next =
            heads.min_by(
                |(_, (_, one)), (_, (_, other))| {
                    if scan.is_reverse { other.key.cmp(one.key) } else { one.key.cmp(other.key) }
                },
            );
        let Some((number, (table, entry))) = next else { return Ok(()) };
        // No key is empty.
        if !visit(table, entry, entry.key != previous_key)? {
            return Ok(());
        }
        previous_key.clear();
        previous_key.extend_from_slice(entry.key);
        // `number` comes from `enumerate`.
        if !cursors[number].advance()? {
            cursors.remove(number);
        }
    }
}

/// Each range has what remains at one level.
struct Cursor<'a> {
    run: Run<'a>,
    scan: Scan<'a>,
    caching: Caching,
    tables: Range<usize>,
    table: Option<(&'a Table, Arc<Index>)>,
    blocks: Range<usize>,
    block: Option<Arc<Block>>,
    entries: Range<usize>,
    entry: usize,
}

impl<'a> Cursor<'a> {
    fn new(run: Run<'a>, scan: Scan<'a>, caching: Caching) -> Self {
        let tables = overlap(run, scan.start, scan.end);
        Self { run, scan, caching, tables, table: None, blocks: 0..0, block: None, entries: 0..0, entry: 0 }
    }

    fn current(&self) -> Option<(&Table, Entry<'_>)> {
        Some((self.table.as_ref()?.0, self.block.as_ref()?.get(self.entry)?))
    }

    /// Returns whether there is another entry.
    fn advance(&mut self) -> io::Result<bool> {
        let Scan { start, end, is_reverse } = self.scan;
        let next = |left: &mut Range<usize>| if is_reverse { left.next_back() } else { left.next() };
        loop {
            if let Some(entry) = next(&mut self.entries) {
                self.entry = entry;
                return Ok(true);
            } else if let Some((table, index)) = &self.table
                && let Some(position) = next(&mut self.blocks)
            {
                let block = match self.caching {
                    Caching::Keep => table.cached_block(index, position)?,
                    Caching::Bypass => Arc::new(table.read_block(index, position)?),
                };
                self.entries = block.seek(start)..block.seek(end);
                self.block = Some(block);
            } else if let Some(table) = next(&mut self.tables).and_then(|number| self.run.get(number)) {
                let index = table.index()?;
                self.blocks = index.blocks_of(start, end);
                self.table = Some((table, index));
            } else {
                return Ok(false);
            }
        }
    }
}
