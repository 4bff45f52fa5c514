//! Applies a service's log: it parses each entry, gives it a context, deduplicates, executes and records it, and notifies.
//!
//! At version 0 the machine is indistinguishable from its sessions. Nodes that run only those can therefore share a
//! group with it.

use std::{
    boxed::Box,
    fmt,
    io::{self, Write},
    marker::PhantomData,
    sync::{Arc, atomic::Ordering::Relaxed},
    vec::Vec,
};

use bytes::Bytes;
use tokio::sync::watch;

use super::{
    executor::Executor,
    format::{self, Entry, Query, Timer},
    history::{History, Page},
    idempotency::{Admission, FrozenKeys, Keyed, Keys, Refusal},
    published::Published,
    reader::WithClock,
    state::State,
    timer_runs::{Expected, Observation},
};
use crate::{
    forward_state_machine,
    recovery::poison::scope,
    sessions::Sessions,
    state_machine::{
        ApplyCommand, Chosen, DigestSource, Digests, FileCheck, MachineError, ParallelReader, Persistent,
        Provenance, QueryError, SnapshotSource, StateMachine, interpreter::Interpreter,
    },
    support::{splitmix::mix, unwind::lock},
    typed::{
        Service, Typed, TypedStateMachine,
        context::{self, Stamp},
        decode_command, fingerprint, is_executed,
    },
    types::{ProposalId, Slot},
};

/// The state of the service `S` on one node, for [`Replica::start`](super::Replica::start).
///
/// It also opens the log and the snapshots of a group that has so far run `S` in [`Sessions`].
pub struct Machine<S> {
    sessions: Sessions<Box<dyn Executor>>,
    state: State,
    keys: Keys,
    /// Not part of the digest, because replicas may retain different parts of it.
    history: History,
    pub(super) version: watch::Sender<u32>,
    pub(super) applied: Arc<watch::Sender<Slot>>,
    pub(super) published: Arc<Published>,
    #[cfg(feature = "testing")]
    pub(crate) observer: Option<Box<Observer>>,
    service: PhantomData<fn(S)>,
}

/// Sees the machine after each query, and after each run with its replies.
#[cfg(feature = "testing")]
type Observer = dyn Fn(&dyn StateMachine, Option<(&[ApplyCommand], &[Bytes])>) + Send;

impl<S: TypedStateMachine> Machine<S> {
    /// A service in memory with this initial state, which must be the same on every node.
    pub fn new(state: S) -> Self {
        Self::of(Sessions::new(Typed::new(state).profiled()))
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
    pub(crate) fn of(sessions: Sessions<impl Executor>) -> Self {
        let keys = Keys::default();
        Self {
            history: History::default(),
            applied: Arc::new(watch::Sender::new(sessions.applied())),
            published: Arc::new(Published::new(keys.usage())),
            sessions: sessions.map(|executor| Box::new(executor) as _),
            state: State::default(),
            keys,
            version: watch::Sender::new(0),
            #[cfg(feature = "testing")]
            observer: None,
            service: PhantomData,
        }
    }

    #[cfg(all(test, feature = "testing"))]
    pub(super) const fn assume_version(&mut self, version: u32) {
        self.state.version = version;
    }

    fn freeze(&self, sessions: Box<dyn SnapshotSource>) -> Box<dyn SnapshotSource> {
        let history = (S::FEED_BYTES > 0).then(|| self.history.clone());
        Box::new(Frozen { state: self.state, history, keys: self.keys.freeze(), sessions })
    }

    /// Removes the key from the queued command at `index`, if there is one. Unless it is new, the command is cancelled.
    #[inline]
    fn admit_key(&mut self, index: usize, time_ms: u64) -> Option<Admission> {
        let ApplyCommand { slot, id, payload, .. } = self.sessions.queued().get_mut(index)?;
        let keyed = Keyed::parse(payload)?;
        let admission =
            self.keys.admit(&keyed, (*slot, *id), time_ms, fingerprint::has_unstable_order::<S::Command>);
        if let Admission::Refused(Refusal::Full) = admission {
            self.published.refused_keys.fetch_add(1, Relaxed);
        }
        *payload =
            if let Admission::First(_) = admission { payload.slice_ref(keyed.command) } else { Bytes::new() };
        Some(admission)
    }

    /// Executes a run whose queued command at `index` is a timer's, and reports that one.
    #[cold]
    fn execute_observed(
        &mut self,
        upto: Slot,
        index: usize,
        expected: &Expected,
    ) -> Result<(), MachineError> {
        let mut digests = Vec::new();
        // The leader appends the command when it has applied all earlier ones.
        if expected.wants_digests && index == 0 {
            self.sessions.execute_first_apart(upto, |executor| digests.extend(executor.fingerprint()))?;
        } else {
            self.sessions.execute(upto)?;
        }
        let reply = self.sessions.executed().nth(index).and_then(|(_, reply)| reply.cloned());
        *lock(&expected.observation) = Some(Observation { reply, digests });
        Ok(())
    }

    /// Adds the run that has just been executed to the feed.
    fn record(&mut self) {
        for (command, reply) in self.sessions.executed() {
            // Even if it was no longer due, because a replica that has lost the reply cannot know that.
            let payload = format::unconditional(&command.payload);
            // The others are internal to the executor, like a migration, or were answered with an error and had no effect.
            if reply.is_some_and(|reply| is_executed(reply)) || decode_command::<S::Command>(payload).is_ok()
            {
                let ProposalId { node, incarnation, sequence } = command.id;
                let id = mix(mix(mix(node.0) ^ incarnation.0) ^ sequence);
                self.history.add((command.slot, id), payload, reply, S::FEED_BYTES);
            }
        }
    }

    fn with_clock(&self, reader: Arc<dyn ParallelReader>) -> Arc<dyn ParallelReader> {
        Arc::new(WithClock(reader, self.published.clone()))
    }

    /// Passes the service's own queries to `ask`.
    fn answer(
        &self,
        query: Bytes,
        ask: impl FnOnce(Bytes) -> Result<Bytes, QueryError>,
    ) -> Result<Bytes, QueryError> {
        let has_feed = S::FEED_BYTES > 0;
        #[cfg(feature = "testing")]
        let ask =
            |query| ask(query).inspect(|_| self.observer.iter().for_each(|observe| observe(self, None)));
        context::with_query(self.published.clone(), || match Query::parse(&query) {
            Query::Timer => Ok(self.sessions.machine().timer()?.map(Timer::encode).unwrap_or_default()),
            Query::Feed(after) if has_feed => Ok(self.history.query(after)),
            Query::Positioned(own) if has_feed => {
                Ok(self.history.end().prepend_to(&ask(query.slice_ref(own))?))
            }
            _ => ask(query),
        })
    }

    /// Continues from a snapshot or a checkpoint.
    fn resume(&mut self, upto: Slot, state: State, history: Option<Page>, keys: Keys) {
        *lock(&self.published.key_usage) = keys.usage();
        self.keys = keys;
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

impl<S: Service> StateMachine for Machine<S> {
    forward_state_machine!(self.sessions, except apply, may_be_slow, snapshot, restore, persistent, digest, freeze_digest, query, try_query, query_may_be_slow, reader, freeze_reader);

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let skipped = scope::skipped();
        if skipped.iter().any(|command| Entry::parse(&command.payload).is_timer()) {
            self.published.has_skipped_timer.store(true, Relaxed);
        }
        self.sessions.begin(chosen.upto, &skipped);
        let mut state = self.state;
        let mut keyed = Vec::new();
        let mut timer = None;
        let mut contexts = Vec::with_capacity(chosen.commands.len());
        for command in chosen.commands {
            let entry = Entry::parse(&command.payload);
            let before_ms = state.time_ms;
            let context =
                state.advance(command, &entry, S::VERSION).or_else(|error| command.track(|| Err(error)))?;
            if let Entry::Raise { is_correction: true, .. } = entry {
                self.keys.postpone(state.time_ms - before_ms);
            }
            let index = self.sessions.queued().len();
            if entry.is_timer()
                && let Some(expected) = self.published.timer_runs.begin(command.slot, state.time_ms)
            {
                timer = Some((index, expected));
            }
            self.sessions.admit(command, entry.into_session_command(&command.payload));
            let admission = self.admit_key(index, state.time_ms);
            contexts.extend(context.map(|context| {
                (command.id, Stamp { has_key: matches!(admission, Some(Admission::First(_))), ..context })
            }));
            keyed.extend(admission.map(|admission| (index, admission)));
        }
        let execute = || match timer {
            Some((index, expected)) => self.execute_observed(chosen.upto, index, &expected),
            None => self.sessions.execute(chosen.upto),
        };
        let (executed, changed) = context::collect_changes(|| context::with_run(contexts, execute));
        executed?;
        if S::FEED_BYTES > 0 {
            self.record();
        }
        for (index, admission) in keyed {
            self.sessions.revise_reply(index, |executor, command, reply| {
                self.keys.complete(admission, || {
                    reply.cloned().or_else(|| Executor::kept_reply(&**executor, command))
                })
            });
        }
        self.keys.expire(state.time_ms);
        if let Some(released) = self.keys.take_released() {
            Executor::release_replies(&mut **self.sessions.machine_mut(), &released);
        }
        self.sessions.finish(chosen.upto, replies);
        if !chosen.commands.is_empty() {
            self.install(state);
            self.published.watchers.notify(&changed);
        }
        #[cfg(feature = "testing")]
        self.observer.iter().for_each(|observe| observe(self, Some((chosen.commands, replies))));
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        self.answer(query, |query| Ok(self.sessions.query(query))).unwrap_or_default()
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        self.answer(query, |query| self.sessions.try_query(query))
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        matches!(Query::parse(query), Query::Own(own) | Query::Positioned(own) if self.sessions.query_may_be_slow(own))
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.sessions.reader().map(|reader| self.with_clock(reader))
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.sessions.freeze_reader().map(|reader| self.with_clock(reader))
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        format::payload(command).is_some_and(|payload| self.sessions.machine().may_be_slow(payload))
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(self.freeze(self.sessions.snapshot()?))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (state, history, rest) = State::read(from, S::VERSION)?;
        let (keys, mut rest) = Keys::read(rest).map_err(unreadable)?;
        self.sessions.restore(upto, &mut rest)?;
        self.resume(upto, state, history, keys);
        Ok(())
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.sessions.persistent()?;
        Some(self)
    }

    fn digest(&self) -> Option<u64> {
        Some(self.sessions.digest()? ^ self.state.digest() ^ self.keys.digest())
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(FrozenDigest(self.state.digest() ^ self.keys.digest(), self.sessions.freeze_digest()?)))
    }
}

/// For a restored state that is about to bootstrap a new cluster.
pub fn set_time_back_to<S: Service>(machine: &mut Machine<S>, time_ms: u64) {
    machine.state.set_back_to(time_ms);
    machine.install(machine.state);
}

/// The state is saved and replayed together with the session table.
impl<S: Service> Persistent for Machine<S> {
    fn interpreter(&mut self) -> Option<Interpreter> {
        self.sessions.persistent()?.interpreter()
    }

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

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        self.sessions.persistent()?.file_check()
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (state, history, rest) = State::read(from, S::VERSION)?;
        let (keys, mut rest) = Keys::read(rest).map_err(unreadable)?;
        self.database()?.reopen(upto, &mut rest)?;
        // The sessions ignore a checkpoint that is ahead of the database.
        if self.sessions.applied() == upto {
            self.resume(upto, state, history, keys);
        }
        Ok(())
    }
}

impl<S> fmt::Debug for Machine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine").field("state", &self.state).finish_non_exhaustive()
    }
}

fn unreadable(error: io::Error) -> MachineError {
    MachineError::new(std::format!("cannot read the snapshot: {error}"))
}

struct Frozen {
    state: State,
    history: Option<History>,
    keys: FrozenKeys,
    sessions: Box<dyn SnapshotSource>,
}

impl SnapshotSource for Frozen {
    fn write_to(self: Box<Self>, to: &mut dyn Write) -> io::Result<()> {
        self.state.write(self.history.map(History::into_page), to)?;
        self.keys.write(to)?;
        self.sessions.write_to(to)
    }
}

/// The digest of the state and the keys, and the source of the sessions' digest.
struct FrozenDigest(u64, Box<dyn DigestSource>);

impl DigestSource for FrozenDigest {
    fn compute(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<u64, MachineError> {
        Ok(self.1.compute(cancelled)? ^ self.0)
    }

    fn compute_all(self: Box<Self>, cancelled: &dyn Fn() -> bool) -> Result<Digests, MachineError> {
        let own = self.0;
        Ok(self.1.compute_all(cancelled)?.map_each(|digest| digest ^ own))
    }
}
