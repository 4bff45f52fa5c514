//! The backup file format.
//!
//! ```text
//! magic     "kvbackup"
//! block     kind u8, length u32, payload, checksum u32        repeated
//!
//! kind 1    header: JSON, always the first block
//! kind 2    records: type u8, database u8, revision u64, expiry u64, length u32, key, length u32, value
//! kind 3    trailer: number of keys u64, total bytes of keys and values u64; always the last block
//! kind 4    the source of one function library; releases before 0.2.1 reject it
//! ```
//!
//! A record's type is 0 for a string, or the number of a collection's [`Kind`]. The value of a collection is
//! the RESP commands that rebuild it. A large collection spans several records: all but the first have 128
//! added to their type. A string of more than 16 MiB also spans several records: its first record has an
//! empty value, and the others have the type 192 and `SETRANGE` commands. Releases before 0.2.1 reject that
//! type.
//!
//! Numbers are little-endian. An expiry time is in milliseconds since the Unix epoch, or 0 for none. Each
//! checksum is the CRC-32C of all preceding bytes except the checksums, so missing, repeated and reordered
//! blocks are detected too. Other block kinds and record types are reserved for later versions.

use std::{
    collections::BTreeMap,
    io::{self, Read, Write},
    time::SystemTime,
};

use kvstore_engine::Kind;
use serde::{Deserialize, Serialize};

const MAGIC: &[u8; 8] = b"kvbackup";

const HEADER: u8 = 1;
const RECORDS: u8 = 2;
const TRAILER: u8 = 3;
const LIBRARY: u8 = 4;

/// Set in the type of a record that continues the previous one.
const IS_MORE: u8 = 128;
/// The type of a record that continues a string. Earlier releases would misread a record of type [`IS_MORE`]
/// as a whole string.
const MORE_OF_STRING: u8 = IS_MORE | 64;

/// A block is closed after the record that brings it to at least this size.
const BLOCK_BYTES: usize = 64 << 10;
/// The largest block that is accepted: more than the longest key plus the longest value.
const MAX_BLOCK_BYTES: usize = 64 << 20;

/// The metadata at the start of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// A unique id.
    pub id: String,
    /// When the backup was taken, in milliseconds since the Unix epoch.
    pub taken_at: u64,
    /// The version of the program that wrote it.
    pub version: String,
    /// The cluster's name, or its id if it has none.
    pub cluster: String,
    /// The node that took the backup.
    pub node: u64,
    /// One entry per group.
    pub groups: Vec<GroupHeader>,
    /// The ACL rules of each user, including password hashes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub users: BTreeMap<String, String>,
    /// Warnings about writes that may be missing or unacknowledged. Empty for a backup of a running cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub caveats: Vec<String>,
    /// The values of `CONFIG SET`, by name. Only the header in a file has them, and not the reply to `KV.BACKUP BEGIN`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// The position and size of one group in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupHeader {
    /// The group.
    pub group: u32,
    /// The last log slot that the backup includes.
    pub slot: u64,
    /// The number of commands that the group had executed.
    pub revision: u64,
    /// The group's clock, in milliseconds since the Unix epoch. Keys that had expired by then are omitted.
    pub clock: u64,
    /// How many milliseconds that clock was behind the date, if a step was pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// The number of keys.
    pub keys: u64,
    /// The total size of keys and values.
    pub bytes: u64,
}

impl Header {
    /// The header of a new backup, without groups and users.
    pub(crate) fn new(cluster: &str, node: u64) -> Self {
        Self {
            id: format!("{:016x}", fastrand::u64(..)),
            taken_at: SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: cluster.to_owned(),
            node,
            ..Self::default()
        }
    }

    /// The number of keys in all groups.
    pub fn keys(&self) -> u64 {
        self.groups.iter().map(|group| group.keys).fold(0, u64::saturating_add)
    }

    /// The total size of keys and values in all groups.
    pub fn bytes(&self) -> u64 {
        self.groups.iter().map(|group| group.bytes).fold(0, u64::saturating_add)
    }
}

/// A key and its value, or one part of a large value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The type of the value.
    pub kind: Kind,
    /// Whether this record continues the previous record's value.
    pub is_more: bool,
    /// The database number.
    pub database: u8,
    /// The group's revision when the key was written.
    pub revision: u64,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub deadline: Option<u64>,
    /// The key.
    pub key: &'a [u8],
    /// A string's value, or the commands that rebuild a collection or continue any value.
    pub value: &'a [u8],
}

impl Record<'_> {
    /// Whether `value` holds RESP commands rather than a string.
    pub fn has_commands(&self) -> bool {
        self.kind != Kind::String || self.is_more
    }
}

/// Writes a backup.
#[derive(Debug)]
pub struct Writer<W> {
    to: W,
    checksum: u32,
    block: Vec<u8>,
    records: u64,
    bytes: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the magic number and the header.
    pub fn new(mut to: W, header: &Header) -> io::Result<Self> {
        to.write_all(MAGIC)?;
        let mut writer =
            Self { to, checksum: crc32c::crc32c(MAGIC), block: Vec::new(), records: 0, bytes: 0 };
        writer.block = serde_json::to_vec(header)?;
        writer.write_block(HEADER)?;
        Ok(writer)
    }

    /// Appends a record.
    pub fn record(&mut self, record: &Record<'_>) -> io::Result<()> {
        let block = &mut self.block;
        let record_type = match (record.kind, record.is_more) {
            (kind, false) => kind.number(),
            (Kind::String, true) => MORE_OF_STRING,
            (kind, true) => kind.number() | IS_MORE,
        };
        block.extend([record_type, record.database]);
        block.extend(record.revision.to_le_bytes());
        block.extend(record.deadline.unwrap_or_default().to_le_bytes());
        for string in [record.key, record.value] {
            let length = u32::try_from(string.len()).map_err(io::Error::other)?;
            block.extend(length.to_le_bytes());
            block.extend(string);
        }
        self.records += u64::from(!record.is_more);
        self.bytes += (record.key.len() + record.value.len()) as u64;
        if self.block.len() >= BLOCK_BYTES { self.write_block(RECORDS) } else { Ok(()) }
    }

    /// Appends the source of a function library.
    pub fn library(&mut self, source: &[u8]) -> io::Result<()> {
        self.finish_records()?;
        self.block.extend(source);
        self.write_block(LIBRARY)
    }

    fn finish_records(&mut self) -> io::Result<()> {
        if self.block.is_empty() { Ok(()) } else { self.write_block(RECORDS) }
    }

    /// Writes the trailer and flushes.
    pub fn end(mut self) -> io::Result<()> {
        self.finish_records()?;
        self.block.extend(self.records.to_le_bytes());
        self.block.extend(self.bytes.to_le_bytes());
        self.write_block(TRAILER)?;
        self.to.flush()
    }

    fn write_block(&mut self, kind: u8) -> io::Result<()> {
        let length = u32::try_from(self.block.len()).map_err(io::Error::other)?;
        let mut head = [kind, 0, 0, 0, 0];
        head[1..].copy_from_slice(&length.to_le_bytes());
        for bytes in [&head[..], &self.block] {
            self.checksum = crc32c::crc32c_append(self.checksum, bytes);
            self.to.write_all(bytes)?;
        }
        self.block.clear();
        self.to.write_all(&self.checksum.to_le_bytes())
    }
}

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The magic number is wrong.
    #[error("it is not a kvstore backup")]
    Foreign,
    /// The file is truncated.
    #[error("it is truncated after {at} bytes")]
    Cut {
        /// The number of valid bytes.
        at: u64,
    },
    /// The file is corrupt.
    #[error("it is corrupt after byte {at}: {detail}")]
    Damaged {
        /// The number of valid bytes.
        at: u64,
        /// What is wrong.
        detail: &'static str,
    },
    /// The file uses a feature that this version does not support.
    #[error("it contains {0}; read it with the newer version of kvstore that wrote it")]
    Newer(String),
    /// Reading failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads a backup and verifies each block.
#[derive(Debug)]
pub struct Reader<R> {
    from: R,
    header: Header,
    checksum: u32,
    /// The number of bytes verified so far.
    valid_bytes: u64,
    block: Vec<u8>,
    /// The offset of the next record in `block`.
    next: usize,
    records: u64,
    bytes: u64,
    libraries: Vec<Vec<u8>>,
    is_at_end: bool,
}

impl<R: Read> Reader<R> {
    /// Reads the header.
    pub fn open(mut from: R) -> Result<Self, FileError> {
        let mut magic = Vec::with_capacity(MAGIC.len());
        (&mut from).take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        if magic != MAGIC {
            let is_truncated = MAGIC.starts_with(&magic);
            return Err(if is_truncated { FileError::Cut { at: 0 } } else { FileError::Foreign });
        }
        let mut reader = Self {
            from,
            header: Header::default(),
            checksum: crc32c::crc32c(MAGIC),
            valid_bytes: MAGIC.len() as u64,
            block: Vec::new(),
            next: 0,
            records: 0,
            bytes: 0,
            libraries: Vec::new(),
            is_at_end: false,
        };
        if reader.block()? != HEADER {
            return Err(reader.damaged("the first block is not the header"));
        }
        reader.header = serde_json::from_slice(&reader.block)
            .map_err(|error| FileError::Newer(format!("an unsupported header ({error})")))?;
        reader.next = reader.block.len();
        Ok(reader)
    }

    /// The backup's header.
    pub const fn header(&self) -> &Header {
        &self.header
    }

    /// The sources of the function libraries. The list is complete once [`record`](Self::record) has returned
    /// `None`.
    pub fn libraries(&self) -> &[Vec<u8>] {
        &self.libraries
    }

    /// The number of bytes read so far.
    pub const fn read_bytes(&self) -> u64 {
        self.valid_bytes
    }

    /// Returns the next record, or `None` once the whole file has been verified.
    pub fn record(&mut self) -> Result<Option<Record<'_>>, FileError> {
        while self.next == self.block.len() {
            if self.is_at_end {
                return Ok(None);
            }
            self.next = 0;
            match self.block()? {
                RECORDS => {}
                LIBRARY => self.libraries.push(std::mem::take(&mut self.block)),
                TRAILER => self.end()?,
                kind => return Err(FileError::Newer(format!("a block of kind {kind}"))),
            }
        }
        let mut rest = self.block.get(self.next..).unwrap_or_default();
        if let Some(kind) = rest.first().filter(|kind| kind_of(**kind).is_none()) {
            return Err(FileError::Newer(format!("a value of type {kind}")));
        }
        let Some(record) = take_record(&mut rest) else {
            return Err(FileError::Damaged { at: self.valid_bytes, detail: "malformed record" });
        };
        self.next = self.block.len() - rest.len();
        self.records += u64::from(!record.is_more);
        self.bytes += (record.key.len() + record.value.len()) as u64;
        Ok(Some(record))
    }

    /// Reads and verifies the next block, and returns its kind.
    fn block(&mut self) -> Result<u8, FileError> {
        let mut head = [0; 5];
        self.fill(&mut head)?;
        let [kind, length @ ..] = head;
        let length = u32::from_le_bytes(length) as usize;
        if length > MAX_BLOCK_BYTES {
            return Err(self.damaged("a block is too long"));
        }
        // Allocate only for bytes actually read, because the length field may be corrupt.
        self.block.clear();
        if (&mut self.from).take(length as u64).read_to_end(&mut self.block)? < length {
            return Err(FileError::Cut { at: self.valid_bytes });
        }
        let mut checksum = [0; 4];
        self.fill(&mut checksum)?;
        self.checksum = crc32c::crc32c_append(self.checksum, &head);
        self.checksum = crc32c::crc32c_append(self.checksum, &self.block);
        if u32::from_le_bytes(checksum) != self.checksum {
            return Err(self.damaged("checksum mismatch"));
        }
        self.valid_bytes += (head.len() + length + checksum.len()) as u64;
        Ok(kind)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), FileError> {
        self.from.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => FileError::Cut { at: self.valid_bytes },
            _ => error.into(),
        })
    }

    /// Checks the trailer's counts, and that nothing follows it.
    fn end(&mut self) -> Result<(), FileError> {
        let counts = [self.records.to_le_bytes(), self.bytes.to_le_bytes()].concat();
        if self.block != counts || self.records != self.header.keys() {
            return Err(self.damaged("the number of keys does not match the header or trailer"));
        }
        if self.from.read(&mut [0])? != 0 {
            return Err(self.damaged("unexpected data after the trailer"));
        }
        self.block.clear();
        self.is_at_end = true;
        Ok(())
    }

    const fn damaged(&self, detail: &'static str) -> FileError {
        FileError::Damaged { at: self.valid_bytes, detail }
    }
}

fn kind_of(record_type: u8) -> Option<Kind> {
    if record_type == MORE_OF_STRING { Some(Kind::String) } else { Kind::from_number(record_type & !IS_MORE) }
}

fn take_record<'a>(rest: &mut &'a [u8]) -> Option<Record<'a>> {
    let (head, tail) = rest.split_first_chunk::<18>()?;
    *rest = tail;
    let [kind, database, numbers @ ..] = head;
    let (revision, deadline) = numbers.split_first_chunk()?;
    let deadline = u64::from_le_bytes(*deadline.first_chunk()?);
    Some(Record {
        kind: kind_of(*kind)?,
        is_more: kind & IS_MORE != 0,
        database: *database,
        revision: u64::from_le_bytes(*revision),
        deadline: Some(deadline).filter(|deadline| *deadline > 0),
        key: take_string(rest)?,
        value: take_string(rest)?,
    })
}

fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, tail) = rest.split_first_chunk()?;
    let (string, tail) = tail.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *rest = tail;
    Some(string)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Owned = (u8, u64, Option<u64>, Vec<u8>, Vec<u8>);

    fn some_records() -> Vec<Owned> {
        let many = (0..3_000_u64).map(|number| {
            let deadline = (number % 3 == 0).then_some(number + 1);
            let value = vec![number as u8; number as usize % 97];
            ((number % 16) as u8, number, deadline, format!("key {number}").into_bytes(), value)
        });
        many.chain([(0, 1, None, Vec::new(), vec![b'x'; 3 * BLOCK_BYTES])]).collect()
    }

    fn written(records: &[Owned]) -> Vec<u8> {
        let bytes = records.iter().map(|(.., key, value)| (key.len() + value.len()) as u64).sum();
        let group = GroupHeader { keys: records.len() as u64, bytes, ..GroupHeader::default() };
        let header = Header { id: "a backup".into(), groups: vec![group], ..Header::default() };
        let mut file = Vec::new();
        let mut writer = Writer::new(&mut file, &header).unwrap();
        for (database, revision, deadline, key, value) in records {
            let database = *database;
            let revision = *revision;
            let deadline = *deadline;
            let kind = Kind::String;
            let is_more = false;
            writer.record(&Record { kind, is_more, database, revision, deadline, key, value }).unwrap();
        }
        writer.end().unwrap();
        file
    }

    fn read(file: &[u8]) -> Result<Vec<Owned>, FileError> {
        let mut reader = Reader::open(file)?;
        assert_eq!(reader.header().id, "a backup");
        let mut records = Vec::new();
        while let Some(record) = reader.record()? {
            let Record { database, revision, deadline, key, value, .. } = record;
            records.push((database, revision, deadline, key.to_vec(), value.to_vec()));
        }
        assert_eq!(reader.read_bytes(), file.len() as u64);
        Ok(records)
    }

    #[test]
    fn what_was_written_is_read_back() {
        let records = some_records();
        assert_eq!(read(&written(&records)).unwrap(), records);
        assert_eq!(read(&written(&[])).unwrap(), []);
    }

    #[test]
    fn a_file_that_is_truncated_or_changed_anywhere_is_rejected() {
        let file = written(&some_records()[..20]);
        for length in 0..file.len() {
            let error = read(&file[..length]).unwrap_err();
            assert!(matches!(error, FileError::Cut { .. }), "{length} bytes: {error}");
        }
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 0x20;
            read(&changed).unwrap_err();
        }
        assert!(read(&[&file[..], b"x"].concat()).unwrap_err().to_string().contains("after the trailer"));
        assert!(matches!(read(b"REDIS0011"), Err(FileError::Foreign)));
    }

    #[test]
    fn a_header_whose_totals_overflow_is_rejected() {
        let groups = [u64::MAX, 1].map(|keys| GroupHeader { keys, bytes: keys, ..GroupHeader::default() });
        let header = Header { id: "a backup".into(), groups: groups.into(), ..Header::default() };
        assert_eq!(header.bytes(), u64::MAX);
        let mut file = Vec::new();
        Writer::new(&mut file, &header).unwrap().end().unwrap();
        assert!(matches!(read(&file), Err(FileError::Damaged { .. })));
    }

    #[test]
    fn the_continuation_of_a_string_has_a_type_that_earlier_releases_reject() {
        let record = Record {
            kind: Kind::String,
            is_more: true,
            database: 0,
            revision: 1,
            deadline: None,
            key: b"k",
            value: b"v",
        };
        let mut writer = Writer::new(Vec::new(), &Header::default()).unwrap();
        writer.record(&record).unwrap();
        assert_eq!(writer.block[0], 192);
        assert_eq!(Kind::from_number(writer.block[0] & !IS_MORE), None);
        assert_eq!(take_record(&mut &writer.block[..]), Some(record));
    }

    #[test]
    fn a_backup_of_0_2_6_with_settings_is_read_and_written_unchanged() {
        let header = concat!(
            r#"{"id":"9a99afa3aba0f632","taken_at":1799184199527,"version":"0.2.6","cluster":"428c47a2016b46aa","#,
            r#""node":1,"groups":[{"group":0,"slot":6,"revision":4,"clock":1799184198375,"keys":0,"bytes":0}],"#,
            r#""users":{"app":"id=1115379192809191156 on resetchannels -@all","default":"on nopass ~* &* +@all"},"#,
            r#""settings":{"maxmemory-policy":"allkeys-lru"}}"#,
        );
        let trailer = [&b"\x03\x10\0\0\0"[..], &[0; 16], b"\xf0e\x93^"].concat();
        let file = [&b"kvbackup\x01P\x01\0\0"[..], header.as_bytes(), b"\x87-\x94\xa8", &trailer].concat();
        let reader = Reader::open(&file[..]).unwrap();
        assert_eq!(reader.header().settings["maxmemory-policy"], "allkeys-lru");
        let mut copy = Vec::new();
        Writer::new(&mut copy, reader.header()).unwrap().end().unwrap();
        assert_eq!(copy, file);
    }

    /// Every later version must read these bytes.
    #[test]
    fn the_format_is_pinned() {
        let file = written(&[(2, 3, Some(4), b"key".to_vec(), b"value".to_vec())]);
        let header = br#"{"id":"a backup","taken_at":0,"version":"","cluster":"","node":0,"groups":[{"group":0,"slot":0,"revision":0,"clock":0,"keys":1,"bytes":8}]}"#;
        let record = b"\x00\x02\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x03\0\0\0key\x05\0\0\0value";
        let counts = b"\x01\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0";
        let mut expected = MAGIC.to_vec();
        let mut checksum = crc32c::crc32c(MAGIC);
        for (kind, body) in [(1, &header[..]), (2, record), (3, counts)] {
            let block = [&[kind], &(body.len() as u32).to_le_bytes()[..], body].concat();
            checksum = crc32c::crc32c_append(checksum, &block);
            expected.extend(block);
            expected.extend(checksum.to_le_bytes());
        }
        assert_eq!(file, expected);
    }
}
