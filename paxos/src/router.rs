//! Runs several state machines in one group, addressed by machine id.
//!
//! The machines share the group's log, leader, snapshot and disk writes. For small machines that is cheaper
//! than one group per machine, and a reader sees them all at the same slot. A slow machine delays the others,
//! so machines that should fail or scale independently belong in separate groups.
//!
//! ```
//! # use paxos::{StateMachine, router::{MachineId, Router, RouterError}};
//! # fn of(accounts: impl StateMachine, audit: impl StateMachine) -> Result<(), RouterError> {
//! const ACCOUNTS: MachineId = MachineId(1);
//! const AUDIT: MachineId = MachineId(2);
//!
//! let router = Router::new().machine(ACCOUNTS, accounts).machine(AUDIT, audit);
//! let routes = router.routes(); // kept, while the router goes to `Node::add_group`
//! let command = routes.command(ACCOUNTS, b"pay 5 to Bob")?; // what to propose
//! assert!(routes.command(MachineId(3), b"").is_err(), "refused before it is proposed");
//! # Ok(()) }
//! ```
//!
//! # Errors
//!
//! [`Routes::command`] rejects a command for an unknown machine id before it is proposed. Such a command can
//! still be chosen if it comes from another version or was encoded by hand. It does not block the group:
//! every replica skips it, answers with [`RouterError::UnknownMachine`], logs an error and counts it in
//! [`Routes::skipped`].
//!
//! A machine *rejects* a command through its own reply. An *error* or a panic in any machine's `apply` halts
//! the whole group on this node. Continuing with the other machines would leave a replica that looks healthy
//! although part of its state is unreliable.
//!
//! # Adding and removing machines
//!
//! All replicas must handle each command identically, even during a rolling upgrade:
//!
//! - *To add a machine*, roll out a version that registers it with [`added_machine`](Router::added_machine)
//!   to all nodes, and only then propose commands for it. Restoring an older snapshot, which lacks the
//!   machine, leaves it empty. Later versions register it with [`machine`](Router::machine).
//! - *To remove a machine*, stop proposing commands for it on all nodes, then roll out a version that
//!   declares its id [`retired`](Router::retired). Its part of older snapshots is skipped. Never reuse the
//!   id, and keep it retired while any snapshot may still contain it.
//!
//! Otherwise, a snapshot that lacks a machine or contains an unknown one is rejected.

mod checkpoint;
mod group;
mod reader;
mod snapshot;
#[cfg(all(test, feature = "testing"))]
mod tests;

use alloc::{collections::BTreeMap, sync::Arc};
use core::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};
use std::{boxed::Box, format, io::Read, string::String, vec::Vec};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::group::RoutedGroup;
use self::{reader::Readers, snapshot::Frozen};
use crate::{
    error::{ProposeError, ReadError},
    persistent::Persistent,
    poison::scope,
    state_machine::{
        ApplyCommand, Chosen, DigestSource, MachineError, ParallelReader, QueryError, SnapshotSource,
        StateMachine,
    },
    types::Slot,
    varint,
};

/// Identifies a machine within a [`Router`].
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
    /// The reply is not in this [`Router`] version's format. If the group does run this router, nothing was
    /// executed.
    #[error("the reply is not from a router; check that the group runs one")]
    Malformed,
}

/// Addresses a router's machines, and exposes its count of skipped commands. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Routes {
    ids: Arc<[MachineId]>,
    skipped: Arc<AtomicU64>,
}

impl Routes {
    /// Encodes a command or query for `machine`.
    pub fn command(&self, machine: MachineId, payload: &[u8]) -> Result<Bytes, RouterError> {
        if !self.ids.contains(&machine) {
            return Err(self.unknown(machine));
        }
        let mut command = Vec::with_capacity(varint::MAX_BYTES + payload.len());
        varint::put(machine.0.into(), &mut command);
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

    fn unknown(&self, machine: MachineId) -> RouterError {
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
const BEFORE: u8 = 3;

/// A machine, and its commands and replies in the batch that is being applied.
struct Routed {
    machine: Box<dyn StateMachine>,
    /// A snapshot of the empty machine, restored if a router snapshot lacks this machine.
    empty: Option<Vec<u8>>,
    /// Older versions of the router lack this machine.
    is_added: bool,
    commands: Vec<ApplyCommand>,
    /// The positions of its commands among the run's replies.
    indexes: Vec<usize>,
    replies: Vec<Bytes>,
}

/// A [`StateMachine`] composed of several machines. See the [module documentation](self).
#[derive(Default)]
pub struct Router {
    machines: BTreeMap<MachineId, Routed>,
    retired: Vec<MachineId>,
    applied: Slot,
    skipped: Arc<AtomicU64>,
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router")
            .field("machines", &self.machines.keys())
            .field("retired", &self.retired)
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

impl Router {
    /// A router without machines.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a machine, in memory or on disk.
    ///
    /// # Panics
    ///
    /// If the id is taken or retired.
    #[must_use]
    pub fn machine(self, id: MachineId, machine: impl StateMachine) -> Self {
        self.with(id, Box::new(machine), None)
    }

    /// Adds a machine that older versions' snapshots lack. Restoring such a snapshot leaves it empty.
    ///
    /// # Panics
    ///
    /// If the id is taken or retired.
    #[must_use]
    pub fn added_machine(self, id: MachineId, machine: impl StateMachine) -> Self {
        let mut empty = Vec::new();
        let is_empty = machine.reaches() == Slot::ZERO;
        let is_written =
            is_empty && machine.snapshot().is_ok_and(|source| source.write_to(&mut empty).is_ok());
        let mut router = self.with(id, Box::new(machine), is_written.then_some(empty));
        router.machines.entry(id).and_modify(|routed| routed.is_added = true);
        router
    }

    /// Declares that `id` belonged to a removed machine, whose part of a snapshot is skipped.
    ///
    /// # Panics
    ///
    /// If a machine has the id.
    #[must_use]
    pub fn retired(mut self, id: MachineId) -> Self {
        assert!(!self.machines.contains_key(&id), "machine {id} is retired and in use");
        self.retired.push(id);
        self
    }

    fn with(mut self, id: MachineId, machine: Box<dyn StateMachine>, empty: Option<Vec<u8>>) -> Self {
        assert!(!self.retired.contains(&id), "machine {id} is retired and in use");
        let routed = Routed {
            machine,
            empty,
            is_added: false,
            commands: Vec::new(),
            indexes: Vec::new(),
            replies: Vec::new(),
        };
        assert!(self.machines.insert(id, routed).is_none(), "two machines have the id {id}");
        self.note_applied();
        self
    }

    fn note_applied(&mut self) {
        let applied = self.machines.values().map(|routed| routed.machine.applied()).min();
        self.applied = applied.unwrap_or_default();
    }

    fn check_at_one_slot(&self) -> Result<(), MachineError> {
        let reaches = self.reaches();
        if reaches != self.applied {
            return Err(MachineError(format!(
                "an on-disk machine is at slot {reaches}, but others are only at slot {}",
                self.applied
            )));
        }
        Ok(())
    }

    /// Returns the routes to the machines. Call it after all of them have been added.
    pub fn routes(&self) -> Routes {
        Routes { ids: self.machines.keys().copied().collect(), skipped: Arc::clone(&self.skipped) }
    }

    fn skip(&self, command: &ApplyCommand, id: Option<MachineId>) -> Bytes {
        let count = self.skipped.fetch_add(1, Relaxed) + 1;
        // Back off exponentially, so that a flood of such commands does not fill the log.
        if count.is_power_of_two() {
            tracing::error!(
                slot = command.slot.0,
                proposed_by = command.id.node.0,
                machine = id.map(|id| id.0),
                skipped = count,
                "a command for a machine that this group does not have was skipped; do all nodes run the \
                 same version?"
            );
        }
        not_routed(id)
    }

    /// Distributes the chosen commands to their machines, and replies to the commands that no machine will
    /// apply.
    fn sort(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) {
        for (index, command) in (replies.len()..).zip(chosen.commands) {
            let (id, payload) = split(&command.payload);
            let Some(routed) = id.and_then(|id| self.machines.get_mut(&id)) else {
                let reply = self.skip(command, id);
                replies.push(reply);
                continue;
            };
            if command.slot <= routed.machine.applied() {
                replies.push(Bytes::from_static(&[BEFORE]));
                continue;
            }
            replies.push(Bytes::new());
            routed.indexes.push(index);
            routed.commands.push(ApplyCommand { payload, ..*command });
        }
    }
}

impl MachineError {
    fn of(self, id: MachineId) -> Self {
        Self(format!("machine {id}: {}", self.0))
    }
}

fn not_routed(id: Option<MachineId>) -> Bytes {
    let Some(id) = id else {
        return Bytes::from_static(&[MALFORMED]);
    };
    let mut reply = Vec::with_capacity(1 + varint::MAX_BYTES);
    reply.push(UNKNOWN);
    varint::put(id.0.into(), &mut reply);
    reply.into()
}

fn routed_reply(reply: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(1 + reply.len());
    bytes.push(REPLY);
    bytes.extend_from_slice(reply);
    bytes.into()
}

/// Splits a command or query into its machine id and payload.
fn split(bytes: &Bytes) -> (Option<MachineId>, Bytes) {
    let mut rest = &bytes[..];
    let id = take_id(&mut rest);
    (id, bytes.slice(bytes.len() - rest.len()..))
}

fn take_id(from: &mut &[u8]) -> Option<MachineId> {
    u32::try_from(varint::take(from)?).ok().map(MachineId)
}

impl Routed {
    fn apply(&mut self, id: MachineId, upto: Slot, replies: &mut [Bytes]) -> Result<(), MachineError> {
        let commands = &self.commands;
        if self.machine.applied() < upto {
            self.machine.apply(Chosen { upto, commands }, &mut self.replies).map_err(|error| error.of(id))?;
        }
        if self.replies.len() != commands.len() || self.machine.applied() < upto {
            return Err(MachineError(format!(
                "machine {id} gave {} replies to {} commands and has applied {} instead of {upto}",
                self.replies.len(),
                commands.len(),
                self.machine.applied()
            )));
        }
        for (index, reply) in self.indexes.drain(..).zip(self.replies.drain(..)) {
            replies[index] = routed_reply(&reply);
        }
        self.commands.clear();
        Ok(())
    }
}

impl StateMachine for Router {
    /// The slot that all machines have applied. On-disk machines may be ahead of it.
    fn applied(&self) -> Slot {
        self.applied
    }

    fn reaches(&self) -> Slot {
        let reached = self.machines.values().map(|routed| routed.machine.reaches());
        reached.max().unwrap_or(self.applied).max(self.applied)
    }

    fn durable(&self) -> Slot {
        let durable = self.machines.values().map(|routed| routed.machine.durable());
        durable.min().unwrap_or_default()
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.machines.values_mut().find_map(|routed| routed.machine.persistent())?;
        Some(self)
    }

    fn health(&self) -> Result<(), MachineError> {
        self.machines
            .iter()
            .try_for_each(|(id, routed)| routed.machine.health().map_err(|error| error.of(*id)))
    }

    fn may_block(&self) -> bool {
        self.machines.values().any(|routed| routed.machine.may_block())
    }

    fn may_be_slow(&self, mut command: &[u8]) -> bool {
        let routed = take_id(&mut command).and_then(|id| self.machines.get(&id));
        routed.is_some_and(|routed| routed.machine.may_be_slow(command))
    }

    fn query_may_be_slow(&self, mut query: &[u8]) -> bool {
        let routed = take_id(&mut query).and_then(|id| self.machines.get(&id));
        routed.is_some_and(|routed| routed.machine.query_may_be_slow(query))
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.sort(chosen, replies);
        let skipped = scope::skipped();
        for (id, routed) in &mut self.machines {
            if skipped.is_empty() {
                routed.apply(*id, chosen.upto, replies)?;
                continue;
            }
            let own = skipped.iter().filter_map(|command| {
                let (to, payload) = split(&command.payload);
                (to == Some(*id)).then_some(ApplyCommand { payload, ..*command })
            });
            scope::with_skipped(own.collect(), || routed.apply(*id, chosen.upto, replies))?;
        }
        self.applied = chosen.upto;
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        let (id, payload) = split(&query);
        match id.and_then(|id| self.machines.get(&id)) {
            Some(routed) => routed_reply(&routed.machine.query(payload)),
            None => not_routed(id),
        }
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        let (id, payload) = split(&query);
        match id.and_then(|id| self.machines.get(&id)) {
            Some(routed) => Ok(routed_reply(&routed.machine.try_query(payload)?)),
            None => Ok(not_routed(id)),
        }
    }

    /// Serves the reads that address a single machine, if that machine has a reader.
    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        Readers::of(self.machines.iter().map(|(id, routed)| (*id, routed.machine.reader())))
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        Readers::of(self.machines.iter().map(|(id, routed)| (*id, routed.machine.freeze_reader())))
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.check_at_one_slot()?;
        let frozen = self.machines.iter().map(|(id, routed)| {
            let source = routed.machine.snapshot();
            source.map(|source| (*id, source)).map_err(|error| error.of(*id))
        });
        Ok(Box::new(Frozen(frozen.collect::<Result<_, _>>()?)))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        self.read_parts(upto, from, |_| false, |routed, part| routed.machine.restore(upto, part))?;
        self.applied = upto;
        Ok(())
    }

    /// Covers all machines. `None` if one has no digest, or if they are at different slots.
    fn digest(&self) -> Option<u64> {
        if self.reaches() != self.applied {
            return None;
        }
        let mut machines = self.machines.iter();
        machines.try_fold(0, |digest, (id, routed)| Some(add_digest(digest, *id, routed.machine.digest()?)))
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        if self.reaches() != self.applied {
            return None;
        }
        let frozen = self.machines.iter().map(|(id, routed)| Some((*id, routed.machine.freeze_digest()?)));
        Some(Box::new(FrozenDigests(frozen.collect::<Option<_>>()?)))
    }

    /// True if all machines have stable digests and none is being added or retired, since routers with
    /// different machines have different digests.
    fn digest_is_stable(&self) -> bool {
        self.retired.is_empty()
            && self.machines.values().all(|routed| !routed.is_added && routed.machine.digest_is_stable())
    }
}

const fn add_digest(digest: u64, id: MachineId, machine: u64) -> u64 {
    (digest.rotate_left(23) ^ machine.rotate_left(17) ^ id.0 as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

struct FrozenDigests(Vec<(MachineId, Box<dyn DigestSource>)>);

impl DigestSource for FrozenDigests {
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        self.0.into_iter().try_fold(0, |digest, (id, source)| {
            Ok(add_digest(digest, id, source.compute(cancelled).map_err(|error| error.of(id))?))
        })
    }
}
