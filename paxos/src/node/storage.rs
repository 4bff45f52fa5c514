//! The storage thread. It merges the pending writes of all groups so that they share one sync (group commit).
//!
//! When the disk is full, writes wait in order as if it were slow, and reads continue.
//!
//! The thread never waits for a group, so it cannot deadlock on a full channel. Jobs arrive through an
//! unbounded channel, limited in practice by what the replicas may have in flight: their windows, and one
//! load each. Results return through the workers' unbounded channels, at most one per job.

mod merged;
mod yielding;

use std::{
    boxed::Box,
    collections::VecDeque,
    convert::Infallible,
    format,
    io::ErrorKind,
    pin::pin,
    string::{String, ToString},
    sync::{Arc, Mutex, Weak},
    thread,
    time::Duration,
    vec::Vec,
};

use tokio::{
    sync::{mpsc, oneshot},
    task,
    time::{Instant, sleep, timeout, timeout_at},
};

use self::{
    merged::{Merged, changes},
    yielding::YieldPolicy,
};
use super::{
    config::Config,
    event::Event,
    files::{CHECK_INTERVAL, Files},
    halt::Halt,
    load::{Load, Range},
    outbox::Outbox,
    shared::Shared,
};
use crate::{
    core::PersistId,
    host::{self, Loaded},
    metrics::NodeMetrics,
    storage::{Recovered, Storage, StorageError},
    support::{
        tasks::{spawn, spawn_blocking, spawn_thread},
        unwind::lock,
    },
    transport::{Outgoing, Transport},
    types::{GroupId, NodeId, Slot, WriteBatch, WriteOp},
};

/// How long a write that needs no sync may wait to be merged with one that does.
const LINGER: Duration = Duration::from_millis(20);

/// How many jobs are taken from the channel at once.
const MAX_JOBS_AT_ONCE: usize = 1_024;

/// The retry interval for a write while the disk is full.
const DISK_FULL_RETRY: Duration = Duration::from_millis(100);

/// How often [`Storage::reclaim`] is called without a trim, so that a store can shrink once writes have stopped.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(10);

/// The group id under which the node stores its [tombstones](super::tombstones).
pub(super) const TOMBSTONES: GroupId = GroupId(0xffff_dead);

/// One group's write, and the actions to take once it is durable.
pub(super) struct Write {
    pub(super) group: GroupId,
    ops: Vec<WriteOp>,
    sync: bool,
    /// Sent once the write is durable.
    pub(super) messages: Vec<(NodeId, Outgoing)>,
    /// Also sent once the write is durable, unless the same merged write holds a later acknowledgement from
    /// this group.
    pub(super) acknowledgement: Option<(NodeId, Outgoing)>,
    done: Done,
}

/// Whom to notify when a write is durable.
pub(super) enum Done {
    Group(Arc<Shared>, PersistId),
    /// The caller that is removing the group.
    Removed(oneshot::Sender<()>),
    /// A write for a group that has not been started.
    Written(oneshot::Sender<()>),
}

impl Write {
    pub(super) const fn new(group: GroupId, ops: Vec<WriteOp>, sync: bool, done: Done) -> Self {
        Self { group, ops, sync, messages: Vec::new(), acknowledgement: None, done }
    }
}

/// The maximum number of slots that one read searches for damage. The next read continues from there.
const MAX_SEARCHED_SLOTS: usize = 1_024;

pub(super) enum Job {
    Write(Vec<Write>),
    Load(Load),
    /// A low-priority read that runs after all other pending jobs, without flushing writes first. At most one
    /// is pending.
    Scrub(Load),
    /// Answered with what [`Storage::check_files`] has found.
    CheckFiles(oneshot::Sender<Option<String>>),
    Close(oneshot::Sender<Result<(), StorageError>>),
}

/// The node's end of the storage thread.
pub(super) struct Handle {
    jobs: mpsc::UnboundedSender<Job>,
    thread: Mutex<Option<thread::JoinHandle<()>>>,
}

impl Handle {
    /// Never waits. Does nothing after a storage failure, which halts the node.
    pub(super) fn send(&self, job: Job) {
        let _ = self.jobs.send(job);
    }

    /// Reads entries back, as a [`Job::Load`] or a [`Job::Scrub`]. `None` if the store has failed or is
    /// closed.
    pub(super) async fn read(&self, job: fn(Load) -> Job, range: Range) -> Option<Loaded> {
        let (reply, loaded) = oneshot::channel();
        self.send(job(Load { range, done: Box::new(move |loaded| drop(reply.send(loaded))) }));
        loaded.await.ok()
    }

    /// Flushes pending writes, closes the store and joins the thread. On return the store can be opened
    /// again.
    pub(super) async fn close(&self) -> Result<(), StorageError> {
        let (reply, closed) = oneshot::channel();
        self.send(Job::Close(reply));
        let result = closed.await;
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            let _ = spawn_blocking(|| thread.join()).await;
        }
        result.unwrap_or(Ok(()))
    }
}

/// Opens the store on its own thread (or as a task, see [`Config::storage_thread`]).
pub(super) async fn start(
    config: &Config,
    storage: Box<dyn Storage>,
    transport: Weak<dyn Transport>,
    metrics: Arc<NodeMetrics>,
    halt: Halt,
    files: Arc<Files>,
) -> Result<(Handle, Recovered), StorageError> {
    let (jobs, receiver) = mpsc::unbounded_channel();
    let (opened, recovered) = oneshot::channel();
    let server = Server {
        may_reclaim: false,
        storage,
        transport,
        jobs: receiver,
        waiting: VecDeque::new(),
        yielding: config.storage_thread.then(YieldPolicy::default),
        max_write_bytes: config.max_write_bytes,
        slow_sync: config.slow_sync,
        metrics,
        halt,
        files,
    };
    let thread = if config.storage_thread {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|cause| StorageError::io("starting the storage thread's runtime", cause))?;
        let thread = spawn_thread("paxos-storage", move || runtime.block_on(server.run(opened)))
            .map_err(|cause| StorageError::io("starting the storage thread", cause))?;
        Some(thread)
    } else {
        spawn(server.run(opened));
        None
    };
    let handle = Handle { jobs, thread: Mutex::new(thread) };
    match recovered.await {
        Ok(recovered) => Ok((handle, recovered?)),
        Err(_) => Err(StorageError::Corrupt("the storage panicked while it was opened".into())),
    }
}

struct Server {
    /// Whether [`Storage::reclaim`] may have work.
    may_reclaim: bool,
    storage: Box<dyn Storage>,
    transport: Weak<dyn Transport>,
    jobs: mpsc::UnboundedReceiver<Job>,
    /// Received jobs, in order.
    waiting: VecDeque<Job>,
    /// `None` if the store has no dedicated thread.
    yielding: Option<YieldPolicy>,
    max_write_bytes: usize,
    slow_sync: Duration,
    metrics: Arc<NodeMetrics>,
    halt: Halt,
    files: Arc<Files>,
}

/// Why the server stops.
enum Exit {
    /// All handles have been dropped.
    Abandoned,
    /// A close was requested.
    Closed(oneshot::Sender<Result<(), StorageError>>),
    Failed(StorageError),
}

impl From<StorageError> for Exit {
    fn from(error: StorageError) -> Self {
        Self::Failed(error)
    }
}

impl Server {
    async fn run(mut self, opened: oneshot::Sender<Result<Recovered, StorageError>>) {
        let _watch = HaltOnPanic(self.halt.clone());
        match self.open().await {
            Ok(recovered) => drop(opened.send(Ok(recovered))),
            Err(error) => {
                self.files.release();
                drop(self.storage);
                let _ = opened.send(Err(error));
                return;
            }
        }
        let Err(mut end) = self.serve().await;
        if let Exit::Failed(error) = end {
            end = self.outlast_loss(error).await;
        }
        let is_in_place = matches!(end, Exit::Closed(_)) && self.files.finish();
        self.files.release();
        match end {
            Exit::Abandoned => {}
            Exit::Closed(reply) => {
                let result = if is_in_place { self.storage.close().await } else { Ok(()) };
                // Drop the store before replying, since the caller may reopen it.
                drop(self.storage);
                let _ = reply.send(result);
            }
            // The message already begins with "disk full".
            Exit::Failed(error @ StorageError::Full { .. }) => self.halt.halt(&error.to_string()),
            Exit::Failed(error) => self.halt.halt(&format!("the store failed: {error}")),
        }
    }

    async fn open(&mut self) -> Result<Recovered, StorageError> {
        let recovered = self.storage.recover().await?;
        let groups = recovered.groups.keys().copied().filter(|group| *group != TOMBSTONES).collect();
        let opened = self.files.open(&self.storage.paths(), recovered.identity.storage, groups);
        opened.map_err(|cause| StorageError::io("checking whether the log is a copy", cause))?;
        Ok(recovered)
    }

    /// Postpones the halt while the files are lost, which is then the likely cause of `error`. A halt would drop the
    /// states in memory, which may be the last copies.
    async fn outlast_loss(&mut self, error: StorageError) -> Exit {
        // A recursive deletion may not have reached any of the paths yet.
        if matches!(&error, StorageError::Io { cause, .. } if cause.kind() == ErrorKind::NotFound) {
            sleep(CHECK_INTERVAL).await;
        }
        self.files.check();
        if self.files.is_lost() {
            tracing::error!(%error, "the store failed without its files; the node halts when they are back");
        }
        while self.files.is_lost() {
            let job = match self.waiting.pop_front() {
                None => timeout(CHECK_INTERVAL, self.jobs.recv()).await,
                job => Ok(job),
            };
            match job {
                Ok(None) => return Exit::Abandoned,
                Ok(Some(Job::Close(reply))) => {
                    let _ = reply.send(Err(error));
                    return Exit::Abandoned;
                }
                _ => {}
            }
        }
        Exit::Failed(error)
    }

    /// The store may rewrite files, so it is not asked while others are at its path.
    async fn check_files(&mut self) -> Result<Option<String>, StorageError> {
        if let Some(why) = self.files.check() {
            return Ok(Some(why));
        }
        let found = match self.storage.check_files().await {
            Err(StorageError::Corrupt(why)) => Some(why),
            checked => checked.map(|()| None)?,
        };
        // The paths are checked far more often, and so end their loss sooner.
        self.files.set_incomplete(found.clone().filter(|_| self.files.check().is_none()));
        Ok(found)
    }

    async fn serve(&mut self) -> Result<Infallible, Exit> {
        let mut received = Vec::new();
        let mut merged = Merged::default();
        let mut reclaim_timer = pin!(sleep(RECLAIM_INTERVAL));
        loop {
            while self.may_reclaim
                && !self.files.is_displaced()
                && self.waiting.is_empty()
                && self.jobs.is_empty()
                && merged.writes.is_empty()
            {
                self.may_reclaim = self.storage.reclaim().await? && !self.jobs.is_closed();
                if self.may_reclaim {
                    // Without a dedicated thread, a long series of steps would starve other tasks.
                    task::yield_now().await;
                }
            }
            if self.waiting.is_empty() {
                let receiving = self.jobs.recv_many(&mut received, MAX_JOBS_AT_ONCE);
                if merged.writes.is_empty() {
                    tokio::select! {
                        biased;
                        _ = receiving => {}
                        () = &mut reclaim_timer => {
                            reclaim_timer.as_mut().reset(Instant::now() + RECLAIM_INTERVAL);
                            self.may_reclaim = true;
                            continue;
                        }
                    }
                } else if timeout(LINGER, receiving).await.is_err() {
                    self.write(&mut merged).await?;
                    continue;
                }
                if received.is_empty() {
                    return Err(Exit::Abandoned);
                }
                if let Some(policy) = &mut self.yielding {
                    policy.yield_now();
                    while received.len() < MAX_JOBS_AT_ONCE
                        && let Ok(job) = self.jobs.try_recv()
                    {
                        received.push(job);
                    }
                    policy.yields.note(received.len() > 1);
                }
                self.waiting.extend(received.drain(..));
            }
            let mut scrub = None;
            while let Some(job) = self.waiting.pop_front() {
                match job {
                    Job::Write(writes) => {
                        let mut writes = writes.into_iter();
                        while merged.bytes < self.max_write_bytes
                            && let Some(write) = writes.next()
                        {
                            merged.add(write);
                        }
                        if merged.bytes >= self.max_write_bytes {
                            if writes.len() > 0 {
                                self.waiting.push_front(Job::Write(writes.collect()));
                            }
                            self.write(&mut merged).await?;
                        }
                    }
                    Job::Load(load) if merged.changes(&load.range) => {
                        self.waiting.push_front(Job::Load(load));
                        self.write(&mut merged).await?;
                    }
                    Job::Load(load) => self.answer(load).await?,
                    Job::Scrub(load) => scrub = Some(load),
                    Job::CheckFiles(reply) => drop(reply.send(self.check_files().await?)),
                    Job::Close(reply) if self.files.is_displaced() => return Err(Exit::Closed(reply)),
                    Job::Close(reply) => {
                        self.write(&mut merged).await?;
                        return Err(Exit::Closed(reply));
                    }
                }
            }
            if merged.sync {
                self.write(&mut merged).await?;
            }
            if let Some(load) = scrub {
                self.answer(load).await?;
            }
        }
    }

    async fn answer(&mut self, Load { range, done }: Load) -> Result<(), StorageError> {
        let loaded =
            match self.storage.read(range.group, range.first..range.last.next(), range.max_bytes).await {
                // The damage affects only this group, so the store continues.
                Err(StorageError::Corrupt(why)) => self.search(range, why).await?,
                entries => Loaded { entries: entries?, ..Loaded::default() },
            };
        done(loaded);
        Ok(())
    }

    /// Finds the first run of damaged slots, and reads the entries before it.
    async fn search(&mut self, range: Range, why: String) -> Result<Loaded, StorageError> {
        let mut found = Loaded { why, ..Loaded::default() };
        let mut bytes = 0;
        let slots = (range.first.0..=range.last.0).map(Slot).take(MAX_SEARCHED_SLOTS);
        for slot in slots {
            match self.storage.read(range.group, slot..slot.next(), 0).await {
                Ok(_) if !found.damaged.is_empty() => break,
                Ok(entries) => {
                    bytes += entries.iter().map(|(_, accepted)| accepted.entry.size()).sum::<usize>();
                    found.entries.extend(entries);
                }
                Err(StorageError::Corrupt(why)) => {
                    found.why = why;
                    found.damaged.push(slot);
                }
                Err(error) => return Err(error),
            }
            if bytes > range.max_bytes {
                break;
            }
        }
        Ok(found)
    }

    async fn write(&mut self, merged: &mut Merged) -> Result<(), Exit> {
        if merged.writes.is_empty() {
            return Ok(());
        }
        let Merged { bytes, sync, .. } = *merged;
        let batch = merged.take_batch();
        self.may_reclaim |=
            batch.ops.iter().any(|op| matches!(op, WriteOp::Trim { .. } | WriteOp::RemoveGroup { .. }));
        let took = self.store(batch).await?;
        if sync {
            self.metrics.log_sync_duration.record(took);
            self.metrics.log_sync_writes.record_value(merged.writes.len() as u64);
        }
        self.metrics.log_written_bytes.add(bytes as u64);
        if took > self.slow_sync {
            tracing::warn!(millis = took.as_millis() as u64, bytes, sync, "slow storage write");
        }
        self.notify(merged.writes.drain(..));
        Ok(())
    }

    /// Writes a batch, retrying while the disk is full or the files are lost. Returns the duration of the successful write.
    async fn store(&mut self, mut batch: WriteBatch) -> Result<Duration, Exit> {
        let mut waits_since = None;
        loop {
            while self.files.is_displaced() {
                self.serve_reads(&batch, Instant::now() + CHECK_INTERVAL).await?;
            }
            let began = Instant::now();
            match (*self.storage).write(batch).await {
                Ok(()) => {
                    if let Some(since) = waits_since {
                        let waited = began.duration_since(since);
                        tracing::info!(
                            seconds = waited.as_secs(),
                            "disk space is available again; resuming writes"
                        );
                        self.metrics.log_waits_for_room.set(0);
                    }
                    return Ok(began.elapsed());
                }
                Err(StorageError::NoRoom { batch: given_back, doing, cause }) => {
                    if waits_since.is_none() {
                        waits_since = Some(began);
                        self.metrics.log_waits_for_room.set(1);
                        tracing::error!(
                            doing, %cause,
                            "disk full: writes are paused, and resume automatically when space is available"
                        );
                    }
                    batch = given_back;
                }
                Err(error) => return Err(error.into()),
            }
            self.serve_reads(&batch, began + DISK_FULL_RETRY).await?;
        }
    }

    /// Serves reads that do not depend on the `unwritten` batch, up to the time `until`. Other jobs wait.
    /// Closing the store discards the batch, which is safe because it was never reported as durable.
    async fn serve_reads(&mut self, unwritten: &WriteBatch, until: Instant) -> Result<(), Exit> {
        let mut received = Vec::new();
        loop {
            for _ in 0..self.waiting.len() {
                match self.waiting.pop_front() {
                    Some(Job::Load(load) | Job::Scrub(load))
                        if !changes(&unwritten.ops, &load.range) && !self.will_change(&load.range) =>
                    {
                        self.answer(load).await?;
                    }
                    Some(Job::Close(reply)) => return Err(Exit::Closed(reply)),
                    other => self.waiting.extend(other),
                }
            }
            match timeout_at(until, self.jobs.recv_many(&mut received, MAX_JOBS_AT_ONCE)).await {
                Ok(0) => return Err(Exit::Abandoned),
                Ok(_) => self.waiting.extend(received.drain(..)),
                Err(_) => return Ok(()),
            }
        }
    }

    /// Whether a queued write affects `range`.
    fn will_change(&self, range: &Range) -> bool {
        self.waiting.iter().any(|job| match job {
            Job::Write(writes) => writes.iter().any(|write| changes(&write.ops, range)),
            _ => false,
        })
    }

    /// Sends the messages that waited for these writes and notifies their groups. `writes` must be sorted by
    /// group.
    fn notify(&self, writes: impl Iterator<Item = Write>) {
        let mut outbox = Outbox::default();
        let mut acknowledgement = None;
        let mut answers = Vec::new();
        let mut writes = writes.peekable();
        while let Some(write) = writes.next() {
            outbox.frames.extend(write.messages);
            acknowledgement = write.acknowledgement.or(acknowledgement);
            // A replica's last write stands for its earlier ones, but each caller needs its own reply.
            if matches!(write.done, Done::Group(..))
                && writes.peek().is_some_and(|next| next.group == write.group)
            {
                continue;
            }
            let acknowledgement = acknowledgement.take();
            match write.done {
                Done::Removed(reply) => {
                    // The state that these messages report has been deleted.
                    outbox.discard_unattributed();
                    self.files.confirm(write.group);
                    let _ = reply.send(());
                }
                Done::Written(reply) => _ = reply.send(()),
                Done::Group(group, id) => {
                    outbox.frames.extend(acknowledgement);
                    outbox.attribute_to(group.clone());
                    if group.durable.advance(id) {
                        answers.push((group, Event::Wake));
                    }
                }
            }
        }
        if let Some(transport) = self.transport.upgrade() {
            let refused = outbox.flush(&*transport, &self.halt).into_iter();
            answers.extend(refused.map(|(group, peer)| (group, Event::Host(host::Event::Refused(peer)))));
        }
        Shared::notify_all(answers);
    }
}

/// Halts the node if the store panics, so that the node neither hangs nor keeps voting.
struct HaltOnPanic(Halt);

impl Drop for HaltOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.halt("the storage panicked");
        }
    }
}
