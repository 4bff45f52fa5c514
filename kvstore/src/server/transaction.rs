//! The transaction of a connection: its queued commands and watched keys.

use bytes::Bytes;
use kvstore_engine::Watch;

use crate::{
    coordinator::{RequestError, invalid},
    services::catalog::{CommandSpec, Traits},
};

/// The size limit of a transaction, below that of a log entry.
const MAX_BYTES: usize = 15 << 20;
const MAX_COMMANDS: usize = 1 << 20;
const MAX_WATCHED_KEYS: usize = 64 << 10;
/// The length prefixes of this many commands do not count towards a transaction's size limit, because they
/// fit in the margin between that limit and the size limit of a log entry.
const UNCOUNTED_PREFIXES: usize = 64 << 10;
/// The longest length prefix of a command.
const PREFIX_BYTES: usize = 4;

#[derive(Debug)]
pub(super) enum Queued {
    /// For the group, in the format of the log, with the command's index in the catalog.
    Replicated(Bytes, usize),
    /// For a handler on this node, in RESP.
    Local(Bytes),
}

#[derive(Debug)]
pub(super) struct WatchedKey {
    pub(super) group: usize,
    pub(super) database: u8,
    pub(super) key: Bytes,
    pub(super) watch: Watch,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Idle,
    /// Between `MULTI` and `EXEC`.
    Queueing,
    /// Like `Queueing`, but a command was rejected, so `EXEC` will fail.
    Failed,
}

#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "independent properties of the queued commands")]
pub(super) struct Transaction {
    pub(super) phase: Phase,
    pub(super) queued: Vec<Queued>,
    pub(super) watched: Vec<WatchedKey>,
    pub(super) has_writes: bool,
    pub(super) has_slow_commands: bool,
    pub(super) has_scripts: bool,
    /// Whether a queued command is rejected when memory or disk is full.
    pub(super) may_add_data: bool,
    /// Whether `CLIENT PAUSE ... WRITE` delays `EXEC`.
    pub(super) is_paused_with_writes: bool,
    /// The user's permissions when the first command was queued.
    pub(super) permissions: Option<String>,
    /// The group of all keys, and the first key.
    pub(super) target: Option<(usize, Bytes)>,
    /// The keys to track for client-side caching.
    pub(super) tracked_reads: Vec<Bytes>,
    /// Whether a queued command asks to track the reads after it. It takes effect only after they have run.
    pub(super) begins_tracking: bool,
    /// The database that a queued `SELECT` has chosen for the commands after it.
    pub(super) database: Option<u8>,
    /// Whether a queued command changes the database or the user for the commands after `EXEC`.
    pub(super) sets_context: bool,
    bytes: usize,
}

impl Transaction {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a command is queued rather than executed.
    pub(super) fn queues(&self, spec: &CommandSpec) -> bool {
        self.phase != Phase::Idle && !spec.traits.has(Traits::NOT_QUEUED)
    }

    /// Records that a command got an error instead of `QUEUED`.
    pub(super) fn fail(&mut self) {
        if self.phase == Phase::Queueing {
            self.phase = Phase::Failed;
        }
    }

    /// Records that a command was rejected, and returns its reply. A rejected `EXEC` ends the transaction.
    pub(super) fn reject(&mut self, spec: &CommandSpec, error: RequestError) -> RequestError {
        if !spec.traits.has(Traits::EXECUTES_QUEUE) {
            self.fail();
            return error;
        }
        *self = Self::default();
        match error {
            RequestError::Invalid(reason) => RequestError::ExecAbort(format!("of: {reason}")),
            other => other,
        }
    }

    pub(super) fn only_reads(&self) -> bool {
        !self.has_writes && self.queued.iter().all(|queued| matches!(queued, Queued::Replicated(..)))
    }

    /// The operands of the engine's `EXEC`: the number of watched keys, the database, name and state of
    /// each, and the commands.
    pub(super) fn operands(&self) -> Vec<Bytes> {
        let number = |number: u64| Bytes::from(number.to_string());
        let watched = self
            .watched
            .iter()
            .flat_map(|it| [number(it.database.into()), it.key.clone(), it.watch.to_string().into()]);
        let commands = self.queued.iter().filter_map(|queued| match queued {
            Queued::Replicated(command, _) => Some(command.clone()),
            Queued::Local(_) => None,
        });
        [number(self.watched.len() as u64)].into_iter().chain(watched).chain(commands).collect()
    }

    /// Adds a command to the transaction's size. Fails if it does not fit.
    pub(super) fn reserve_command(&mut self, bytes: usize) -> Result<(), RequestError> {
        let prefix = if self.queued.len() < UNCOUNTED_PREFIXES { 0 } else { PREFIX_BYTES };
        self.reserve(prefix + bytes, self.queued.len() < MAX_COMMANDS)
    }

    /// Adds `count` watched keys to the transaction's size. Fails if they do not fit.
    pub(super) fn reserve_watched(&mut self, bytes: usize, count: usize) -> Result<(), RequestError> {
        self.reserve(bytes, self.watched.len() + count <= MAX_WATCHED_KEYS)
    }

    fn reserve(&mut self, bytes: usize, is_count_allowed: bool) -> Result<(), RequestError> {
        if self.bytes + bytes > MAX_BYTES || !is_count_allowed {
            return Err(invalid!("the transaction is too large; split it"));
        }
        self.bytes += bytes;
        Ok(())
    }
}
