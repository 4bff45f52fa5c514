//! What is stored under a key: a string, or a collection, which is made of tables.
//!
//! | kind | tables |
//! |---|---|
//! | list | the elements |
//! | set, hash | the members or fields; of hashes, the deadlines of fields |
//! | sorted set | by score; by member, if there are many |
//! | stream | the entries; groups, consumers and what they have not acknowledged |
//!
//! What a table's rows mean is the business of the file that has the kind's operations. Records, snapshots, digests, backups
//! and writes that are taken back know nothing but tables. What follows from them alone is content, and the same on every
//! replica; how rows are dealt out to nodes is not, and must never show in a reply.

mod access;
pub(in crate::machine) mod dictionary;
pub(in crate::machine) mod fields;
mod key;
mod parts;
pub(in crate::machine) mod ranking;
mod rows;
mod run;
pub(in crate::machine) mod stream;
mod sums;
mod table;
mod tree;

use std::ops::{Index, IndexMut};

use self::rows::Place;
pub(in crate::machine) use self::{access::wrong_type, rows::Rows, run::Row, table::Table};
use super::{
    codec::{put_number, take_number},
    digest::mix,
};

/// What kind of value a key has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// Bytes.
    #[default]
    String,
    /// Elements in the order in which they were put there.
    List,
    /// Members.
    Set,
    /// Members in order of their scores.
    Zset,
    /// Fields with values.
    Hash,
    /// Entries in order of their ids.
    Stream,
}

impl Kind {
    /// All kinds, by the number that stands for them in records, snapshots and backups.
    const ALL: [Self; 6] = [Self::String, Self::List, Self::Set, Self::Zset, Self::Hash, Self::Stream];

    pub(crate) const fn number(self) -> u8 {
        self as u8
    }

    pub(crate) fn of(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }

    /// As `TYPE` tells it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::Zset => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }

    /// How many tables it is made of.
    pub(in crate::machine) const fn tables(self) -> usize {
        match self {
            Self::String => 0,
            Self::List | Self::Set => 1,
            Self::Zset | Self::Hash => 2,
            Self::Stream => 4,
        }
    }

    /// Whether a value without rows in its first table stays; all others are gone with their last row.
    const fn may_be_empty(self) -> bool {
        matches!(self, Self::Stream)
    }
}

/// The tables of a collection, to be written to.
#[derive(Clone, Debug)]
pub(in crate::machine) struct Tables {
    tables: Vec<Table>,
    /// Whether somebody wanted to write since they were read.
    is_changed: bool,
}

impl Index<usize> for Tables {
    type Output = Table;

    fn index(&self, table: usize) -> &Table {
        &self.tables[table]
    }
}

impl IndexMut<usize> for Tables {
    fn index_mut(&mut self, table: usize) -> &mut Table {
        self.is_changed = true;
        &mut self.tables[table]
    }
}

impl Tables {
    /// Of a new collection.
    pub(in crate::machine) fn new(kind: Kind) -> Self {
        Self { tables: vec![Table::default(); kind.tables()], is_changed: false }
    }

    pub(super) fn of(tables: Vec<Table>) -> Self {
        Self { tables, is_changed: false }
    }

    /// The tables of a value that was packed.
    pub(super) fn unpack(kind: Kind, packed: &[u8]) -> Self {
        let tables = Packed(packed).map(|(_, run)| Table::of(run));
        Self::of(tables.take(kind.tables()).collect())
    }

    pub(super) const fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// To be read.
    pub(in crate::machine) fn value(&self) -> Value<'_> {
        Value(Content::Tables(&self.tables))
    }

    pub(super) fn into_tables(self) -> Vec<Table> {
        self.tables
    }

    pub(super) fn is_gone(&self, kind: Kind) -> bool {
        !kind.may_be_empty() && self.tables.first().is_none_or(Table::is_empty)
    }

    pub(super) fn sums(&self) -> (usize, u64) {
        sums(&self.tables)
    }

    /// Whether each is a single leaf, so that they can be packed.
    pub(super) fn are_small(&self) -> bool {
        self.tables.iter().all(|table| table.run().is_some())
    }

    /// Writes small tables one after the other, each after the numbers of its rows and bytes.
    pub(super) fn pack(&self, to: &mut Vec<u8>) {
        for table in &self.tables {
            let run = table.run().unwrap_or_default();
            put_number(to, table.len() as u64);
            put_number(to, run.len() as u64);
            to.extend_from_slice(run);
        }
    }
}

/// The bytes of tables, and the digest of their content.
pub(super) fn sums(tables: &[Table]) -> (usize, u64) {
    tables.iter().fold((0, 0), |(bytes, digest), table| {
        let sums = table.sums();
        (bytes + sums.bytes, mix(digest ^ sums.digest))
    })
}

/// The bytes of packed tables, counted as [`sums`] does.
pub(super) fn packed_bytes(packed: &[u8]) -> usize {
    Packed(packed).map(|(_, run)| run.len()).sum()
}

/// Small tables: how many rows each has, and the rows.
struct Packed<'a>(&'a [u8]);

impl<'a> Iterator for Packed<'a> {
    type Item = (usize, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let mut rest = self.0;
        let (rows, bytes) = (take_number(&mut rest)? as usize, take_number(&mut rest)? as usize);
        let (run, rest) = rest.split_at_checked(bytes)?;
        self.0 = rest;
        Some((rows, run))
    }
}

/// The tables of a collection, to be read.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::machine) struct Value<'a>(Content<'a>);

#[derive(Clone, Copy, Debug)]
enum Content<'a> {
    Packed(&'a [u8]),
    Tables(&'a [Table]),
}

impl Default for Content<'_> {
    fn default() -> Self {
        Self::Packed(&[])
    }
}

impl<'a> Value<'a> {
    pub(super) const fn packed(bytes: &'a [u8]) -> Self {
        Self(Content::Packed(bytes))
    }

    pub(super) const fn tables(tables: &'a [Table]) -> Self {
        Self(Content::Tables(tables))
    }

    /// The rows of one of its tables; none if it is not there.
    pub(in crate::machine) fn table(self, number: usize) -> Rows<'a> {
        match self.0 {
            Content::Packed(bytes) => {
                let found = Packed(bytes).nth(number);
                found.map(|(rows, run)| Rows::new(rows, Place::Run(run))).unwrap_or_default()
            }
            Content::Tables(tables) => tables.get(number).map(Table::rows).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests;
