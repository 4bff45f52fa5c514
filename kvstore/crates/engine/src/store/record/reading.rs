//! Reads a whole value, and computes the record's digest from the bytes that it has read instead of from cached sums.

use super::{Record, chunks_digest, key_digest, tables_digest};
use crate::store::{
    digest::{key_hash, record_digest},
    kind::Kind,
    string::StringRef,
    table::{Row, Summary},
    tables::add_table,
    tier::Pins,
};

/// A part of a value. The parts are in the order of a snapshot.
#[derive(Clone, Copy)]
pub(crate) enum Part<'a> {
    /// A whole string that is not stored in chunks.
    Flat(&'a [u8]),
    /// The start of a string in chunks, of which this many are not all zeros.
    Chunked {
        len: usize,
        pieces: usize,
    },
    /// One of those chunks, with its offset.
    Piece(usize, &'a [u8]),
    /// The start of a collection.
    Collection(Kind),
    /// The start of a table with this many rows.
    Table(usize),
    Row(Row<'a>),
}

impl Part<'_> {
    pub(crate) fn bytes(self) -> usize {
        match self {
            Self::Flat(bytes) | Self::Piece(_, bytes) => bytes.len(),
            Self::Row(row) => row.bytes(),
            Self::Chunked { .. } | Self::Collection(_) | Self::Table(_) => 0,
        }
    }
}

/// The result of [`Record::read_parts`].
#[derive(Clone, Copy)]
pub(crate) struct Reading {
    /// The digest of the record as it is now.
    pub(crate) digest: u64,
    /// Whether the record is as the last command has left it.
    pub(crate) is_intact: bool,
}

impl Record {
    /// Passes the value to `visit`. Holds one leaf or chunk at a time, and adds none to the cache.
    pub(crate) fn read_parts<E>(
        &self,
        mut visit: impl FnMut(Part<'_>) -> Result<(), E>,
    ) -> Result<Reading, E> {
        let pins = Pins::bulk();
        let hash = key_hash(self.key());
        let key = key_digest(hash, self.expires_at());
        let mut is_intact = hash == self.hash;
        let digest = match (self.kind(), self.string(&pins)) {
            (_, StringRef::Chunked(chunks, _)) => {
                visit(Part::Chunked { len: chunks.len(), pieces: chunks.count_pieces() })?;
                let content = chunks.read_pieces(|offset, piece| visit(Part::Piece(offset, piece)))?;
                chunks_digest(key, content, self.revision())
            }
            (Kind::String, string) => {
                let value = string.as_flat().unwrap_or_default();
                visit(Part::Flat(value))?;
                record_digest(key, value, self.revision())
            }
            (kind, _) => {
                visit(Part::Collection(kind))?;
                let mut content = 0;
                for table in 0..kind.tables() {
                    let rows = self.tables(&pins).table(table);
                    visit(Part::Table(rows.len()))?;
                    let mut summary = Summary::NONE;
                    rows.visit_all(|row| {
                        summary = summary.then(Summary::of(row));
                        visit(Part::Row(row))
                    })?;
                    is_intact &= summary.rows == rows.len();
                    content = add_table(content, summary.digest);
                }
                tables_digest(key, kind, content, self.revision())
            }
        };
        Ok(Reading { digest, is_intact: is_intact && digest == self.number(super::DIGEST) })
    }
}
