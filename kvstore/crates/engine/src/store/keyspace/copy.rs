//! Copies of a value of any type under another key.

use std::convert::Infallible;

use super::Keyspace;
use crate::store::{
    kind::Kind,
    record::Record,
    string::{StringBuf, StringRef},
    tables::Tables,
    tier::Pins,
};

impl Keyspace {
    /// Copies the value of `record` to `key` at the current revision.
    pub(crate) fn put_value_of(&mut self, record: &Record, key: &[u8], expires_at: Option<u64>) {
        match record.kind() {
            Kind::String => self.put_string(key, record.string(&Pins::default()), self.revision, expires_at),
            kind => self.put_tables(key, kind, record.to_tables(), self.revision, expires_at),
        }
    }

    /// Gives `key`, a fresh copy of `record`, memory of its own, as it would have after loading a snapshot.
    /// Values on disk stay shared, since loading them needs no memory.
    pub(crate) fn unshare(&mut self, record: &Record, key: &[u8]) {
        if self.disk().is_some() {
            return;
        }
        let pins = Pins::bulk();
        let expires_at = record.expires_at();
        match (record.kind(), record.string(&pins)) {
            (_, StringRef::Chunked(chunks, _)) => {
                let mut string = StringBuf::default();
                string.pad(chunks.len());
                let Ok(()) = chunks.visit_pieces(|offset, piece| {
                    string.write(offset, piece);
                    Ok::<_, Infallible>(())
                });
                self.put_string(key, string.view(), self.revision, expires_at);
            }
            (Kind::String, _) => {}
            (kind, _) => {
                let mut tables = Tables::new(kind);
                for table in 0..kind.tables() {
                    let Ok(()) = record.tables(&pins).table(table).visit_all(|row| {
                        tables[table].push(row.key, row.value);
                        Ok::<_, Infallible>(())
                    });
                }
                self.put_tables(key, kind, tables, self.revision, expires_at);
            }
        }
    }
}
