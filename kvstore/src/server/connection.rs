//! The event loop of one connection: read, execute, write. It never blocks on a client that does not read.

use std::{
    ops::ControlFlow,
    pin::{Pin, pin},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use kvstore_engine::Flags;
use paxos_transports::internal::Ticket;
use tokio::{
    sync::futures::Notified,
    time::{Instant, timeout, timeout_at},
};

use super::{
    budget::{Budget, Reservation, UNRESERVED_BYTES, Window},
    context::Env,
    pipeline::{Io, Pipeline},
    reserve::{Claim, Purpose},
    socket::{Event, MAX_STALL, Socket},
    transaction::Phase,
};
use crate::{
    coordinator::invalid,
    net::{Duplex, TOO_MANY_CLIENTS},
    resp::{Parser, ProtocolError, write},
    services::clients::{Clients, ConnectionState, Disconnect, Endpoints, Session, Usage},
};

/// The command budget is spent in portions of this size.
const COMMANDS_PER_SLICE: usize = 64;

/// Commands of this total size suggest that more of their pipeline is on its way.
const LONG_PIPELINE_BYTES: usize = 4 << 10;

/// A draining connection waits this long for one more command, and closes after its reply. If it closed just
/// as the client sent a command, the client could not know whether the command was executed.
const DRAIN_GRACE: Duration = Duration::from_millis(200);

/// Serves a client until it leaves or violates the protocol, or the future is dropped.
pub(super) async fn serve(
    env: Env<'_>,
    budget: &Budget,
    stream: Box<dyn Duplex>,
    endpoints: Endpoints,
    ticket: Box<Ticket>,
) {
    let mut connection = Connection::new(env, budget, stream, endpoints);
    connection.ticket = connection.is_unauthenticated().then_some(ticket);
    let result = connection.run().await;
    connection.log_end(result);
}

/// Like [`serve`], for a client beyond the limit. It is refused once `lost` completes.
pub(super) async fn serve_in_reserve(
    env: Env<'_>,
    budget: &Budget,
    stream: Box<dyn Duplex>,
    endpoints: Endpoints,
    claim: &Claim,
    lost: impl Future,
) {
    let mut connection = Connection::new(env, budget, stream, endpoints);
    connection.claim = Some(claim);
    let result = tokio::select! {
        biased;
        _ = lost => None,
        result = connection.run() => Some(result),
    };
    claim.refuse(env);
    let result = result.unwrap_or_else(|| connection.dismiss());
    connection.log_end(result);
}

/// Whether a connection in the reserve may execute the command at `position`. If not, it has been answered.
#[cold]
fn admit(claim: &Claim, position: usize, pipeline: &mut Pipeline, io: &mut Io<'_>) -> bool {
    match Purpose::of(io.parser.command(position, io.input), io.session.endpoints.listener) {
        Purpose::Login => return true,
        Purpose::Administration => {
            if !io.env.services.auth.users.is_unauthenticated(io.session) {
                claim.begin_command();
            }
            return true;
        }
        Purpose::Probe => {}
        Purpose::Other => {
            claim.refuse(io.env);
            io.session.close();
        }
    }
    pipeline.refuse(invalid!("{TOO_MANY_CLIENTS}"));
    false
}

/// Why a connection did not close cleanly.
enum Failure {
    Io(std::io::Error),
    Dropped(Disconnect),
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error)
    }
}

struct Connection<'a> {
    env: Env<'a>,
    budget: &'a Budget,
    session: Session,
    socket: Socket,
    /// Keeps the parsed commands until all of them are answered.
    parser: Parser,
    /// Limits the parsed commands.
    window: Window<'a>,
    /// The first parsed command that the pipeline has not accepted.
    next: usize,
    /// The error after the last parsed command.
    protocol_error: Option<ProtocolError>,
    pipeline: Pipeline,
    has_reported_backlog: bool,
    /// Until the client has logged in, a new one may take its place.
    ticket: Option<Box<Ticket>>,
    /// Set if the client is beyond the limit.
    claim: Option<&'a Claim>,
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.report_usage(Instant::now());
        self.env.stop_pushes(&self.session);
        self.env.services.clients.remove(&self.session);
    }
}

impl<'a> Connection<'a> {
    fn new(env: Env<'a>, budget: &'a Budget, stream: Box<dyn Duplex>, endpoints: Endpoints) -> Self {
        let session = env.services.clients.connect(endpoints);
        tracing::debug!(client = session.id, peer = %endpoints.peer, "connected");
        Self {
            env,
            budget,
            session,
            socket: Socket::new(stream),
            parser: Parser::new(env.cluster.settings.limits),
            window: Window::default(),
            next: 0,
            protocol_error: None,
            pipeline: Pipeline::new(env.cluster.replicas.groups()),
            has_reported_backlog: false,
            ticket: None,
            claim: None,
        }
    }

    fn log_end(&self, result: Result<(), Failure>) {
        let clients = &self.env.services.clients;
        let client = self.session.id;
        let peer = self.session.endpoints.peer;
        match result {
            Ok(()) => tracing::debug!(client, "disconnected"),
            Err(Failure::Io(error)) => tracing::debug!(client, %error, "connection lost"),
            Err(Failure::Dropped(Disconnect::Killed)) => {
                tracing::info!(client, %peer, "disconnected by CLIENT KILL");
            }
            Err(Failure::Dropped(Disconnect::Unverified)) => {
                tracing::info!(client, %peer, "disconnected a subscriber, whose permissions cannot be verified");
            }
            Err(Failure::Dropped(Disconnect::PushLimit)) => {
                clients.push_limit_disconnects.increment();
                tracing::warn!(client, %peer, "disconnected a client that does not keep up with its subscriptions");
            }
            Err(Failure::Dropped(Disconnect::BufferLimit)) => {
                clients.buffer_limit_disconnects.increment();
                let buffered_bytes = self.socket.backlog_bytes();
                tracing::warn!(client, %peer, buffered_bytes, "disconnected a client that does not read its replies");
            }
        }
    }

    /// Sends the error of the limit, without waiting for the client.
    fn dismiss(&mut self) -> Result<(), Failure> {
        if !self.session.is_closed() {
            write::error(&mut self.socket.replies.bytes, &format!("ERR {TOO_MANY_CLIENTS}"));
        }
        Ok(self.socket.try_flush()?)
    }

    /// The state of a running command takes several kilobytes, which an idle connection frees with its buffers.
    async fn run(&mut self) -> Result<(), Failure> {
        let auth = &self.env.services.auth;
        if !auth.users.lease.covers(Instant::now()) {
            Box::pin(auth.prepare_login()).await;
        }
        loop {
            self.socket.exchange(Some(0), pin!(self.session.handle.wakeup.notified())).await?;
            if let Some(reason) = self.session.handle.disconnect_reason() {
                return Err(Failure::Dropped(reason));
            }
            if self.socket.was_idle {
                self.pipeline.end();
            }
            if Box::pin(self.run_until_idle()).await?.is_break() {
                return Ok(());
            }
        }
    }

    /// Breaks once the connection is closed.
    async fn run_until_idle(&mut self) -> Result<ControlFlow<()>, Failure> {
        let handle = Arc::clone(&self.session.handle);
        let mut wakeup = pin!(handle.wakeup.notified());
        let mut is_drained = false;
        let mut drain_deadline = None;
        let mut reservation = Reservation::default();
        let limit = self.env.cluster.settings.request_timeout;
        loop {
            if !self.has_work() {
                self.parse();
                if self.expects_more() && !self.is_unauthenticated() {
                    Box::pin(self.extend_window()).await;
                }
                if self.has_work() {
                    if self.socket.has_grown_buffers() && self.may_block() {
                        self.socket.release_buffers();
                    }
                    // Invalidations precede the replies to the commands that were sent after their writes.
                    if handle.outbox.bytes() > 0 {
                        self.take_pushes().await?;
                    }
                    let now = self.pipeline.begin_window(self.window.is_extended());
                    self.report_usage(now);
                }
            }
            // Let replies grow only to the size of the input, so that a backlog is kept in its smaller form: as
            // replies for writes, as unexecuted commands for reads.
            self.socket.replies.limit = self.socket.input.len();
            let is_done = !self.has_work() || reservation.while_executing(limit, pin!(self.execute())).await;
            if let Some(claim) = self.claim {
                claim.end_commands(handle.is_reading_backup.load(Relaxed));
            }
            if let Some(shared) = self.pipeline.share_subscriptions(self.env) {
                shared.await;
            }
            let has_pushes =
                handle.outbox.bytes() > 0 && !self.session.is_closed() && self.take_pushes().await?;
            let is_stalled = has_pushes || !is_done;
            if is_done && (self.session.is_closed() || self.socket.is_eof || is_drained) {
                return Ok(ControlFlow::Break(self.socket.close().await?));
            }
            self.socket.try_flush()?;
            if is_stalled && self.socket.replies.has_capacity() {
                continue;
            }
            if self.is_unauthenticated() && self.needed_bytes() > UNRESERVED_BYTES {
                let error = "NOAUTH Authentication required before a large command or pipeline.";
                write::error(&mut self.socket.replies.bytes, error);
                return Ok(ControlFlow::Break(self.socket.close().await?));
            }
            let is_answered = is_done && self.socket.is_empty();
            if is_answered && self.env.services.clients.retain_too_much() {
                self.release_buffers();
            }
            self.report_usage(Instant::now());
            self.report_backlog();
            is_drained = is_done && handle.is_draining();
            if is_answered
                && !is_drained
                && self.socket.allocated + self.socket.replies.allocated() + self.pipeline.buffer_bytes() == 0
            {
                return Ok(ControlFlow::Continue(()));
            }
            let exchange = self.exchange(is_stalled, &mut reservation, wakeup.as_mut());
            let event = if is_drained {
                let deadline = *drain_deadline.get_or_insert_with(|| Instant::now() + DRAIN_GRACE);
                let Ok(event) = timeout_at(deadline, exchange).await else { continue };
                event?
            } else {
                exchange.await?
            };
            if event == Event::Woken {
                wakeup.set(handle.wakeup.notified());
                is_drained = false;
                if is_answered && Clients::has_stale_buffers(&self.session) {
                    self.release_buffers();
                }
                if let Some(reason) = handle.disconnect_reason() {
                    return Err(Failure::Dropped(reason));
                }
            }
            if is_answered && self.socket.was_idle {
                self.pipeline.end();
            }
        }
    }

    /// Moves the queued push messages to the replies. Returns whether any did not fit.
    async fn take_pushes(&mut self) -> Result<bool, Failure> {
        let due = self.session.handle.outbox.bytes();
        let has_data = self.session.handle.outbox.has_data();
        if has_data && !self.env.services.auth.release_pushes_to(&mut self.session).await {
            // The client may have killed itself, and still gets that reply.
            self.socket.try_flush()?;
            return Err(Failure::Dropped(
                self.session.handle.disconnect_reason().unwrap_or(Disconnect::Killed),
            ));
        }
        Ok(self.session.handle.outbox.take(due, self.session.resp3, &mut self.socket.replies))
    }

    fn is_unauthenticated(&self) -> bool {
        self.env.services.auth.users.is_unauthenticated(&self.session)
    }

    /// The size of both buffers, once the current argument has arrived.
    fn needed_bytes(&self) -> usize {
        let input = self.socket.input.len();
        input + self.parser.wanted_bytes(input) + self.socket.replies.bytes.len()
    }

    /// Whether a parsed command, or the protocol error after the last one, is unanswered.
    fn has_work(&self) -> bool {
        !self.parser.is_empty() || self.protocol_error.is_some()
    }

    /// Whether the input ends with a blocking command, which keeps its buffers for as long as it waits.
    fn may_block(&self) -> bool {
        let last =
            self.parser.len().checked_sub(1).filter(|_| self.parser.consumed() == self.socket.input.len());
        let spec = last.and_then(|last| {
            self.env.table.catalog.find(self.parser.command(last, &self.socket.input).get(0))
        });
        spec.is_some_and(|spec| spec.flags.has(Flags::BLOCKING))
    }

    /// All input must be answered.
    fn release_buffers(&mut self) {
        self.socket.release_buffers();
        self.pipeline.release_buffers();
        self.parser = Parser::new(self.env.cluster.settings.limits);
    }

    fn parse(&mut self) {
        self.protocol_error = self.parser.parse_some(&mut self.socket.input, self.window.commands()).err();
    }

    /// Whether the parsed commands seem to be only the beginning of a pipeline.
    fn expects_more(&self) -> bool {
        let commands = self.parser.len();
        let bytes = self.parser.consumed();
        commands > 0 && bytes < self.socket.input.len() || commands > 1 && bytes >= LONG_PIPELINE_BYTES
    }

    /// Receives and parses more of the pipeline, if the groups are far enough away to make that worthwhile.
    async fn extend_window(&mut self) {
        let latency = self.env.cluster.replicas.local().iter().map(|it| it.recent_latency()).max();
        self.window = self.budget.windows.claim(latency.unwrap_or_default());
        if !self.window.is_extended() {
            return;
        }
        let deadline = Instant::now() + self.window.linger();
        while self.protocol_error.is_none() {
            self.parse();
            let is_complete = self.protocol_error.is_some() || self.parser.len() == self.window.commands();
            if is_complete || !self.socket.read_ahead(self.window.bytes(), deadline).await {
                break;
            }
        }
        self.window.shrink_to(self.parser.len(), self.socket.input.len());
    }

    /// Executes parsed commands while the reply buffer has capacity; returns whether no input is left.
    async fn execute(&mut self) -> bool {
        let Self {
            env,
            budget,
            session,
            socket,
            parser,
            window,
            next,
            protocol_error,
            pipeline,
            ticket,
            claim,
            ..
        } = self;
        let Socket { stream, input, replies, .. } = socket;
        pipeline.resume();
        let mut io = Io { env: *env, session, parser, input, replies, stream: &**stream };
        while *next < parser.len() && !io.session.is_closed() {
            if next.is_multiple_of(COMMANDS_PER_SLICE) {
                budget.commands.spend((parser.len() - *next).min(COMMANDS_PER_SLICE)).await;
                if let Some(shared) = pipeline.share_subscriptions(*env) {
                    shared.await;
                }
                io.try_flush();
            }
            if claim.is_none_or(|claim| admit(claim, *next, pipeline, &mut io))
                && !pipeline.push(*next, &mut io).await
            {
                return false;
            }
            *next += 1;
            ticket.take_if(|_| !env.services.auth.users.is_unauthenticated(io.session));
        }
        if !pipeline.flush(&mut io).await {
            return false;
        }
        socket.consume(parser.consumed());
        parser.clear();
        if std::mem::take(window).is_extended() {
            pipeline.release_buffers();
        }
        *next = 0;
        if let Some(error) = protocol_error.take().filter(|_| !session.is_closed()) {
            write::error(&mut socket.replies.bytes, &format!("ERR {error}"));
            session.close();
        }
        if session.state == ConnectionState::Aborted && socket.input.is_empty() {
            session.close();
        }
        session.is_closed() || socket.input.is_empty()
    }

    /// Waits for an event. A client whose buffers are full is not read from until it reads its replies, nor
    /// is one that sends a large command until its input is reserved.
    async fn exchange(
        &mut self,
        is_stalled: bool,
        reservation: &mut Reservation<'a>,
        mut wakeup: Pin<&mut Notified<'_>>,
    ) -> Result<Event, Failure> {
        let wanted_bytes = self.parser.wanted_bytes(self.socket.input.len());
        let needed = self.socket.input.len() + wanted_bytes;
        // Input behind unread replies is backlog, which has limits of its own.
        if !is_stalled && !reservation.covers(needed) {
            tokio::select! {
                biased;
                () = reservation.extend(&self.budget.input, needed) => {}
                event = self.socket.exchange(None, wakeup.as_mut()) => return Ok(event?),
            }
        }
        let is_full = self.socket.backlog_bytes() as u64 > self.env.services.tuning.one_client.get();
        let (limit, reason) = if is_full {
            (Some(MAX_STALL), Disconnect::BufferLimit)
        } else {
            (self.session.handle.outbox.time_left(), Disconnect::PushLimit)
        };
        let exchange = pin!(self.socket.exchange((!is_full).then_some(wanted_bytes), wakeup));
        let exchange = reservation.while_receiving(exchange);
        match limit {
            None => Ok(exchange.await?),
            Some(limit) => Ok(timeout(limit, exchange).await.map_err(|_| Failure::Dropped(reason))??),
        }
    }

    fn report_usage(&self, now: Instant) {
        let Socket { input, replies, received, .. } = &self.socket;
        let transaction = self.pipeline.transaction();
        let usage = Usage {
            at: Some(now),
            received: *received,
            sent: replies.sent,
            input: input.len(),
            input_capacity: self.socket.allocated,
            output: replies.bytes.len(),
            output_capacity: replies.allocated() + self.pipeline.buffer_bytes(),
            queued_commands: (transaction.phase != Phase::Idle).then_some(transaction.queued.len()),
            queued_bytes: transaction.bytes(),
            watched_keys: transaction.watched.len(),
        };
        self.env.services.clients.report(&self.session, usage);
    }

    /// Counts this client's backlog and queued transaction toward the limit for all clients.
    fn report_backlog(&mut self) {
        let unwritten = self.socket.replies.bytes.len();
        let queued = self.pipeline.transaction().bytes();
        let replies = unwritten + self.session.handle.outbox.bytes();
        let has_backlog = replies > 0 || queued > 0;
        if std::mem::replace(&mut self.has_reported_backlog, has_backlog) || has_backlog {
            let commands = self.socket.backlog_bytes() - unwritten + queued;
            let limit = usize::try_from(self.env.services.tuning.client_memory_limit()).unwrap_or(usize::MAX);
            self.env.services.clients.set_buffered(&self.session, commands, replies, limit);
        }
    }
}
