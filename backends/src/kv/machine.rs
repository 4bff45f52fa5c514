//! The `StateMachine` over an engine.

use std::{
    fmt,
    io::{self, Read, Write},
    marker::PhantomData,
    mem,
    sync::{Arc, Mutex, Weak},
    thread,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use paxos::{
    Chosen, DigestSource, FileCheck, MachineError, ParallelReader, Persistent, ProposalId, Provenance,
    QueryError, ReadView, Scrub, Slot, SnapshotSource, StateMachine,
    comparison::{Contents, Digests},
    internal::{
        digests::with_rows,
        service::{Call, Executor, KeptReplies, Replies, Timer, apply_as_calls, execute_call},
    },
    typed::{Dispatcher, Service},
};

use super::{
    allowance::{Allowance, Reader},
    contents::Entries,
    engine::EnginePlugin,
    fault::{Error, Fault, Kind},
    generations::Generations,
    layers::Layer,
    lock::lock,
    record::{self, Header},
    service::{KvService, Outcome},
    snapshot::{self, Frozen},
    store::{Position, Shared, Store},
    transaction::Transaction,
    view::View,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The [handle](paxos::service::Handle) of the service `S`.
pub type Handle<S> = paxos::service::Handle<KvMachine<S>>;

/// The state machine of a [`KvService`]. It implements [`Service`], which supplies the types of its [`Handle`].
pub struct KvMachine<S> {
    store: Store,
    files: Generations,
    engine: &'static EnginePlugin,
    /// The node holds a clone for as long as it runs the group.
    reader: Arc<Reading<S, Arc<Shared>>>,
    /// The store whose files are checked. It is locked while they are replaced.
    checked: Arc<Mutex<Weak<Shared>>>,
    replies: KeptReplies,
}

impl<S: KvService> Service for KvMachine<S> {
    type Command = S::Command;
    type Reply = Outcome<S>;
    type Query = S::Query;
    type Answer = S::Answer;

    const VERSION: u32 = S::VERSION;
    const FEED_BYTES: usize = S::FEED_BYTES;
    const FEED_FILTER: paxos::typed::FeedFilter<S::Command> = S::FEED_FILTER;

    fn version_of(command: &S::Command) -> u32 {
        S::version_of(command)
    }

    fn topic(query: &S::Query) -> Option<String> {
        S::topic(query)
    }

    fn next_timer(&self) -> Result<Option<(SystemTime, S::Command)>, QueryError> {
        Ok(View::of(&self.store.shared)?.run(S::timer)?)
    }
}

impl<S: KvService> Executor for KvMachine<S> {
    fn execute(&mut self, upto: Slot, calls: &[Call<'_>], replies: &mut Replies) -> Result<(), MachineError> {
        for calls in calls.chunk_by(|one, next| one.logged.slot == next.logged.slot) {
            // A chunk is not empty.
            self.apply_slot(calls[0].logged.slot, calls, replies)?;
        }
        if self.applied() < upto {
            self.store.write(Layer::new(), Header { applied: upto, ..self.store.header });
        }
        Ok(())
    }

    fn timer(&self) -> Result<Option<Timer>, QueryError> {
        Timer::of(self)
    }

    fn can_limit_reads(&self) -> bool {
        true
    }

    fn restored(&mut self) -> Result<(), MachineError> {
        let applied = self.applied();
        let mut transaction = Transaction::begin(&self.store)?;
        let outcome: Result<_, Error<String>> =
            transaction.run(Reader::Unlimited, |it| Ok(S::restored(it)?))?;
        outcome.map_err(|error| MachineError::new(error.to_string()))?;
        transaction.commit(&mut self.store, applied);
        Ok(())
    }

    fn kept_reply(&self, call: &Call<'_>) -> Option<Bytes> {
        let key = record::reply_key(call.logged.slot, call.id);
        let stored = View::of(&self.store.shared).ok()?.read(&key).ok()??;
        Some(stored.slice_ref(record::unseal(&key, &stored).ok()?))
    }

    fn release_replies(&mut self, commands: &[(Slot, ProposalId)]) {
        if self.engine.is_durable {
            self.replies.release(commands);
        }
    }
}

impl<S: KvService> KvMachine<S> {
    pub(super) fn new(mut store: Store, files: Generations, engine: &'static EnginePlugin) -> Self {
        if store.header.sums.rows.is_none() {
            tracing::info!("reading the whole state once, because an earlier release has written it");
            // The store records a failure, and until the next start the replicas compare the stored hashes.
            if let Ok(sums) = Frozen::of(&store).and_then(|frozen| frozen.sums()) {
                store.write(Layer::new(), Header { sums, ..store.header });
            }
        }
        let reader = Arc::new(Reading(Arc::clone(&store.shared), PhantomData));
        let checked = Arc::new(Mutex::new(Arc::downgrade(&store.shared)));
        Self { store, files, engine, reader, checked, replies: KeptReplies::default() }
    }

    /// Repeats the slot while the engine fails for a reason that may pass, until the node stops.
    fn apply_slot(
        &mut self,
        slot: Slot,
        calls: &[Call<'_>],
        replies: &mut Replies,
    ) -> Result<(), MachineError> {
        let earlier = replies.count();
        loop {
            replies.truncate(earlier);
            match self.attempt(slot, calls, replies) {
                Err(fault)
                    if matches!(fault.kind, Kind::Temporary | Kind::Revoked)
                        && Arc::strong_count(&self.reader) > 1 =>
                {
                    MachineError::from(fault).report_wait();
                }
                result => return result?,
            }
            thread::sleep(RETRY_INTERVAL);
        }
    }

    /// The inner error is the dispatcher's.
    fn attempt(
        &mut self,
        slot: Slot,
        calls: &[Call<'_>],
        replies: &mut Replies,
    ) -> Result<Result<(), MachineError>, Fault> {
        let mut transaction = Transaction::begin(&self.store)?;
        for call in calls {
            let mut failure = None;
            // Only the simulator sends the timer entries of release 0.2.4.
            let timer = |it: &mut Transaction| Ok(S::timer(it)?);
            let reader = if call.limits_reads() { Reader::Command } else { Reader::Unlimited };
            let execute = |it: &mut Transaction, command| {
                Ok(it
                    .run(reader, |it| S::apply(it, command))
                    .inspect_err(|fault| failure = Some(fault.clone()))?)
            };
            let dispatcher = Dispatcher::<Self>::new();
            if let Err(error) = execute_call(&dispatcher, &mut transaction, call, replies, timer, execute) {
                return failure.map_or(Ok(Err(error)), Err);
            }
            if self.engine.is_durable && call.keeps_reply {
                transaction.keep_reply(call, replies.last());
            }
        }
        transaction.forget_replies(&self.replies)?;
        transaction.commit(&mut self.store, slot);
        self.replies.note_forgotten();
        Ok(Ok(()))
    }

    fn digests(&self) -> Digests {
        let sums = self.store.header.sums;
        with_rows(Digests::new(sums.digest), sums.rows)
    }

    fn replace(&mut self, applied: Slot, from: &mut dyn Read) -> io::Result<()> {
        let mut incoming = self.files.prepare(self.engine)?;
        snapshot::receive(from, &mut incoming.0, Header { applied, ..self.store.header })?;
        let mut checked = lock(&self.checked);
        if self.store.shared.fault().is_some_and(|fault| fault.kind == Kind::Damage) {
            self.files.set_aside_current()?;
        } else {
            self.files.set_aside_unreadable()?;
        }
        self.store = self.files.install(incoming)?;
        *checked = Arc::downgrade(&self.store.shared);
        self.reader = Arc::new(Reading(Arc::clone(&self.store.shared), PhantomData));
        self.replies = KeptReplies::default();
        Ok(())
    }
}

impl<S: KvService> StateMachine for KvMachine<S> {
    fn applied(&self) -> Slot {
        self.store.header.applied
    }

    fn may_block(&self) -> bool {
        self.engine.is_durable
    }

    fn apply(&mut self, chosen: Chosen<'_>, replies: &mut Vec<Bytes>) -> Result<(), MachineError> {
        apply_as_calls(chosen, replies, |calls, replies| self.execute(chosen.upto, calls, replies))
    }

    fn query(&self, query: Bytes) -> Bytes {
        self.try_query(query).unwrap_or_default()
    }

    fn try_query(&self, query: Bytes) -> Result<Bytes, QueryError> {
        self.reader.view()?.query(query)
    }

    fn reader(&self) -> Option<Arc<dyn ParallelReader>> {
        Some(self.reader.clone())
    }

    fn snapshot(&self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        Ok(Box::new(Frozen::of(&self.store)?))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        self.replace(upto, from).map_err(|error| match error.downcast::<Fault>() {
            Ok(fault) => fault.into(),
            Err(error)
                if error.raw_os_error().is_some() && !paxos::internal::directory::is_media_error(&error) =>
            {
                MachineError::unavailable(error.to_string())
            }
            Err(error) => MachineError::new(error.to_string()),
        })
    }

    fn digest(&self) -> Option<u64> {
        Some(self.digests().summary())
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(self.digests()))
    }

    fn freeze_contents(&self) -> Option<Box<dyn Contents>> {
        Some(Box::new(Entries(Frozen::of(&self.store))))
    }

    fn health(&self) -> Result<(), MachineError> {
        self.store.shared.fault().map_or(Ok(()), |fault| Err(fault.into()))
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        self.engine.is_durable.then_some(self)
    }
}

impl<S: KvService> Persistent for KvMachine<S> {
    fn provenance(&mut self) -> Option<Provenance> {
        self.store.header.provenance
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        let is_stored = self.store.header.provenance == Some(provenance);
        self.store.write(Layer::new(), Header { provenance: Some(provenance), ..self.store.header });
        // A node that fails here cannot start, whereas `health` lets it wait or be repaired.
        self.store
            .shared
            .sync(self.store.end())
            .or_else(|fault| if is_stored { Ok(()) } else { Err(fault.into()) })
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.replies.note_checkpoint(self.applied());
        Ok(Box::new(Checkpoint(Arc::clone(&self.store.shared), self.store.end())))
    }

    fn reopen(&mut self, upto: Slot, _: &mut dyn Read) -> Result<(), MachineError> {
        self.replies.note_reopened(upto);
        Ok(())
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        Some(Box::new(CurrentFiles(Arc::clone(&self.checked))))
    }
}

struct CurrentFiles(Arc<Mutex<Weak<Shared>>>);

impl FileCheck for CurrentFiles {
    fn check(&self) -> io::Result<()> {
        let store = lock(&self.0);
        store.upgrade().map_or(Ok(()), |store| store.check_files())
    }

    /// A restore ends the pass.
    fn scrub(&self) -> Scrub {
        let store = lock(&self.0).clone();
        let mut position = Vec::new();
        Box::new(std::iter::from_fn(move || store.upgrade()?.scrub(&mut position)))
    }
}

impl<S> fmt::Debug for KvMachine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KvMachine").field("engine", &self.engine.name).finish_non_exhaustive()
    }
}

struct Checkpoint(Arc<Shared>, Position);

impl SnapshotSource for Checkpoint {
    fn write_to(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
        Ok(self.0.sync(self.1)?)
    }
}

/// The store or a view, together with the service that interprets queries.
struct Reading<S, T>(T, PhantomData<fn() -> S>);

impl<S: KvService> ParallelReader for Reading<S, Arc<Shared>> {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        Ok(Box::new(Reading::<S, _>(View::of(&self.0)?, PhantomData)))
    }
}

impl<S: KvService> ReadView for Reading<S, View> {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        answer::<S>(&mut self.0, Allowance::of(Reader::Query), &query).0
    }

    fn query_if_short(&mut self, query: Bytes) -> Option<Result<Bytes, QueryError>> {
        let (answer, allowance) = answer::<S>(&mut self.0, Allowance::of_short_query(), &query);
        (answer.is_ok() || !allowance.is_long()).then_some(answer)
    }
}

/// Also returns what is left of the allowance. It is held until the answer is encoded, which takes as much memory again.
fn answer<S: KvService>(
    view: &mut View,
    allowance: Allowance,
    query: &Bytes,
) -> (Result<Bytes, QueryError>, Allowance) {
    view.allowance = allowance;
    let answer = Dispatcher::<KvMachine<S>>::query(query, |query| view.run(|view| S::query(view, query)));
    (answer.map_err(QueryError::from), mem::take(&mut view.allowance))
}
