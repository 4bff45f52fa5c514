//! The backup file of a service.
//!
//! ```text
//! file  = a part for each shard in order, or one part
//! part  = "PXBACKUP" format u8, a block with the header as JSON, blocks with the snapshot, an empty block
//! block = length u32, CRC-32C u32, bytes                                                     little-endian
//! ```
//!
//! Each checksum covers the lengths and bytes of the part so far, so missing and reordered blocks are detected.

use std::{
    io::{self, BufWriter, Cursor, Read, Write},
    ops::ControlFlow::{self, Break, Continue},
    time::UNIX_EPOCH,
};

use paxos::{GroupId, NodeId, Slot, SnapshotSource, StateMachine};
use serde::{Deserialize, Serialize};

use crate::{program::Program, shards::GROUP};

const MAGIC: [u8; 8] = *b"PXBACKUP";
const FORMAT: u8 = 1;
const MAX_BLOCK_BYTES: usize = 256 << 10;

/// Describes a backup. If the service is sharded, `node`, `slot` and `taken_at` are those of the first shard.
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
    /// What a rescued backup may lack, or include in excess.
    pub caveats: Vec<String>,
    /// The number of shards; 0 if the service is not sharded.
    pub shards: u16,
    /// The group whose state follows.
    group: u32,
}

impl BackupHeader {
    pub(crate) fn new(
        program: Program,
        cluster: String,
        node: NodeId,
        groups: u16,
        group: GroupId,
        slot: Slot,
    ) -> Self {
        Self {
            id: format!("{:016x}", fastrand::u64(..)),
            program: program.name.into(),
            version: program.version.into(),
            cluster,
            node: node.0,
            slot: slot.0,
            taken_at: UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
            caveats: Vec::new(),
            shards: groups - 1,
            group: group.0,
        }
    }

    /// Adds the caveats of a later part.
    pub(crate) fn merge(mut self, part: Self) -> Self {
        self.caveats.extend(part.caveats);
        self
    }
}

/// Writes one part, and flushes `to`. Blocks.
pub(crate) fn write(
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

/// Reads the snapshot in one part. It returns only bytes whose checksum is correct.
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
            _ if MAGIC.starts_with(&start) => return Err(invalid("it is empty or truncated")),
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

    /// Reads and verifies the rest of the part.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        io::copy(&mut self, &mut io::sink()).map(drop)
    }

    fn next_block(&mut self) -> io::Result<Vec<u8>> {
        let offset = self.offset;
        let damaged = || invalid(format!("the block at byte {offset} is damaged"));
        let mut read = |bytes: &mut [u8]| {
            self.from.read_exact(bytes).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => {
                    invalid(format!("it is truncated within the block at byte {offset}"))
                }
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
        self.checksum = checksum;
        self.offset = offset + 8 + u64::from(length);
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

/// Reads and verifies a whole backup. Blocks.
pub(crate) fn verify(program: Program, from: impl Read) -> io::Result<BackupHeader> {
    read_parts(program, from, |_, _| Ok(Continue(())))
}

/// Replaces the state of `machine` with that of `shard`, or with that of a service without shards. The machine must
/// be discarded if this fails. Blocks.
pub(crate) fn restore(
    program: Program,
    from: impl Read,
    shard: Option<GroupId>,
    machine: &mut dyn StateMachine,
) -> io::Result<()> {
    let visit = |header: &BackupHeader, state: &mut dyn Read| {
        match (shard, header.shards) {
            (None, 0) => {}
            (None, shards) => return Err(invalid(format!("it has {shards} shards"))),
            (Some(GroupId(group)), shards) if group == 0 || group > shards.into() => {
                return Err(invalid(format!("it has {shards} shards, and so no group {group}")));
            }
            (Some(GroupId(group)), _) if group != header.group => return Ok(Continue(())),
            (Some(_), _) => {}
        }
        machine.restore(Slot(header.slot), state).map_err(|error| invalid(error.text()))?;
        Ok(if shard.is_some() { Break(()) } else { Continue(()) })
    };
    read_parts(program, from, visit).map(drop)
}

/// Verifies the parts up to the one at which `visit` breaks, and returns their merged header.
fn read_parts(
    program: Program,
    mut from: impl Read,
    mut visit: impl FnMut(&BackupHeader, &mut dyn Read) -> io::Result<ControlFlow<()>>,
) -> io::Result<BackupHeader> {
    let mut read = |from: &mut dyn Read, group: u32, first: Option<&BackupHeader>| {
        let (header, mut reader) = open(program, from)?;
        let is_other =
            |first: &BackupHeader| (&first.cluster, first.shards) != (&header.cluster, header.shards);
        if header.group != group || first.is_some_and(is_other) {
            return Err(invalid(format!(
                "it has group {} of cluster {:?} instead",
                header.group, header.cluster
            )));
        }
        let flow = visit(&header, &mut reader)?;
        reader.finish().map(|()| (header, flow))
    };
    let (mut whole, mut flow) = read(&mut from, GROUP.0, None)?;
    for group in 2..=u32::from(whole.shards) {
        if flow.is_break() {
            break;
        }
        let failed =
            |error: io::Error| io::Error::new(error.kind(), format!("the part for group {group}: {error}"));
        let (part, next) = read(&mut from, group, Some(&whole)).map_err(failed)?;
        whole = whole.merge(part);
        flow = next;
    }
    if flow.is_continue() && from.read(&mut [0])? > 0 {
        return Err(invalid("it has unexpected data after its end"));
    }
    Ok(whole)
}

/// Verifies `file` as a backup of the program `fuzz`.
#[cfg(fuzzing)]
pub fn fuzz_backup(file: &[u8]) {
    let _ = verify(Program::new("fuzz"), file);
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

    const PROGRAM: Program = Program::new("test");

    fn part(group: u32, shards: u16, state: &[u8]) -> Vec<u8> {
        let header = serde_json::json!({
            "id": "1", "program": "test", "version": "1", "cluster": "c", "node": 1, "slot": 7, "taken_at": 0,
            "caveats": [], "shards": shards, "group": group,
        });
        let mut file = Vec::new();
        write(&mut file, &serde_json::from_value(header).unwrap(), Box::new(State(state.into()))).unwrap();
        file
    }

    fn saved(state: &[u8]) -> Vec<u8> {
        part(1, 0, state)
    }

    fn read(file: &[u8]) -> io::Result<Vec<u8>> {
        let mut states = Vec::new();
        read_parts(PROGRAM, file, |_, state| state.read_to_end(&mut states).map(|_| Continue(())))?;
        Ok(states)
    }

    #[test]
    fn a_sharded_backup_needs_every_shard_once_and_in_order() {
        let of = |groups: &[u8]| {
            read(&groups.iter().flat_map(|it| part((*it).into(), 3, &[*it])).collect::<Vec<_>>())
        };
        assert_eq!(of(&[1, 2, 3]).unwrap(), [1, 2, 3]);
        for groups in [&[1, 2][..], &[2, 3], &[1, 3, 2], &[1, 2, 2], &[1, 2, 3, 3]] {
            assert!(of(groups).is_err(), "{groups:?}");
        }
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
        let file = [part(1, 2, b"some state"), part(2, 2, b"more")].concat();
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
