//! Exactly-once commands for any [`StateMachine`]. A client can retry a command on any node after any
//! failure, and it still takes effect only once, with the same reply.
//!
//! [`Sessions`] wraps another state machine. A client opens a session and numbers its commands. The wrapper
//! executes each number once, caches the reply while the client may still retry, and includes this state in
//! its snapshots. [`SessionClient`] is the matching client. It numbers commands, retries them on other nodes,
//! and returns either the reply or an error that says whether the command may have been executed. The design
//! follows section 6.3 of Ongaro's *Consensus: Bridging Theory and Practice*, with concurrent commands in
//! each session.
//!
//! # Deduplication
//!
//! A command is executed if its session is open, its sequence number is in the window
//! `acked .. acked + max_window`, and that number has not been executed before. Duplicates are answered from
//! the reply cache.
//!
//! Each command carries an acknowledgement number, and `acked` is the highest that the client has sent. The
//! client has received or abandoned all answers below it, and no command below it is executed any more.
//! Abandoning a command is therefore final: once a command with an `acked` above it has been answered, a
//! delayed copy cannot take effect.
//!
//! *Concurrent* commands execute in log order, which after a failure may differ from sequence order: command
//! 7 may overtake the retry of command 6. A gap in the sequence never delays or rejects a command. A client
//! that needs ordering either waits for each reply before sending the next command, or sends one batch with
//! [`SessionClient::call_all`], which is always retried in order.
//!
//! # Expiry
//!
//! Expiry depends only on the log, so all replicas agree on it. Each command carries a timestamp from its
//! client's wall clock. The group's clock advances by the time between a client's timestamps, following the
//! fastest client. A session expires once that clock has advanced by more than the session's TTL since its
//! last command.
//!
//! Absolute times do not matter, and a jump or idle period of more than a minute is ignored. A client clock
//! that is wrong by years, or is set to another year, therefore expires no session. A smaller jump expires
//! only sessions that were about to expire.
//!
//! If [`Limits::max_sessions`] sessions are open, opening another evicts the least recently used one. A
//! command for an unknown session is answered with [`Expired`](Answer::Expired). That attempt is never
//! executed, since session ids are not reused.
//!
//! When the reply cache is full, the oldest replies are evicted. Their commands are still never executed
//! twice: a retry is answered with [`ReplyDropped`](Answer::ReplyDropped).
//!
//! A retry of a command that the group has [skipped](crate::docs::service#poison-commands) is not executed
//! either; see [`Answer::is_skipped`].
//!
//! # The inner machine
//!
//! It receives each command's payload with the original slot, ballot (the fencing token) and proposal id, and
//! commands are still passed to it in batches. Queries pass through unchanged. The limits must be the same on
//! all replicas, and a snapshot taken with different limits is rejected.
//!
//! A machine that keeps its state on disk must be [`Persistent`]; otherwise [`apply`](StateMachine::apply)
//! fails, because a crash would lose the sessions but not the machine's state. The sessions of a persistent
//! machine are saved with each checkpoint. After a restart, the commands between the checkpoint and the
//! database's slot pass through the session table without being executed again. Their replies are lost, so
//! this replica answers a retry of one with [`ReplyDropped`](Answer::ReplyDropped).

mod answers;
mod checkpoint;
#[cfg(feature = "runtime")]
mod client;
mod pages;
#[cfg(feature = "runtime")]
mod proposer;
mod replies;
mod snapshot;
mod table;
#[cfg(all(test, feature = "testing"))]
mod tests;
#[cfg(feature = "runtime")]
mod typed;
mod wire;

use std::{boxed::Box, format, io, sync::Arc, vec::Vec};

use bytes::Bytes;

pub use self::wire::{Answer, Call, Command, SessionId};
use self::{
    answers::Answers,
    replies::Replies,
    snapshot::Tables,
    table::{Step, Table},
};
#[cfg(feature = "runtime")]
pub use self::{
    client::{ClientOptions, SessionClient, SessionError},
    proposer::Proposer,
    typed::TypedSessionClient,
};
use crate::{
    persistent::Persistent,
    poison::scope,
    state_machine::{
        ApplyCommand, Chosen, DigestSource, MachineError, ParallelReader, QueryError, SnapshotSource,
        StateMachine,
    },
    types::Slot,
};

/// The limits of a [`Sessions`] machine. They affect which commands are executed, so they must be the same on
/// all replicas and must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Limits {
    /// The maximum number of open sessions; at least 1. Default 16,384.
    pub max_sessions: usize,
    /// The size of a session's window of sequence numbers, counted from the lowest unacknowledged one; at
    /// least 1. Default 16,384.
    pub max_window: u64,
    /// The longest TTL that a session can request, in milliseconds. Default one day.
    pub max_ttl_ms: u64,
    /// The maximum size of one session's cached replies. Each counts as its length plus 64 bytes. Default 4
    /// MiB.
    pub max_session_reply_bytes: usize,
    /// The maximum size of all cached replies. Default 64 MiB.
    pub max_reply_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_sessions: 16_384,
            max_window: 16_384,
            max_ttl_ms: 24 * 60 * 60 * 1_000,
            max_session_reply_bytes: 4 << 20,
            max_reply_bytes: 64 << 20,
        }
    }
}

/// Wraps a [`StateMachine`] to execute commands exactly once. See the [module documentation](self).
#[derive(Clone, Debug)]
pub struct Sessions<M> {
    machine: M,
    limits: Limits,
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
        }
    }

    /// The inner machine.
    pub const fn machine(&self) -> &M {
        &self.machine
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

    /// Decides how to handle a command, and queues its payload if the inner machine must execute it.
    fn decide(&mut self, command: &ApplyCommand) {
        let payload = match Command::decode(&command.payload) {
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
        if let Some(payload) = payload {
            self.commands.push(ApplyCommand { payload, ..*command });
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

    /// `None` while the table is behind the database.
    fn table_digest(&self) -> Option<u64> {
        (self.machine.applied() == self.applied).then_some(self.hash)
    }

    const fn mix(&mut self, what: u64) {
        self.hash = (self.hash.rotate_left(23) ^ what).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Brings the table up to `upto` with commands whose effects the database may already hold.
    fn replay(
        &mut self,
        upto: Slot,
        commands: &[ApplyCommand],
        replies: &mut Vec<Bytes>,
    ) -> Result<(), MachineError> {
        for command in commands {
            self.decide(command);
        }
        // The parts of a `Router` may be at different slots: some still need the commands.
        let applied = self.machine.applied();
        if applied < upto {
            self.commands.retain(|command| command.slot > applied);
            self.run_machine(upto)?;
            self.inner_replies.clear();
        }
        for step in &mut self.steps {
            match *step {
                Step::Execute { index, sequence, acked } => *step = Step::Repeat { index, sequence, acked },
                Step::Bare => *step = Step::Answer(Answer::ReplyDropped),
                _ => {}
            }
        }
        self.finish_run(upto, replies);
        Ok(())
    }

    fn finish_run(&mut self, upto: Slot, replies: &mut Vec<Bytes>) {
        self.answer(replies);
        self.steps.clear();
        self.commands.clear();
        self.applied = upto;
    }

    fn run_machine(&mut self, upto: Slot) -> Result<(), MachineError> {
        if self.machine.durable() > Slot::ZERO && self.machine.persistent().is_none() {
            return Err(MachineError::new(
                "the machine wrapped in Sessions keeps its state on disk, but sessions live in memory: \
                 after a crash, retries would be executed twice. Implement paxos::Persistent for it",
            ));
        }
        let commands = &self.commands;
        self.machine.apply(Chosen { upto, commands }, &mut self.inner_replies)?;
        if self.inner_replies.len() != commands.len() || self.machine.applied() != upto {
            return Err(MachineError(format!(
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

    fn health(&self) -> Result<(), MachineError> {
        self.machine.health()
    }

    fn may_block(&self) -> bool {
        self.machine.may_block()
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        wire::payload(command).is_some_and(|payload| self.machine.may_be_slow(payload))
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        self.machine.query_may_be_slow(query)
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        scope::skipped().iter().for_each(|command| self.skip(command));
        let mut commands = chosen.commands;
        let held = self.machine.reaches().min(chosen.upto);
        if held > self.applied && self.machine.persistent().is_some() {
            let (replayed, rest) =
                commands.split_at(commands.partition_point(|command| command.slot <= held));
            self.replay(held, replayed, replies)?;
            if held == chosen.upto {
                return Ok(());
            }
            commands = rest;
        }
        for command in commands {
            self.decide(command);
        }
        self.run_machine(chosen.upto)?;
        self.finish_run(chosen.upto, replies);
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        self.machine.query(query)
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        self.machine.try_query(query)
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.machine.reader()
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.machine.freeze_reader()
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(snapshot::freeze(self, self.machine.snapshot()?))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let tables = Tables::read_from(from, self.limits)?;
        self.machine.restore(upto, from)?;
        tables.install(self, upto);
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

    fn digest_is_stable(&self) -> bool {
        self.machine.digest_is_stable()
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
}

impl Limits {
    fn words(&self) -> [u64; 5] {
        [
            self.max_sessions as u64,
            self.max_window,
            self.max_ttl_ms,
            self.max_session_reply_bytes as u64,
            self.max_reply_bytes as u64,
        ]
    }

    fn fingerprint(&self) -> u64 {
        self.words()
            .iter()
            .fold(0, |hash: u64, word| (hash.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }
}
