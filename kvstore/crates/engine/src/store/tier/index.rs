//! Checkpoints in the blob store.
//!
//! The *index* is a snapshot in which *stubs* replace the values that are in blobs. It is stored in
//! *segments*, which are blobs too. The *root* is the blob with the highest odd number: `"KVINDEX"`, a format
//! byte, and then as varints the length of the caller's header, the header itself, and the segments' numbers.
//! It is written once everything that it refers to is durable, so a checkpoint is atomic.

use std::{
    io::{self, BufWriter, Cursor, Read, Write},
    mem,
    sync::{
        Mutex,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
};

use super::{
    blob::Blob,
    cache::{ValueCache, is_root, lock},
    disk::{Disk, Epoch, FIRST_EPOCH},
    queues::UnloadedPages,
};
use crate::spec::{put_varint, take_varint};

const FORMAT: &[u8; 8] = b"KVINDEX\x01";

const SEGMENT_BYTES: usize = 1 << 20;

/// The checkpoints of one group.
#[derive(Debug)]
pub(crate) struct Index {
    disk: Disk,
    last_begun: AtomicU32,
    /// The size of the last index.
    bytes: AtomicU64,
    /// Held while a checkpoint is written.
    saved: Mutex<Saved>,
}

#[derive(Debug, Default)]
struct Saved {
    epoch: Epoch,
    segments: Vec<u64>,
    /// Roots, and the segments of other checkpoints, to delete once the next root is durable.
    superseded: Vec<u64>,
}

/// The position of a checkpoint among the writes of its group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun {
    epoch: Epoch,
    /// All blobs of the checkpoint have lower numbers.
    end: u64,
}

/// The result of [`Index::open`].
pub(crate) struct Opened<T> {
    pub(crate) index: Index,
    /// The header and the content of the last checkpoint, if there is one.
    pub(crate) checkpoint: Option<(Vec<u8>, T)>,
    /// The blobs that the checkpoint does not refer to.
    pub(crate) orphans: Vec<u64>,
}

impl Index {
    /// Opens a group's last checkpoint, and decodes its index with `read`.
    pub(crate) fn open<T>(
        cache: &ValueCache,
        group: u32,
        read: impl FnOnce(&Disk, &mut dyn Read, &mut StubReader) -> io::Result<T>,
    ) -> io::Result<Opened<T>> {
        let (disk, numbers) = Disk::open(cache, group)?;
        let mut stubs =
            StubReader { disk: disk.clone(), blobs: vec![None; numbers.len()], numbers, siblings: None };
        let mut saved = Saved::default();
        let mut checkpoint = None;
        let mut bytes = 0;
        if let Some(&root) = stubs.numbers.iter().rfind(|number| is_root(**number)) {
            let (header, segments) = decode_root(&disk.read(root, None)?)?;
            let mut from = SegmentReader {
                disk: &disk,
                rest: segments.iter(),
                current: Cursor::default(),
                bytes: 0,
                failure: None,
            };
            let content = read(&disk, &mut from, &mut stubs);
            // An index with valid checksums that cannot be decoded is not damaged: a newer release wrote it.
            let content = content.map_err(|error| match disk.damage() {
                // A failed read keeps its kind, because it may succeed the next time.
                Some(damage) => io::Error::new(from.failure.unwrap_or(io::ErrorKind::InvalidData), damage),
                None => io::Error::new(io::ErrorKind::Unsupported, error),
            })?;
            checkpoint = Some((header, content));
            bytes = from.bytes;
            saved = Saved { epoch: FIRST_EPOCH, segments, superseded: vec![root] };
        }
        let unused = stubs.numbers.iter().zip(&stubs.blobs).filter(|(_, blob)| blob.is_none());
        let is_orphan = |number: &u64| {
            saved.segments.binary_search(number).is_err() && !saved.superseded.contains(number)
        };
        let orphans = unused.map(|(number, _)| *number).filter(is_orphan).collect();
        let index = Self { disk, last_begun: FIRST_EPOCH.into(), bytes: bytes.into(), saved: saved.into() };
        Ok(Opened { index, checkpoint, orphans })
    }

    pub(crate) const fn disk(&self) -> &Disk {
        &self.disk
    }

    /// The size of the last index.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub(crate) fn delete(&self, numbers: &[u64]) -> io::Result<()> {
        self.disk.cache().delete(numbers.iter().map(|number| self.disk.id(*number)))
    }

    /// Call this when the state for a checkpoint is frozen.
    pub(crate) fn begin(&self) -> Begun {
        Begun { epoch: self.last_begun.fetch_add(1, Relaxed) + 1, end: self.disk.cache().next_number() }
    }

    /// Writes a checkpoint, whose index comes from `write`, and deletes the blobs that only earlier
    /// checkpoints needed. The frozen state must stay alive until `write` is called.
    pub(crate) fn save(
        &self,
        Begun { epoch, end }: Begun,
        header: &[u8],
        write: impl FnOnce(&mut dyn Write, StubWriter) -> io::Result<()>,
    ) -> io::Result<()> {
        let cache = self.disk.cache();
        let mut saved = lock(&self.saved);
        if epoch < saved.epoch {
            return Err(io::Error::other("a later checkpoint has replaced this one"));
        }
        cache.flush(self.disk.group(), end)?;
        let mut segments = SegmentWriter { disk: &self.disk, numbers: Vec::new(), bytes: 0 };
        let mut to = BufWriter::with_capacity(SEGMENT_BYTES, &mut segments);
        let written =
            write(&mut to, StubWriter { epoch }).and_then(|()| to.flush()).and_then(|()| cache.sync());
        drop(to.into_parts());
        let SegmentWriter { numbers, bytes, .. } = segments;
        if let Err(error) = written {
            if self.delete(&numbers).is_err() {
                saved.superseded.extend(numbers);
            }
            return Err(error);
        }
        self.commit(&mut saved, header, numbers)?;
        saved.epoch = epoch;
        self.bytes.store(bytes, Relaxed);
        self.disk.advance(epoch);
        // The checkpoint is complete. The background thread retries what this fails to delete.
        let _ = cache.delete_dead();
        Ok(())
    }

    /// Gives the last checkpoint a new header.
    pub(crate) fn replace_header(&self, header: &[u8]) -> io::Result<()> {
        let mut saved = lock(&self.saved);
        let segments = saved.segments.clone();
        self.commit(&mut saved, header, segments)
    }

    /// Writes a root that refers to `segments`, which are durable and ascending.
    fn commit(&self, saved: &mut Saved, header: &[u8], segments: Vec<u64>) -> io::Result<()> {
        let cache = self.disk.cache();
        let mut bytes = FORMAT.to_vec();
        put_bytes(&mut bytes, header);
        segments.iter().for_each(|number| put_varint(&mut bytes, *number));
        let root = cache.next_number() + 1;
        if let Err(error) =
            cache.put([(self.disk.id(root), &bytes[..])].into_iter()).and_then(|()| cache.sync())
        {
            // After a crash, either the old or the new root may be current, so keep the segments of both.
            saved.superseded.extend(segments.into_iter().chain([root]));
            return Err(error);
        }
        saved.superseded.extend(mem::replace(&mut saved.segments, segments));
        saved.superseded.retain(|number| saved.segments.binary_search(number).is_err());
        if self.delete(&saved.superseded).is_ok() {
            saved.superseded.clear();
        }
        saved.superseded.push(root);
        Ok(())
    }
}

/// Returns the header and the numbers of the segments.
fn decode_root(root: &[u8]) -> io::Result<(Vec<u8>, Vec<u64>)> {
    let Some(mut rest) = root.strip_prefix(FORMAT) else {
        let message = "unknown checkpoint format; if a newer release wrote it, upgrade this node";
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    };
    let header = take_bytes(&mut rest)?.to_vec();
    let mut segments = Vec::new();
    while !rest.is_empty() {
        segments.push(take_number(&mut rest)?);
    }
    Ok((header, segments))
}

struct SegmentWriter<'a> {
    disk: &'a Disk,
    numbers: Vec<u64>,
    bytes: u64,
}

impl Write for SegmentWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let segment = &bytes[..bytes.len().min(SEGMENT_BYTES)];
        let number = self.disk.cache().next_number();
        self.numbers.push(number);
        self.disk.cache().put([(self.disk.id(number), segment)].into_iter())?;
        self.bytes += segment.len() as u64;
        Ok(segment.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct SegmentReader<'a> {
    disk: &'a Disk,
    rest: std::slice::Iter<'a, u64>,
    current: Cursor<Vec<u8>>,
    bytes: u64,
    failure: Option<io::ErrorKind>,
}

impl Read for SegmentReader<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64
            && let Some(number) = self.rest.next()
        {
            let segment =
                self.disk.read(*number, None).inspect_err(|error| self.failure = Some(error.kind()))?;
            self.current = Cursor::new(segment);
            self.bytes += self.current.get_ref().len() as u64;
        }
        self.current.read(to)
    }
}

/// Encodes the references to blobs for one checkpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StubWriter {
    epoch: Epoch,
}

impl StubWriter {
    pub(in crate::store) fn put_blob(self, to: &mut Vec<u8>, blob: &Blob) {
        blob.retain(self.epoch);
        put_varint(to, blob.number());
        put_varint(to, blob.len() as u64);
    }
}

/// Decodes the references to blobs. Values that shared a blob share it again.
pub(crate) struct StubReader {
    disk: Disk,
    /// The blobs on disk, ascending.
    numbers: Vec<u64>,
    /// For each of `numbers`, its handle once a stub has referred to it.
    blobs: Vec<Option<Blob>>,
    /// Set while the pages of a table or a long string are decoded.
    siblings: Option<UnloadedPages>,
}

impl StubReader {
    /// Runs `read`, which decodes the pages of one table or long string.
    pub(in crate::store) fn read_pages<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        self.siblings = Some(UnloadedPages::default());
        let value = read(self);
        self.siblings = None;
        value
    }

    pub(in crate::store) fn take_blob(&mut self, from: &mut &[u8]) -> io::Result<Blob> {
        let number = take_number(from)?;
        let len = take_number(from)? as u32;
        let at = self.numbers.binary_search(&number);
        let at =
            at.map_err(|_| self.disk.damaged(invalid(&format!("{} is missing", self.disk.id(number)))))?;
        if let Some(shared) = &self.blobs[at] {
            // The pages of this value now have two counters. Neither covers them all, so neither may reach 0.
            shared.siblings().into_iter().chain(&self.siblings).for_each(UnloadedPages::increment);
            return Ok(shared.clone());
        }
        Ok(self.blobs[at].insert(Blob::on_disk(&self.disk, self.siblings.clone(), number, len)).clone())
    }
}

pub(in crate::store) fn put_bytes(to: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(to, bytes.len() as u64);
    to.extend_from_slice(bytes);
}

pub(in crate::store) fn take_bytes<'a>(from: &mut &'a [u8]) -> io::Result<&'a [u8]> {
    let len = take_number(from)? as usize;
    from.split_off(..len).ok_or_else(malformed)
}

pub(in crate::store) fn take_number(from: &mut &[u8]) -> io::Result<u64> {
    take_varint(from).ok_or_else(malformed)
}

pub(in crate::store) fn malformed() -> io::Error {
    invalid("malformed checkpoint; if a newer release wrote it, upgrade this node")
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvstore_blobs::{MemoryBlobs, Operation};

    use super::*;

    #[test]
    fn a_failed_read_of_a_segment_is_not_reported_as_corruption() {
        let blobs = MemoryBlobs::new();
        let cache = ValueCache::new(Arc::new(blobs.clone()), 0).unwrap();
        let index = Index::open(&cache, 0, |_, _, _| Ok(())).unwrap().index;
        index.save(index.begin(), b"header", |to, _| to.write_all(b"index")).unwrap();
        let opened = Index::open(&cache, 0, |_, from, _| {
            blobs.fail(Operation::Get);
            io::read_to_string(from)
        });
        assert_eq!(opened.err().map(|error| error.kind()), Some(io::ErrorKind::Other));
    }
}
