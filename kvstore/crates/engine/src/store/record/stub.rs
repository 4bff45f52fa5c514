//! Records whose values are in blobs: how they are made, and how a checkpoint stores them.
//!
//! A stub holds the record's kind, digest and form, the references to its blobs, and the metadata that must
//! be available without reading them, such as sizes.

use std::{io, sync::OnceLock};

use triomphe::Arc;

use super::{Body, HashedKey, Large, Record, Stored, begin, key_digest, set_head};
use crate::spec::put_varint;
use crate::store::{
    chunks::Chunks,
    digest::record_digest,
    kind::Kind,
    table::{Edge, Table},
    tier::{Blob, Disk, StubReader, StubWriter, malformed, take_number},
};

/// The forms of a stub.
const STRING: u64 = 0;

const PACKED: u64 = 1;

const CHUNKS: u64 = 2;

const TABLES: u64 = 3;

/// A packed collection in a blob, with everything that metering and expiry need.
#[derive(Clone)]
pub(super) struct Packed {
    pub(super) blob: Blob,
    pub(super) elements: u32,
    pub(super) value_bytes: u32,
    /// The earliest expiry time of a hash field or an idempotent ID, or 0.
    pub(super) field_expiry: u64,
}

impl Record {
    /// Builds the record of a string that is stored in one blob. `value` is the content of `blob`.
    pub(in crate::store) fn of_blob(
        name: &HashedKey<'_>,
        blob: Blob,
        value: &[u8],
        revision: u64,
        expires_at: Option<u64>,
    ) -> Self {
        let digest = record_digest(key_digest(name.hash, expires_at), value, revision);
        Self::of_body(name, Kind::String, Body::String(blob, OnceLock::new()), revision, digest, expires_at)
    }

    pub(super) fn of_body(
        name: &HashedKey<'_>,
        kind: Kind,
        body: Body,
        revision: u64,
        digest: u64,
        expires_at: Option<u64>,
    ) -> Self {
        let expiry_bytes = expires_at.map_or(0, |_| super::EXPIRY_BYTES);
        let mut head = Vec::with_capacity(super::HEADER_BYTES + expiry_bytes + name.key.len());
        begin(&mut head, name, kind, expires_at);
        set_head(&mut head, revision, digest);
        Self { hash: name.hash, stored: Stored::Large(Arc::new(Large { head: head.into(), body })) }
    }

    /// Moves what the last write changed in a collection or a chunked string into blobs.
    pub(in crate::store) fn seal(&mut self, disk: &Disk) {
        if let Stored::Large(large) = &mut self.stored {
            match &mut Arc::make_mut(large).body {
                Body::Tables(tables) => tables.iter_mut().for_each(|table| table.seal(disk)),
                Body::Chunks(chunks) => chunks.seal(disk),
                Body::String(..) | Body::Packed(_) => {}
            }
            return;
        }
        let bytes = self.bytes();
        let value = self.key_and_rest().1;
        if disk.accepts(value.len()) {
            let packed = Packed {
                blob: Blob::new(disk, Arc::new(value.to_vec())),
                elements: self.element_count() as u32,
                value_bytes: self.value_bytes() as u32,
                field_expiry: self.next_field_expiry().unwrap_or_default(),
            };
            let head = bytes[..bytes.len() - value.len()].into();
            self.stored = Stored::Large(Arc::new(Large { head, body: Body::Packed(packed) }));
        }
    }

    /// Whether the whole value is known to be in memory.
    pub(crate) fn is_cached(&self) -> bool {
        match self.body() {
            None => true,
            Some(Body::String(blob, _) | Body::Packed(Packed { blob, .. })) => blob.is_cached(),
            Some(Body::Chunks(chunks)) => chunks.any_blob().is_none_or(Blob::are_siblings_cached),
            Some(Body::Tables(tables)) => {
                tables.iter().filter_map(Table::any_blob).all(Blob::are_siblings_cached)
            }
        }
    }

    /// Whether the pages that a push or a pop needs at one end of a list or a stream are in memory. A push of
    /// many elements repacks a table that is not large.
    pub(crate) fn is_cached_at(&self, edge: Edge) -> bool {
        match self.body() {
            Some(Body::Tables(tables)) if tables.first().is_some_and(Table::is_large) => {
                tables.first().and_then(|table| table.blob_at(edge)).is_none_or(Blob::is_cached)
            }
            _ => self.is_cached(),
        }
    }

    /// If the value is a single blob that is not in memory, returns a closure that loads it.
    pub(crate) fn loader(&self) -> Option<impl Fn() + Sync> {
        let (Body::String(blob, _) | Body::Packed(Packed { blob, .. })) = self.body()? else { return None };
        (!blob.is_cached()).then_some(move || drop(blob.load()))
    }

    /// Encodes the value as a stub. Returns false, and writes nothing, if the value is stored with its key.
    pub(crate) fn write_stub(&self, stubs: StubWriter, to: &mut Vec<u8>) -> bool {
        let Some(body) = self.body() else { return false };
        put_varint(to, self.kind().number().into());
        put_varint(to, self.number(super::DIGEST));
        match body {
            Body::String(blob, _) => {
                put_varint(to, STRING);
                stubs.put_blob(to, blob);
            }
            Body::Packed(Packed { blob, elements, value_bytes, field_expiry }) => {
                put_varint(to, PACKED);
                stubs.put_blob(to, blob);
                for number in [(*elements).into(), (*value_bytes).into(), *field_expiry] {
                    put_varint(to, number);
                }
            }
            Body::Chunks(chunks) => {
                put_varint(to, CHUNKS);
                chunks.write_stub(stubs, to);
            }
            Body::Tables(tables) => {
                put_varint(to, TABLES);
                tables.iter().for_each(|table| table.write_stub(stubs, to));
            }
        }
        true
    }

    /// The inverse of [`write_stub`](Self::write_stub).
    pub(crate) fn read_stub(
        stubs: &mut StubReader,
        mut stub: &[u8],
        key: &[u8],
        revision: u64,
        expires_at: Option<u64>,
    ) -> io::Result<Self> {
        let from = &mut stub;
        let kind = u8::try_from(take_number(from)?).ok().and_then(Kind::from_number).ok_or_else(malformed)?;
        let digest = take_number(from)?;
        let body = match take_number(from)? {
            STRING => Body::String(stubs.take_blob(from)?, OnceLock::new()),
            PACKED => Body::Packed(Packed {
                blob: stubs.take_blob(from)?,
                elements: take_number(from)? as u32,
                value_bytes: take_number(from)? as u32,
                field_expiry: take_number(from)?,
            }),
            CHUNKS => Body::Chunks(Box::new(stubs.read_pages(|stubs| Chunks::read_stub(stubs, from))?)),
            TABLES => Body::Tables(
                (0..kind.tables())
                    .map(|_| stubs.read_pages(|stubs| Table::read_stub(stubs, from)))
                    .collect::<Result<_, _>>()?,
            ),
            _ => return Err(malformed()),
        };
        Ok(Self::of_body(&HashedKey::of(key), kind, body, revision, digest, expires_at))
    }
}
