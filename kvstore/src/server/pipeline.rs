//! Executes the commands of one connection in order.
//!
//! Commands are collected into a batch that costs one round trip: either reads, or writes with the reads
//! between them. Transactions, `PUBLISH` and [independent](Traits::INDEPENDENT) commands join a batch. Any
//! other command that this node answers itself first waits for the batch to finish.
//!
//! All commands of a [window](super::budget::Window) are received before the first is submitted. Once one of
//! them has been through a quorum, the local replica is recent enough for the window's remaining reads.
//!
//! Groups are not ordered with respect to each other, so a batch covers one group. In a Redis Cluster it
//! covers several: those clients split a pipeline by hash slot, and rely on no order between slots. A client
//! can also ask for that.
//!
//! A change starts, and a reply with data is written, only under the node's lease on its users.

use std::{collections::VecDeque, ops::ControlFlow, pin::pin, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use kvstore_engine::{Flags, Operation, Reply};
use tokio::time::Instant;

use super::{
    budget::BASE_COMMANDS,
    checks,
    context::{Context, Env, HandlerResult, Local, Run},
    handlers::{blocking, scripting, transaction},
    pause,
    transaction::{Queued, Transaction},
};
use crate::{
    cluster::Availability,
    coordinator::{Batch, Departure, Failure, Request, RequestError},
    net::Duplex,
    resp::{Args, Parser, write},
    services::{
        auth::{guards_reply, guards_start},
        catalog::{CommandSpec, Traits},
        clients::{ConnectionState, ReplyBuffer, Session},
    },
};

/// The keys that a batch of reads may name, unless a single command names more.
const MAX_READ_KEYS: usize = 256;
/// The buffer for handlers' replies is released when it has grown beyond this.
const MAX_IDLE_REPLY_BYTES: usize = 64 << 10;

const QUEUED: Bytes = Bytes::from_static(b"+QUEUED\r\n");

/// What the connection lends to its pipeline.
pub(super) struct Io<'a> {
    pub(super) env: Env<'a>,
    pub(super) session: &'a mut Session,
    /// Has parsed the commands in `input`.
    pub(super) parser: &'a Parser,
    pub(super) input: &'a [u8],
    pub(super) replies: &'a mut ReplyBuffer,
    pub(super) stream: &'a dyn Duplex,
}

impl<'a> Io<'a> {
    /// Sends the replies so far, before something that may take long. A socket error surfaces at the next
    /// write.
    pub(super) fn try_flush(&mut self) {
        let _ = self.replies.try_flush(self.stream);
    }

    const fn departure(&self) -> Departure<'a> {
        Departure::LateClose(self.stream)
    }

    fn args(&self, position: usize) -> Args<'a> {
        self.parser.command(position, self.input)
    }

    /// Appends a command's RESP3 reply. `CLIENT REPLY OFF` does not suppress push messages.
    fn reply(&mut self, reply: &[u8]) {
        if self.session.take_reply_permission() || write::is_push(reply) {
            self.session.write(&mut self.replies.bytes, reply);
        }
    }
}

/// A command that passed its checks.
#[derive(Clone, Copy, Debug)]
struct Call {
    spec: &'static CommandSpec,
    /// Its position in the parser.
    position: usize,
    /// The version of the users that allowed it, or an earlier one.
    version: u64,
}

/// A reply that is not written yet.
#[derive(Debug)]
enum Pending {
    /// The next result of this group in the batch.
    Batched(Call, usize),
    /// The same for a blocking command, which blocks if it finds nothing. It ends its batch.
    Attempt(Call, usize),
    /// The next result of the reads between the batch's writes.
    Interleaved(Call, usize),
    /// A handler that runs once the commands before it are answered.
    Deferred(Call),
    Ready(Bytes),
    Rejected(RequestError),
}

#[derive(Debug)]
pub(super) struct Pipeline {
    batch: Batch,
    is_write_batch: bool,
    /// The group of the batch's requests, if the next one must go to the same group.
    only_group: Option<usize>,
    /// The group of the last request, if requests to different groups are ordered.
    last_group: Option<usize>,
    /// The number of keys that the reads in the batch name.
    read_keys: usize,
    /// In the order of the commands.
    pending: Vec<Pending>,
    /// The commands of each transaction in `pending`.
    transactions: VecDeque<Vec<Queued>>,
    /// How many of `pending` have been answered.
    answered: usize,
    /// When the commands were read.
    started: Instant,
    /// How long after `started` the lease on the users is known to last, unless the machine has been suspended since.
    lease: Duration,
    /// The node has had the lease since this pipeline last waited, so changes may start.
    may_change: bool,
    /// A command of this window has waited for the lease in vain, so the others do not wait.
    has_missed_lease: bool,
    local: Local,
    handler_reply: BytesMut,
}

impl Pipeline {
    pub(super) fn new(groups: usize) -> Self {
        Self {
            batch: Batch::new(groups),
            is_write_batch: false,
            only_group: None,
            last_group: None,
            read_keys: 0,
            pending: Vec::new(),
            transactions: VecDeque::new(),
            answered: 0,
            started: Instant::now(),
            lease: Duration::ZERO,
            may_change: false,
            has_missed_lease: false,
            local: Local::default(),
            handler_reply: BytesMut::new(),
        }
    }

    /// Prepares for newly received commands, and returns the current time.
    pub(super) fn begin_window(&mut self, is_extended: bool) -> Instant {
        self.batch.begin_window(is_extended);
        self.has_missed_lease = false;
        self.started = Instant::now();
        self.started
    }

    /// Must be called after any wait, which may have outlasted the lease.
    pub(super) const fn resume(&mut self) {
        self.may_change = false;
        self.lease = Duration::ZERO;
    }

    /// Whether the node has the lease on its users at this time after `started`.
    #[inline]
    fn is_leased(&mut self, elapsed: Duration, env: Env<'_>) -> bool {
        elapsed < self.lease || {
            self.lease = env.services.auth.users.lease.left(self.started);
            elapsed < self.lease
        }
    }

    /// Whether a reply that was complete at this time after `started` needs no further check.
    #[inline]
    fn is_released(&mut self, call: Call, elapsed: Duration, env: Env<'_>) -> bool {
        self.is_leased(elapsed, env) && call.version == env.services.auth.users.version()
    }

    /// The result of a request, or an error reply if the client may no longer see it.
    async fn release(
        &mut self,
        call: Call,
        result: Result<Bytes, Failure>,
        elapsed: Duration,
        io: &mut Io<'_>,
    ) -> Result<Bytes, Failure> {
        let reply = result?;
        let Err(error) = self.release_reply(call, &reply, elapsed, io).await else { return Ok(reply) };
        let mut reply = BytesMut::new();
        write::error(&mut reply, &self.local.retry.filter(error).to_string());
        Ok(reply.freeze())
    }

    async fn release_reply(
        &self,
        call: Call,
        reply: &[u8],
        elapsed: Duration,
        io: &mut Io<'_>,
    ) -> HandlerResult {
        // These reveal nothing, and an acknowledgment must not be lost needlessly.
        if reply.is_empty() || reply == write::OK {
            return Ok(());
        }
        let args = io.args(call.position);
        io.env
            .services
            .auth
            .release_reply(io.session, call.spec, args, call.version, self.started + elapsed)
            .await
    }

    fn needs_lease_to_start(&self, spec: &CommandSpec, args: Args<'_>, env: Env<'_>) -> bool {
        guards_start(spec, args)
            && !(spec.traits.has(Traits::EXECUTES_QUEUE) && self.local.transaction.only_reads())
            // A removed node can only redirect.
            && env.cluster.availability.get() != Availability::Removed
    }

    /// Waits for the lease after the batch so far. `Break` has the result of [`push`](Self::push).
    async fn await_lease(&mut self, spec: &CommandSpec, io: &mut Io<'_>) -> ControlFlow<bool, HandlerResult> {
        // The retry guard must know of the earlier writes.
        if !self.flush(io).await {
            return ControlFlow::Break(false);
        }
        let env = io.env;
        let limit = if self.has_missed_lease { Duration::ZERO } else { env.cluster.settings.request_timeout };
        let Some(leased) = io.departure().race(pin!(env.services.auth.await_lease(limit))).await else {
            return ControlFlow::Break(self.abandon(spec, io));
        };
        self.has_missed_lease |= leased.is_err();
        ControlFlow::Continue(leased.map_err(|error| self.local.retry.filter(error)))
    }

    /// Rejects a command that has failed its checks. Returns true, like [`push`](Self::push).
    fn deny(&mut self, spec: &CommandSpec, args: Args<'_>, error: RequestError, io: &mut Io<'_>) -> bool {
        io.session.abort_if(error.retry_reason().is_some() && spec.sets_context(args));
        let error = self.local.transaction.reject(spec, error);
        self.reject(spec, error, io.env);
        true
    }

    /// Frees the memory that a window has used, once all its commands are answered.
    pub(super) fn release_buffers(&mut self) {
        (self.pending, self.transactions, self.handler_reply) = Default::default();
        self.batch.release_buffers();
    }

    /// The memory that [`release_buffers`](Self::release_buffers) frees.
    pub(super) fn buffer_bytes(&self) -> usize {
        self.pending.capacity() * size_of::<Pending>() + self.handler_reply.capacity()
    }

    /// Ends the pipeline: the client has all replies and has sent nothing more.
    pub(super) fn end(&mut self) {
        self.local.retry.end_pipeline();
    }

    pub(super) const fn transaction(&self) -> &Transaction {
        &self.local.transaction
    }

    /// If this client's subscriptions have changed, a future that waits until the other nodes have counted
    /// them. Await it before sending replies, so that a confirmed subscription is visible on every node.
    pub(super) fn share_subscriptions<'a>(
        &mut self,
        env: Env<'a>,
    ) -> Option<impl Future<Output = ()> + use<'a>> {
        let has_changed = std::mem::take(&mut self.local.has_changed_subscriptions);
        has_changed.then(|| env.services.pubsub.sharing.wait_for_peers())
    }

    /// Accepts the parsed command at `position`. Returns false if the reply buffer is full; the command must
    /// then be pushed again.
    pub(super) async fn push(&mut self, position: usize, io: &mut Io<'_>) -> bool {
        let is_full = self.answered > 0
            || self.pending.len() >= BASE_COMMANDS && !self.batch.is_light()
            || matches!(self.pending.last(), Some(Pending::Attempt(..)));
        if !io.replies.has_capacity() || (is_full && !self.flush(io).await) {
            return false;
        }
        let env = io.env;
        let args = io.args(position);
        let Some(spec) = self.look_up(args, io) else { return true };
        let services = env.services;

        let mut allowed = Ok(());
        if !services.auth.users.are_known() {
            // A provisional login has not waited for the users, so the commands that follow it do.
            let waits = io.session.access.provisional.is_some() && !spec.is_diagnostic(args);
            if spec.flags.has(Flags::STALE) && !waits {
                allowed = Box::pin(services.auth.check_provisionally(io.session, spec)).await;
            } else {
                let timeout = env.cluster.settings.request_timeout.saturating_sub(self.started.elapsed());
                if io.departure().race(pin!(services.auth.users.wait_until_known(timeout))).await.is_none() {
                    return self.abandon(spec, io);
                }
            }
        }
        let mut call = Call { spec, position, version: services.auth.users.version() };
        if let Err(error) = allowed.and_then(|()| checks::check(env, io.session, spec, args)) {
            return self.deny(spec, args, error, io);
        }
        if services.pause.is_on() && !spec.traits.has(Traits::NOT_PAUSED) {
            if !self.flush(io).await {
                return false;
            }
            let may_write = pause::is_write(env, &self.local.transaction, spec, args).await;
            io.try_flush();
            if Departure::AnyClose(io.stream)
                .race(pin!(services.pause.wait(may_write, &io.session.handle)))
                .await
                != Some(true)
            {
                io.session.close();
                return true;
            }
            self.may_change = false;
        }
        if self.local.transaction.queues(spec) {
            services.monitors.observe(io.session, spec, args);
            match transaction::queue(env, io.session, &mut self.local.transaction, spec, args) {
                Ok(()) => self.pending.push(Pending::Ready(QUEUED)),
                Err(error) => self.reject(spec, error, env),
            }
            return true;
        }
        if !self.may_change && self.needs_lease_to_start(spec, args, env) {
            let mut allowed = Ok(());
            // A lease that is read here is not kept for the replies, which come after a wait.
            if self.started.elapsed() >= services.auth.users.lease.left(self.started) {
                match Box::pin(self.await_lease(spec, io)).await {
                    ControlFlow::Break(is_accepted) => return is_accepted,
                    ControlFlow::Continue(leased) => allowed = leased,
                }
            }
            self.may_change = allowed.is_ok();
            call.version = services.auth.users.version();
            if let Err(error) = allowed.and_then(|()| services.auth.users.check(io.session, spec, args)) {
                return self.deny(spec, args, error, io);
            }
        }
        if io.session.tracks_reads() {
            services.tracking.record_reads(io.session.id, spec.read_keys(args));
        }
        let is_accepted = self.dispatch(call, io).await;
        if let Some(tracking) = io.session.tracking.as_mut().filter(|_| is_accepted) {
            tracking.caching &= spec.traits.has(Traits::KEEPS_CACHING);
        }
        is_accepted
    }

    /// `None` if the command is already dealt with: it is unknown, or the connection executes no more
    /// commands.
    fn look_up(&mut self, args: Args<'_>, io: &mut Io<'_>) -> Option<&'static CommandSpec> {
        let error = match (io.session.state, io.env.table.catalog.find(args.get(0))) {
            (ConnectionState::Open, Some(spec)) => {
                io.session.handle.activity.record_command(spec.index, spec.subcommand_position(args));
                return Some(spec);
            }
            (ConnectionState::Open, None) if checks::is_http(args.get(0)) => {
                let client = io.session.id;
                let peer = io.session.endpoints.peer;
                tracing::warn!(client, %peer, "disconnected a client that sent HTTP: possible cross-protocol attack");
                io.session.close();
                return None;
            }
            (ConnectionState::Open, None) => {
                self.local.transaction.fail();
                io.env.services.metrics.unknown_commands.increment();
                checks::unknown_command(args)
            }
            (ConnectionState::Aborted, _) => RequestError::Loading(
                "not executed, because it may depend on an earlier command that failed; reconnect and retry"
                    .into(),
            ),
            (ConnectionState::Closing, _) => return None,
        };
        self.pending.push(Pending::Rejected(error));
        None
    }

    /// Answers a command with `error`, without looking at it.
    pub(super) fn refuse(&mut self, error: RequestError) {
        self.pending.push(Pending::Rejected(error));
    }

    /// Drops a command whose client has left, with the batch before it. Returns true, like [`push`](Self::push).
    fn abandon(&mut self, spec: &CommandSpec, io: &mut Io<'_>) -> bool {
        io.env.services.stats.count_rejection(spec);
        self.pending.clear();
        io.session.close();
        true
    }

    fn reject(&mut self, spec: &CommandSpec, error: RequestError, env: Env<'_>) {
        env.services.metrics.commands[spec.index].failed.increment();
        env.services.stats.count_rejection(spec);
        self.pending.push(Pending::Rejected(error));
    }

    /// Adds the command to the batch, or runs its handler.
    async fn dispatch(&mut self, call: Call, io: &mut Io<'_>) -> bool {
        let env = io.env;
        let args = io.args(call.position);
        let run = env.table.resolve(env, call.spec, args);
        if let Run::Group(operation) = run {
            return self.add_to_batch(call, operation, Pending::Batched, io).await;
        }
        if call.spec.flags.has(Flags::BLOCKING)
            && self.batch.has_writes()
            && let Some(operation) = blocking::early_attempt(env, io.session, io.stream, args)
        {
            return self.add_to_batch(call, operation, Pending::Attempt, io).await;
        }
        if call.spec.traits.has(Traits::EXECUTES_QUEUE)
            && self.local.retry.check().is_ok()
            && let Some(group) = transaction::batchable(env, io.session, &self.local.transaction)
        {
            return self.add_transaction(call, group, io).await;
        }
        if call.spec.traits.has(Traits::PUBLISHES) && self.batch.has_writes() {
            self.pending.push(Pending::Deferred(call));
        } else if call.spec.traits.has(Traits::INDEPENDENT) && !self.pending.is_empty() {
            let result = self.call_handler(call, run, io).await;
            let reply = self.handler_reply.split().freeze();
            self.pending.push(result.map_or_else(Pending::Rejected, |()| Pending::Ready(reply)));
        } else if self.flush(io).await {
            // Monitors must see a script before the commands that it calls.
            if call.spec.traits.has(Traits::SCRIPT.and(Traits::EXECUTES_QUEUE)) {
                env.services.monitors.observe(io.session, call.spec, args);
                self.run_handler(call, io).await;
                return true;
            }
            self.run_handler(call, io).await;
        } else {
            return false;
        }
        env.services.monitors.observe(io.session, call.spec, args);
        true
    }

    async fn add_to_batch(
        &mut self,
        call: Call,
        operation: &Operation,
        pending: fn(Call, usize) -> Pending,
        io: &mut Io<'_>,
    ) -> bool {
        let env = io.env;
        let args = io.args(call.position);
        let is_write = operation.is_write();
        let keys = operation.command.keys;
        let read_keys = if is_write { 0 } else { keys.of(args).count().max(1) };
        let group = || env.coordinator.route(env.caller(io.session), keys, args, !is_write).ok();
        if !self.try_join(is_write, operation.is_slow(), read_keys, group, io)
            && !self.start_batch(is_write, read_keys, io).await
        {
            return false;
        }
        if io
            .departure()
            .race(pin!(env.coordinator.wait_until_ready(operation, args.len() - 1)))
            .await
            .is_none()
        {
            return self.abandon(call.spec, io);
        }
        if self.pending.is_empty() && blocking::may_overtake(env, io.session.database, operation, args) {
            Box::pin(blocking::hand_off(env, io.session.database, operation, args)).await;
        }
        env.services.monitors.observe(io.session, call.spec, args);
        let caller = env.caller(io.session);
        match self.local.retry.check().and_then(|()| env.coordinator.accept(caller, operation, args)) {
            Ok(group) => {
                let mut request = env.coordinator.encode(caller, operation, args.from(1));
                if operation.is_script() {
                    scripting::count_subscribers(env, &mut request, args.from(3));
                }
                self.enqueue(call, group, request, pending, io);
            }
            Err(error) => self.reject(call.spec, error, env),
        }
        true
    }

    async fn add_transaction(&mut self, call: Call, group: usize, io: &mut Io<'_>) -> bool {
        let is_write = self.local.transaction.has_writes;
        let read_keys = if is_write { 0 } else { self.local.transaction.queued.len() };
        if !self.try_join(is_write, self.local.transaction.has_slow_commands, read_keys, || Some(group), io)
            && !self.start_batch(is_write, read_keys, io).await
        {
            return false;
        }
        io.env.services.monitors.observe(io.session, call.spec, io.args(call.position));
        let transaction = std::mem::take(&mut self.local.transaction);
        match self.local.retry.check() {
            Ok(()) => {
                let request = transaction::encode(io.env, io.session, &transaction);
                self.enqueue(call, group, request, Pending::Batched, io);
                self.transactions.push_back(transaction.queued);
            }
            Err(error) => self.reject(call.spec, error, io.env),
        }
        true
    }

    /// Whether a request fits into the current batch. `group` is `None` if the request cannot be routed.
    fn try_join(
        &mut self,
        is_write: bool,
        is_slow: bool,
        read_keys: usize,
        group: impl Fn() -> Option<usize>,
        io: &Io<'_>,
    ) -> bool {
        if self.only_group.is_some_and(|only| group().is_some_and(|group| group != only)) {
            return false;
        }
        self.read_keys += read_keys;
        match (self.is_write_batch, is_write) {
            (true, true) => self.batch.mixed_group().is_none_or(|mixed| group() == Some(mixed)),
            // An invalidation caused by a later write could overtake the reply to a tracked read. An
            // interleaved read runs in the event loop, which a slow one would block.
            (true, false) => {
                !is_slow
                    && io.session.tracking.is_none()
                    && group().is_some_and(|group| self.batch.can_interleave(io.env.cluster, group))
            }
            (false, true) => false,
            (false, false) => self.read_keys <= MAX_READ_KEYS,
        }
    }

    /// Finishes the current batch and starts one for this request. Returns false like [`flush`](Self::flush).
    async fn start_batch(&mut self, is_write: bool, read_keys: usize, io: &mut Io<'_>) -> bool {
        let is_flushed = self.flush(io).await;
        if is_flushed {
            self.is_write_batch = is_write;
            self.read_keys = read_keys;
        }
        is_flushed
    }

    fn enqueue(
        &mut self,
        call: Call,
        group: usize,
        request: Request,
        pending: fn(Call, usize) -> Pending,
        io: &Io<'_>,
    ) {
        let env = io.env;
        if env.cluster.view.last_leader(group) != Some(env.cluster.settings.node) {
            env.services.metrics.forwarded.increment();
        }
        if env.cluster.replicas.groups() > 1 && !env.cluster.is_redis_cluster() && !io.session.orders_per_key
        {
            self.only_group = Some(group);
            // This replica may be behind what the client has just seen of the other group.
            if self.last_group.replace(group) != Some(group) {
                self.batch.expire_confirmations();
            }
        }
        match request {
            Request::Read(_, query) if self.is_write_batch => {
                self.batch.interleave(env.cluster, group, query);
                self.pending.push(Pending::Interleaved(call, group));
            }
            request => {
                if self.is_write_batch {
                    self.local.written.insert(group);
                }
                self.batch.push(env.cluster, group, request);
                self.pending.push(pending(call, group));
            }
        }
    }

    /// Runs a command on this node, and writes its reply.
    async fn run_handler(&mut self, call: Call, io: &mut Io<'_>) {
        let run = io.env.table.resolve(io.env, call.spec, io.args(call.position));
        let result = self.call_handler(call, run, io).await;
        // The handler may have blocked, or shown the client a newer state.
        self.batch.expire_confirmations();
        if !self.local.pushes.is_empty() {
            let pushes = std::mem::take(&mut self.local.pushes);
            if Box::pin(io.env.services.auth.release_pushes_to(io.session)).await {
                io.session.write(&mut io.replies.bytes, &pushes);
            }
        }
        match result {
            Ok(()) => io.reply(&self.handler_reply),
            Err(error) => self.write_error(error, io),
        }
        self.clear_handler_reply();
    }

    fn clear_handler_reply(&mut self) {
        self.handler_reply.clear();
        if self.handler_reply.capacity() > MAX_IDLE_REPLY_BYTES {
            self.handler_reply = BytesMut::new();
        }
    }

    /// Runs a command on this node, and leaves its reply in `handler_reply`.
    async fn call_handler(&mut self, call: Call, run: Run, io: &mut Io<'_>) -> HandlerResult {
        let Call { spec, position, version } = call;
        let env = io.env;
        let auth = &env.services.auth;
        let args = io.args(position);
        let may_block = spec.flags.has(Flags::BLOCKING);
        // An invalidation must not overtake the value that it invalidates.
        let forwards_pushes =
            may_block && !(spec.flags.has(Flags::READONLY) && io.session.tracking.is_some());
        if may_block {
            if let Some(shared) = self.share_subscriptions(env) {
                shared.await;
            }
            io.try_flush();
            self.handler_reply = BytesMut::new();
        }
        let resp3 = io.session.resp3;
        let handle = Arc::clone(&io.session.handle);
        let local = &mut self.local;
        let reply = &mut self.handler_reply;
        let socket = io.stream;
        let mut context =
            Context { env, session: io.session, local, socket, spec, args, subcommand: "", reply };
        let mut result = match context.local.retry.check() {
            Err(error) if !spec.flags.has(Flags::STALE) => Err(error),
            _ if forwards_pushes => tokio::select! {
                biased;
                result = context.call(run) => result,
                () = handle.outbox.forward(resp3, io.replies, io.stream, || Box::pin(auth.release_pushes(&handle))) => Ok(()),
            },
            _ => context.call(run).await,
        };
        if may_block {
            // Time spent blocked is not latency.
            self.started = Instant::now();
        }
        self.resume();
        if spec.flags.has(Flags::WRITE) && spec.keys.is_none() {
            *self.local.written = (0..env.cluster.replicas.groups()).collect();
        }
        if spec.changes() && result.as_ref().err().is_none_or(RequestError::may_have_executed) {
            self.local.retry.record_write();
        }
        let elapsed = self.started.elapsed();
        if result.is_ok() && guards_reply(spec, args) && !self.is_released(call, elapsed, env) {
            result = Box::pin(self.release_reply(call, &self.handler_reply, elapsed, io)).await;
        }
        self.lease = Duration::ZERO;
        if version != auth.users.version() {
            auth.review(io.session);
        }
        let failed = result.is_err() || env.services.stats.count_if_error(&self.handler_reply);
        env.services.metrics.commands[spec.index].count(failed, elapsed, 1);
        env.observe(io.session, spec, args, failed, elapsed);
        result
    }

    /// Submits the batch, and writes all pending replies. Returns false if the reply buffer fills up, or if the
    /// client has left; the next call continues from there.
    pub(super) async fn flush(&mut self, io: &mut Io<'_>) -> bool {
        let env = io.env;
        match self.pending[..] {
            [] => return true,
            _ if self.answered > 0 => {}
            [Pending::Batched(call, group)] => {
                let is_fast = call.spec.flags.has(Flags::FAST);
                let mut result = match is_fast.then(|| self.batch.try_read(env.cluster, group)) {
                    Some(Some(reply)) => Ok(reply),
                    _ => self.batch.submit_single(env.coordinator, io.departure(), group).await,
                };
                if self.is_write_batch && result.as_ref().err().is_none_or(Failure::may_have_executed) {
                    self.local.retry.record_write();
                }
                let elapsed = self.started.elapsed();
                if !self.is_released(call, elapsed, env) {
                    result = Box::pin(self.release(call, result, elapsed, io)).await;
                }
                let failed = self.write_result(call, group, result, elapsed, io);
                env.services.metrics.commands[call.spec.index].count(failed, elapsed, 1);
                self.answered = 1;
            }
            // The outcomes of all writes are known before the client sees any error.
            _ if self.is_write_batch && self.batch.submit_writes(env.coordinator, io.departure()).await => {
                self.local.retry.record_write();
            }
            _ => {}
        }
        if self.answered < self.pending.len() && !self.write_pending(io).await {
            return false;
        }
        self.pending.clear();
        self.batch.finish();
        self.answered = 0;
        self.read_keys = 0;
        self.only_group = None;
        self.may_change = false;
        self.lease = Duration::ZERO;
        !io.session.is_closed()
    }

    async fn write_pending(&mut self, io: &mut Io<'_>) -> bool {
        let env = io.env;
        let mut elapsed = self.started.elapsed();
        let mut streak = Streak::default();
        while self.answered < self.pending.len() && io.replies.has_capacity() {
            let pending = std::mem::replace(&mut self.pending[self.answered], Pending::Ready(QUEUED));
            self.answered += 1;
            match pending {
                Pending::Ready(reply) => io.reply(&reply),
                Pending::Deferred(_) if io.session.is_closed() => {}
                Pending::Deferred(call) => self.run_handler(call, io).await,
                Pending::Rejected(error) => self.write_error(error, io),
                Pending::Batched(call, group)
                | Pending::Attempt(call, group)
                | Pending::Interleaved(call, group) => {
                    if self.batch.needs_reads(group) {
                        streak.count(env, elapsed);
                        self.batch.submit_reads(env.cluster).await;
                        elapsed = self.started.elapsed();
                        self.lease = Duration::ZERO;
                    }
                    let is_interleaved = matches!(pending, Pending::Interleaved(..));
                    let mut result = if is_interleaved {
                        self.batch.next_interleaved(&*io.env.cluster.platform).await
                    } else {
                        self.batch.next_result(group)
                    };
                    if matches!(pending, Pending::Attempt(..)) && is_miss(&result) {
                        // The commands before it are counted now, not after it has blocked.
                        streak.count(env, elapsed);
                        self.run_handler(call, io).await;
                        continue;
                    }
                    if !self.is_released(call, elapsed, env) {
                        result = Box::pin(self.release(call, result, elapsed, io)).await;
                    }
                    let outcome = (call.spec.index, self.write_result(call, group, result, elapsed, io));
                    if streak.outcome != outcome {
                        streak.count(env, elapsed);
                        streak.outcome = outcome;
                    }
                    streak.calls += 1;
                }
            }
        }
        streak.count(env, elapsed);
        self.answered == self.pending.len()
    }

    /// Returns whether the command failed.
    fn write_result(
        &mut self,
        call: Call,
        group: usize,
        result: Result<Bytes, Failure>,
        elapsed: Duration,
        io: &mut Io<'_>,
    ) -> bool {
        let args = io.args(call.position);
        let failed = result.as_ref().map_or(true, |reply| io.env.services.stats.count_if_error(reply));
        io.env.observe(io.session, call.spec, args, failed, elapsed);
        let queued = call.spec.traits.has(Traits::EXECUTES_QUEUE).then(|| self.transactions.pop_front());
        match result {
            Ok(reply) if let Some(Some(queued)) = &queued => {
                transaction::count_commands(io.env, queued, &reply, elapsed);
                transaction::write_reply(&mut self.handler_reply, &reply, io.session.resp3);
                io.reply(&self.handler_reply);
                self.clear_handler_reply();
            }
            Ok(reply) => io.reply(&reply),
            Err(failure) => {
                if matches!(failure, Failure::Departed) {
                    io.session.close();
                }
                let key = call.spec.keys.of(args).next().unwrap_or_default();
                let listener = io.session.endpoints.listener;
                self.write_error(io.env.coordinator.explain_for(&failure, group, key, listener), io);
            }
        }
        failed
    }

    fn write_error(&mut self, error: RequestError, io: &mut Io<'_>) {
        let error = self.local.retry.filter(error).to_string();
        io.env.services.stats.count_error(error.as_bytes());
        if io.session.take_reply_permission() {
            write::error(&mut io.replies.bytes, &error);
        }
    }
}

/// Whether a blocking command has popped nothing, and should block.
fn is_miss(result: &Result<Bytes, Failure>) -> bool {
    result.as_ref().map_or_else(Failure::is_transient_write, |reply| matches!(Reply::of(reply), Reply::Null))
}

/// Consecutive calls of one command with the same outcome, which update the shared counters once.
#[derive(Default)]
struct Streak {
    /// The command's index, and whether the calls failed.
    outcome: (usize, bool),
    calls: u64,
}

impl Streak {
    fn count(&mut self, env: Env<'_>, elapsed: Duration) {
        if self.calls > 0 {
            let (index, failed) = self.outcome;
            env.services.metrics.commands[index].count(failed, elapsed, std::mem::take(&mut self.calls));
        }
    }
}
