//! The `StateMachine` over a database.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Read, Write},
    marker::PhantomData,
    sync::{Arc, Mutex, Weak},
    time::SystemTime,
};

use bytes::Bytes;
use paxos::{
    Chosen, DigestSource, FileCheck, MachineError, ParallelReader, Persistent, ProposalId, Provenance,
    QueryError, ReadView, Slot, SnapshotSource, StateMachine,
    comparison::{Contents, Digests},
    internal::{
        Interpreter,
        service::{Call, Executor, KeptReplies, Replies, Timer, apply_as_calls, execute_call},
    },
    typed::{Dispatcher, Service},
};

use super::{
    Outcome, SqlService,
    behavior::Behavior,
    checksums::Checksums,
    contents::Rows,
    error::with_path,
    fault::{self, Cause},
    ffi::lock,
    files::{self, Needed},
    findings::Progress,
    fingerprint, integrity,
    migration::{Migration, Rollback},
    readers::{Readers, View},
    replies,
    scans::Scan,
    snapshot::{self, Snapshot},
    version::Version,
    watch::Watch,
    writer::{State, Unreplicated, Writer},
};

/// The [handle](paxos::service::Handle) of the service `S`.
pub type Handle<S> = paxos::service::Handle<SqlMachine<S>>;

/// The state machine of a [`SqlService`]. [`open`](super::open) returns it inside a
/// [`Machine`](paxos::service::Machine).
///
/// It also implements [`Service`], which supplies the types of its [`Handle`].
pub struct SqlMachine<S> {
    /// `None` after a failed restore.
    writer: Option<Writer>,
    files: Arc<CurrentFiles>,
    /// As of the last commit.
    version: Version,
    readers: Arc<Readers>,
    /// The node holds a clone for as long as it runs the group.
    reader: Arc<Reading<S, Arc<Readers>>>,
    scrub: Option<Scan>,
    fingerprint: Option<Scan>,
    /// Counts the migrations and fingerprints, after each of which the replicas compare all rows.
    epoch: u64,
    kept: KeptReplies,
    /// A restore has moved the damaged file away, and then failed.
    is_set_aside: bool,
    dispatcher: Dispatcher<Self>,
    _lock: paxos::internal::directory::Lock,
    service: PhantomData<fn() -> S>,
}

impl<S: SqlService> Service for SqlMachine<S> {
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
        let timer = self.readers.view().and_then(|mut view| view.run(async |db| S::timer(db).await));
        timer.map_err(|error| QueryError::new(error.to_string()))
    }
}

impl<S: SqlService> Executor for SqlMachine<S> {
    fn execute(
        &mut self,
        upto: Slot,
        mut calls: &[Call<'_>],
        replies: &mut Replies,
    ) -> Result<(), MachineError> {
        // A node that stops the group drops its reader, and then waits for this call to return.
        let readers = Arc::clone(&self.readers);
        let reader = Arc::downgrade(&self.reader);
        let has_node = reader.strong_count() > 1;
        let watch = Watch::new(&readers.options, move || has_node && reader.strong_count() == 1);
        loop {
            // All replicas must compute a fingerprint at the same slot, so a batch ends with the slot of a request.
            let request = calls.iter().find(|it| it.payload == fingerprint::COMMAND).map(|it| it.logged.slot);
            let end = request.unwrap_or(upto);
            let batch = split_after(calls, end).0;
            let earlier = replies.count();
            let applied =
                self.retrying(&watch, |this| this.apply_batch(end, batch, (replies, earlier), &watch))?;
            self.retrying(&watch, |this| this.write(&watch, |writer| writer.maintain_wal(&readers)))?;
            if request == Some(applied) {
                self.start_fingerprint();
            }
            if applied == upto {
                return Ok(());
            }
            calls = split_after(calls, applied).1;
        }
    }

    fn timer(&self) -> Result<Option<Timer>, QueryError> {
        Timer::of(self)
    }

    fn kept_reply(&self, call: &Call<'_>) -> Option<Bytes> {
        Some(self.readers.view().ok()?.run(async |db| replies::find(db, call).await).ok()?.into())
    }

    fn release_replies(&mut self, commands: &[(Slot, ProposalId)]) {
        self.kept.release(commands);
    }
}

impl<S: SqlService> SqlMachine<S> {
    pub(super) fn open(
        readers: Arc<Readers>,
        unreplicated: Unreplicated,
        file_lock: paxos::internal::directory::Lock,
    ) -> sqlx::Result<Self> {
        let (writer, version) = open_writer::<S>(&readers, unreplicated)?;
        let files = Arc::<CurrentFiles>::default();
        files.follow(&readers)?;
        let scrub = Scan::scrub(&readers)?;
        *lock(&readers.is_open) = true;
        let mut dispatcher = Dispatcher::new();
        dispatcher.skip_slots(readers.options.skip_slots.iter().copied());
        let reader = Arc::new(Reading::new(Arc::clone(&readers)));
        Ok(Self {
            writer: Some(writer),
            files,
            version,
            readers,
            reader,
            scrub,
            fingerprint: None,
            epoch: 0,
            is_set_aside: false,
            kept: KeptReplies::default(),
            dispatcher,
            _lock: file_lock,
            service: PhantomData,
        })
    }

    fn state(&self) -> State {
        self.writer.as_ref().map_or_default(Writer::state)
    }

    /// Runs one step on the write connection.
    fn write<T>(
        &mut self,
        watch: &Watch<'_>,
        step: impl FnOnce(&mut Writer) -> sqlx::Result<T>,
    ) -> Result<T, MachineError> {
        step(self.writer.as_mut().ok_or_else(closed)?)
            .map_err(|error| write_failure(&self.readers, watch, error))
    }

    /// Repeats `step` for as long as it fails for a reason that may pass. Without a node, nothing could end that wait.
    fn retrying<T>(
        &mut self,
        watch: &Watch<'_>,
        mut step: impl FnMut(&mut Self) -> Result<T, MachineError>,
    ) -> Result<T, MachineError> {
        let readers = Arc::clone(&self.readers);
        loop {
            let no_vacuum = lock(&readers.is_open);
            let error = match step(self) {
                Err(error) if watch.may_retry.take() && Arc::strong_count(&self.reader) > 1 => error,
                result => return result,
            };
            self.write(watch, Writer::roll_back::<S>)?;
            drop(no_vacuum);
            error.report_wait();
            if !watch.pause() {
                return Err(error);
            }
        }
    }

    fn execute_one(
        &mut self,
        call: &Call<'_>,
        replies: &mut Replies,
        version: &mut Version,
        watch: &Watch<'_>,
    ) -> Result<(), MachineError> {
        let command = call.logged;
        let writer = self.writer.as_mut().ok_or_else(closed)?;
        let failure =
            |error| write_failure(&self.readers, watch, error).context(format_args!("slot {}", command.slot));
        if Version::is_command(call.payload) {
            version.apply(&call.to_command(), writer.digest());
            replies.push(&[]);
            return Ok(());
        }
        if let Some(migration) = Migration::decode(call.payload) {
            // Any other behavior is declared before the first migration.
            version.declare_behavior(Behavior::legacy(), command.slot.previous());
            paxos::service::changed_all();
            let before = writer.digest();
            let outcome = command.track(|| writer.migrate::<S>(&migration, watch)).map_err(failure)?;
            // `ALTER TABLE` reports an unreadable virtual table as an ordinary error.
            if let Some(mismatch) = self.readers.mismatch().filter(|_| outcome.is_err()) {
                return Err(MachineError::damaged(mismatch));
            }
            if writer.digest() != before {
                version.interpreter.note_hidden_changes();
                version.interpreter.awaits_migration = writer.lacks_migration::<S>().map_err(failure)?;
            }
            self.epoch += 1;
            let reply = outcome.err().map(|Rollback { obstacle, error }| {
                lock(&self.readers.findings.obstacles).insert(command.id.node, obstacle);
                format!("{error}.")
            });
            replies.push(reply.unwrap_or_default().as_bytes());
            return Ok(());
        }
        let timer = |writer: &mut Writer| writer.timer::<S>(watch).map_err(failure);
        execute_call(&self.dispatcher, writer, call, replies, timer, |writer, command| {
            writer.apply::<S>(command, watch).map_err(failure)
        })
    }

    /// Applies the calls in one transaction, and returns its last slot. That is before `upto` if a call has rolled back the
    /// transaction: otherwise each later one would repeat all the work before it. Their replies follow the `earlier` ones.
    fn apply_batch(
        &mut self,
        mut upto: Slot,
        mut calls: &[Call<'_>],
        (replies, earlier): (&mut Replies, usize),
        watch: &Watch<'_>,
    ) -> Result<Slot, MachineError> {
        // The replies of calls that rolled back the whole transaction, by index. The batch is restarted
        // without those calls.
        let mut excluded = BTreeMap::<_, Vec<u8>>::new();
        'batch: loop {
            replies.truncate(earlier);
            let mut version = self.version.clone();
            self.write(watch, Writer::begin)?;
            for (index, call) in calls.iter().enumerate() {
                match excluded.get(&index) {
                    Some(reply) => replies.push(reply),
                    None => self.execute_one(call, replies, &mut version, watch)?,
                }
                if self.writer.as_ref().is_some_and(Writer::is_batch_lost) {
                    excluded.insert(index, replies.last().into());
                    self.write(watch, Writer::forget_statements)?;
                    upto = call.logged.slot;
                    calls = split_after(calls, upto).0;
                    continue 'batch;
                }
                if call.keeps_reply {
                    self.write(watch, |writer| writer.keep_reply(call, replies.last()))?;
                }
            }
            let kept = std::mem::take(&mut self.kept);
            let forgotten = self.write(watch, |writer| writer.forget_replies(&kept));
            self.kept = kept;
            forgotten?;
            self.write(watch, |writer| writer.commit(upto, &mut version))?;
            self.kept.note_forgotten();
            self.version = version;
            return Ok(upto);
        }
    }

    /// Cancels the previous fingerprint. A failure affects only the comparison.
    fn start_fingerprint(&mut self) {
        self.fingerprint = None;
        self.epoch += 1;
        match Scan::fingerprint(&self.readers) {
            Ok(scan) => self.fingerprint = Some(scan),
            Err(error) => *lock(&self.readers.findings.fingerprint) = Progress::Done(Err(error.to_string())),
        }
    }

    fn replace(&mut self, upto: Slot, from: &mut dyn Read) -> sqlx::Result<()> {
        let readers = &self.readers;
        let path = &self.readers.path;
        let copy = snapshot::receive(from, readers)?;
        let mut received = Writer::open::<S>(copy.path(), readers, Unreplicated::Reject)?;
        let applied = received.state().applied;
        received.set_provenance(self.state().provenance)?;
        received.close()?;
        // `close` does not report a failed checkpoint, but leaves the WAL behind then.
        if files::with_suffix(copy.path(), "-wal").try_exists()? {
            return Err(super::error::with_code(
                libsqlite3_sys::SQLITE_IOERR_WRITE,
                "cannot checkpoint the received snapshot".into(),
            )
            .into());
        }
        if applied != upto {
            return Err(io::Error::other(format!("the snapshot holds slot {applied}, not {upto}")).into());
        }
        self.scrub = None;
        self.fingerprint = None;
        let _no_vacuum = readers.lock_for_writing()?;
        readers.exclusively(|| {
            *lock(&self.files.needed) = None;
            let closed = self.writer.take().map(Writer::close).transpose();
            if readers.damage().is_none() {
                closed?;
            } else if !self.is_set_aside {
                // No snapshot can be made of it, so the node could not set it aside.
                files::keep_damaged(path)?;
                self.is_set_aside = true;
            }
            copy.replace(path)?;
            let (writer, version) = open_writer::<S>(readers, Unreplicated::Reject)?;
            self.writer = Some(writer);
            self.is_set_aside = false;
            self.version = version;
            *lock(&readers.findings.damage) = None;
            // The snapshot had checksums of its own.
            if let Some(checksums) = lock(&readers.checksums).clone() {
                checksums.take_loss();
                checksums.note_verified();
            }
            self.files.follow(readers)?;
            self.scrub = Scan::scrub(readers)?;
            if let Err(error) = files::remove_earlier_damaged(path) {
                tracing::warn!(path = %path.display(), %error, "cannot remove the earlier damaged databases");
            }
            Ok(())
        })
    }
}

fn open_writer<S: SqlService>(
    readers: &Arc<Readers>,
    unreplicated: Unreplicated,
) -> sqlx::Result<(Writer, Version)> {
    let mut writer = Writer::open_verified::<S>(readers, unreplicated)?;
    match writer.load_version::<S>(readers) {
        Ok(version) => Ok((writer, version)),
        Err(error) => {
            let _ = writer.close();
            Err(error)
        }
    }
}

fn split_after<'a, 'c>(calls: &'a [Call<'c>], slot: Slot) -> (&'a [Call<'c>], &'a [Call<'c>]) {
    calls.split_at(calls.partition_point(|call| call.logged.slot <= slot))
}

impl<S: SqlService> StateMachine for SqlMachine<S> {
    fn applied(&self) -> Slot {
        self.state().applied
    }

    fn may_block(&self) -> bool {
        true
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
        let view = self.readers.view().map_err(|error| failure(&self.readers, error))?;
        Ok(Box::new(Snapshot { view: view.for_copy() }))
    }

    fn restore(&mut self, upto: Slot, from: &mut dyn Read) -> Result<(), MachineError> {
        self.replace(upto, from).map_err(|error| match fault::cause(&error) {
            Cause::Environment => MachineError::unavailable(with_path(&self.readers.path, error).to_string()),
            _ => failure(&self.readers, error),
        })
    }

    fn digest(&self) -> Option<u64> {
        Some(self.state().digest)
    }

    fn freeze_digest(&self) -> Option<Box<dyn DigestSource>> {
        Some(Box::new(Digests::new(self.state().digest).incomplete(self.epoch)))
    }

    fn freeze_contents(&self) -> Option<Box<dyn Contents>> {
        Some(Box::new(Rows::of(&self.readers)))
    }

    fn health(&self) -> Result<(), MachineError> {
        self.readers.damage().map_or(Ok(()), |why| Err(MachineError::damaged(why)))
    }

    fn digest_is_stable(&self) -> bool {
        true
    }

    fn persistent(&mut self) -> Option<&mut dyn Persistent> {
        Some(self)
    }
}

impl<S: SqlService> Persistent for SqlMachine<S> {
    fn interpreter(&mut self) -> Option<Interpreter> {
        Some(self.version.interpreter.clone())
    }

    fn provenance(&mut self) -> Option<Provenance> {
        self.state().provenance
    }

    fn set_provenance(&mut self, provenance: Provenance) -> Result<(), MachineError> {
        let readers = Arc::clone(&self.readers);
        let _no_vacuum = lock(&readers.is_open);
        let State { applied, provenance: earlier, .. } = self.state();
        let writer = self.writer.as_mut().ok_or_else(closed)?;
        let mut store = || {
            // Only a backup gives a database data before it belongs to a log.
            if earlier.is_none() && applied > Slot::ZERO {
                self.version.adopt();
                writer.begin()?;
                writer.commit(applied, &mut self.version)?;
            }
            writer.set_provenance(Some(provenance))?;
            // This file may stand in for a lost one. SQLite would apply its WAL to the file that an operator puts back.
            if applied == Slot::ZERO { writer.empty_wal() } else { Ok(()) }
        };
        store().map_err(|error| failure(&readers, error))
    }

    fn checkpoint(&mut self) -> Result<Box<dyn SnapshotSource>, MachineError> {
        self.kept.note_checkpoint(self.applied());
        Ok(Box::new(SyncWal(
            self.writer.as_ref().and(lock(&self.readers.checksums).clone()).ok_or_else(closed)?,
        )))
    }

    fn reopen(&mut self, upto: Slot, _: &mut dyn Read) -> Result<(), MachineError> {
        self.kept.note_reopened(upto);
        Ok(())
    }

    fn file_check(&mut self) -> Option<Box<dyn FileCheck>> {
        Some(Box::new(Check(Arc::clone(&self.files))))
    }
}

/// What the node checks, which changes with a restore.
#[derive(Default)]
struct CurrentFiles {
    /// `None` while the writer is closed.
    needed: Mutex<Option<Needed>>,
    checksums: Mutex<Weak<Checksums>>,
}

impl CurrentFiles {
    fn follow(&self, readers: &Readers) -> io::Result<()> {
        *lock(&self.needed) = Some(Needed::of(&readers.path)?);
        *lock(&self.checksums) = lock(&readers.checksums).as_ref().map_or_default(Arc::downgrade);
        Ok(())
    }

    fn checksums(&self) -> Option<Arc<Checksums>> {
        lock(&self.checksums).upgrade()
    }
}

struct Check(Arc<CurrentFiles>);

impl FileCheck for Check {
    fn check(&self) -> io::Result<()> {
        lock(&self.0.needed).as_ref().map_or(Ok(()), Needed::check)
    }

    fn take_lost_checksums(&self) -> bool {
        self.0.checksums().is_some_and(|checksums| checksums.take_loss())
    }

    fn note_verified(&self) {
        self.0.checksums().inspect(|checksums| checksums.note_verified());
    }
}

impl<S> Drop for SqlMachine<S> {
    fn drop(&mut self) {
        self.scrub = None;
        self.fingerprint = None;
        *lock(&self.files.needed) = None;
        *lock(&self.readers.is_open) = false;
        // The last connection to close moves the WAL into the database. If that fails, the next start
        // recovers it.
        self.readers.exclusively(|| {
            let _ = self.writer.take().map(Writer::close);
            // A `Database` can still read, and another machine may change the file. Known damage must remain an error.
            lock(&self.readers.checksums).take_if(|checksums| checksums.damage().is_none());
        });
    }
}

impl<S> fmt::Debug for SqlMachine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlMachine").field("path", &self.readers.path).finish_non_exhaustive()
    }
}

/// A checkpoint that writes no bytes and only syncs the WAL. That suffices, because commits that are no
/// longer in the WAL have already been synced to the database file.
struct SyncWal(Arc<Checksums>);

impl SnapshotSource for SyncWal {
    fn write_to(self: Box<Self>, _: &mut dyn Write) -> io::Result<()> {
        self.0.sync_wal()
    }
}

/// The pool or a view, together with the service that interprets queries.
struct Reading<S, T>(T, PhantomData<fn() -> S>);

impl<S, T> Reading<S, T> {
    const fn new(source: T) -> Self {
        Self(source, PhantomData)
    }
}

impl<S: SqlService> ParallelReader for Reading<S, Arc<Readers>> {
    fn view(&self) -> Result<Box<dyn ReadView + '_>, QueryError> {
        let view = self.0.view().map_err(|error| query_failure(&self.0, &error))?;
        Ok(Box::new(Reading::<S, _>::new(view)))
    }

    fn max_views(&self) -> usize {
        self.0.options.readers.max(1)
    }
}

impl<S: SqlService> ReadView for Reading<S, View> {
    fn query(&mut self, query: Bytes) -> Result<Bytes, QueryError> {
        answer::<S>(&mut self.0, &query)
    }

    fn query_if_short(&mut self, query: Bytes) -> Option<Result<Bytes, QueryError>> {
        self.0.if_short(|view| answer::<S>(view, &query))
    }
}

fn answer<S: SqlService>(view: &mut View, query: &Bytes) -> Result<Bytes, QueryError> {
    let answer =
        Dispatcher::<SqlMachine<S>>::query(query, |query| view.run(async |db| S::query(db, query).await));
    answer.map_err(|error| query_failure(view.readers(), &error))
}

fn write_failure(readers: &Readers, watch: &Watch<'_>, error: sqlx::Error) -> MachineError {
    let cause = if readers.has_sync_failed() { Cause::Damage } else { fault::cause(&error) };
    if cause == Cause::Damage && readers.mismatch().is_none() {
        let why = with_path(&readers.path, error).to_string();
        return MachineError::damaged(&*lock(&readers.findings.damage).insert(why));
    }
    watch.may_retry.set(cause == Cause::Environment && readers.mismatch().is_none());
    failure(readers, error)
}

fn failure(readers: &Readers, error: sqlx::Error) -> MachineError {
    let error = with_path(&readers.path, error);
    readers.mismatch().map_or_else(
        || MachineError::new(error.to_string()),
        |mismatch| MachineError::damaged(format!("{error}; {mismatch}")),
    )
}

fn query_failure(readers: &Readers, error: &sqlx::Error) -> QueryError {
    if integrity::is_damage(error) && readers.damage().is_some() {
        return QueryError::damaged(error.to_string());
    }
    if fault::is_internal(error) {
        QueryError::internal(error.to_string())
    } else {
        QueryError::new(error.to_string())
    }
}

fn closed() -> MachineError {
    MachineError::new("the database is closed after a failed restore")
}
