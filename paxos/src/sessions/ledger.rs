//! Decides which commands a machine executes, and answers them all.

use std::{boxed::Box, format, io, vec::Vec};

use bytes::Bytes;

use super::{
    answers::Answers,
    cache::Cache,
    limits::Limits,
    snapshot::{self, Tables},
    table::{Step, Table},
    wire::{Answer, Call, Command},
};
use crate::{
    state_machine::{
        ApplyCommand, DigestSource, Digests, MachineError, Persistent, SnapshotSource, StateMachine,
        interpreter::Interpreter,
    },
    types::Slot,
};

/// The sessions of a group, and their cached replies. Its owner also owns the machine that executes the commands.
///
/// A run is [begun](Self::begin), its commands are [admitted](Self::admit) one by one, the admitted ones are
/// [executed](Self::execute) together, and all are [answered](Self::answer).
#[derive(Clone, Debug)]
pub(crate) struct Ledger {
    pub(super) limits: Limits,
    applied: Slot,
    pub(super) table: Table,
    pub(super) cache: Cache,
    /// A running hash of all decisions, for the digest.
    hash: u64,
    /// How the current run will be answered.
    steps: Vec<Step>,
    answers: Answers,
    /// The slot up to which the machine's database already holds the commands of the current run.
    held: Option<Slot>,
}

impl Ledger {
    pub(crate) fn new(limits: Limits, machine: &mut dyn StateMachine) -> Self {
        let limits = Limits {
            max_sessions: limits.max_sessions.max(1),
            max_window: limits.max_window.max(1),
            ..limits
        };
        Self {
            limits,
            // The table starts empty, whatever slot the database is at.
            applied: if machine.persistent().is_some() { Slot::ZERO } else { machine.applied() },
            table: Table::new(limits),
            cache: Cache::new(limits),
            hash: limits.fingerprint(),
            steps: Vec::new(),
            answers: Answers::default(),
            held: None,
        }
    }

    pub(crate) const fn applied(&self) -> Slot {
        self.applied
    }

    /// Begins a run from which `skipped` were removed.
    pub(crate) fn begin(&mut self, machine: &mut dyn StateMachine, upto: Slot, skipped: &[ApplyCommand]) {
        self.steps.clear();
        skipped.iter().for_each(|command| self.skip(command));
        let held = machine.reaches().min(upto);
        self.held = (held > self.applied && machine.persistent().is_some()).then_some(held);
    }

    /// Uses up the sequence number of a skipped command, so that a retry is not executed either.
    #[cold]
    fn skip(&mut self, command: &ApplyCommand) {
        let Some((call, _)) = Call::split(&command.payload) else { return };
        let step = self.table.call(&call, &mut self.steps);
        self.mix(!(call.session.0.rotate_left(32) ^ call.sequence));
        if let Step::Execute { index, sequence, acked } = step {
            self.steps.push(Step::Skip { index, sequence, acked });
        }
    }

    /// The next `count` commands get one answer, which [`split`](super::answers::split) takes apart.
    #[cfg(feature = "runtime")]
    pub(crate) fn begin_pack(&mut self, count: usize) {
        self.steps.push(Step::Pack(count));
    }

    /// Deduplicates a command, which is `None` if it is malformed. Returns its payload if it is to be executed.
    #[inline]
    pub(crate) fn admit<'a>(&mut self, slot: Slot, command: Option<Command<&'a [u8]>>) -> Option<&'a [u8]> {
        let steps = &mut self.steps;
        let (step, payload) = match command {
            Some(Command::Call(call, payload)) => {
                let step = self.table.call(&call, steps);
                self.mix(call.session.0.rotate_left(32) ^ call.sequence);
                let payload = matches!(step, Step::Execute { .. }).then_some(payload);
                (step, payload)
            }
            Some(Command::Bare(payload)) => (Step::Bare, Some(payload)),
            Some(Command::Open { ttl_ms, stamp_ms }) => (self.table.open(ttl_ms, stamp_ms, steps), None),
            Some(Command::Close { session, stamp_ms }) => (self.table.close(session, stamp_ms, steps), None),
            None => (Step::Answer(Answer::Malformed), None),
        };
        self.mix(self.table.clock_ms << 8 ^ self.table.len() as u64 ^ u64::from(payload.is_some()) << 63);
        let is_held = Some(slot) <= self.held;
        self.steps.push(match step {
            Step::Execute { index, sequence, acked } if is_held => Step::Repeat { index, sequence, acked },
            Step::Bare if is_held => Step::Answer(Answer::ReplyDropped),
            step => step,
        });
        payload
    }

    const fn mix(&mut self, what: u64) {
        self.hash = (self.hash.rotate_left(23) ^ what).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Passes those of the `admitted` commands that `machine` lacks to `apply`, which returns how many replies it has.
    ///
    /// Returns how many of the last commands are new. The others have no reply, or none that counts: the parts of a
    /// `Router` may be at different slots, so that a command is applied although one part holds it.
    pub(crate) fn execute<M: StateMachine + ?Sized, C>(
        &self,
        machine: &mut M,
        upto: Slot,
        admitted: &[C],
        slot_of: impl Fn(&C) -> Slot,
        apply: impl FnOnce(&mut M, &[C]) -> Result<usize, MachineError>,
    ) -> Result<usize, MachineError> {
        let after = |slot| &admitted[admitted.partition_point(|command| Some(slot_of(command)) <= slot)..];
        let applied = self.held.map(|_| machine.applied());
        if applied >= Some(upto) {
            return Ok(0);
        }
        let lacking = after(applied);
        let replies = apply(machine, lacking)?;
        if replies != lacking.len() || machine.applied() != upto {
            return Err(MachineError::new(format!(
                "the machine wrapped in Sessions gave {replies} replies to {} commands and has applied {} \
                 instead of {upto}",
                lacking.len(),
                machine.applied()
            )));
        }
        Ok(after(self.held).len())
    }

    /// Ends the run: pushes an answer for each of its commands, and updates the cache. `put_reply` is called for
    /// each of the new commands, in order.
    #[inline]
    pub(crate) fn answer(
        &mut self,
        upto: Slot,
        answered: &mut Vec<Bytes>,
        mut put_reply: impl FnMut(&mut Answers),
    ) {
        let Self { steps, answers, cache, .. } = self;
        for step in steps {
            match *step {
                Step::Execute { .. } | Step::Bare => {
                    answers.begin();
                    answers.put(&[Answer::REPLY]);
                    put_reply(answers);
                    if let Step::Execute { index, sequence, acked } = *step {
                        cache.keep(index, sequence, acked, answers.current());
                    }
                }
                Step::Repeat { index, sequence, acked } => {
                    answers.begin();
                    answers.put(
                        &cache.get(index, sequence, acked).unwrap_or_else(|| Answer::ReplyDropped.encode()),
                    );
                }
                Step::Answer(ref answer) => {
                    answers.begin();
                    answers.put(&answer.encode());
                }
                Step::Skip { index, sequence, acked } => {
                    cache.keep(index, sequence, acked, Answer::SKIPPED);
                    continue;
                }
                Step::Forget(index) => {
                    cache.forget(index);
                    continue;
                }
                #[cfg(feature = "runtime")]
                Step::Pack(count) => {
                    answers.begin_pack(count);
                    continue;
                }
            }
            if let Some(answer) = answers.end() {
                answered.push(answer);
            }
        }
        self.applied = upto;
    }

    /// Freezes the sessions. The machine's snapshot or checkpoint is written after them.
    pub(crate) fn freeze(&self, machine: Box<dyn SnapshotSource>) -> Box<dyn SnapshotSource> {
        snapshot::freeze(self.limits, self.hash, &self.table, &self.cache, machine)
    }

    /// Loads the sessions and the machine from a snapshot.
    pub(crate) fn restore(
        &mut self,
        machine: &mut dyn StateMachine,
        upto: Slot,
        from: &mut dyn io::Read,
    ) -> Result<(), MachineError> {
        let tables = Tables::read_from(from, self.limits)?;
        machine.restore(upto, from)?;
        self.install(tables, upto);
        Ok(())
    }

    /// Likewise from a checkpoint, unless that is ahead of the database.
    pub(crate) fn reopen(
        &mut self,
        machine: &mut dyn StateMachine,
        upto: Slot,
        from: &mut dyn io::Read,
    ) -> Result<(), MachineError> {
        let tables = Tables::read_from(from, self.limits)?;
        database(machine)?.reopen(upto, from)?;
        // The table must never be ahead of the database, or it would treat unexecuted commands as executed.
        if machine.applied() >= upto {
            self.install(tables, upto);
        }
        Ok(())
    }

    fn install(&mut self, tables: Tables, upto: Slot) {
        Tables { hash: self.hash, table: self.table, replies: self.cache } = tables;
        self.applied = upto;
    }

    /// What [combines](Salt::add_to) the sessions with the digest of `machine`. `None` while they are behind it.
    pub(crate) fn salt(&self, machine: &dyn StateMachine) -> Option<Salt> {
        (machine.applied() == self.applied).then_some(Salt(self.hash))
    }
}

pub(crate) fn database(machine: &mut dyn StateMachine) -> Result<&mut dyn Persistent, MachineError> {
    machine.persistent().ok_or_else(|| MachineError::new("the machine wrapped in Sessions is not persistent"))
}

/// The machine's interpreter, whose commands have no session.
pub(crate) fn interpreter(machine: &mut dyn StateMachine) -> Option<Interpreter> {
    Some(machine.persistent()?.interpreter()?.behind(&Command::Bare(Bytes::new()).encode()))
}

/// The digest of what a wrapper replicates in addition to its machine.
#[derive(Clone, Copy)]
pub(crate) struct Salt(pub(crate) u64);

impl Salt {
    pub(crate) const fn add_to(self, machine: u64) -> u64 {
        machine.rotate_left(17) ^ self.0
    }

    pub(crate) fn add_to_source(self, machine: Box<dyn DigestSource>) -> Box<dyn DigestSource> {
        Box::new(Salted(self, machine))
    }
}

struct Salted(Salt, Box<dyn DigestSource>);

impl DigestSource for Salted {
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Ok(self.0.add_to(self.1.compute(cancelled)?))
    }

    fn compute_all(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<Digests, MachineError> {
        let Self(salt, machine) = *self;
        Ok(machine.compute_all(cancelled)?.map_each(|digest| salt.add_to(digest)))
    }
}
