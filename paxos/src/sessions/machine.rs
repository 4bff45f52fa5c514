//! The state machine that deduplicates commands for an inner one.

use std::{boxed::Box, format, io, ops::Range, vec::Vec};

use bytes::Bytes;

use super::{
    answers::Answers,
    limits::Limits,
    replies::Replies,
    snapshot::{self, Tables},
    table::{Step, Table},
    wire::{self, Answer, Command},
};
use crate::{
    forward_state_machine,
    recovery::poison::scope,
    state_machine::{
        ApplyCommand, Chosen, DigestSource, Digests, FileCheck, MachineError, Persistent, Provenance,
        SnapshotSource, StateMachine, interpreter::Interpreter,
    },
    types::Slot,
};

/// Wraps a [`StateMachine`] to execute commands exactly once. See the [module documentation](super).
#[derive(Clone, Debug)]
pub struct Sessions<M> {
    machine: M,
    pub(super) limits: Limits,
    applied: Slot,
    table: Table,
    replies: Replies,
    /// A running hash of all session decisions, for [`digest`](StateMachine::digest).
    hash: u64,
    /// Scratch space for the current run; empty between runs.
    steps: Vec<Step>,
    commands: Vec<ApplyCommand>,
    inner_replies: Vec<Bytes>,
    answers: Answers,
    /// The slot up to which the database already holds the commands of the current run.
    held: Option<Slot>,
}

impl<M: StateMachine> Sessions<M> {
    /// Wraps `machine`, with the default limits.
    pub fn new(machine: M) -> Self {
        Self::with_limits(machine, Limits::default())
    }

    /// Wraps `machine`, with the given limits.
    pub fn with_limits(mut machine: M, limits: Limits) -> Self {
        let limits = Limits {
            max_sessions: limits.max_sessions.max(1),
            max_window: limits.max_window.max(1),
            ..limits
        };
        Self {
            // The table starts empty, whatever slot the database is at.
            applied: if machine.persistent().is_some() { Slot::ZERO } else { machine.applied() },
            machine,
            limits,
            table: Table::new(limits),
            replies: Replies::new(limits),
            hash: limits.fingerprint(),
            steps: Vec::new(),
            commands: Vec::new(),
            inner_replies: Vec::new(),
            answers: Answers::default(),
            held: None,
        }
    }

    /// The inner machine.
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    #[cfg(feature = "runtime")]
    pub(crate) const fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    /// Discards the sessions and returns the machine inside, for example to run a conformance suite on it.
    pub fn into_machine(self) -> M {
        self.machine
    }

    /// The number of open sessions. Expiry is lazy, so this may include expired ones.
    pub fn sessions(&self) -> usize {
        self.table.len()
    }

    /// The size of the reply cache, in bytes.
    pub const fn reply_bytes(&self) -> usize {
        self.replies.bytes()
    }

    /// Replaces the inner machine, between two runs.
    #[cfg(feature = "runtime")]
    pub(crate) fn map<N>(self, wrap: impl FnOnce(M) -> N) -> Sessions<N> {
        let Self {
            machine,
            limits,
            applied,
            table,
            replies,
            hash,
            steps,
            commands,
            inner_replies,
            answers,
            held,
        } = self;
        Sessions {
            machine: wrap(machine),
            limits,
            applied,
            table,
            replies,
            hash,
            steps,
            commands,
            inner_replies,
            answers,
            held,
        }
    }

    /// The first of the four steps of a run. The others are [`admit`](Self::admit) for each command,
    /// [`execute`](Self::execute) and [`finish`](Self::finish).
    pub(crate) fn begin(&mut self, upto: Slot, skipped: &[ApplyCommand]) {
        skipped.iter().for_each(|command| self.skip(command));
        let held = self.machine.reaches().min(upto);
        self.held = (held > self.applied && self.machine.persistent().is_some()).then_some(held);
    }

    /// Deduplicates a command, and queues the payload of `decoded` if the inner machine must execute it.
    #[inline]
    pub(crate) fn admit(&mut self, command: &ApplyCommand, decoded: Option<Command>) {
        let payload = match decoded {
            Some(Command::Call(call, payload)) => {
                self.table.call(&call, &mut self.steps);
                self.mix(call.session.0.rotate_left(32) ^ call.sequence);
                matches!(self.steps.last(), Some(Step::Execute { .. })).then_some(payload)
            }
            Some(Command::Bare(payload)) => {
                self.steps.push(Step::Bare);
                Some(payload)
            }
            Some(Command::Open { ttl_ms, stamp_ms }) => {
                self.table.open(ttl_ms, stamp_ms, &mut self.steps);
                None
            }
            Some(Command::Close { session, stamp_ms }) => {
                self.table.close(session, stamp_ms, &mut self.steps);
                None
            }
            None => {
                self.steps.push(Step::Answer(Answer::Malformed));
                None
            }
        };
        self.mix(self.table.clock_ms << 8 ^ self.table.len() as u64 ^ u64::from(payload.is_some()) << 63);
        let Some(payload) = payload else { return };
        self.commands.push(ApplyCommand { payload, ..*command });
        if Some(command.slot) <= self.held
            && let Some(step) = self.steps.last_mut()
        {
            *step = match *step {
                Step::Execute { index, sequence, acked } => Step::Repeat { index, sequence, acked },
                _ => Step::Answer(Answer::ReplyDropped),
            };
        }
    }

    /// Uses up the sequence number of a skipped command, so that a retry is not executed either.
    #[cold]
    fn skip(&mut self, command: &ApplyCommand) {
        let Some(Command::Call(call, _)) = Command::decode(&command.payload) else { return };
        self.table.call(&call, &mut self.steps);
        self.mix(!(call.session.0.rotate_left(32) ^ call.sequence));
        // The last step would produce the answer, which nobody expects.
        if let Some(Step::Execute { index, sequence, acked }) = self.steps.pop() {
            self.steps.push(Step::Skip { index, sequence, acked });
        }
    }

    /// Freezes the sessions; `machine` is written after them.
    fn freeze(&self, machine: Box<dyn SnapshotSource>) -> Box<dyn SnapshotSource> {
        snapshot::freeze(self.limits, self.hash, &self.table, &self.replies, machine)
    }

    /// Replaces the sessions with those that were frozen at `upto`.
    fn install(&mut self, tables: Tables, upto: Slot) {
        Tables { hash: self.hash, table: self.table, replies: self.replies } = tables;
        self.applied = upto;
        // A run that has hit damage leaves its work behind.
        self.inner_replies.clear();
        self.steps.clear();
        self.commands.clear();
    }

    fn database(&mut self) -> Result<&mut dyn Persistent, MachineError> {
        let database = self.machine.persistent();
        database.ok_or_else(|| MachineError::new("the machine wrapped in Sessions is not persistent"))
    }

    /// `None` while the table is behind the database.
    fn table_digest(&self) -> Option<u64> {
        (self.machine.applied() == self.applied).then_some(self.hash)
    }

    const fn mix(&mut self, what: u64) {
        self.hash = (self.hash.rotate_left(23) ^ what).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Passes the queued commands to the inner machine, except those that its database holds.
    pub(crate) fn execute(&mut self, upto: Slot) -> Result<(), MachineError> {
        let Some(held) = self.held else { return self.run_machine(upto, 0..self.commands.len()) };
        let applied = self.machine.applied();
        let [needed, new] =
            [applied, held].map(|slot| self.commands.partition_point(|command| command.slot <= slot));
        // The parts of a `Router` may be at different slots: some still need the commands.
        if applied < held {
            self.run_machine(held, needed..new)?;
            self.inner_replies.clear();
        }
        if held < upto { self.run_machine(upto, new..self.commands.len()) } else { Ok(()) }
    }

    /// Like [`execute`](Self::execute). If the first queued command has a slot to itself, `inspect` sees the inner machine
    /// before and after it.
    #[cfg(feature = "runtime")]
    pub(crate) fn execute_first_apart(
        &mut self,
        upto: Slot,
        mut inspect: impl FnMut(&M),
    ) -> Result<(), MachineError> {
        let first_slot = self.commands.chunk_by(|one, next| one.slot == next.slot).next();
        let (Some(&[ApplyCommand { slot, .. }]), None) = (first_slot, self.held) else {
            return self.execute(upto);
        };
        inspect(&self.machine);
        self.run_machine(slot, 0..1)?;
        inspect(&self.machine);
        if slot < upto {
            let first = core::mem::take(&mut self.inner_replies);
            self.run_machine(upto, 1..self.commands.len())?;
            self.inner_replies.splice(..0, first);
        }
        Ok(())
    }

    /// The commands that [`execute`](Self::execute) has covered. One that the database already held has no reply.
    #[cfg(feature = "runtime")]
    pub(crate) fn executed(&self) -> impl Iterator<Item = (&ApplyCommand, Option<&Bytes>)> {
        let lost = core::iter::repeat_n(None, self.commands.len() - self.inner_replies.len());
        self.commands.iter().zip(lost.chain(self.inner_replies.iter().map(Some)))
    }

    /// The commands that the inner machine will get.
    #[cfg(feature = "runtime")]
    pub(crate) fn queued(&mut self) -> &mut [ApplyCommand] {
        &mut self.commands
    }

    /// Replaces the reply to a [queued](Self::queued) command that has been [executed](Self::executed).
    #[cfg(feature = "runtime")]
    pub(crate) fn revise_reply(
        &mut self,
        index: usize,
        revise: impl FnOnce(&M, &ApplyCommand, Option<&Bytes>) -> Bytes,
    ) {
        let lost = self.commands.len() - self.inner_replies.len();
        let reply = index.checked_sub(lost).map(|index| &mut self.inner_replies[index]);
        let revised = revise(&self.machine, &self.commands[index], reply.as_deref());
        if let Some(reply) = reply {
            *reply = revised;
        }
    }

    pub(crate) fn finish(&mut self, upto: Slot, replies: &mut Vec<Bytes>) {
        self.answer(replies);
        self.steps.clear();
        self.commands.clear();
        self.applied = upto;
    }

    fn run_machine(&mut self, upto: Slot, queued: Range<usize>) -> Result<(), MachineError> {
        let commands = &self.commands[queued];
        self.machine.apply(Chosen { upto, commands }, &mut self.inner_replies)?;
        if self.inner_replies.len() != commands.len() || self.machine.applied() != upto {
            return Err(MachineError::new(format!(
                "the machine wrapped in Sessions gave {} replies to {} commands and has applied {} instead \
                 of {upto}",
                self.inner_replies.len(),
                commands.len(),
                self.machine.applied()
            )));
        }
        Ok(())
    }

    /// Answers the run's commands in order, and updates the reply cache.
    fn answer(&mut self, replies: &mut Vec<Bytes>) {
        // `run_machine` has checked that there is one inner reply for each step that consumes one.
        let mut inner = self.inner_replies.drain(..);
        let mut next = || inner.next().unwrap_or_default();
        for step in &self.steps {
            replies.push(match *step {
                Step::Execute { index, sequence, acked } => {
                    let reply = self.answers.wrap(&next());
                    self.replies.keep(index, sequence, acked, reply.clone());
                    reply
                }
                Step::Repeat { index, sequence, acked } => {
                    let cached = self.replies.get(index, sequence, acked);
                    cached.unwrap_or_else(|| Answer::ReplyDropped.encode())
                }
                Step::Bare => self.answers.wrap(&next()),
                Step::Answer(ref answer) => answer.encode(),
                Step::Skip { index, sequence, acked } => {
                    self.replies.keep(index, sequence, acked, Bytes::from_static(Answer::SKIPPED));
                    continue;
                }
                Step::Forget(index) => {
                    self.replies.forget(index);
                    continue;
                }
            });
        }
    }
}

impl<M: StateMachine> StateMachine for Sessions<M> {
    forward_state_machine!(
        self.machine,
        except applied, apply, snapshot, restore, persistent, reaches, may_be_slow, digest, freeze_digest
    );

    fn applied(&self) -> Slot {
        self.applied
    }

    fn reaches(&self) -> Slot {
        self.machine.reaches().max(self.applied)
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.machine.persistent()?;
        Some(self)
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        wire::payload(command).is_some_and(|payload| self.machine.may_be_slow(payload))
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        self.begin(chosen.upto, &scope::skipped());
        for command in chosen.commands {
            self.admit(command, Command::decode(&command.payload));
        }
        self.execute(chosen.upto)?;
        self.finish(chosen.upto, replies);
        Ok(())
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(self.freeze(self.machine.snapshot()?))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let tables = Tables::read_from(from, self.limits)?;
        self.machine.restore(upto, from)?;
        self.install(tables, upto);
        Ok(())
    }

    /// Covers the sessions and the inner machine. `None` if the inner machine has no digest.
    fn digest(&self) -> Option<u64> {
        let sessions = self.table_digest()?;
        Some(combine_digests(self.machine.digest()?, sessions))
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        let sessions = self.table_digest()?;
        Some(Box::new(FrozenDigest { machine: self.machine.freeze_digest()?, sessions }))
    }
}

/// The session table stays in memory: a checkpoint is a snapshot with the inner machine's checkpoint in place
/// of its state.
impl<M: StateMachine> Persistent for Sessions<M> {
    fn interpreter(&mut self) -> Option<Interpreter> {
        Some(self.machine.persistent()?.interpreter()?.behind(&Command::Bare(Bytes::new()).encode()))
    }

    fn provenance(&mut self) -> Option<Provenance> {
        self.machine.persistent()?.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.database()?.set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let inner = self.database()?.checkpoint()?;
        Ok(self.freeze(inner))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.machine.persistent().map_or(0, Persistent::checkpoint_bytes)
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        self.machine.persistent()?.file_check()
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let tables = Tables::read_from(from, self.limits)?;
        self.database()?.reopen(upto, from)?;
        // The table must never be ahead of the database, or it would treat unexecuted commands as executed.
        if self.machine.applied() >= upto {
            self.install(tables, upto);
        }
        Ok(())
    }
}

const fn combine_digests(machine: u64, sessions: u64) -> u64 {
    machine.rotate_left(17) ^ sessions
}

struct FrozenDigest {
    machine: Box<dyn DigestSource>,
    sessions: u64,
}

impl DigestSource for FrozenDigest {
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Ok(combine_digests(self.machine.compute(cancelled)?, self.sessions))
    }

    fn compute_all(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<Digests, MachineError> {
        let sessions = self.sessions;
        Ok(self.machine.compute_all(cancelled)?.map_each(|digest| combine_digests(digest, sessions)))
    }
}
