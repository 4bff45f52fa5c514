//! The version of a library that executes a machine's commands, such as SQLite, and on which their results depend.
//!
//! The log gives the group one version at a time. A replica with another one applies commands too, but its state is
//! *unconfirmed* from then on, and the node puts it on standby. Two commands end that:
//!
//! - `Switch` begins a *term* with a version. It confirms at most its proposer's state, and makes all others unconfirmed.
//! - `Confirm` records that its proposer's state equals a confirmed one.
//!
//! Neither is valid CBOR, so releases up to 0.2.4 ignore them.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::command::ApplyCommand;
use crate::types::Slot;

const PREFIX: &[u8] = b"\xffinterpreter";

/// The machine stores this atomically with its state, and in its snapshots. It differs between replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The group's version, if it is known.
    pub(crate) version: Option<u32>,
    /// The slot of the last `Switch`, and the machine's digest there.
    pub(crate) term: Slot,
    pub(crate) digest: u64,
    /// Set while the state is unconfirmed.
    pub(crate) right_upto: Option<Slot>,
    /// The state has unconfirmed changes that its digest does not cover.
    pub(crate) has_hidden_changes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Has no effect if a term has begun `after` that slot.
    Switch { after: Slot, version: u32, token: Option<u64> },
    /// Likewise after the slot that was `compared`.
    Confirm { compared: Slot, term: Slot, token: u64 },
}

/// One replica's interpreter, and how its state relates to the group's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interpreter {
    /// For messages, such as `SQLite 3.51.3`.
    pub name: &'static str,
    /// Whether a group that has not recorded its version is taken to have this one.
    pub is_assumed: bool,
    /// The service cannot serve before all replicas have one version.
    pub awaits_migration: bool,
    pub(crate) version: u32,
    pub(crate) token: u64,
    pub(crate) record: Record,
    /// What the machine's wrappers expect in front of its commands.
    envelope: Vec<u8>,
}

impl Interpreter {
    /// `token` is a new random number, by which this instance recognizes its own commands.
    pub fn new(name: &'static str, version: u32, token: u64) -> Self {
        Self {
            name,
            is_assumed: true,
            awaits_migration: false,
            version,
            token,
            record: Record::default(),
            envelope: Vec::new(),
        }
    }

    /// What the machine must store with its state.
    pub fn record(&self) -> Vec<u8> {
        encode(Vec::new(), &self.record)
    }

    /// Continues from a [`record`](Self::record) of any replica. Other bytes start a new group.
    pub fn resume(&mut self, record: &[u8]) {
        self.record = ciborium::from_reader(&mut &*record).unwrap_or_default();
    }

    /// Gives the group its first version, unless it has one.
    pub fn declare(&mut self, version: u32) {
        self.record.version.get_or_insert(version);
    }

    /// Whether the group's version is known.
    pub const fn is_declared(&self) -> bool {
        self.record.version.is_some()
    }

    /// The slot after which the state may differ from the group's, because of its version.
    pub const fn unconfirmed_after(&self) -> Option<Slot> {
        self.record.right_upto
    }

    pub(crate) fn is_that_of_group(&self) -> bool {
        self.record.version.map_or(self.is_assumed, |version| version == self.version)
    }

    /// Call it with the applied slot after [`resume`](Self::resume), [`declare`](Self::declare) or a change of `is_assumed`.
    pub fn check(&mut self, applied: Slot) {
        if !self.is_that_of_group() {
            self.record.right_upto.get_or_insert(applied);
        }
    }

    /// The current command has effects that the digest does not cover.
    pub const fn note_hidden_changes(&mut self) {
        self.record.has_hidden_changes |= self.record.right_upto.is_some();
    }

    /// Whether `payload` is for [`apply`](Self::apply).
    pub fn is_command(payload: &[u8]) -> bool {
        payload.starts_with(PREFIX)
    }

    /// `digest` is that of the machine's current state.
    pub fn apply(&mut self, command: &ApplyCommand, digest: u64) {
        let Record { term: current, right_upto, .. } = self.record;
        let confirmed = |term| Record { version: Some(self.version), term, digest, ..Record::default() };
        let decoded =
            command.payload.strip_prefix(PREFIX).and_then(|mut bytes| ciborium::from_reader(&mut bytes).ok());
        self.record = match decoded {
            Some(Command::Switch { after, token, .. }) if after >= current && token == Some(self.token) => {
                confirmed(command.slot)
            }
            Some(Command::Switch { after, version, .. }) if after >= current => Record {
                version: Some(version),
                term: command.slot,
                digest,
                right_upto: right_upto.or(Some(command.slot)),
                ..self.record
            },
            Some(Command::Confirm { compared, term, token })
                if compared >= current && token == self.token =>
            {
                confirmed(term)
            }
            _ => return,
        };
    }

    /// For a wrapper that passes a command on to the machine if it starts with `prefix`.
    #[must_use]
    pub fn behind(self, prefix: &[u8]) -> Self {
        Self { envelope: [prefix, &self.envelope].concat(), ..self }
    }

    #[cfg(feature = "runtime")]
    pub(crate) fn encode(&self, command: Command) -> bytes::Bytes {
        encode([&self.envelope, PREFIX].concat(), &command).into()
    }
}

fn encode(mut to: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    ciborium::into_writer(value, &mut to).expect("plain fields can be encoded into memory");
    to
}
