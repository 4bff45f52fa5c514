//! Value representation. A value is either a string or a collection, which consists of tables.
//!
//! | Kind | Tables |
//! |---|---|
//! | list | elements |
//! | set, hash | members or fields; for a hash, also the expiry times of fields |
//! | sorted set | members by score; for a large set, also scores by member |
//! | stream | entries, groups, consumers and pending entries |
//!
//! Only the module that implements a data type interprets its rows. Records, snapshots, digests, backups and
//! rollback treat tables as opaque. Anything derived from the rows alone is the same on every replica. The
//! distribution of rows over tree nodes is not, and must never affect a reply.

use std::ops::{Index, IndexMut, Range};

use super::{
    digest::mix,
    kind::Kind,
    table::{Edge, Layout, Row, Rows, Table},
    tier::{Disk, Pins},
};
use crate::spec::{put_varint, take_varint};

/// A command moves the leaves that it has changed into blobs after this many edits, so that it does not hold
/// all of them. An edit changes a few leaves at most.
const EDITS_PER_SEAL: usize = 128;

/// The mutable tables of a collection.
#[derive(Clone, Debug)]
pub(crate) struct Tables {
    all: Vec<Table>,
    /// How often a table has been borrowed mutably.
    edits: usize,
    /// Where changed leaves go while the command is still running.
    disk: Option<Disk>,
    pub(crate) layout: Layout,
    /// The leaves that were read since the last write.
    pins: Pins,
}

impl Index<usize> for Tables {
    type Output = Table;

    fn index(&self, table: usize) -> &Table {
        &self.all[table]
    }
}

impl IndexMut<usize> for Tables {
    fn index_mut(&mut self, table: usize) -> &mut Table {
        self.begin_edit();
        &mut self.all[table]
    }
}

impl Tables {
    /// Creates the tables of an empty collection.
    pub(crate) fn new(kind: Kind) -> Self {
        Self::of(vec![Table::default(); kind.tables()])
    }

    pub(super) fn of(tables: Vec<Table>) -> Self {
        Self { all: tables, edits: 0, disk: None, layout: Layout::default(), pins: Pins::default() }
    }

    /// Decodes a packed value.
    pub(super) fn unpack(kind: Kind, packed: &[u8]) -> Self {
        let tables = Packed(packed).map(|(_, run)| Table::of(run));
        Self::of(tables.take(kind.tables()).collect())
    }

    pub(crate) const fn is_changed(&self) -> bool {
        self.edits > 0
    }

    pub(crate) fn spill_to(&mut self, disk: Option<Disk>) {
        self.disk = disk;
    }

    #[inline]
    fn begin_edit(&mut self) {
        self.edits += 1;
        self.pins.release();
        if let Some(disk) = &self.disk
            && self.edits.is_multiple_of(EDITS_PER_SEAL)
        {
            self.all.iter_mut().for_each(|table| table.seal(disk));
        }
    }

    /// Removes sorted and disjoint ranges of positions from a table, in one pass over its leaves.
    pub(crate) fn remove_all(&mut self, table: usize, ranges: impl Iterator<Item = Range<usize>>) {
        self.begin_edit();
        self.all[table].remove_all(ranges, self.layout, self.disk.as_ref());
    }

    /// Keeps the rows of a table that `keep` accepts.
    pub(crate) fn retain(&mut self, table: usize, keep: impl Fn(Row<'_>) -> bool) {
        self.begin_edit();
        self.all[table].retain(keep, self.disk.as_ref());
    }

    /// Adds many rows at one end of a table.
    pub(crate) fn extend<'a>(&mut self, table: usize, edge: Edge, rows: impl Iterator<Item = Row<'a>>) {
        self.begin_edit();
        self.all[table].extend(edge, rows, self.layout, self.disk.as_ref());
    }

    /// A read-only view.
    pub(crate) fn view(&self) -> TablesRef<'_> {
        TablesRef(Content::Tables(&self.all, &self.pins))
    }

    /// Moves the leaves that have changed into blobs.
    pub(crate) fn seal(&mut self, disk: &Disk) {
        self.all.iter_mut().for_each(|table| table.seal(disk));
    }

    pub(super) fn into_tables(self) -> Vec<Table> {
        self.all
    }

    /// Whether a key with these tables must be deleted.
    pub(crate) fn is_void(&self, kind: Kind) -> bool {
        !kind.may_be_empty() && self.all.first().is_none_or(Table::is_empty)
    }

    pub(crate) fn sums(&self) -> (usize, u64) {
        sums(&self.all)
    }

    /// Whether every table is a single leaf, so that the collection can be packed.
    pub(super) fn are_small(&self) -> bool {
        self.all.iter().all(|table| table.run().is_some())
    }

    /// Encodes small tables consecutively, each prefixed with its row count and byte length.
    pub(super) fn pack(&self, to: &mut Vec<u8>) {
        for table in &self.all {
            let run = table.run().unwrap_or_default();
            put_varint(to, table.len() as u64);
            put_varint(to, run.len() as u64);
            to.extend_from_slice(run);
        }
    }
}

/// The total size of `tables` and the digest of their content.
pub(super) fn sums(tables: &[Table]) -> (usize, u64) {
    tables.iter().fold((0, 0), |(bytes, digest), table| {
        let sums = table.summary();
        (bytes + sums.bytes, add_table(digest, sums.digest))
    })
}

/// Extends the digest of a collection's content by that of its next table.
pub(super) fn add_table(content: u64, table: u64) -> u64 {
    mix(content ^ table)
}

/// The total size of packed tables, counted as in [`sums`].
pub(super) fn packed_bytes(packed: &[u8]) -> usize {
    Packed(packed).map(|(_, run)| run.len()).sum()
}

/// Iterates over packed tables, yielding the row count and the encoded rows of each.
struct Packed<'a>(&'a [u8]);

impl<'a> Iterator for Packed<'a> {
    type Item = (usize, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = self.0;
        let rows = take_varint(&mut rest)? as usize;
        let bytes = take_varint(&mut rest)? as usize;
        let (run, rest) = rest.split_at_checked(bytes)?;
        self.0 = rest;
        Some((rows, run))
    }
}

/// A read-only view of the tables of a collection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TablesRef<'a>(Content<'a>);

#[derive(Clone, Copy, Debug)]
enum Content<'a> {
    Packed(&'a [u8]),
    Tables(&'a [Table], &'a Pins),
}

impl Default for Content<'_> {
    fn default() -> Self {
        Self::Packed(&[])
    }
}

impl<'a> TablesRef<'a> {
    pub(super) const fn packed(bytes: &'a [u8]) -> Self {
        Self(Content::Packed(bytes))
    }

    pub(super) const fn tables(tables: &'a [Table], pins: &'a Pins) -> Self {
        Self(Content::Tables(tables, pins))
    }

    /// The rows of table `number`. Empty if there is no such table.
    pub(crate) fn table(self, number: usize) -> Rows<'a> {
        match self.0 {
            Content::Packed(bytes) => {
                let found = Packed(bytes).nth(number);
                found.map_or_default(|(rows, run)| Rows::packed(rows, run))
            }
            Content::Tables(tables, pins) => tables.get(number).map_or_default(|table| table.rows(pins)),
        }
    }
}
