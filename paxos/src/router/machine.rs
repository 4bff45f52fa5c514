//! The state machine that distributes commands and queries to its parts.

use core::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};
use std::{
    boxed::Box,
    format,
    io::{self, Read},
    sync::Arc,
    vec::Vec,
};

use bytes::Bytes;

use super::{
    reader::Readers,
    routes::{BEFORE, MachineId, Routes, not_routed, routed_reply, split, take_id},
    snapshot::{Frozen, Part, cannot_read, read_ids},
};
use crate::{
    recovery::poison::scope,
    state_machine::{
        ApplyCommand, Chosen, Contents, DigestSource, Digests, MachineError, ParallelReader, Persistent,
        QueryError, SnapshotSource, StateMachine, Visit, packing::Packing, row_digests::RowDigests,
    },
    support::SmallMap,
    types::Slot,
};

/// A machine, and its commands and replies in the batch that is being applied.
pub(super) struct Routed {
    pub(super) machine: Box<dyn StateMachine>,
    /// A snapshot of the empty machine, restored if a router snapshot lacks this machine.
    empty: Option<Vec<u8>>,
    /// Older versions of the router lack this machine.
    is_added: bool,
    commands: Vec<ApplyCommand>,
    /// The positions of its commands among the run's replies.
    indexes: Vec<usize>,
    replies: Vec<Bytes>,
}

/// A [`StateMachine`] composed of several machines. See the [module documentation](super).
#[derive(Default)]
pub struct Router {
    pub(super) machines: SmallMap<MachineId, Routed>,
    retired: Vec<MachineId>,
    applied: Slot,
    skipped: Arc<AtomicU64>,
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router")
            .field("machines", &Vec::from_iter(self.machines.keys()))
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
        if let Some(routed) = router.machines.get_mut(&id) {
            routed.is_added = true;
        }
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

    pub(super) fn note_applied(&mut self) {
        let applied = self.machines.values().map(|routed| routed.machine.applied()).min();
        self.applied = applied.unwrap_or_default();
    }

    pub(super) fn check_at_one_slot(&self) -> Result<(), MachineError> {
        let reaches = self.reaches();
        if reaches != self.applied {
            return Err(MachineError::new(format!(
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

    /// Calls `read` with each machine and its part of the snapshot. A newly added machine that has no part is
    /// reset to its empty state, unless `may_stay` returns true for it.
    pub(super) fn read_parts(
        &mut self,
        upto: Slot,
        from: &mut dyn Read,
        may_stay: impl Fn(&Routed) -> bool,
        read: impl Fn(&mut Routed, &mut dyn Read) -> Result<(), MachineError>,
    ) -> Result<(), MachineError> {
        let ids = read_ids(from)?;
        self.fits(&ids, &may_stay)?;
        for (id, routed) in self.machines.iter_mut().filter(|(_, routed)| !may_stay(routed)) {
            if let (Some(empty), false) = (&routed.empty, ids.contains(id)) {
                let emptied = routed.machine.restore(upto, &mut &empty[..]);
                emptied.map_err(|error| error.of(*id))?;
            }
        }
        for id in ids {
            let mut part = Part::new(from);
            if let Some(routed) = self.machines.get_mut(&id) {
                read(routed, &mut part).map_err(|error| error.of(id))?;
            }
            // A machine need not have read its part to the end.
            io::copy(&mut part, &mut io::sink()).map_err(cannot_read)?;
        }
        Ok(())
    }

    fn fits(&self, ids: &[MachineId], may_stay: impl Fn(&Routed) -> bool) -> Result<(), MachineError> {
        for id in ids {
            if !self.machines.contains_key(id) && !self.retired.contains(id) {
                return Err(MachineError::new(format!(
                    "the snapshot holds machine {id}, which this version does not have; run the version \
                     that wrote it, or declare the id retired"
                )));
            }
        }
        let mut lacking = self.machines.iter().filter(|(id, _)| !ids.contains(id));
        match lacking.find(|(_, routed)| routed.empty.is_none() && !may_stay(routed)) {
            Some((id, _)) => Err(MachineError::new(format!(
                "the snapshot lacks machine {id}; if it predates that machine, register the machine with \
                 Router::added_machine"
            ))),
            None => Ok(()),
        }
    }
}

impl Routed {
    fn apply(&mut self, id: MachineId, upto: Slot, replies: &mut [Bytes]) -> Result<(), MachineError> {
        let commands = &self.commands;
        if self.machine.applied() < upto {
            self.machine.apply(Chosen { upto, commands }, &mut self.replies).map_err(|error| error.of(id))?;
        }
        if self.replies.len() != commands.len() || self.machine.applied() < upto {
            return Err(MachineError::new(format!(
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

#[deny(clippy::missing_trait_methods, reason = "a default would hide the methods of the machines")]
impl StateMachine for Router {
    /// The slot that all machines have applied. On-disk machines may be ahead of it.
    fn applied(&self) -> Slot {
        self.applied
    }

    fn reaches(&self) -> Slot {
        let reached = self.machines.values().map(|routed| routed.machine.reaches());
        reached.max().unwrap_or(self.applied).max(self.applied)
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

    fn packing(&self) -> Packing {
        Packing::NONE
    }

    fn freeze_contents(&self) -> Option<Box<dyn Contents>> {
        let frozen = self.machines.iter().filter_map(|(id, routed)| {
            Some((*id, routed.machine.freeze_contents()?, routed.machine.freeze_digest()))
        });
        Some(Box::new(FrozenContents(frozen.collect())))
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

    fn compute_all(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<Digests, MachineError> {
        self.0.into_iter().try_fold(Digests::default(), |all, (id, source)| {
            let part = source.compute_all(cancelled).map_err(|error| error.of(id))?;
            let rows = all.rows.or(part.rows).map(|_| {
                let [earlier, own] = [all.rows, part.rows].map(Option::unwrap_or_default);
                RowDigests {
                    values: add_digest(all.summary(), id, part.summary()),
                    ordered_keys: add_digest(earlier.ordered_keys, id, own.ordered_keys),
                    ordered_values: add_digest(earlier.ordered_values, id, own.ordered_values),
                }
            });
            Ok(Digests {
                portable: add_digest(all.portable, id, part.portable),
                rows,
                strict: add_digest(all.strict, id, part.strict),
                ordered_items: None,
                scheme: add_digest(all.scheme, id, !part.scheme),
                epoch: all.epoch.into_iter().chain(part.epoch).reduce(u64::wrapping_add),
                declines_repair: all.declines_repair || part.declines_repair,
            })
        })
    }
}

struct FrozenContents(Vec<FrozenPart>);

type FrozenPart = (MachineId, Box<dyn Contents>, Option<Box<dyn DigestSource>>);

impl Contents for FrozenContents {
    fn list(self: Box<Self>, visit: &mut Visit<'_>) -> Result<(), MachineError> {
        let parts = self.0.into_iter().map(|(id, contents, digest)| {
            (id, contents, digest.and_then(|it| it.compute_all(&|| false).ok()?.epoch))
        });
        let (incomplete, complete): (Vec<_>, Vec<_>) = parts.partition(|(.., epoch)| epoch.is_some());
        // With an incomplete digest the contents are compared, which must not include what a complete one omits on purpose.
        let listed = if incomplete.is_empty() { complete } else { incomplete };
        listed.into_iter().try_for_each(|(id, contents, _)| {
            contents.list(&mut |place, value| visit(&format!("machine {}: {place}", id.0), value))
        })
    }
}
