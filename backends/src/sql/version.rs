//! Which SQLite the group uses, and whether this replica's rows are confirmed; see [`Interpreter`].
//!
//! The record is a third row of `paxos_state`, whose `format` is a blob. Its `applied` is -1 until an earlier release commits,
//! which knows nothing of the record and so voids it. Without a record, the [`Behavior`] is all that is known.

use std::sync::LazyLock;

use bytes::Bytes;
use paxos::{ApplyCommand, Slot, internal::Interpreter};
use sqlx::SqliteConnection;

use super::{behavior::Behavior, ffi};

/// The command that records the version of a group that has none. It is not valid CBOR, so earlier releases ignore it.
const PREFIX: &[u8] = b"\xffversion";

/// Added to the file's format while its rows or indexes may not be those of the group's [`Behavior`]. Releases up to 0.2.4
/// would take them for their own, so they must refuse the file.
pub(super) const FORMAT_OFFSET: i64 = 2;

static NAME: LazyLock<String> = LazyLock::new(|| {
    let number = ffi::version();
    format!("SQLite {}.{}.{}", number / 1_000_000, number / 1_000 % 1_000, number % 1_000)
});

/// A clone is the state to which a rollback returns.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) interpreter: Interpreter,
    own: Behavior,
    /// `None` while the database is empty.
    group: Option<Behavior>,
    /// The blob: the version that has built the indexes, and the interpreter's record.
    stored: Vec<u8>,
}

impl Version {
    pub(super) async fn load(connection: &mut SqliteConnection, applied: Slot) -> sqlx::Result<Self> {
        let read = sqlx::query_scalar(
            "SELECT format FROM paxos_state WHERE typeof(format) = 'blob' AND applied = -1",
        );
        let stored: Vec<u8> =
            read.persistent(false).fetch_optional(&mut *connection).await?.unwrap_or_default();
        let mut interpreter = Interpreter::new(&NAME, ffi::version(), fastrand::u64(..));
        interpreter.resume(stored.get(size_of::<u32>()..).unwrap_or_default());
        let mut this = Self { interpreter, own: Behavior::own().await?, group: None, stored };
        if let Some(group) = Behavior::stored(connection).await? {
            this.declare_behavior(group, applied);
        }
        Ok(this)
    }

    pub(super) fn may_have_stale_indexes(&self) -> bool {
        !self.stored.starts_with(&ffi::version().to_be_bytes())
    }

    /// Call it before each commit.
    pub(super) async fn store(&mut self, connection: &mut SqliteConnection) -> sqlx::Result<()> {
        let record = [&ffi::version().to_be_bytes()[..], &self.interpreter.record()].concat();
        let Some(group) = self.group.filter(|_| record != self.stored) else { return Ok(()) };
        group.store(connection).await?;
        let write = sqlx::query(
            "REPLACE INTO paxos_state (rowid, format, applied, digest) SELECT min(rowid) + 2, ?, -1, 0 FROM paxos_state",
        );
        write.bind(&record).persistent(false).execute(&mut *connection).await?;
        let is_foreign = group != self.own || self.interpreter.unconfirmed_after().is_some();
        let mark = sqlx::query(
            "UPDATE paxos_state SET format = (format - 1) % ?1 + 1 + ?1 * ?2 WHERE rowid = (SELECT min(rowid) FROM paxos_state)",
        );
        mark.bind(FORMAT_OFFSET).bind(is_foreign).persistent(false).execute(connection).await?;
        self.stored = record;
        Ok(())
    }

    /// A new group starts from this data, with this program's SQLite.
    pub(super) fn adopt(&mut self) {
        self.group = Some(self.own);
        self.stored.clear();
        self.interpreter.resume(&[]);
        self.interpreter.is_assumed = true;
    }

    /// Gives the group a behavior, unless it has one.
    pub(super) fn declare_behavior(&mut self, declared: Behavior, applied: Slot) {
        self.interpreter.is_assumed = *self.group.get_or_insert(declared) == self.own;
        self.interpreter.check(applied);
    }

    /// The commands with which a group that lacks a behavior or a version gets this program's.
    pub(super) fn declarations(&self) -> Vec<Bytes> {
        let version = [PREFIX, &ffi::version().to_be_bytes(), &self.own.encode()].concat().into();
        let lacks_version = self.interpreter.is_assumed && !self.interpreter.is_declared();
        self.group
            .is_none()
            .then(|| self.own.encode())
            .into_iter()
            .chain(lacks_version.then_some(version))
            .collect()
    }

    pub(super) fn is_command(payload: &[u8]) -> bool {
        payload.starts_with(PREFIX) || Behavior::decode(payload).is_some() || Interpreter::is_command(payload)
    }

    pub(super) fn apply(&mut self, command: &ApplyCommand, digest: u64) {
        if let Some(declared) = Behavior::decode(&command.payload) {
            self.declare_behavior(declared, command.slot);
        } else if let Some((version, behavior)) =
            command.payload.strip_prefix(PREFIX).and_then(<[u8]>::split_first_chunk)
        {
            // A node that had not caught up may have proposed it, although it differs from the group.
            if self.group.is_some() && Behavior::decode(behavior) == self.group {
                self.interpreter.declare(u32::from_be_bytes(*version));
                self.interpreter.check(command.slot);
            }
        } else {
            self.interpreter.apply(command, digest);
        }
    }
}
