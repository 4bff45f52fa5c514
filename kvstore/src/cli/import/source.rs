//! Where keys are read from.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::Path,
    time::Duration,
};

use bytes::{Buf, BytesMut};
use paxos_transports::tcp::Stream as Connection;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
    task::spawn_blocking,
    time::timeout,
};

use crate::{
    backup::{
        file::{Reader, Record},
        text::{Contents, Line, Taken},
    },
    client::{command, connect, split, stranger},
    machine::Kind,
    rdb::{
        Key, Snapshot, Value,
        part::{self, Part},
    },
    resp::{Limits, Parser},
    tls,
};

type Stream = BufReader<Box<dyn Read + Send>>;

/// Something that has keys, recognized by how it begins.
pub(super) enum Source {
    Redis(Snapshot<Stream>),
    Backup(Reader<Stream>),
    Lines { from: Stream, read: u64 },
}

/// Something that was found.
pub(super) enum Found {
    Key(Taken),
    /// It cannot be stored: what it is, and its name.
    Other {
        what: String,
        name: Vec<u8>,
    },
}

/// How long a running Redis may be silent. It gives a sign of life while it writes its snapshot.
const MAX_SILENCE: Duration = Duration::from_mins(1);
/// So much is read from it at once, and so many pieces wait to be stored.
const MAX_PIECE_BYTES: usize = 256 << 10;
const MAX_WAITING: usize = 4;
/// The longest line of JSON that is believed.
const MAX_LINE_BYTES: u64 = 64 << 20;

impl Source {
    pub(super) fn file(path: &Path) -> Result<Self, String> {
        let from: Box<dyn Read + Send> = if path == Path::new("-") {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(path).map_err(|error| error.to_string())?)
        };
        Self::recognized(BufReader::with_capacity(256 << 10, from))
    }

    fn recognized(mut from: Stream) -> Result<Self, String> {
        let beginning = from.fill_buf().map_err(|error| error.to_string())?;
        match beginning {
            [b'R' | b'V', ..] => Snapshot::open(from).map(Self::Redis).map_err(|error| error.to_string()),
            [b'k', ..] => Reader::open(from).map(Self::Backup).map_err(|error| error.to_string()),
            // Editors may put a byte order mark in front.
            [0xef, 0xbb, 0xbf, ..] => {
                from.consume(3);
                Ok(Self::Lines { from, read: 0 })
            }
            [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
                Err("it is text in UTF-16; save lines of JSON as UTF-8".into())
            }
            text if text.trim_ascii_start().starts_with(b"{") => Ok(Self::Lines { from, read: 0 }),
            [] => Err("it is empty".into()),
            _ => Err("it is no snapshot of Redis or Valkey, no backup, and no lines of JSON".into()),
        }
    }

    /// Has a running Redis send what a new replica gets first: a snapshot, as of one moment.
    pub(super) async fn running(url: &str) -> Result<Self, String> {
        let (place, _) = split(url.trim_end_matches('/'))?;
        let address = place.strip_prefix("redis://").or_else(|| place.strip_prefix(tls::SCHEME));
        if !address.is_some_and(crate::is_address) {
            return Err(
                "write redis://host:port or redis://user:password@host:port, with TLS rediss://".into()
            );
        }
        let address = stranger(url);
        let connected = timeout(MAX_SILENCE, connect(&address)).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let mut stream = connected.map_err(|error| error.to_string())?;
        let mut bytes = BytesMut::new();
        command(&mut bytes, &[b"SYNC"]);
        stream.write_all(&bytes).await.map_err(|error| error.to_string())?;
        let (to, pieces) = mpsc::channel(MAX_WAITING);
        tokio::spawn(hand_over(stream, to));
        let received = Received { pieces, piece: BytesMut::new() };
        let opened =
            spawn_blocking(move || Self::sent(BufReader::with_capacity(256 << 10, Box::new(received))));
        opened.await.map_err(|error| error.to_string())?
    }

    /// What a Redis sends that was asked for its snapshot.
    fn sent(mut from: Stream) -> Result<Self, String> {
        let told = answer(&mut from).map_err(|error| error.to_string())?;
        let length = told.strip_prefix('$').and_then(|length| length.parse().ok());
        let length: u64 = length.ok_or_else(|| {
            format!(
                "it does not send its keys: {}; have it SAVE them, and import the file dump.rdb (of a kvstore: a backup)",
                told.trim_start_matches('-')
            )
        })?;
        let snapshot: Box<dyn Read + Send> = Box::new(from.take(length));
        let opened = Snapshot::open(BufReader::with_capacity(256 << 10, snapshot));
        opened.map(Self::Redis).map_err(|error| error.to_string())
    }

    /// Whether it has users beside its keys.
    pub(super) fn has_users(&self) -> bool {
        matches!(self, Self::Backup(backup) if !backup.facts().users.is_empty())
    }

    /// The next thing that is there; `None` at the end, when everything has been found to be whole.
    pub(super) fn next(&mut self) -> Result<Option<Found>, String> {
        match self {
            Self::Redis(snapshot) => {
                let Some(Key { database, name, deadline, value }) =
                    snapshot.key().map_err(|error| error.to_string())?
                else {
                    return Ok(snapshot
                        .take_passed_over()
                        .map(|what| Found::Other { what: what.into(), name: Vec::new() }));
                };
                let value = match value {
                    Value::String(value) => Contents::String(value),
                    Value::Parts(parts) => {
                        let mut commands = BytesMut::new();
                        let parts: Vec<_> = parts.into_iter().flat_map(Part::split).collect();
                        let count = part::encode(&parts, &name, &mut commands);
                        Contents::Made { commands, count, is_more: false }
                    }
                    Value::Other(what) => return Ok(Some(Found::Other { what: what.into(), name })),
                };
                Ok(Some(Found::Key(Taken { database, key: name, value, deadline })))
            }
            Self::Backup(backup) => {
                let record = backup.record().map_err(|error| error.to_string())?;
                Ok(record.map(|record| {
                    let value = if record.kind == Kind::String {
                        Contents::String(record.value.to_vec())
                    } else {
                        let count = commands_in(record.value);
                        Contents::Made { commands: record.value.into(), count, is_more: record.is_more }
                    };
                    let Record { database, deadline, .. } = record;
                    Found::Key(Taken { database: database.into(), key: record.key.to_vec(), value, deadline })
                }))
            }
            Self::Lines { from, read } => loop {
                let mut line = Vec::new();
                let limited = from.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line);
                if limited.map_err(|error| error.to_string())? == 0 {
                    return Ok(None);
                }
                *read += 1;
                if !line.trim_ascii().is_empty() {
                    let taken = Line::read(&line).map_err(|why| format!("line {read}: {why}"))?;
                    return Ok(Some(Found::Key(taken)));
                }
            },
        }
    }
}

/// What comes over a connection, for a thread that may wait for it.
struct Received {
    pieces: mpsc::Receiver<io::Result<BytesMut>>,
    piece: BytesMut,
}

impl Read for Received {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() {
            let Some(piece) = self.pieces.blocking_recv() else { return Ok(0) };
            self.piece = piece?;
        }
        (&mut self.piece).reader().read(buffer)
    }
}

/// Hands over what comes, until nothing does or nobody takes it.
async fn hand_over(mut from: Connection, to: mpsc::Sender<io::Result<BytesMut>>) {
    loop {
        let mut piece = BytesMut::with_capacity(MAX_PIECE_BYTES);
        let read = timeout(MAX_SILENCE, from.read_buf(&mut piece)).await;
        let read = read.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let is_last = !matches!(read, Ok(count) if count > 0);
        if to.send(read.map(|_| piece)).await.is_err() || is_last {
            return;
        }
    }
}

/// How many commands there are.
fn commands_in(bytes: &[u8]) -> usize {
    let (mut buffer, mut parser) = (bytes.to_vec(), Parser::new(Limits::NONE));
    // What a backup has is whole, by its checksums.
    let _ = parser.parse(&mut buffer);
    parser.len()
}

/// The line that answers a command. Empty ones are signs of life.
fn answer(from: &mut impl BufRead) -> io::Result<String> {
    loop {
        let mut line = Vec::new();
        if from.by_ref().take(4 << 10).read_until(b'\n', &mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let line = line.trim_ascii();
        if !line.is_empty() {
            return Ok(String::from_utf8_lossy(line).into_owned());
        }
    }
}
