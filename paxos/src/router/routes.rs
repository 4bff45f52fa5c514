//! Machine ids, and the encoding of routed commands and replies.

use core::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};
use std::{format, string::String, sync::Arc, vec::Vec};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    error::{ProposeError, ReadError},
    state_machine::MachineError,
    varint,
};

/// Identifies a machine within a [`Router`](super::Router).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MachineId(pub u32);

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Why a routed command or query failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouterError {
    /// The group has no machine with this id, so nothing was executed.
    #[error("the group has no machine {0}; it has {1}")]
    UnknownMachine(MachineId, String),
    /// The proposal failed. The error says whether the command may have been executed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The reply is not in this [`Router`](super::Router) version's format. If the group does run this router, nothing was
    /// executed.
    #[error("the reply is not from a router; check that the group runs one")]
    Malformed,
}

/// Addresses a router's machines, and exposes its count of skipped commands. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Routes {
    pub(super) ids: Arc<[MachineId]>,
    pub(super) skipped: Arc<AtomicU64>,
}

impl Routes {
    /// Encodes a command or query for `machine`.
    pub fn command(&self, machine: MachineId, payload: &[u8]) -> Result<Bytes, RouterError> {
        if !self.ids.contains(&machine) {
            return Err(self.unknown(machine));
        }
        let mut command = Vec::with_capacity(varint::MAX_BYTES + payload.len());
        varint::put(&mut command, machine.0.into());
        command.extend_from_slice(payload);
        Ok(command.into())
    }

    /// Extracts the machine's reply from the router's answer to a command or query.
    pub fn reply(&self, answer: &Bytes) -> Result<Bytes, RouterError> {
        match answer.split_first() {
            Some((&REPLY, _)) => Ok(answer.slice(1..)),
            Some((&UNKNOWN, mut rest)) => {
                let id = varint::take(&mut rest).and_then(|id| u32::try_from(id).ok());
                Err(self.unknown(MachineId(id.ok_or(RouterError::Malformed)?)))
            }
            _ => Err(RouterError::Malformed),
        }
    }

    /// The ids of the group's machines, in order.
    pub fn ids(&self) -> &[MachineId] {
        &self.ids
    }

    /// How many commands this replica has skipped because of an unknown machine id. It stays zero while all
    /// nodes run the same machines, so alert on any other value.
    pub fn skipped(&self) -> u64 {
        self.skipped.load(Relaxed)
    }

    pub(super) fn unknown(&self, machine: MachineId) -> RouterError {
        let known: Vec<String> = self.ids.iter().map(|id| format!("{id}")).collect();
        RouterError::UnknownMachine(machine, known.join(", "))
    }
}

/// A machine's reply follows.
const REPLY: u8 = 0;
/// An unknown machine id follows.
const UNKNOWN: u8 = 1;
/// The command has no valid machine id.
const MALFORMED: u8 = 2;
/// An on-disk machine applied this command before the restart, and its reply is no longer available.
pub(super) const BEFORE: u8 = 3;

impl MachineError {
    pub(super) fn of(self, id: MachineId) -> Self {
        self.context(format_args!("machine {id}"))
    }
}

pub(super) fn not_routed(id: Option<MachineId>) -> Bytes {
    let Some(id) = id else {
        return Bytes::from_static(&[MALFORMED]);
    };
    let mut reply = Vec::with_capacity(1 + varint::MAX_BYTES);
    reply.push(UNKNOWN);
    varint::put(&mut reply, id.0.into());
    reply.into()
}

pub(super) fn routed_reply(reply: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + reply.len());
    bytes.push(REPLY);
    bytes.extend_from_slice(reply);
    bytes.into()
}

/// Splits a command or query into its machine id and payload.
pub(super) fn split(bytes: &Bytes) -> (Option<MachineId>, Bytes) {
    let mut rest = &bytes[..];
    let id = take_id(&mut rest);
    (id, bytes.slice(bytes.len() - rest.len()..))
}

pub(super) fn take_id(from: &mut &[u8]) -> Option<MachineId> {
    u32::try_from(varint::take(from)?).ok().map(MachineId)
}
