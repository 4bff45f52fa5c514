//! Applies a service's log. It admits the commands of a run, has the executor execute them, records them
//! in the feed, replies, and notifies the watches.
//!
//! `Untyped` is not generic, so it is compiled once instead of for each service.

use std::{
    borrow::Cow,
    boxed::Box,
    io, mem,
    sync::{Arc, atomic::Ordering::Relaxed},
    vec::Vec,
};

use bytes::Bytes;
use tokio::sync::watch;

use super::{
    executor::Executor,
    format::{self, Entry, Query, Timer},
    frozen::{Frozen, Prefix},
    history::History,
    idempotency::{Admission, Keyed, Keys, Refusal},
    pack::{self, PACKING},
    pipelines::{
        Pipelines,
        wire::{self, Header, Verdict},
    },
    position::{Mark, Position},
    published::Published,
    reader::WithClock,
    state::State,
    timer_runs::{Expected, Observation},
};
use crate::{
    forward_state_machine,
    node::results::ResultQuotas,
    planted::{self, Bug},
    recovery::poison::scope,
    sessions::ledger::{self, Ledger, Salt},
    state_machine::{
        Chosen, DigestSource, FileCheck, MachineError, ParallelReader, Persistent, Provenance, QueryError,
        SnapshotSource, StateMachine, interpreter::Interpreter, packing::Packing, replies::Replies,
    },
    support::{quota::Quota, splitmix::mix, unwind::lock},
    typed::{
        Service, call::Call, context, decode_command, encode_command, fingerprint, is_discarded, is_executed,
    },
    types::{ProposalId, Slot},
};

const RUN_REPLY_BYTES: usize = 64 << 20;

/// What an [`Untyped`] machine needs of its service's types and constants.
#[derive(Clone, Copy)]
pub(crate) struct Declaration {
    pub(crate) version: u32,
    feed_bytes: usize,
    /// Returns what the feed retains of a command that has been executed.
    feed_filter: Option<FeedFilter>,
    is_command: fn(&[u8]) -> bool,
    has_unstable_order: fn(&[u8]) -> bool,
}

type FeedFilter = fn(&[u8]) -> Option<Cow<'_, [u8]>>;

impl Declaration {
    pub(super) const fn of<S: Service>() -> Self {
        Self {
            version: S::VERSION,
            feed_bytes: S::FEED_BYTES,
            feed_filter: if const { S::FEED_FILTER.is_some() } { Some(filter::<S>) } else { None },
            is_command: |command| decode_command::<S::Command>(command).is_ok(),
            has_unstable_order: fingerprint::has_unstable_order::<S::Command>,
        }
    }
}

fn filter<S: Service>(command: &[u8]) -> Option<Cow<'_, [u8]>> {
    let retained = S::FEED_FILTER?(decode_command(command).ok()?)?;
    Some(encode_command(&retained).map_or(command.into(), |retained| Vec::from(retained).into()))
}

/// A [`Machine`](super::Machine) without the type of its service.
pub(crate) struct Untyped {
    pub(crate) service: Declaration,
    ledger: Ledger,
    pub(super) executor: Box<dyn Executor>,
    /// The buffers of the current run, which are kept for their allocations.
    replies: Replies,
    kinds: Vec<Kind>,
    quotas: Arc<ResultQuotas>,
    /// For the replies of one run to the callers of other nodes. Only a retry or a feed can ask for those.
    run_quota: Arc<Quota>,
    pub(super) state: State,
    keys: Keys,
    pipelines: Pipelines,
    /// Not part of the digest, because replicas may retain different parts of it.
    history: History,
    pub(crate) version: watch::Sender<u32>,
    pub(crate) applied: Arc<watch::Sender<Slot>>,
    pub(crate) published: Arc<Published>,
    #[cfg(feature = "testing")]
    pub(crate) observer: Option<Box<Observer>>,
}

/// Sees the machine after each query, and after each run with its replies.
#[cfg(feature = "testing")]
type Observer = dyn Fn(&dyn StateMachine, Option<(&[crate::state_machine::ApplyCommand], &[Bytes])>) + Send;

/// The commands of one `apply`, once the ledger and the keys have admitted them.
struct Run<'a> {
    upto: Slot,
    /// After the last command.
    state: State,
    calls: Vec<Call<'a>>,
    /// One for each call.
    kinds: Vec<Kind>,
    /// The position of the timer's command, if this node's leader task awaits its result.
    timer: Option<(usize, Arc<Expected>)>,
}

/// What becomes of a call's reply.
enum Kind {
    Plain,
    /// The reply is stored under the call's idempotency key, or replaced.
    Keyed(Admission),
    /// The reply follows the verdict and the position after the call.
    Pipelined(Verdict, Position),
}

impl Untyped {
    pub(super) fn new(service: Declaration, executor: Box<dyn Executor>, ledger: Ledger) -> Self {
        let keys = Keys::default();
        Self {
            service,
            history: History::default(),
            applied: Arc::new(watch::Sender::new(ledger.applied())),
            published: Arc::new(Published::new(keys.usage())),
            ledger,
            executor,
            replies: Replies::default(),
            kinds: Vec::new(),
            quotas: ResultQuotas::new(None),
            run_quota: Quota::new(RUN_REPLY_BYTES),
            state: State::default(),
            keys,
            pipelines: Pipelines::default(),
            version: watch::Sender::new(0),
            #[cfg(feature = "testing")]
            observer: None,
        }
    }

    pub(super) fn set_time_back_to(&mut self, time_ms: u64) {
        self.state.set_back_to(time_ms);
        self.install(self.state);
    }

    /// Counts its results together with those of the other services of its node.
    pub(crate) fn share_quotas(&mut self, quotas: Arc<ResultQuotas>) {
        self.quotas = quotas;
    }

    pub(crate) fn can_limit_reads(&self) -> bool {
        self.executor.can_limit_reads()
    }

    /// Before this state bootstraps a group at `clock_ms`. Only one from a backup has a version: an imported one has none yet.
    pub(crate) fn prepare_bootstrap(&mut self, clock_ms: u64) -> Result<(), MachineError> {
        if self.state.version == 0 {
            return Ok(());
        }
        context::with_stamp(Some(self.state.stamp(clock_ms)), || self.executor.restored())
            .map_err(|error| error.context("cannot adjust the restored state"))
    }

    /// Gives each command its context, and selects those that are executed.
    fn admit<'a>(
        &mut self,
        Chosen { upto, commands }: Chosen<'a>,
        quotas: &'a ResultQuotas,
        run_quota: &'a Arc<Quota>,
    ) -> Result<Run<'a>, MachineError> {
        let skipped = scope::skipped();
        if skipped.iter().any(|command| Entry::parse(&command.payload).is_timer()) {
            self.published.has_skipped_timer.store(true, Relaxed);
        }
        self.ledger.begin(&mut *self.executor, upto, &skipped);
        let count = commands.iter().map(|command| PACKING.count(command)).sum();
        let calls = Vec::with_capacity(count);
        let mut run = Run { upto, state: self.state, calls, kinds: mem::take(&mut self.kinds), timer: None };
        for logged in commands {
            let quota = Some(quotas.for_reply_to(logged.id).unwrap_or(run_quota));
            let entries = pack::entries(&logged.payload);
            if entries.len() > 1 {
                self.ledger.begin_pack(entries.len());
            }
            for (index, entry) in entries.enumerate() {
                let before_ms = run.state.time_ms;
                let seed = match run.state.advance(logged, &entry, self.service.version) {
                    Ok(seed) => seed,
                    Err(error) => return logged.track(|| Err(error)),
                };
                let time_ms = run.state.time_ms;
                if let Entry::Raise { is_correction: true, .. } = entry {
                    self.keys.postpone(time_ms - before_ms);
                }
                let command = entry.into_session_command(&logged.payload);
                let Some(payload) = self.ledger.admit(logged.slot, command) else { continue };
                if entry.is_timer()
                    && let Some(expected) = self.published.timer_runs.begin(logged.slot, time_ms)
                {
                    run.timer = Some((run.calls.len(), expected));
                }
                let id = pack::id_of(logged.id, index);
                let (payload, kind) = self.classify(payload, (logged.slot, id), time_ms);
                let keeps_reply = matches!(kind, Kind::Keyed(Admission::First(_)));
                let stamp = seed.map(|seed| run.state.stamp_with(seed));
                run.calls.push(Call { logged, id, payload, keeps_reply, stamp, quota });
                run.kinds.push(kind);
            }
        }
        Ok(run)
    }

    /// Returns the command without its pipeline's header or its key. If either refuses it, the call is cancelled.
    #[inline]
    fn classify<'a>(
        &mut self,
        payload: &'a [u8],
        origin: (Slot, ProposalId),
        time_ms: u64,
    ) -> (&'a [u8], Kind) {
        if let Some((header, command)) = Header::split(payload) {
            let verdict = self.pipelines.admit(header);
            let position = Position::new(self.history.end(origin.0), 0);
            return (
                if verdict == Verdict::Executed { command } else { &[] },
                Kind::Pipelined(verdict, position),
            );
        }
        let Some(keyed) = Keyed::parse(payload) else { return (payload, Kind::Plain) };
        let admission = self.keys.admit(&keyed, origin, time_ms, self.service.has_unstable_order);
        if let Admission::Refused(Refusal::Full) = admission {
            self.published.refused_keys.fetch_add(1, Relaxed);
        }
        (if matches!(admission, Admission::First(_)) { keyed.command } else { &[] }, Kind::Keyed(admission))
    }

    /// Returns how many of the last calls have a reply. A database has executed the others before a restart.
    fn execute(&mut self, run: &Run<'_>) -> Result<usize, MachineError> {
        let replies = &mut self.replies;
        replies.clear();
        let mut digests = Vec::new();
        let execute = |executor: &mut (dyn Executor + 'static), mut calls: &[Call<'_>]| {
            // The leader appends a timer's command to a slot of its own, when it has applied all earlier ones.
            if let Some((0, expected)) = &run.timer
                && expected.wants_digests
                && calls.len() == run.calls.len()
                && let Some(timer @ [Call { logged, .. }]) =
                    calls.chunk_by(|one, next| one.logged.slot == next.logged.slot).next()
            {
                digests.extend(executor.fingerprint());
                executor.execute(logged.slot, timer, replies)?;
                digests.extend(executor.fingerprint());
                if logged.slot == run.upto {
                    return Ok(replies.count());
                }
                calls = &calls[1..];
            }
            executor.execute(run.upto, calls, replies).map(|()| replies.count())
        };
        let new = self.ledger.execute(
            &mut *self.executor,
            run.upto,
            &run.calls,
            |call| call.logged.slot,
            execute,
        )?;
        if let Some((position, expected)) = &run.timer {
            let reply = run.reply_of(*position, &self.replies, new).map(|index| self.replies.get(index));
            *lock(&expected.observation) =
                Some(Observation { reply: reply.map(Bytes::copy_from_slice), digests });
        }
        Ok(new)
    }

    /// Adds a run to the feed, and gives each call of a pipeline its position there.
    fn record(&mut self, run: &mut Run<'_>, new: usize) -> Result<(), MachineError> {
        let mut indexes = 0..0;
        // The feed's mark after each call of a slot, and how many of the slot's calls it has by then.
        let mut marks = Vec::new();
        for calls in run.calls.chunk_by(|one, next| one.logged.slot == next.logged.slot) {
            indexes = indexes.end..indexes.end + calls.len();
            let mut recorded = 0;
            for (index, call) in indexes.clone().zip(calls) {
                recorded += usize::from(self.record_call(call, run.reply_of(index, &self.replies, new))?);
                marks.push((self.history.end(call.logged.slot), recorded));
            }
            for (kind, (mark, earlier)) in run.kinds[indexes.clone()].iter_mut().zip(marks.drain(..)) {
                if let Kind::Pipelined(_, position) = kind {
                    *position = Position::new(mark, recorded - earlier);
                }
            }
        }
        Ok(())
    }

    /// Returns whether the feed retains the call, whose reply has this index.
    fn record_call(&mut self, call: &Call<'_>, reply: Option<usize>) -> Result<bool, MachineError> {
        let slot = call.logged.slot;
        let reply = reply.map(|index| self.replies.get(index));
        // Even if it was no longer due, because a replica that has lost the reply cannot know that.
        let payload = format::unconditional(call.payload);
        // The others are internal to the executor, like a migration, or were answered with an error and had no effect.
        if !reply.is_some_and(is_executed) && !(self.service.is_command)(payload) {
            return Ok(false);
        }
        let retained = match self.service.feed_filter {
            Some(filter) => scope::track(slot, call.id, || Ok::<_, MachineError>(filter(payload)))?,
            None => Some(payload.into()),
        };
        let Some(command) = retained else { return Ok(false) };
        let ProposalId { node, incarnation, sequence } = call.id;
        let sequence = if planted::is(Bug::BatchHasOneFeedPosition) { 0 } else { sequence };
        let id = mix(mix(mix(node.0) ^ incarnation.0) ^ sequence);
        self.history.add(
            (slot, id),
            &command,
            reply.filter(|reply| !is_discarded(reply)),
            self.service.feed_bytes,
        );
        Ok(true)
    }

    /// Answers the commands of a run, of whose calls the last `new` have a reply.
    fn answer_run(&mut self, run: &mut Run<'_>, new: usize, answers: &mut Vec<Bytes>) {
        let Self { ledger, executor, replies, keys, .. } = self;
        if planted::is(Bug::KeyTakesNeighborsReply) && run.kinds.len() > 1 {
            run.kinds.rotate_left(1);
        }
        let mut calls = run.calls.iter().zip(run.kinds.drain(..));
        for (call, kind) in calls.by_ref().take(run.calls.len() - new) {
            if let Kind::Keyed(admission) = kind {
                keys.complete(admission, || executor.kept_reply(call).map(Vec::from));
            }
        }
        let mut calls = calls.zip(replies.count() - new..);
        ledger.answer(run.upto, answers, |answer| {
            // The ledger asks once for each new call.
            let Some(((call, kind), mut index)) = calls.next() else { return };
            match kind {
                Kind::Plain => {}
                Kind::Keyed(Admission::First(record)) => {
                    keys.keep(&record, replies.get(index).to_vec().into());
                }
                Kind::Keyed(admission) => {
                    replies.push(&keys.complete(admission, || None));
                    call.charge_reply(replies);
                    index = replies.count() - 1;
                }
                Kind::Pipelined(verdict, position) => {
                    answer.put(&verdict.encode(position));
                    if verdict != Verdict::Executed {
                        return;
                    }
                }
            }
            answer.put(replies.get(index));
            answer.hold(replies.release(index));
        });
        replies.clear();
        keys.expire(run.state.time_ms);
        if let Some(released) = keys.take_released() {
            executor.release_replies(&released);
        }
    }

    fn freeze(&self, executor: Box<dyn SnapshotSource>) -> Box<dyn SnapshotSource> {
        let history = (self.service.feed_bytes > 0).then(|| self.history.clone());
        let sessions = self.ledger.freeze(executor);
        Box::new(Frozen {
            state: self.state,
            history,
            keys: self.keys.freeze(),
            pipelines: self.pipelines.clone(),
            sessions,
        })
    }

    fn salt(&self) -> Option<Salt> {
        Some(Salt(
            self.ledger.salt(&*self.executor)?.0
                ^ self.state.digest()
                ^ self.keys.digest()
                ^ self.pipelines.digest(),
        ))
    }

    fn with_clock(&self, reader: Arc<dyn ParallelReader>) -> Arc<dyn ParallelReader> {
        Arc::new(WithClock(reader, self.published.clone()))
    }

    /// The position of the current state.
    pub(super) fn end(&self) -> Mark {
        // Release 0.2.6 finds only the positions of the feed's commands.
        if self.service.feed_bytes > 0 && self.service.feed_filter.is_none() {
            return self.history.last();
        }
        self.history.end(self.ledger.applied())
    }

    /// Passes the service's own queries to `ask`.
    fn answer(
        &self,
        query: Bytes,
        ask: impl Fn(Bytes) -> Result<Bytes, QueryError>,
    ) -> Result<Bytes, QueryError> {
        let has_feed = self.service.feed_bytes > 0;
        #[cfg(feature = "testing")]
        let ask =
            |query| ask(query).inspect(|_| self.observer.iter().for_each(|observe| observe(self, None)));
        context::with_query(self.published.clone(), || match Query::parse(&query) {
            Query::Timer => Ok(self.executor.timer()?.map_or_default(Timer::encode)),
            Query::Feed(after) if has_feed => {
                Ok(self.history.query(after, self.end(), self.ledger.applied()))
            }
            Query::Positioned(own) if has_feed => {
                Ok(format::positioned(self.end(), &ask(query.slice_ref(own))?))
            }
            Query::Batch(queries) => {
                wire::answer_queries(queries, self.end(), |own| ask(query.slice_ref(own)))
            }
            _ => ask(query),
        })
    }

    /// Continues from a snapshot or a checkpoint.
    fn resume(&mut self, upto: Slot, Prefix { state, history, keys, pipelines }: Prefix) {
        *lock(&self.published.key_usage) = keys.usage();
        self.keys = keys;
        self.pipelines = pipelines;
        self.history = History::at(upto, history.filter(|_| self.service.feed_bytes > 0));
        self.install(state);
        self.published.watchers.reset();
    }

    fn install(&mut self, state: State) {
        self.state = state;
        self.published.set_state(state);
        self.version.send_if_modified(|version| mem::replace(version, state.version) != state.version);
        // One receiver is the template that `Replica::applied` clones, and marks as unchanged.
        self.applied.send_if_modified(|applied| {
            *applied = self.ledger.applied();
            self.applied.receiver_count() > 1
        });
    }
}

impl Run<'_> {
    /// The index of the reply to the call at `index`. Only the last `new` calls have one.
    fn reply_of(&self, index: usize, replies: &Replies, new: usize) -> Option<usize> {
        let from_end = self.calls.len() - index;
        (from_end <= new).then(|| replies.count() - from_end)
    }
}

impl StateMachine for Untyped {
    forward_state_machine!(self.executor, except applied, reaches, apply, may_be_slow, snapshot, restore, persistent, digest, freeze_digest, query, try_query, query_may_be_slow, reader, freeze_reader, packing);

    fn applied(&self) -> Slot {
        self.ledger.applied()
    }

    fn reaches(&self) -> Slot {
        self.executor.reaches().max(self.ledger.applied())
    }

    fn apply(&mut self, chosen: Chosen<'_>, answers: &mut Vec<Bytes>) -> Result<(), MachineError> {
        let quotas = self.quotas.clone();
        // The caller may still hold replies of the last run, which must not count against this one.
        if Arc::strong_count(&self.run_quota) > 1 {
            self.run_quota = self.run_quota.renewed();
        }
        let run_quota = self.run_quota.clone();
        let mut run = self.admit(chosen, &quotas, &run_quota)?;
        let (executed, changed) = context::collect_changes(|| self.execute(&run));
        let new = executed?;
        if self.service.feed_bytes > 0 {
            self.record(&mut run, new)?;
        }
        self.answer_run(&mut run, new, answers);
        self.kinds = run.kinds;
        if !chosen.commands.is_empty() {
            self.install(run.state);
            self.published.watchers.notify(&changed);
        }
        #[cfg(feature = "testing")]
        self.observer.iter().for_each(|observe| observe(self, Some((chosen.commands, answers))));
        Ok(())
    }

    fn query(&self, query: Bytes) -> Bytes {
        self.answer(query, |query| Ok(self.executor.query(query))).unwrap_or_default()
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        self.answer(query, |query| self.executor.try_query(query))
    }

    fn query_may_be_slow(&self, query: &[u8]) -> bool {
        match Query::parse(query) {
            Query::Own(own) | Query::Positioned(own) => self.executor.query_may_be_slow(own),
            Query::Batch(queries) => wire::parts(queries).any(|own| self.executor.query_may_be_slow(own)),
            Query::Feed(_) | Query::Timer => false,
        }
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.executor.reader().map(|reader| self.with_clock(reader))
    }

    fn freeze_reader(&self) -> Option<Arc<dyn ParallelReader>> {
        self.executor.freeze_reader().map(|reader| self.with_clock(reader))
    }

    fn packing(&self) -> Packing {
        PACKING
    }

    fn may_be_slow(&self, command: &[u8]) -> bool {
        self.executor.entry_may_be_slow(command)
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(self.freeze(self.executor.snapshot()?))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (prefix, mut rest) = Prefix::read(from, self.service.version)?;
        self.ledger.restore(&mut *self.executor, upto, &mut rest)?;
        self.resume(upto, prefix);
        Ok(())
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.executor.persistent()?;
        Some(self)
    }

    fn digest(&self) -> Option<u64> {
        Some(self.salt()?.add_to(self.executor.digest()?))
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(self.salt()?.add_to_source(self.executor.freeze_digest()?))
    }
}

impl Persistent for Untyped {
    fn interpreter(&mut self) -> Option<Interpreter> {
        ledger::interpreter(&mut *self.executor)
    }

    fn provenance(&mut self) -> Option<Provenance> {
        self.executor.persistent()?.provenance()
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        ledger::database(&mut *self.executor)?.set_provenance(provenance)
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        let checkpoint = ledger::database(&mut *self.executor)?.checkpoint()?;
        Ok(self.freeze(checkpoint))
    }

    fn checkpoint_bytes(&mut self) -> u64 {
        self.executor.persistent().map_or(0, Persistent::checkpoint_bytes)
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        self.executor.persistent()?.file_check()
    }

    fn reopen(&mut self, upto: Slot, from: &mut dyn io::Read) -> Result<(), MachineError> {
        let (prefix, mut rest) = Prefix::read(from, self.service.version)?;
        self.ledger.reopen(&mut *self.executor, upto, &mut rest)?;
        // The ledger ignores a checkpoint that is ahead of the database.
        if self.ledger.applied() == upto {
            self.resume(upto, prefix);
        }
        Ok(())
    }
}
