//! The state as a stream of bytes.
//!
//! `"KVSTORE" [format]`, then what the format has, then a CRC-32C of everything before it. Numbers are 64-bit little-endian;
//! strings have their length in front.
//!
//! - Format 1, at the first level: the revision, the number of keys and of nodes, the records (`revision key value`), the nodes
//!   (`id resp http`). Nodes of the first release read it.
//! - Format 2: the level, the number of groups, the clock, the revision, and sections, each with its kind and the number of its entries in front: a
//!   database (its number, then records: revision, deadline or 0, key, [kind](Kind), value), the nodes, the scripts (the
//!   revision at which each was last used, its text), the users (the revision, then names and rules), the end. The value of a
//!   collection is the number of its tables, and each table the number of its rows, then `key value` of each.

use std::io::{self, BufWriter, Read, Write};

use paxos::SnapshotSource;

use super::{Kind, Level, NodeAddresses, Record, State, users::Users, values::Tables};
use crate::shards::Shards;

const FIRST_FORMAT: &[u8; 8] = b"KVSTORE\x01";
const FORMAT: &[u8; 8] = b"KVSTORE\x02";

/// No key, value or row is as long; a row can be longer than any value, as an entry of a stream with several fields is.
const MAX_STRING_BYTES: usize = 1 << 30;

/// A frozen state that will be written.
pub(super) struct Frozen(pub(super) State);

/// What a section of format 2 holds.
const END: u64 = 0;
const DATABASE: u64 = 1;
const NODES: u64 = 2;
const SCRIPTS: u64 = 3;
const USERS: u64 = 4;

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let mut out = Writer(BufWriter::with_capacity(64 << 10, Summed::new(to)));
        let state = &self.0;
        if state.level == Level::FIRST {
            out.bytes(FIRST_FORMAT)?;
            out.number(state.space.revision)?;
            out.number(state.space.len())?;
            out.number(state.nodes.len() as u64)?;
            for record in state.space.iter() {
                out.number(record.revision())?;
                out.string(record.key())?;
                out.string(record.value())?;
            }
            write_nodes(&mut out, state)?;
        } else {
            out.bytes(FORMAT)?;
            out.number(state.level.0.into())?;
            out.number(state.shards.groups() as u64)?;
            out.number(state.space.clock)?;
            out.number(state.space.revision)?;
            for (number, space) in state.spaces().filter(|(_, space)| !space.is_empty()) {
                out.section(DATABASE, space.len())?;
                out.number(number.into())?;
                for record in space.iter() {
                    out.number(record.revision())?;
                    out.number(record.deadline().unwrap_or_default())?;
                    out.string(record.key())?;
                    out.number(record.kind().number().into())?;
                    if record.kind() == Kind::String {
                        out.string(record.value())?;
                    } else {
                        write_tables(&mut out, record)?;
                    }
                }
            }
            out.section(NODES, state.nodes.len() as u64)?;
            write_nodes(&mut out, state)?;
            out.section(SCRIPTS, state.scripts.len() as u64)?;
            for (used, text) in state.scripts.texts() {
                out.number(used)?;
                out.string(text)?;
            }
            out.section(USERS, state.users.len() as u64)?;
            out.number(state.users.revision())?;
            for (name, rules) in state.users.iter() {
                out.string(name.as_bytes())?;
                out.string(rules.as_bytes())?;
            }
            out.section(END, 0)?;
        }
        let Summed { inner, sum } = out.0.into_inner().map_err(io::IntoInnerError::into_error)?;
        inner.write_all(&sum.to_le_bytes())?;
        inner.flush()
    }
}

fn write_tables(out: &mut Writer<impl Write>, record: &Record) -> io::Result<()> {
    let tables = record.kind().tables();
    out.number(tables as u64)?;
    for table in 0..tables {
        let rows = record.tables().table(table);
        out.number(rows.len() as u64)?;
        for row in rows.iter() {
            out.string(row.key)?;
            out.string(row.value)?;
        }
    }
    Ok(())
}

fn write_nodes(out: &mut Writer<impl Write>, state: &State) -> io::Result<()> {
    for (node, addresses) in &state.nodes {
        out.number(*node)?;
        out.string(addresses.resp.as_bytes())?;
        out.string(addresses.http.as_bytes())?;
    }
    Ok(())
}

/// Reads a whole state back. Nothing that fails the checksum is returned.
pub(super) fn read(from: &mut dyn Read) -> io::Result<State> {
    let mut from = Summed::new(io::BufReader::with_capacity(256 << 10, from));
    let format = from.take(FORMAT.len())?;
    let state = if format == FIRST_FORMAT {
        read_first(&mut from)?
    } else if format == FORMAT {
        read_sections(&mut from)?
    } else {
        return Err(bad("not a snapshot of this store, or one of a newer version: then upgrade this node"));
    };
    let expected = from.sum;
    let mut sum = [0; 4];
    from.inner.read_exact(&mut sum)?;
    if u32::from_le_bytes(sum) != expected {
        return Err(bad("the snapshot fails its checksum"));
    }
    if from.inner.read(&mut [0])? != 0 {
        return Err(bad("something follows the snapshot's end"));
    }
    Ok(state)
}

fn read_first(from: &mut Summed<impl Read>) -> io::Result<State> {
    let mut state = State::default();
    let revision = from.take_number()?;
    let (keys, nodes) = (from.take_number()?, from.take_number()?);
    for _ in 0..keys {
        let revision = from.take_number()?;
        let (key, value) = (from.take_string()?, from.take_string()?);
        state.space.insert(&key, &value, revision);
    }
    read_nodes(from, nodes, &mut state)?;
    state.space.revision = revision;
    Ok(state)
}

fn read_sections(from: &mut Summed<impl Read>) -> io::Result<State> {
    let level = Level(u16::try_from(from.take_number()?).map_err(|_| bad("its level is none"))?);
    if level > Level::NEWEST {
        return Err(bad(&level.beyond()));
    }
    let mut state = State::default();
    state.level = level;
    state.shards =
        u16::try_from(from.take_number()?).map(Shards::new).map_err(|_| bad("its groups are too many"))?;
    state.space.clock = from.take_number()?;
    state.space.revision = from.take_number()?;
    loop {
        let (kind, count) = (from.take_number()?, from.take_number()?);
        match kind {
            END => return Ok(state),
            DATABASE => {
                let number =
                    u8::try_from(from.take_number()?).map_err(|_| bad("a database's number is none"))?;
                state.in_database(number, |state| read_database(from, count, state))?;
            }
            NODES => read_nodes(from, count, &mut state)?,
            SCRIPTS => {
                for _ in 0..count {
                    let (used, text) = (from.take_number()?, from.take_string()?);
                    state.scripts.add(&text, used, None);
                }
            }
            USERS => {
                let revision = from.take_number()?;
                let text = |from: &mut Summed<_>| {
                    String::from_utf8(from.take_string()?).map_err(|_| bad("a user is not UTF-8"))
                };
                let user = |_| Ok((text(from)?, text(from)?));
                state.users = Users::new(revision, (0..count).map(user).collect::<io::Result<_>>()?);
            }
            _ => return Err(bad("it has a section that a newer version has written: upgrade this node")),
        }
    }
}

fn read_database(from: &mut Summed<impl Read>, keys: u64, state: &mut State) -> io::Result<()> {
    for _ in 0..keys {
        let (revision, deadline) = (from.take_number()?, from.take_number()?);
        let deadline = Some(deadline).filter(|deadline| *deadline > 0);
        let (key, kind) = (from.take_string()?, from.take_number()?);
        match u8::try_from(kind).ok().and_then(Kind::of) {
            Some(Kind::String) => {
                state.space.insert_until(&key, &from.take_string()?, revision, deadline);
            }
            Some(kind) => {
                let tables = read_tables(from, kind)?;
                state.space.put_tables(&key, kind, tables, revision, deadline);
            }
            None => return Err(bad("it has a kind of value that a newer version knows: upgrade this node")),
        }
    }
    Ok(())
}

fn read_tables(from: &mut Summed<impl Read>, kind: Kind) -> io::Result<Tables> {
    let mut tables = Tables::new(kind);
    if from.take_number()? != kind.tables() as u64 {
        return Err(bad("a value has other tables than this version knows: upgrade this node"));
    }
    for table in 0..kind.tables() {
        for _ in 0..from.take_number()? {
            let (key, value) = (from.take_string()?, from.take_string()?);
            tables[table].push(&key, &value);
        }
    }
    Ok(tables)
}

fn read_nodes(from: &mut Summed<impl Read>, nodes: u64, state: &mut State) -> io::Result<()> {
    for _ in 0..nodes {
        let node = from.take_number()?;
        let mut text = || String::from_utf8(from.take_string()?).map_err(|_| bad("an address is not UTF-8"));
        let addresses = NodeAddresses { resp: text()?, http: text()? };
        state.nodes.insert(node, addresses);
    }
    Ok(())
}

fn bad(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// A stream and the checksum of what went through it.
struct Summed<T> {
    inner: T,
    sum: u32,
}

impl<T> Summed<T> {
    fn new(inner: T) -> Self {
        Self { inner, sum: 0 }
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sum = crc32c::crc32c_append(self.sum, bytes);
        self.inner.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Sums behind its buffer: a checksum of few bytes costs far more for each.
struct Writer<W: Write>(BufWriter<Summed<W>>);

impl<W: Write> Writer<W> {
    fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    /// The head of a section with so many entries.
    fn section(&mut self, kind: u64, entries: u64) -> io::Result<()> {
        self.number(kind)?;
        self.number(entries)
    }

    fn number(&mut self, number: u64) -> io::Result<()> {
        self.bytes(&number.to_le_bytes())
    }

    fn string(&mut self, string: &[u8]) -> io::Result<()> {
        self.number(string.len() as u64)?;
        self.bytes(string)
    }
}

impl<R: Read> Summed<R> {
    fn take(&mut self, bytes: usize) -> io::Result<Vec<u8>> {
        // A damaged length must not reserve memory: what is not there is not allocated.
        let mut taken = Vec::with_capacity(bytes.min(4 << 10));
        if (&mut self.inner).take(bytes as u64).read_to_end(&mut taken)? < bytes {
            return Err(bad("the snapshot is cut off"));
        }
        self.sum = crc32c::crc32c_append(self.sum, &taken);
        Ok(taken)
    }

    fn take_number(&mut self) -> io::Result<u64> {
        let mut number = [0; 8];
        self.inner.read_exact(&mut number).map_err(|_| bad("the snapshot is cut off"))?;
        self.sum = crc32c::crc32c_append(self.sum, &number);
        Ok(u64::from_le_bytes(number))
    }

    fn take_string(&mut self) -> io::Result<Vec<u8>> {
        let bytes = usize::try_from(self.take_number()?).ok().filter(|bytes| *bytes <= MAX_STRING_BYTES);
        self.take(bytes.ok_or_else(|| bad("a string of the snapshot is too long"))?)
    }
}
