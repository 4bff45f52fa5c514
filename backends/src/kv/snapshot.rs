//! Streams a whole state, in a form that is the same for all engines.
//!
//! ```text
//! snapshot = "PXKV0001", (length u32, entries)*, 0 u32, digest u64        big-endian
//! entry    = key length u32, record length u32, key, record               ascending
//! ```

use std::{
    io::{self, Read, Write},
    mem,
    ops::Range,
};

use bytes::Bytes;
use paxos::SnapshotSource;

use super::{
    engine::BATCH_BYTES,
    fault::{Fault, Kind, guarded},
    key::Key,
    layers::Layer,
    record::{self, Header, Sums},
    store::{CHANGE_BYTES, Position, Store},
    transaction::MAX_VALUE_BYTES,
    view::View,
};

const MAGIC: [u8; 8] = *b"PXKV0001";
const CHUNK_BYTES: usize = 256 << 10;

pub(super) struct Frozen {
    view: View,
    digest: u64,
}

impl Frozen {
    pub(super) fn of(store: &Store) -> Result<Self, Fault> {
        Ok(Self { view: View::of(&store.shared)?, digest: store.header.sums.digest })
    }

    /// Visits the records of all tables. Their hashes must add up to the digest, or the engine has lost some.
    pub(super) fn read<E: From<Fault>>(
        &self,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rest = self.digest;
        self.read_range(record::all_tables(), |key, stored| {
            rest = rest.wrapping_sub(self.view.recorded(|| record::parse(&key, &stored))?.0);
            visit(key, stored)
        })?;
        let mismatch = || Kind::Damage.because("the stored values do not match the state's digest");
        Ok(self.view.recorded(|| if rest == 0 { Ok(()) } else { Err(mismatch()) })?)
    }

    /// Computes them from all rows.
    pub(super) fn sums(&self) -> Result<Sums, Fault> {
        let mut sums = Sums::default();
        self.read(|key, stored| record::parse(&key, &stored).map(|row| sums.add(&key, row))).map(|()| sums)
    }

    pub(super) fn read_range<E: From<Fault>>(
        &self,
        keys: Range<Vec<u8>>,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut cursor = self.view.cursor(keys);
        while let Some((key, stored)) = self.view.recorded(|| guarded(|| cursor.next(false)))? {
            visit(key, stored)?;
        }
        Ok(())
    }
}

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&MAGIC)?;
        let mut send = |chunk: Vec<u8>| {
            to.write_all(&(chunk.len() as u32).to_be_bytes()).and_then(|()| to.write_all(&chunk))
        };
        let mut chunk = Vec::new();
        self.read(|key, stored| {
            (key.len() as u32, stored.len() as u32).encode(&mut chunk);
            chunk.extend_from_slice(&key);
            chunk.extend_from_slice(&stored);
            if chunk.len() < CHUNK_BYTES { Ok(()) } else { send(mem::take(&mut chunk)) }
        })?;
        if !chunk.is_empty() {
            send(chunk)?;
        }
        send(Vec::new())?;
        to.write_all(&self.digest.to_be_bytes())
    }
}

/// Fills an empty store, and syncs it. Reads no byte beyond the snapshot.
pub(super) fn receive(from: &mut dyn Read, store: &mut Store, header: Header) -> io::Result<()> {
    let malformed =
        || io::Error::other("the snapshot is damaged, or not that of a key-value service of this release");
    if read_array(from)? != MAGIC {
        return Err(malformed());
    }
    let mut loader = Loader::new(store);
    let mut sums = Sums::default();
    while let length @ 1.. = u32::from_be_bytes(read_array(from)?) as usize {
        if length > 2 * CHUNK_BYTES + MAX_VALUE_BYTES {
            return Err(malformed());
        }
        let mut chunk = vec![0; length];
        from.read_exact(&mut chunk)?;
        let chunk = Bytes::from(chunk);
        let mut rest = &*chunk;
        while !rest.is_empty() {
            let (key, stored) = take_entry(&mut rest).ok_or_else(malformed)?;
            sums.add(key, record::parse(key, stored).map_err(|_| malformed())?);
            loader.add(chunk.slice_ref(key), chunk.slice_ref(stored))?;
        }
    }
    if read_array(from)? != sums.digest.to_be_bytes() {
        return Err(malformed());
    }
    loader.finish(Header { sums, ..header })
}

fn take_entry<'a>(from: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (key, stored): (u32, u32) = Key::decode(from)?;
    Some((from.split_off(..key as usize)?, from.split_off(..stored as usize)?))
}

fn read_array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

/// Collects one batch while the engine commits the previous one.
pub(super) struct Loader<'a> {
    store: &'a mut Store,
    batch: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
    previous: Position,
}

impl<'a> Loader<'a> {
    pub(super) fn new(store: &'a mut Store) -> Self {
        Self { store, batch: Vec::new(), bytes: 0, previous: Position::default() }
    }

    pub(super) fn add(&mut self, key: Bytes, stored: Bytes) -> Result<(), Fault> {
        self.bytes += CHANGE_BYTES + key.len() + stored.len();
        self.batch.push((key, Some(stored)));
        if self.bytes >= 2 * BATCH_BYTES {
            self.store.shared.sync(self.previous)?;
            self.store.write(self.batch.drain(..).collect(), self.store.header);
            self.bytes = 0;
            self.previous = self.store.end();
        }
        Ok(())
    }

    pub(super) fn finish(self, header: Header) -> io::Result<()> {
        self.store.write(Layer::from_iter(self.batch), header);
        Ok(self.store.shared.sync(self.store.end())?)
    }
}
