//! Drives a machine without a node, and writes down all that it reveals.

use std::{
    fmt::{Display, Write as _},
    fs,
    path::{Path, PathBuf},
    slice,
};

use bytes::{Buf as _, Bytes};
use paxos::{
    ApplyCommand, Ballot, Chosen, MachineError, ProposalId, Slot, SnapshotSource, StateMachine,
    internal::replay_run, service::Position, typed::encode_query,
};
use serde::Deserialize;
use tempfile::TempDir;
use xxhash_rust::xxh64::xxh64;

use super::kinds::Kind;

/// Of longer values, a transcript has the beginning and a hash.
const SHOWN_BYTES: usize = 150;
/// The bytes that follow in a snapshot are a file of SQLite, and may vary.
const SQLITE_MAGIC: &[u8] = b"PXSQL001";

#[derive(Deserialize)]
pub(super) struct Log {
    pub(super) entries: Vec<Entry>,
    /// The slots that have a recorded snapshot, in ascending order.
    pub(super) snapshots: Vec<Slot>,
    /// Entries that may halt a machine, each with the snapshot that it follows.
    pub(super) endings: Vec<(Slot, Entry)>,
}

#[derive(Deserialize)]
pub(super) struct Entry {
    slot: Slot,
    ballot: Ballot,
    commands: Vec<Logged>,
}

#[derive(Deserialize)]
struct Logged {
    id: ProposalId,
    payload: Vec<u8>,
    is_skipped: bool,
    note: String,
}

impl Entry {
    fn has_skip(&self) -> bool {
        self.commands.iter().any(|command| command.is_skipped)
    }

    fn commands(&self, is_skipped: bool) -> impl Iterator<Item = ApplyCommand> {
        self.commands.iter().filter(move |it| it.is_skipped == is_skipped).map(|it| ApplyCommand {
            slot: self.slot,
            ballot: self.ballot,
            id: it.id,
            payload: Bytes::copy_from_slice(&it.payload),
        })
    }
}

pub(super) struct Recording {
    directory: PathBuf,
    pub(super) log: Log,
}

impl Recording {
    pub(super) fn read(directory: &Path) -> Self {
        let log = fs::read(directory.join("log.cbor")).unwrap();
        Self { directory: directory.into(), log: ciborium::from_reader(&log[..]).unwrap() }
    }

    pub(super) fn until(&self, slot: Slot) -> &[Entry] {
        &self.log.entries[..self.log.entries.partition_point(|entry| entry.slot <= slot)]
    }

    pub(super) fn snapshot(&self, kind: &Kind, slot: Slot) -> Vec<u8> {
        fs::read(self.directory.join(format!("{}/{slot}.snapshot", kind.name))).unwrap()
    }
}

pub(super) struct Replica<'a> {
    kind: &'a Kind,
    machine: Box<dyn StateMachine>,
    directory: TempDir,
    /// How far the feed has been read.
    position: Position,
    pub(super) transcript: String,
}

impl<'a> Replica<'a> {
    pub(super) fn new(kind: &'a Kind, heading: String) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut machine = (kind.open)(directory.path());
        assert_eq!(machine.persistent().is_some(), kind.is_persistent);
        Self { kind, machine, directory, position: Position::default(), transcript: format!("# {heading}\n") }
    }

    pub(super) fn restart(self) -> Self {
        drop(self.machine);
        Self { machine: (self.kind.open)(self.directory.path()), ..self }
    }

    /// Applies those of `entries` that the machine lacks, and leaves them out of the transcript.
    pub(super) fn catch_up(&mut self, entries: &[Entry]) {
        for run in self.runs(entries, usize::MAX) {
            self.apply(run).unwrap();
        }
    }

    /// Applies those of `entries` that the machine lacks.
    pub(super) fn follow(&mut self, entries: &[Entry], run_length: usize) {
        for run in self.runs(entries, run_length) {
            let replies = self.apply(run).unwrap();
            self.describe_run(run, &replies);
        }
    }

    /// The text of an error may change between releases.
    pub(super) fn attempt(&mut self, entry: &Entry) {
        let run = slice::from_ref(entry);
        match self.apply(run) {
            Ok(replies) => self.describe_run(run, &replies),
            Err(_) => self.note("halts at", &entry.commands.last().unwrap().note),
        }
    }

    pub(super) fn restore(&mut self, slot: Slot, mut snapshot: &[u8]) {
        self.machine.restore(slot, &mut snapshot).unwrap();
        self.describe_state();
    }

    pub(super) fn checkpoint(&mut self) -> Vec<u8> {
        let checkpoint = written(self.machine.persistent().unwrap().checkpoint().unwrap());
        self.note("checkpoint", shown(&checkpoint));
        checkpoint
    }

    pub(super) fn reopen(&mut self, slot: Slot, mut checkpoint: &[u8]) {
        self.machine.persistent().unwrap().reopen(slot, &mut checkpoint).unwrap();
        self.describe_state();
    }

    pub(super) fn snapshot(&self) -> Vec<u8> {
        written(self.machine.snapshot().unwrap())
    }

    /// As in a node, an entry with a skip has a run to itself.
    fn runs<'e>(&self, entries: &'e [Entry], length: usize) -> Vec<&'e [Entry]> {
        let rest = &entries[entries.partition_point(|entry| entry.slot <= self.machine.applied())..];
        let parts = rest.chunk_by(|one, next| !one.has_skip() && !next.has_skip());
        parts.flat_map(|part| part.chunks(length)).collect()
    }

    /// `replay_run` discards the replies. They show in the snapshot and in retries.
    fn apply(&mut self, run: &[Entry]) -> Result<Vec<Bytes>, MachineError> {
        let commands: Vec<_> = run.iter().flat_map(|entry| entry.commands(false)).collect();
        let chosen = Chosen { upto: run.last().unwrap().slot, commands: &commands };
        let mut replies = Vec::new();
        if run[0].has_skip() {
            replay_run(&mut *self.machine, chosen, run[0].commands(true).collect())?;
        } else {
            self.machine.apply(chosen, &mut replies)?;
            assert_eq!(replies.len(), commands.len());
        }
        Ok(replies)
    }

    fn describe_run(&mut self, run: &[Entry], replies: &[Bytes]) {
        let commands = run.iter().flat_map(|entry| entry.commands.iter().map(|it| (entry.slot, it)));
        for ((slot, Logged { id, note, .. }), reply) in commands.zip(replies) {
            writeln!(self.transcript, "slot {slot}, command {id}, {note}: {}", shown(reply)).unwrap();
        }
        self.describe_state();
    }

    /// The prefixes of the queries are those in `paxos/src/service/machine/format.rs`.
    fn describe_state(&mut self) {
        // A node asks nothing more of a machine that is behind its database.
        let Some(digest) = self.machine.digest() else { return self.note("digest", "none") };
        let frozen = self.machine.freeze_digest().map(|source| source.compute(&|| false).unwrap());
        self.note("digest", format!("{digest:x}, frozen {frozen:x?}"));

        let query = encode_query(&()).unwrap();
        let answer = self.machine.try_query(query.clone()).unwrap();
        if let Some(reader) = self.machine.reader() {
            assert_eq!(reader.view().unwrap().query(query.clone()).unwrap(), answer);
        }
        self.note("answer", shown(&answer));
        self.ask("timer", b"\xffT", &[]);
        self.ask("feed", b"\xffF", &encode_query(&Some(self.position)).unwrap());
        if let Some(mut end) = self.ask("positioned answer", b"\xffP", &query).strip_prefix(b"\xffP") {
            self.position = format!("{}-{:x}", end.get_u64_le(), end.get_u64_le()).parse().unwrap();
        }

        let snapshot = self.snapshot();
        let file = snapshot.windows(SQLITE_MAGIC.len()).position(|bytes| bytes == SQLITE_MAGIC);
        self.note("snapshot", shown(&snapshot[..file.unwrap_or(snapshot.len())]));
    }

    fn ask(&mut self, subject: &str, prefix: &[u8], rest: &[u8]) -> Bytes {
        let answer = self.machine.try_query([prefix, rest].concat().into()).unwrap();
        self.note(subject, shown(&answer));
        answer
    }

    fn note(&mut self, subject: &str, value: impl Display) {
        writeln!(self.transcript, "after slot {}, {subject}: {value}", self.machine.applied()).unwrap();
    }
}

/// Release 0.2.6 writes an empty reply where a snapshot now marks a skipped call.
fn written(source: Box<dyn SnapshotSource>) -> Vec<u8> {
    const SKIPPED: &[u8] = b"\x80\x80\x80\x80\x80\x80\x80\x80\x80\x00";
    let mut bytes = Vec::new();
    source.write_to(&mut bytes).unwrap();
    let find = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).position(|window| window == part);
    let tables = find(&bytes, b"PSES").unwrap() + 13;
    let mut length =
        usize::try_from(u64::from_le_bytes(bytes[tables - 8..tables].try_into().unwrap())).unwrap();
    while let Some(at) = find(&bytes[tables..tables + length], SKIPPED) {
        length -= bytes.drain(tables + at..tables + at + SKIPPED.len() - 1).len();
    }
    bytes[tables - 8..tables].copy_from_slice(&(length as u64).to_le_bytes());
    bytes
}

fn shown(bytes: &[u8]) -> String {
    if bytes.len() <= SHOWN_BYTES {
        return bytes.escape_ascii().to_string();
    }
    format!("{}... ({} bytes, hash {:x})", bytes[..SHOWN_BYTES].escape_ascii(), bytes.len(), xxh64(bytes, 0))
}
