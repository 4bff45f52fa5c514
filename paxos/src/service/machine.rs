//! Adds a clock and a version to a state machine with sessions.
//! At version 0 the machine is indistinguishable from its sessions. Nodes that run only those can therefore share a
//! group with it.

use std::{
    borrow::Cow,
    boxed::Box,
    convert::Infallible,
    fmt,
    io::{self, Write},
    marker::PhantomData,
    sync::{Arc, atomic::Ordering::Relaxed},
    vec::Vec,
};

use bytes::Bytes;
use tokio::sync::watch;

use super::{
    envelope,
    history::{History, POSITIONED, Page, QUERY},
    published::Published,
    reader::WithClock,
    state::{State, mix},
};
use crate::{
    forward_state_machine,
    poison::scope,
    sessions::Sessions,
    state_machine::{
        ApplyCommand, Chosen, DigestSource, MachineError, ParallelReader, Persistent, Provenance, QueryError,
        SnapshotSource, StateMachine,
    },
    typed::{Service, Typed, TypedStateMachine, context, decode_command, timer, topics},
    types::{ProposalId, Slot},
};

/// The state of the service `S` on one node, for [`Replica::start`](super::Replica::start).
///
/// It also opens the log and the snapshots of a group that has so far run `S` in [`Sessions`].
pub struct Machine<S> {
    sessions: Box<dyn AnySessions>,
    state: State,
    /// Not part of the digest, because replicas may retain different parts of it.
    history: History,
    pub(super) version: watch::Sender<u32>,
    pub(super) applied: Arc<watch::Sender<Slot>>,
    pub(super) published: Arc<Published>,
    service: PhantomData<fn(S)>,
}

trait AnySessions: StateMachine {
    fn take_executed(&mut self) -> Vec<(ApplyCommand, Option<Bytes>)>;

    /// [`StateMachine::may_be_slow`] for a log command.
    fn is_slow(&self, command: &[u8]) -> bool;
}

impl<M: StateMachine> AnySessions for Sessions<M> {
    fn take_executed(&mut self) -> Vec<(ApplyCommand, Option<Bytes>)> {
        self.executed.as_mut().map(core::mem::take).unwrap_or_default()
    }

    fn is_slow(&self, command: &[u8]) -> bool {
        envelope::payload(command).is_some_and(|payload| self.machine().may_be_slow(payload))
    }
}

impl<S: TypedStateMachine> Machine<S> {
    /// A service in memory with this initial state, which must be the same on every node.
    pub fn new(state: S) -> Self {
        Self::of(Sessions::new(Typed::new(state)))
    }
}

/// A service whose machine decodes its commands with a [`Dispatcher`](crate::typed::Dispatcher), such as the
/// result of `paxos_backends::sql::open`.
impl<S: Service + StateMachine> From<Sessions<S>> for Machine<S> {
    fn from(sessions: Sessions<S>) -> Self {
        Self::of(sessions)
    }
}

impl<S: Service> Machine<S> {
    pub(super) fn of(mut sessions: Sessions<impl StateMachine>) -> Self {
        sessions.executed = (S::FEED_BYTES > 0).then(Vec::new);
        sessions.envelope_bytes = Some(envelope::stamp_bytes);
        Self {
            history: History::default(),
            applied: Arc::new(watch::Sender::new(sessions.applied())),
            published: Arc::default(),
            sessions: Box::new(sessions),
            state: State::default(),
            version: watch::Sender::new(0),
            service: PhantomData,
        }
    }

    #[cfg(all(test, feature = "testing"))]
    pub(super) const fn assume_version(&mut self, version: u32) {
        self.state.version = version;
    }

    fn freeze(&self, sessions: Box<dyn SnapshotSource>) -> Box<dyn SnapshotSource> {
        Box::new(Frozen(self.state, ((S::FEED_BYTES > 0).then(|| self.history.clone()), sessions)))
    }

    fn record(&mut self, executed: Vec<(ApplyCommand, Option<Bytes>)>) {
        for (mut command, reply) in executed {
            // Even if it was no longer due, because a replica that has lost the reply cannot know that.
            if command.payload.starts_with(timer::PREFIX) {
                command.payload = command.payload.slice(timer::PREFIX.len()..);
            }
            // The others are internal to the machine, like a migration, or were answered with an error and had no effect.
            if decode_command::<S::Command>(&command.payload).is_ok() {
                let ProposalId { node, incarnation, sequence } = command.id;
                let id = mix(mix(mix(node.0) ^ incarnation.0) ^ sequence);
                self.history.add(&command, id, reply.as_deref(), S::FEED_BYTES);
            }
        }
    }

    fn with_clock(&self, reader: Arc<dyn ParallelReader>) -> Arc<dyn ParallelReader> {
        Arc::new(WithClock(reader, self.published.clone()))
    }

    /// Answers the queries of the feed, and passes the service's own to `ask`.
    fn answer<E>(&self, query: Bytes, ask: impl FnOnce(Bytes) -> Result<Bytes, E>) -> Result<Bytes, E> {
        let ask = |query| context::with_query(self.published.clone(), || ask(query));
        if S::FEED_BYTES == 0 {
            return ask(query);
        }
        if query.starts_with(POSITIONED) {
            return Ok(self.history.end().prepend_to(&ask(query.slice(POSITIONED.len()..))?));
        }
        self.history.query(&query).map_or_else(|| ask(query), Ok)
    }

    /// Continues from a snapshot or a checkpoint.
    fn resume(&mut self, upto: Slot, state: State, history: Option<Page>) {
        self.history = History::at(upto, history.filter(|_| S::FEED_BYTES > 0));
        self.install(state);
        self.published.watchers.reset();
    }

    fn install(&mut self, state: State) {
        self.state = state;
        self.published.set_state(state);
        self.version.send_if_modified(|version| core::mem::replace(version, state.version) != state.version);
        self.applied.send_replace(self.sessions.applied());
    }

    fn database(&mut self) -> Result<&mut dyn Persistent, MachineError> {
        self.sessions.persistent().ok_or_else(|| MachineError::new("the service's machine is not persistent"))
    }
}

/// Empties each raise, which the sessions then answer as malformed.
fn without_raises(commands: &[ApplyCommand]) -> Cow<'_, [ApplyCommand]> {
    let mut kept = Cow::Borrowed(commands);
    for (index, _) in commands.iter().enumerate().filter(|(_, command)| envelope::is_raise(&command.payload))
    {
        kept.to_mut()[index].payload = Bytes::new();
    }
    kept
}

impl<S: Service> StateMachine for Machine<S> {
    forward_state_machine!(self.sessions, except apply, may_be_slow, snapshot, restore, persistent, digest, freeze_digest, query, try_query, query_may_be_slow, reader, freeze_reader);

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        // The state changes only with the sessions, because a run that has failed may be applied again.
        let (mut state, mut contexts) = (self.state, Vec::with_capacity(chosen.commands.len()));
        for command in chosen.commands {
            let context = state.advance(command, S::VERSION).or_else(|error| command.track(|| Err(error)))?;
            contexts.extend(context.map(|context| (command.id, context)));
        }
        let commands = without_raises(chosen.commands);
        let run = Chosen { upto: chosen.upto, commands: &commands };
        let (applied, changed) =
            topics::collect(|| context::with_run(contexts, || self.sessions.apply(run, replies)));
        let executed = self.sessions.take_executed();
        applied?;
        self.record(executed);
        if scope::skipped().iter().any(|command| envelope::is_timer(&command.payload)) {
            self.published.has_skipped_timer.store(true, Relaxed);
        }
        if !commands.is_empty() {
            self.install(state);
            self.published.watchers.notify(&changed);
        }
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        let Ok(answer) = self.answer(query, |query| Ok::<_, Infallible>(self.sessions.query(query)));
        answer
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        self.answer(query, |query| self.sessions.try_query(query))
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        !query.starts_with(QUERY)
            && self.sessions.query_may_be_slow(query.strip_prefix(POSITIONED).unwrap_or(query))
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.sessions.reader().map(|reader| self.with_clock(reader))
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.sessions.freeze_reader().map(|reader| self.with_clock(reader))
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        self.sessions.is_slow(command)
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(self.freeze(self.sessions.snapshot()?))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (state, history, mut rest) = State::read(from, S::VERSION)?;
        self.sessions.restore(upto, &mut rest)?;
        self.resume(upto, state, history);
        Ok(())
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.sessions.persistent()?;
        Some(self)
    }

    fn digest(&self) -> Option<u64> {
        Some(self.sessions.digest()? ^ self.state.digest())
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(Frozen(self.state, self.sessions.freeze_digest()?)))
    }
}

/// The state is saved and replayed together with the session table.
impl<S: Service> Persistent for Machine<S> {
    fn provenance(&mut self) -> Option<Provenance> {
        self.sessions.persistent()?.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        self.database()?.set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let sessions = self.database()?.checkpoint()?;
        Ok(self.freeze(sessions))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.sessions.persistent().map_or(0, Persistent::checkpoint_bytes)
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (state, history, mut rest) = State::read(from, S::VERSION)?;
        self.database()?.reopen(upto, &mut rest)?;
        // The sessions ignore a checkpoint that is ahead of the database.
        if self.sessions.applied() == upto {
            self.resume(upto, state, history);
        }
        Ok(())
    }
}

impl<S> fmt::Debug for Machine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("state", &self.state).finish_non_exhaustive()
    }
}

/// The state, and the sessions' snapshot or digest at the same slot.
struct Frozen<T>(State, T);

impl SnapshotSource for Frozen<(Option<History>, Box<dyn SnapshotSource>)> {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        let Self(state, (history, sessions)) = *self;
        state.write(history.map(History::into_page), to)?;
        sessions.write_to(to)
    }
}

impl DigestSource for Frozen<Box<dyn DigestSource>> {
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Ok(self.1.compute(cancelled)? ^ self.0.digest())
    }
}
