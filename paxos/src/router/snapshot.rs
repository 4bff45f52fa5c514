//! A router's snapshot: the snapshots of its machines, concatenated.
//!
//! It starts with `PRTR`, a version byte, the number of machines and their ids. Each machine's snapshot
//! follows in the same order, as length-prefixed chunks that end with a zero length. Counts, ids and lengths
//! are little-endian `u32`s.

use core::mem;
use std::{
    boxed::Box,
    format,
    io::{self, Read, Write},
    vec::Vec,
};

use super::routes::MachineId;
use crate::state_machine::{MachineError, SnapshotSource};

const MAGIC: [u8; 4] = *b"PRTR";
const VERSION: u8 = 1;
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// The frozen states of all machines.
pub(super) struct Frozen(pub(super) Vec<(MachineId, Box<dyn SnapshotSource>)>);

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(&MAGIC)?;
        to.write_all(&[VERSION])?;
        let count = u32::try_from(self.0.len()).map_err(io::Error::other)?;
        to.write_all(&count.to_le_bytes())?;
        for (id, _) in &self.0 {
            to.write_all(&id.0.to_le_bytes())?;
        }
        for (_, source) in self.0 {
            let mut chunks = Chunks { to, chunk: Vec::with_capacity(CHUNK_BYTES) };
            source.write_to(&mut chunks)?;
            chunks.flush()?;
            to.write_all(&0_u32.to_le_bytes())?;
        }
        Ok(())
    }
}

/// Frames its input as non-empty, length-prefixed chunks.
struct Chunks<'a> {
    to: &'a mut dyn Write,
    chunk: Vec<u8>,
}

impl Write for Chunks<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.flush()?;
        }
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = mem::take(&mut self.chunk);
        if !chunk.is_empty() {
            self.to.write_all(&(chunk.len() as u32).to_le_bytes())?;
            self.to.write_all(&chunk)?;
        }
        self.chunk = chunk;
        self.chunk.clear();
        Ok(())
    }
}

/// One machine's part of a snapshot.
pub(super) struct Part<'a> {
    from: &'a mut dyn Read,
    /// The unread bytes of the current chunk.
    left: u32,
    ended: bool,
}

impl<'a> Part<'a> {
    pub(super) fn new(from: &'a mut dyn Read) -> Self {
        Self { from, left: 0, ended: false }
    }
}

impl Read for Part<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 && !self.ended {
            self.left = read_u32(self.from)?;
            self.ended = self.left == 0;
        }
        let count = into.len().min(self.left as usize);
        let read = self.from.read(&mut into[..count])?;
        if read == 0 && count > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.left -= read as u32;
        Ok(read)
    }
}

fn read_u32(from: &mut dyn Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    from.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

pub(super) fn cannot_read(error: io::Error) -> MachineError {
    MachineError::new(format!("cannot read the router's snapshot: {error}"))
}

pub(super) fn read_ids(from: &mut dyn Read) -> Result<Vec<MachineId>, MachineError> {
    let mut header = [0; 5];
    from.read_exact(&mut header).map_err(cannot_read)?;
    let [m0, m1, m2, m3, version] = header;
    if [m0, m1, m2, m3] != MAGIC {
        return Err(MachineError::new(
            "the snapshot was not written by a router: it belongs to another service, or was taken before \
             the machine was added to a router",
        ));
    }
    if version != VERSION {
        return Err(MachineError::new(format!(
            "the router's snapshot has format {version}; this version reads format {VERSION}"
        )));
    }
    let count = read_u32(from).map_err(cannot_read)?;
    let ids = (0..count).map(|_| read_u32(from).map(MachineId).map_err(cannot_read));
    let ids: Vec<MachineId> = ids.collect::<Result<_, _>>()?;
    if ids.is_sorted_by(|a, b| a < b) {
        Ok(ids)
    } else {
        Err(MachineError::new("the router's snapshot does not list its machines in order"))
    }
}
