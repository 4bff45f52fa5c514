//! The snapshot format.
//!
//! A snapshot is `"KVSTORE"`, a format byte, the content, and a CRC-32C of all that. Numbers are 64-bit
//! little-endian, and strings are prefixed with their length.
//!
//! Format 1 is written at cluster version 1, so that the first release can read it. Its content is the
//! revision, the number of keys and of nodes, the records (`revision key value`) and the nodes (`id resp
//! http`).
//!
//! Format 2 has the cluster version, the number of groups, the clock and the revision, followed by sections.
//! Each section starts with its type and its number of entries.
//!
//! | Section | Content |
//! |---|---|
//! | removals (cluster version 9, for each database that has any) | `database forgotten swapped`, then `key-hash revision` for each |
//! | database | its number, then `revision expiry-time-or-0 key kind value` for each record |
//! | nodes | as in format 1 |
//! | scripts | `revision-of-last-use source` for each script |
//! | users | their revision, then `name rules` for each user |
//! | functions | their revision, then the source of each library; omitted if the revision is 0 |
//! | settings | their revision, then `name value` for each; omitted if none was ever stored |
//! | import (cluster version 4, during `import --follow`) | `id next-sequence clock lease-end` |
//! | memory limit (cluster version 5, if there is one) | `total ceiling credit evictable` |
//! | changes (cluster version 5, if ever configured) | `settings-revision epoch`, then, if the stream is on, `patterns max-memory max-value revision key kind value` |
//! | placement (cluster version 5, if ever sharded) | the placement map, as a string |
//! | clock lead (cluster version 7, unless it is 0) | `milliseconds` |
//! | clock lag (cluster version 8, unless it is 0) | `milliseconds since-revision` |
//! | end | nothing |
//!
//! The value of a collection is its number of tables. Each table is its number of rows, then `key value` for
//! each row.
//!
//! From cluster version 4 on, a string that is stored in chunks has the kind 128. Its value is its length,
//! the number of pieces, and `offset bytes` for each piece. All other bytes are zero.
//!
//! The index of a checkpoint has format 2 at every cluster version. There, a value that is in blobs has the
//! kind 129, followed by its stub as a string. An index never leaves its node.

use std::io::{self, BufWriter, Read, Write};

use paxos::{SnapshotSource, placement::Map};

use crate::spec::{ClusterVersion, Shards};
use crate::store::{
    ChangeSettings, ChangeStream, Changes, Damage, Functions, Import, Keyspace, Kind, Lag, Loader,
    MemoryLimit, NodeAddresses, Part, Record, Removal, Removals, Store, StringBuf, Tables, Users,
    tier::{Disk, StubReader, StubWriter, catch_disk_errors},
};

const FIRST_FORMAT: &[u8; 8] = b"KVSTORE\x01";

const FORMAT: &[u8; 8] = b"KVSTORE\x02";

/// An upper bound on the length of any key, value or row. It is above the maximum value size because a row,
/// such as a stream entry with several fields, can exceed that size.
const MAX_STRING_BYTES: usize = 1 << 30;

const BUFFER_BYTES: usize = 256 << 10;

/// A clone of the store that is waiting to be written.
pub(super) struct Frozen(pub(super) Store, pub(super) Damage);

/// The section types of format 2.
const END: u64 = 0;

const DATABASE: u64 = 1;

const NODES: u64 = 2;

const SCRIPTS: u64 = 3;

const USERS: u64 = 4;

const FUNCTIONS: u64 = 5;

const SETTINGS: u64 = 6;

const REMOVALS: u64 = 7;

const IMPORT: u64 = 16;

const MEMORY_LIMIT: u64 = 17;

const CHANGES: u64 = 18;

const PLACEMENT: u64 = 19;

const CLOCK_LEAD: u64 = 20;

const CLOCK_LAG: u64 = 21;

/// Takes the place of the [`Kind`] for a string that is written in pieces.
const SPARSE_STRING: u64 = 128;

/// Takes the place of the [`Kind`] for a value that a checkpoint leaves in its blobs.
const STUB: u64 = 129;

/// While a large value is restored, its new parts move to the value cache after this many bytes.
const MAX_UNSEALED_BYTES: usize = 1 << 20;

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        catch_disk_errors(|| write(self.0, to, None, &self.1))?
    }
}

/// Writes a snapshot or, with `stubs`, the index of a checkpoint.
///
/// Fails at a value that no longer matches its digest, and reports it to `damage`. A restore computes new digests, so it would
/// take that value for the right one, and the log that has the right one would be trimmed.
pub(super) fn write(
    mut store: Store,
    to: &mut dyn Write,
    stubs: Option<StubWriter>,
    damage: &Damage,
) -> io::Result<()> {
    let mut out = Writer(BufWriter::with_capacity(64 << 10, Checksummed::new(to)));
    if store.behavior().has_only_strings && stubs.is_none() {
        out.bytes(FIRST_FORMAT)?;
        out.number(store.revision())?;
        out.number(store.database(0).len())?;
        out.number(store.nodes.len() as u64)?;
        for record in store.database(0).iter() {
            out.number(record.revision())?;
            out.string(record.key())?;
            write_intact(record, damage, |part| match part {
                Part::Flat(value) => out.string(value),
                _ => Err(invalid("cluster version 1 has only strings in one piece")),
            })?;
        }
        write_nodes(&mut out, &store)?;
    } else {
        out.bytes(FORMAT)?;
        out.number(store.version().0.into())?;
        out.number(store.shards.groups() as u64)?;
        out.number(store.clock())?;
        out.number(store.revision())?;
        store.removals().try_for_each(|(database, removals)| write_removals(&mut out, database, removals))?;
        let mut stub = Vec::new();
        for (number, keyspace) in store.take_databases() {
            out.section(DATABASE, keyspace.len())?;
            out.number(number.into())?;
            keyspace.drain(|record| {
                out.number(record.revision())?;
                out.number(record.expires_at().unwrap_or_default())?;
                out.string(record.key())?;
                stub.clear();
                if stubs.is_some_and(|stubs| record.write_stub(stubs, &mut stub)) {
                    out.number(STUB)?;
                    return out.string(&stub);
                }
                write_value(&mut out, record, damage)
            })?;
        }
        out.section(NODES, store.nodes.len() as u64)?;
        write_nodes(&mut out, &store)?;
        out.section(SCRIPTS, store.scripts.len() as u64)?;
        for (used, text) in store.scripts.sources() {
            out.number(used)?;
            out.string(text)?;
        }
        out.section(USERS, store.users.len() as u64)?;
        out.number(store.users.revision())?;
        for (name, rules) in store.users.iter() {
            out.string(name.as_bytes())?;
            out.string(rules.as_bytes())?;
        }
        write_functions(&mut out, &store.functions)?;
        write_settings(&mut out, &store)?;
        if let Some(import) = store.import() {
            out.section(IMPORT, 1)?;
            import.numbers().into_iter().try_for_each(|number| out.number(number))?;
        }
        if let Some(limit) = store.memory {
            out.section(MEMORY_LIMIT, 1)?;
            limit.numbers().into_iter().try_for_each(|number| out.number(number))?;
        }
        write_changes(&mut out, &store.changes, damage)?;
        if let Some(map) = &store.placement {
            out.section(PLACEMENT, 1)?;
            out.string(&map.to_bytes())?;
        }
        if store.clock_lead > 0 {
            out.section(CLOCK_LEAD, 1)?;
            out.number(store.clock_lead)?;
        }
        if let Some(Lag { millis, since }) = store.lag() {
            out.section(CLOCK_LAG, 1)?;
            out.number(millis)?;
            out.number(since)?;
        }
        out.section(END, 0)?;
    }
    let Checksummed { inner, sum } = out.0.into_inner().map_err(io::IntoInnerError::into_error)?;
    inner.write_all(&sum.to_le_bytes())?;
    inner.flush()
}

fn write_intact(
    record: &Record,
    damage: &Damage,
    write: impl FnMut(Part<'_>) -> io::Result<()>,
) -> io::Result<()> {
    if record.read_parts(write)?.is_intact { Ok(()) } else { Err(damage.report_record(record)) }
}

fn write_value(out: &mut Writer<impl Write>, record: &Record, damage: &Damage) -> io::Result<()> {
    write_intact(record, damage, |part| match part {
        Part::Flat(value) => out.number(Kind::String.number().into()).and_then(|()| out.string(value)),
        Part::Chunked { len, pieces } => {
            [SPARSE_STRING, len as u64, pieces as u64].into_iter().try_for_each(|number| out.number(number))
        }
        Part::Piece(offset, piece) => out.number(offset as u64).and_then(|()| out.string(piece)),
        Part::Collection(kind) => {
            out.number(kind.number().into()).and_then(|()| out.number(kind.tables() as u64))
        }
        Part::Table(rows) => out.number(rows as u64),
        Part::Row(row) => out.string(row.key).and_then(|()| out.string(row.value)),
    })
}

fn write_removals(out: &mut Writer<impl Write>, database: u8, removals: &Removals) -> io::Result<()> {
    out.section(REMOVALS, removals.len() as u64)?;
    let header = [database.into(), removals.forgotten, removals.swapped];
    let entries = removals.iter().flat_map(|removal| [removal.hash, removal.revision]);
    header.into_iter().chain(entries).try_for_each(|number| out.number(number))
}

fn write_functions(out: &mut Writer<impl Write>, functions: &Functions) -> io::Result<()> {
    if functions.revision() == 0 {
        return Ok(());
    }
    out.section(FUNCTIONS, functions.sources().len() as u64)?;
    out.number(functions.revision())?;
    functions.sources().try_for_each(|source| out.string(source))
}

fn write_changes(out: &mut Writer<impl Write>, changes: &Changes, damage: &Damage) -> io::Result<()> {
    if changes.settings_revision == 0 {
        return Ok(());
    }
    out.section(CHANGES, changes.stream.is_some().into())?;
    out.number(changes.settings_revision)?;
    out.number(changes.epoch)?;
    let Some(ChangeStream { settings, record, .. }) = changes.stream.as_deref() else { return Ok(()) };
    out.string(settings.patterns.as_bytes())?;
    out.number(settings.max_memory)?;
    out.number(settings.max_value_bytes)?;
    out.number(record.revision())?;
    out.string(record.key())?;
    write_value(out, record, damage)
}

fn write_nodes(out: &mut Writer<impl Write>, store: &Store) -> io::Result<()> {
    for (node, addresses) in &store.nodes {
        out.number(*node)?;
        out.string(addresses.resp.as_bytes())?;
        out.string(addresses.http.as_bytes())?;
    }
    Ok(())
}

fn write_settings(out: &mut Writer<impl Write>, store: &Store) -> io::Result<()> {
    if store.settings.revision == 0 {
        return Ok(());
    }
    out.section(SETTINGS, store.settings.values.len() as u64)?;
    out.number(store.settings.revision)?;
    for (name, value) in &store.settings.values {
        out.string(name.as_bytes())?;
        out.string(value.as_bytes())?;
    }
    Ok(())
}

/// Reads a snapshot or, with `stubs`, the index of a checkpoint. Large values go to `disk` along the way.
/// Fails if the checksum is invalid.
pub(super) fn read(
    from: &mut dyn Read,
    disk: Option<Disk>,
    stubs: Option<&mut StubReader>,
) -> io::Result<Store> {
    let mut from = Reader(io::BufReader::with_capacity(BUFFER_BYTES, Checksummed::new(from)));
    let format = from.take(FORMAT.len())?;
    let store = if format == FIRST_FORMAT {
        read_first(&mut from, Store::on_disk(disk))?
    } else if format == FORMAT {
        read_sections(&mut from, Store::on_disk(disk), stubs)?
    } else {
        return Err(invalid("unknown snapshot format; if a newer release wrote it, upgrade this node"));
    };
    from.0.read_exact(&mut [0; 4])?;
    if from.0.read(&mut [0])? != 0 {
        return Err(invalid("unexpected bytes after the end of the snapshot"));
    }
    if from.0.get_ref().sum != CRC_RESIDUE {
        return Err(invalid("the snapshot has a wrong checksum"));
    }
    Ok(store)
}

fn read_first(from: &mut Reader<impl Read>, mut store: Store) -> io::Result<Store> {
    let revision = from.take_u64()?;
    let keys = from.take_u64()?;
    let nodes = from.take_u64()?;
    for _ in 0..keys {
        let revision = from.take_u64()?;
        let key = from.take_string()?;
        let value = from.take_string()?;
        store.database_mut(0).insert(&key, &value, revision);
    }
    read_nodes(from, nodes, &mut store)?;
    store.set_clock_and_revision(0, revision);
    Ok(store)
}

fn read_sections(
    from: &mut Reader<impl Read>,
    mut store: Store,
    mut stubs: Option<&mut StubReader>,
) -> io::Result<Store> {
    let version = ClusterVersion(
        u16::try_from(from.take_u64()?).map_err(|_| invalid("invalid cluster version in the snapshot"))?,
    );
    if version > ClusterVersion::NEWEST {
        return Err(io::Error::new(io::ErrorKind::InvalidData, version.unsupported()));
    }
    let shards = u16::try_from(from.take_u64()?)
        .map(Shards::new)
        .map_err(|_| invalid("invalid number of groups in the snapshot"))?;
    store.upgrade(version, Some(shards));
    let clock = from.take_u64()?;
    let revision = from.take_u64()?;
    store.set_clock_and_revision(clock, revision);
    let mut lag = None;
    loop {
        let kind = from.take_u64()?;
        let count = from.take_u64()?;
        match kind {
            END => {
                lag.into_iter().for_each(|lag| store.restore_lag(lag));
                return Ok(store);
            }
            DATABASE => {
                let number = u8::try_from(from.take_u64()?)
                    .map_err(|_| invalid("invalid database number in the snapshot"))?;
                read_database(from, count, store.database_mut(number), stubs.as_deref_mut())?;
            }
            REMOVALS => read_removals(from, count, &mut store)?,
            NODES => read_nodes(from, count, &mut store)?,
            SETTINGS => read_settings(from, count, &mut store)?,
            SCRIPTS => {
                for _ in 0..count {
                    let used = from.take_u64()?;
                    let text = from.take_string()?;
                    store.scripts.add(&text, used, None);
                }
            }
            FUNCTIONS => store.functions = read_functions(from, count)?,
            CHANGES => store.changes = read_changes(from, count)?,
            CLOCK_LEAD => store.clock_lead = from.take_u64()?,
            CLOCK_LAG => lag = Some(Lag { millis: from.take_u64()?, since: from.take_u64()? }),
            PLACEMENT => {
                store.placement =
                    Some(Map::from_bytes(&from.take_string()?).map_err(|why| invalid(&why))?.into());
            }
            USERS => {
                let revision = from.take_u64()?;
                let text = |from: &mut Reader<_>| {
                    String::from_utf8(from.take_string()?).map_err(|_| invalid("a user is not UTF-8"))
                };
                let user = |_| Ok((text(from)?, text(from)?));
                store.users = Users::new(revision, (0..count).map(user).collect::<io::Result<_>>()?);
            }
            IMPORT => store.set_import(Import {
                id: from.take_u64()?,
                next: from.take_u64()?,
                clock: from.take_u64()?,
                lease_end: from.take_u64()?,
            }),
            MEMORY_LIMIT => {
                let numbers = [from.take_u64()?, from.take_u64()?, from.take_u64()?, from.take_u64()?];
                let limit = MemoryLimit::from_numbers(numbers);
                store.memory = Some(limit.ok_or_else(|| invalid("invalid memory limit in the snapshot"))?);
            }
            _ => return Err(invalid("the snapshot has an unknown section: upgrade this node")),
        }
    }
}

fn read_database(
    from: &mut Reader<impl Read>,
    keys: u64,
    keyspace: &mut Keyspace,
    mut stubs: Option<&mut StubReader>,
) -> io::Result<()> {
    let mut loader = Loader::new(keyspace);
    let mut key = Vec::new();
    let mut value = Vec::new();
    for _ in 0..keys {
        let revision = from.take_u64()?;
        let expires_at = from.take_u64()?;
        let expires_at = Some(expires_at).filter(|expires_at| *expires_at > 0);
        from.take_string_into(&mut key)?;
        let kind = from.take_u64()?;
        let keyspace = &mut *loader.keyspace;
        if let Some(stubs) = stubs.as_deref_mut().filter(|_| kind == STUB) {
            // The stub of a collection grows with it, and may exceed the limit for strings.
            let len = from.take_u64()? as usize;
            keyspace
                .put_record(&key, Record::read_stub(stubs, &from.take(len)?, &key, revision, expires_at)?);
            continue;
        }
        match u8::try_from(kind).ok().and_then(Kind::from_number) {
            Some(Kind::String) => {
                from.take_string_into(&mut value)?;
                loader.insert(&key, &value, revision, expires_at);
            }
            Some(kind) => {
                let tables = read_tables(from, kind, keyspace.disk())?;
                keyspace.put_tables(&key, kind, tables, revision, expires_at);
            }
            None if kind == SPARSE_STRING => {
                let string = read_sparse_string(from, keyspace.disk())?;
                keyspace.put_string(&key, string.view(), revision, expires_at);
            }
            None => return Err(invalid("the snapshot has an unknown value type: upgrade this node")),
        }
    }
    loader.finish();
    Ok(())
}

/// Counts the bytes that are added to a value, and returns the disk whenever it is time to seal them.
fn sealing<'a>(disk: Option<&'a Disk>) -> impl FnMut(usize) -> Option<&'a Disk> {
    let mut unsealed = 0;
    move |bytes| {
        unsealed += bytes;
        disk.filter(|_| unsealed >= MAX_UNSEALED_BYTES).inspect(|_| unsealed = 0)
    }
}

fn read_sparse_string(from: &mut Reader<impl Read>, disk: Option<&Disk>) -> io::Result<StringBuf> {
    let len = from.take_length()?;
    let mut string = StringBuf::default();
    string.pad(len);
    let mut add = sealing(disk);
    for _ in 0..from.take_u64()? {
        let offset = from.take_length()?;
        let piece = from.take_string()?;
        if offset + piece.len() > len {
            return Err(invalid("a piece of a string in the snapshot lies beyond its end"));
        }
        string.write(offset, &piece);
        if let Some(disk) = add(piece.len()) {
            string.seal(disk);
        }
    }
    Ok(string)
}

fn read_tables(from: &mut Reader<impl Read>, kind: Kind, disk: Option<&Disk>) -> io::Result<Tables> {
    let mut tables = Tables::new(kind);
    let mut add = sealing(disk);
    if from.take_u64()? != kind.tables() as u64 {
        return Err(invalid("a value in the snapshot has an unknown layout: upgrade this node"));
    }
    for table in 0..kind.tables() {
        for _ in 0..from.take_u64()? {
            let key = from.take_string()?;
            let value = from.take_string()?;
            tables[table].push(&key, &value);
            if let Some(disk) = add(key.len() + value.len()) {
                tables.seal(disk);
            }
        }
    }
    Ok(tables)
}

fn read_removals(from: &mut Reader<impl Read>, count: u64, store: &mut Store) -> io::Result<()> {
    let database =
        u8::try_from(from.take_u64()?).map_err(|_| invalid("invalid database number in the snapshot"))?;
    let removals = &mut store.database_mut(database).removals;
    removals.forgotten = from.take_u64()?;
    removals.swapped = from.take_u64()?;
    for _ in 0..count {
        removals.push(Removal { hash: from.take_u64()?, revision: from.take_u64()? });
    }
    Ok(())
}

fn read_functions(from: &mut Reader<impl Read>, libraries: u64) -> io::Result<Functions> {
    let revision = from.take_u64()?;
    let sources = (0..libraries).map(|_| from.take_string()).collect::<io::Result<Vec<_>>>()?;
    Functions::from_sources(revision, sources.iter().map(Vec::as_slice))
        .map_err(|error| invalid(&format!("a function library in the snapshot cannot be loaded: {error}")))
}

fn read_changes(from: &mut Reader<impl Read>, streams: u64) -> io::Result<Changes> {
    let changes = Changes { settings_revision: from.take_u64()?, epoch: from.take_u64()?, stream: None };
    if streams == 0 {
        return Ok(changes);
    }
    let settings = ChangeSettings {
        patterns: String::from_utf8(from.take_string()?)
            .map_err(|_| invalid("a key pattern is not UTF-8"))?,
        max_memory: from.take_u64()?,
        max_value_bytes: from.take_u64()?,
    };
    let revision = from.take_u64()?;
    let name = from.take_string()?;
    if from.take_u64()? != u64::from(Kind::Stream.number()) {
        return Err(invalid("the change stream in the snapshot is not a stream"));
    }
    let stream = ChangeStream::new(settings, &name, read_tables(from, Kind::Stream, None)?, revision);
    Ok(Changes { stream: Some(Box::new(stream)), ..changes })
}

fn read_nodes(from: &mut Reader<impl Read>, nodes: u64, store: &mut Store) -> io::Result<()> {
    for _ in 0..nodes {
        let node = from.take_u64()?;
        let mut text =
            || String::from_utf8(from.take_string()?).map_err(|_| invalid("an address is not UTF-8"));
        let addresses = NodeAddresses { resp: text()?, http: text()? };
        store.nodes.insert(node, addresses);
    }
    Ok(())
}

fn read_settings(from: &mut Reader<impl Read>, count: u64, store: &mut Store) -> io::Result<()> {
    store.settings.revision = from.take_u64()?;
    let mut text = || String::from_utf8(from.take_string()?).map_err(|_| invalid("a setting is not UTF-8"));
    for _ in 0..count {
        store.settings.values.insert(text()?, text()?);
    }
    Ok(())
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The CRC-32C of any bytes that are followed by their own CRC-32C.
const CRC_RESIDUE: u32 = 0x4867_4bc7;

/// A stream with the checksum of all bytes so far.
struct Checksummed<T> {
    inner: T,
    sum: u32,
}

impl<T> Checksummed<T> {
    fn new(inner: T) -> Self {
        Self { inner, sum: 0 }
    }
}

impl<W: Write> Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sum = crc32c::crc32c_append(self.sum, bytes);
        self.inner.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: Read> Read for Checksummed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.inner.read(buffer)?;
        self.sum = crc32c::crc32c_append(self.sum, &buffer[..bytes]);
        Ok(bytes)
    }
}

/// Buffers writes before checksumming them, because the checksum is much faster on large blocks.
struct Writer<W: Write>(BufWriter<Checksummed<W>>);

impl<W: Write> Writer<W> {
    fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    /// Writes the header of a section.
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

/// Checksums whole blocks, like [`Writer`].
struct Reader<R>(io::BufReader<Checksummed<R>>);

impl<R: Read> Reader<R> {
    fn take(&mut self, bytes: usize) -> io::Result<Vec<u8>> {
        if let Some(taken) = self.0.buffer().get(..bytes).map(<[u8]>::to_vec) {
            io::BufRead::consume(&mut self.0, bytes);
            return Ok(taken);
        }
        // Allocate only as the bytes arrive, so that a corrupt length cannot reserve memory.
        let mut taken = Vec::with_capacity(bytes.min(4 << 10));
        if (&mut self.0).take(bytes as u64).read_to_end(&mut taken)? < bytes {
            return Err(invalid("the snapshot is truncated"));
        }
        Ok(taken)
    }

    fn take_u64(&mut self) -> io::Result<u64> {
        let mut number = [0; 8];
        self.0.read_exact(&mut number).map_err(|_| invalid("the snapshot is truncated"))?;
        Ok(u64::from_le_bytes(number))
    }

    fn take_length(&mut self) -> io::Result<usize> {
        let bytes = usize::try_from(self.take_u64()?).ok().filter(|bytes| *bytes <= MAX_STRING_BYTES);
        bytes.ok_or_else(|| invalid("a string of the snapshot is too long"))
    }

    fn take_string(&mut self) -> io::Result<Vec<u8>> {
        let bytes = self.take_length()?;
        self.take(bytes)
    }

    /// Usually reuses the memory of `string`.
    fn take_string_into(&mut self, string: &mut Vec<u8>) -> io::Result<()> {
        let bytes = self.take_length()?;
        string.clear();
        string.shrink_to(BUFFER_BYTES);
        match self.0.buffer().get(..bytes) {
            Some(buffered) => {
                string.extend_from_slice(buffered);
                io::BufRead::consume(&mut self.0, bytes);
            }
            None => *string = self.take(bytes)?,
        }
        Ok(())
    }
}
