//! The backup file.
//!
//! ```text
//! file  = "PXBACKUP" format u8, a block with the header as JSON, blocks with the snapshot, an empty block
//! block = length u32, CRC-32C u32, bytes                                                     little-endian
//! ```
//!
//! Each checksum covers the lengths and bytes of all blocks so far, so missing and reordered blocks are detected.

use std::{
    io::{self, BufWriter, Cursor, Read, Write},
    time::UNIX_EPOCH,
};

use paxos::{NodeId, Slot, SnapshotSource, StateMachine};
use serde::{Deserialize, Serialize};

use crate::common::Program;

const MAGIC: [u8; 8] = *b"PXBACKUP";
const FORMAT: u8 = 1;
const MAX_BLOCK_BYTES: usize = 256 << 10;

/// Describes a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupHeader {
    /// Distinguishes it from all other backups.
    pub id: String,
    /// The name of the program that took it.
    pub program: String,
    /// That program's version.
    pub version: String,
    /// The cluster's name, or its id.
    pub cluster: String,
    /// The node that it was taken from.
    pub node: u64,
    /// The last slot that it includes.
    pub slot: u64,
    /// Milliseconds since the Unix epoch.
    pub taken_at: u64,
    /// What a backup of a stopped node may lack, or include in excess.
    pub caveats: Vec<String>,
}

impl BackupHeader {
    pub(crate) fn new(program: Program, version: &str, cluster: String, node: NodeId, slot: Slot) -> Self {
        Self {
            id: format!("{:016x}", fastrand::u64(..)),
            program: program.name.into(),
            version: version.into(),
            cluster,
            node: node.0,
            slot: slot.0,
            taken_at: UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
            caveats: Vec::new(),
        }
    }
}

/// Writes a whole backup, and flushes `to`. Blocks.
pub(super) fn write(
    mut to: impl Write,
    header: &BackupHeader,
    state: Box<dyn SnapshotSource>,
) -> io::Result<()> {
    to.write_all(&[&MAGIC[..], &[FORMAT]].concat())?;
    let mut blocks = Blocks { to, checksum: 0 };
    blocks.append(&serde_json::to_vec(header)?)?;
    let mut buffered = BufWriter::with_capacity(MAX_BLOCK_BYTES, blocks);
    state.write_to(&mut buffered)?;
    let mut blocks = buffered.into_inner()?;
    blocks.append(&[])?;
    blocks.flush()
}

fn extend(checksum: u32, block: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(checksum, &(block.len() as u32).to_le_bytes()), block)
}

struct Blocks<W> {
    to: W,
    checksum: u32,
}

impl<W: Write> Blocks<W> {
    fn append(&mut self, block: &[u8]) -> io::Result<()> {
        self.checksum = extend(self.checksum, block);
        self.to.write_all([block.len() as u32, self.checksum].map(u32::to_le_bytes).as_flattened())?;
        self.to.write_all(block)
    }
}

impl<W: Write> Write for Blocks<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        bytes.chunks(MAX_BLOCK_BYTES).try_for_each(|block| self.append(block)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

/// Reads the snapshot in a backup. It returns only bytes whose checksum is correct.
pub(crate) struct Reader<R> {
    from: R,
    block: Cursor<Vec<u8>>,
    checksum: u32,
    offset: u64,
    has_ended: bool,
}

impl<R: Read> Reader<R> {
    pub(crate) fn open(mut from: R) -> io::Result<(BackupHeader, Self)> {
        let mut start = Vec::new();
        (&mut from).take(MAGIC.len() as u64 + 1).read_to_end(&mut start)?;
        match start.strip_prefix(&MAGIC) {
            Some([FORMAT]) => {}
            Some([format]) => {
                return Err(invalid(format!("it has format {format}; use the release that saved it")));
            }
            _ if start.starts_with(b"SQLite") => {
                return Err(invalid("it is a SQLite database; use 'serve --import'"));
            }
            _ => return Err(invalid("it is not a file that 'backup save' has written")),
        }
        let mut reader = Self {
            from,
            block: Cursor::default(),
            checksum: 0,
            offset: start.len() as u64,
            has_ended: false,
        };
        Ok((serde_json::from_slice(&reader.next_block()?)?, reader))
    }

    /// Reads and verifies the rest.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        io::copy(&mut self, &mut io::sink())?;
        match self.from.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(invalid(format!("it has unexpected data after byte {}", self.offset))),
        }
    }

    fn next_block(&mut self) -> io::Result<Vec<u8>> {
        let offset = self.offset;
        let damaged = || invalid(format!("the block at byte {offset} is damaged"));
        let mut read = |bytes: &mut [u8]| {
            self.from.read_exact(bytes).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => invalid(format!("it is truncated after byte {offset}")),
                _ => error,
            })
        };
        let mut words = [[0; 4]; 2];
        read(words.as_flattened_mut())?;
        let [length, checksum] = words.map(u32::from_le_bytes);
        if length as usize > MAX_BLOCK_BYTES {
            return Err(damaged());
        }
        let mut block = vec![0; length as usize];
        read(&mut block)?;
        if extend(self.checksum, &block) != checksum {
            return Err(damaged());
        }
        (self.checksum, self.offset) = (checksum, offset + 8 + u64::from(length));
        Ok(block)
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.has_ended && self.block.position() == self.block.get_ref().len() as u64 {
            self.block = Cursor::new(self.next_block()?);
            self.has_ended = self.block.get_ref().is_empty();
        }
        self.block.read(buffer)
    }
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Opens a backup that `program` has saved.
pub(crate) fn open<R: Read>(program: Program, from: R) -> io::Result<(BackupHeader, Reader<R>)> {
    let (header, reader) = Reader::open(from)?;
    if header.program != program.name {
        return Err(invalid(format!("it belongs to the program {:?}", header.program)));
    }
    Ok((header, reader))
}

/// Replaces the state of `machine`, which must be discarded if this fails. Blocks.
pub(crate) fn restore(program: Program, from: impl Read, machine: &mut dyn StateMachine) -> io::Result<()> {
    let (header, mut reader) = open(program, from)?;
    machine.restore(Slot(header.slot), &mut reader).map_err(|error| invalid(error.0))?;
    reader.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct State(Vec<u8>);

    impl SnapshotSource for State {
        fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
            to.write_all(&self.0)
        }
    }

    fn saved(state: &[u8]) -> Vec<u8> {
        let (header, mut file) =
            (BackupHeader::new(Program::service("test"), "1", "c".into(), NodeId(1), Slot(7)), Vec::new());
        write(&mut file, &header, Box::new(State(state.into()))).unwrap();
        file
    }

    fn read(file: &[u8]) -> io::Result<Vec<u8>> {
        let ((_, mut reader), mut state) = (Reader::open(file)?, Vec::new());
        reader.read_to_end(&mut state)?;
        reader.finish().map(|()| state)
    }

    #[test]
    fn a_state_of_any_size_is_read_back() {
        for size in [0, 1, MAX_BLOCK_BYTES, 2 * MAX_BLOCK_BYTES + 1] {
            let state: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
            assert!(read(&saved(&state)).unwrap() == state, "{size}");
        }
    }

    #[test]
    fn every_truncation_and_every_flipped_byte_is_detected() {
        let file = saved(b"some state");
        for at in 0..file.len() {
            let mut flipped = file.clone();
            flipped[at] ^= 1;
            assert!(read(&file[..at]).is_err() && read(&flipped).is_err(), "{at}");
        }
        assert!(read(&[&file[..], b"\n"].concat()).is_err());
    }

    #[test]
    fn a_missing_block_is_detected() {
        let mut file = saved(&vec![7; 2 * MAX_BLOCK_BYTES]);
        file.drain(file.len() - 16 - MAX_BLOCK_BYTES..file.len() - 8);
        assert!(read(&file).unwrap_err().to_string().contains("damaged"));
    }
}
