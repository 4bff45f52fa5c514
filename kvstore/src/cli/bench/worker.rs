//! One thread of the load generator: a runtime with a task per connection.
//!
//! In a closed loop, a connection sends its next batch when the last one is answered. In an open loop, a
//! dispatcher assigns batches to connections on a fixed schedule, and latency counts from the scheduled time.
//! A stalled server therefore cannot hide by slowing the load (Tene: *How NOT to measure latency*). All
//! batches that one tick assigns to a connection share one write.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    io,
    ops::Range,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::{Buf, BytesMut};
use paxos_transports::tcp::Stream;
use tokio::{
    sync::Notify,
    time::{MissedTickBehavior, interval, sleep, sleep_until, timeout},
};

use super::{
    options::BenchOptions,
    replies,
    tally::{Live, Tally},
    target::Target,
    template::Commands,
};
use crate::net::{connect, redact};

/// How often the dispatcher checks its schedule.
const TICK: Duration = Duration::from_millis(1);
/// How often connections are checked for timeouts.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// The delay after a failed connection attempt or, in a closed loop, an error reply.
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// In an open loop, a connection with this many unwritten bytes gets no more batches.
const MAX_UNWRITTEN_BYTES: usize = 4 << 20;
const READ_BYTES: usize = 64 << 10;

/// The work of one thread.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) options: BenchOptions,
    pub(super) targets: Arc<[Target]>,
    /// Applies to connecting and to each reply.
    pub(super) timeout: Duration,
    pub(super) start: Instant,
    pub(super) measured: Range<Instant>,
    /// The connections of this thread.
    pub(super) clients: Range<u32>,
    pub(super) commands: Arc<Commands>,
    pub(super) live: Arc<Live>,
}

/// Runs the plan, and blocks until every command has completed or failed.
pub(super) fn run(plan: Plan) -> io::Result<Tally> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let tally = Rc::new(RefCell::new(Tally::new(plan.measured.clone())));
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, generate(plan, Rc::clone(&tally)));
    // Drop the tasks, which hold references to the tally.
    drop(local);
    Ok(Rc::try_unwrap(tally)
        .map_or_else(|_| unreachable!("all tasks have been dropped"), RefCell::into_inner))
}

async fn generate(plan: Plan, tally: Rc<RefCell<Tally>>) {
    let end = plan.measured.end;
    let share = f64::from(plan.clients.end - plan.clients.start) / f64::from(plan.options.clients);
    let per_connection = (plan.options.max_in_flight / plan.options.clients).max(plan.options.pipeline);
    let plan = Rc::new(plan);
    let connections: Vec<_> = plan
        .clients
        .clone()
        .map(|index| Rc::new(Connection::new(index, Rc::clone(&plan), Rc::clone(&tally))))
        .collect();
    for connection in &connections {
        tokio::task::spawn_local(Rc::clone(connection).run());
    }
    let sweeping = tokio::task::spawn_local(sweep(connections.clone(), plan.timeout));
    match plan.options.rate {
        Some(rate) => {
            let batches_per_second = rate * share / f64::from(plan.options.pipeline);
            let schedule = Schedule::new(plan.start, batches_per_second, plan.clients.start);
            dispatch(schedule, &connections, &tally, end, per_connection as usize).await;
        }
        None => sleep_until(end.into()).await,
    }
    // Wait until every command is answered or has timed out.
    let last = Instant::now() + plan.timeout + 2 * SWEEP_INTERVAL;
    while Instant::now() < last && connections.iter().any(|connection| connection.in_flight() > 0) {
        sleep(TICK).await;
    }
    sweeping.abort();
}

/// The evenly spaced times at which batches are due.
struct Schedule {
    start: Instant,
    per_second: f64,
    next: u64,
}

impl Schedule {
    /// Threads start at different offsets within the first interval.
    fn new(start: Instant, per_second: f64, thread: u32) -> Self {
        let phase = fastrand::Rng::with_seed(u64::from(thread)).f64() / per_second;
        Self { start: start + Duration::from_secs_f64(phase), per_second, next: 0 }
    }

    fn next(&self) -> Instant {
        self.start + Duration::from_secs_f64(self.next as f64 / self.per_second)
    }
}

async fn dispatch(
    mut schedule: Schedule,
    connections: &[Rc<Connection>],
    tally: &RefCell<Tally>,
    end: Instant,
    per_connection: usize,
) {
    let Some(first) = connections.first() else {
        return;
    };
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut at = 0;
    let mut unwritten: Vec<Rc<Connection>> = Vec::new();
    while Instant::now() < end {
        ticks.tick().await;
        let now = Instant::now().min(end);
        let mut all_are_full = false;
        loop {
            let from = schedule.next();
            if from > now || from >= end {
                break;
            }
            schedule.next += 1;
            let mut chosen = None;
            for _ in 0..if all_are_full { 0 } else { connections.len() } {
                at = (at + 1) % connections.len();
                let connection = &connections[at];
                if connection.has_capacity(per_connection) {
                    chosen = Some(connection);
                    break;
                }
            }
            let Some(connection) = chosen else {
                all_are_full = true;
                let count = first.plan.options.pipeline.into();
                let mut tally = tally.borrow_mut();
                tally.due(from, count);
                tally.unsent(from, count);
                continue;
            };
            if connection.push(from) {
                unwritten.push(Rc::clone(connection));
            }
        }
        unwritten.retain(|connection| connection.write());
    }
}

/// Closes connections whose oldest batch has timed out.
async fn sweep(connections: Vec<Rc<Connection>>, limit: Duration) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let now = Instant::now();
        for connection in &connections {
            let oldest = connection.state.borrow().batches.front().map(|batch| batch.sent);
            if oldest.is_some_and(|sent| now.duration_since(sent) > limit) {
                connection.has_timed_out.set(true);
                connection.kick.notify_one();
            }
        }
    }
}

#[derive(Debug)]
struct Batch {
    /// The scheduled time.
    from: Instant,
    sent: Instant,
    /// The number of unanswered commands.
    unanswered: u32,
}

#[derive(Debug, Default)]
struct State {
    out: BytesMut,
    batches: VecDeque<Batch>,
    /// Whether each unanswered command is a read.
    reads: VecDeque<bool>,
}

#[derive(Debug)]
struct Connection {
    plan: Rc<Plan>,
    /// The target's index, modulo the number of targets. It advances after each connection failure.
    target: Cell<usize>,
    tally: Rc<RefCell<Tally>>,
    writer: RefCell<Option<Rc<Stream>>>,
    state: RefCell<State>,
    random: RefCell<fastrand::Rng>,
    kick: Notify,
    has_timed_out: Cell<bool>,
}

impl Connection {
    fn new(index: u32, plan: Rc<Plan>, tally: Rc<RefCell<Tally>>) -> Self {
        Self {
            target: Cell::new(index as usize),
            random: RefCell::new(fastrand::Rng::with_seed(u64::from(index) + 1)),
            plan,
            tally,
            writer: RefCell::default(),
            state: RefCell::default(),
            kick: Notify::new(),
            has_timed_out: Cell::new(false),
        }
    }

    fn target(&self) -> &Target {
        &self.plan.targets[self.target.get() % self.plan.targets.len()]
    }

    fn in_flight(&self) -> usize {
        self.state.borrow().reads.len()
    }

    /// Whether the connection can accept another batch in an open loop.
    fn has_capacity(&self, max_in_flight: usize) -> bool {
        let state = self.state.borrow();
        self.writer.borrow().is_some()
            && state.reads.len() + self.plan.options.pipeline as usize <= max_in_flight
            && state.out.len() < MAX_UNWRITTEN_BYTES
    }

    /// Queues a batch that was due at `from`, and returns whether the buffer was empty.
    fn push(&self, from: Instant) -> bool {
        let options = &self.plan.options;
        let mut state = self.state.borrow_mut();
        let mut random = self.random.borrow_mut();
        let state = &mut *state;
        let was_empty = state.out.is_empty();
        let mut unanswered = 0;
        for _ in 0..options.pipeline {
            let key = self.target().key(|| random.u64(0..options.keys));
            let is_read = options.read_ratio > 0.0 && random.f64() < options.read_ratio;
            let template = if is_read { &self.plan.commands.get } else { &self.plan.commands.set };
            template.append(&mut state.out, key);
            state.reads.extend(std::iter::repeat_n(is_read, template.commands as usize));
            unanswered += template.commands;
        }
        state.batches.push_back(Batch { from, sent: Instant::now(), unanswered });
        self.tally.borrow_mut().due(from, unanswered.into());
        was_empty
    }

    /// Writes without blocking, and returns whether bytes remain.
    fn write(&self) -> bool {
        let Some(writer) = self.writer.borrow().clone() else {
            return false;
        };
        let mut state = self.state.borrow_mut();
        while !state.out.is_empty() {
            match writer.try_write(&state.out) {
                Ok(written) => state.out.advance(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                // The next read reports the error.
                Err(_) => return false,
            }
        }
        false
    }

    async fn run(self: Rc<Self>) {
        while Instant::now() < self.plan.measured.end {
            let address = &self.target().address;
            let connected = timeout(self.plan.timeout, connect(address)).await;
            let why = match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(stream) => {
                    let stream = Rc::new(stream);
                    *self.writer.borrow_mut() = Some(Rc::clone(&stream));
                    let ended = self.exchange(&stream).await;
                    *self.writer.borrow_mut() = None;
                    match ended {
                        Ok(()) => return,
                        Err(why) => format!("{why} ({})", redact(address)),
                    }
                }
                Err(error) => format!("CONNECT cannot connect to {}: {error}", redact(address)),
            };
            self.fail_all(&why);
            self.target.set(self.target.get() + 1);
            sleep(RETRY_DELAY).await;
        }
    }

    /// Counts all unanswered commands as failed.
    fn fail_all(&self, why: &str) {
        let mut state = std::mem::take(&mut *self.state.borrow_mut());
        let mut tally = self.tally.borrow_mut();
        let now = Instant::now();
        if state.batches.is_empty() && self.plan.options.rate.is_none() {
            // In a closed loop, a failed connection attempt counts as one failed command.
            tally.due(now, 1);
            tally.failed(now, now, 1, why, &self.plan.live);
        }
        for batch in state.batches.drain(..) {
            tally.failed(batch.from, now, batch.unanswered.into(), why, &self.plan.live);
        }
    }

    async fn exchange(&self, stream: &Stream) -> Result<(), String> {
        let end = self.plan.measured.end;
        let is_closed_loop = self.plan.options.rate.is_none();
        let mut incoming = BytesMut::new();
        let mut arrived = vec![0; READ_BYTES];
        loop {
            if is_closed_loop && self.in_flight() == 0 {
                let now = Instant::now();
                if now >= end {
                    return Ok(());
                }
                self.push(now);
            }
            let has_unwritten = self.write();
            tokio::select! {
                ready = stream.readable() => match ready.and_then(|()| stream.try_read(&mut arrived)) {
                    Ok(0) => return Err("DISCONNECTED the server closed the connection".into()),
                    Ok(read) => {
                        incoming.extend_from_slice(&arrived[..read]);
                        if self.take_replies(&mut incoming)? && is_closed_loop {
                            sleep(RETRY_DELAY).await;
                        }
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Err(format!("DISCONNECTED {error}")),
                },
                ready = stream.writable(), if has_unwritten => {
                    ready.map_err(|error| format!("DISCONNECTED {error}"))?;
                }
                () = self.kick.notified() => {
                    if self.has_timed_out.replace(false) {
                        return Err("TIMEOUT no reply in time".into());
                    }
                }
            }
        }
    }

    /// Processes all complete replies, and returns whether any was an error.
    fn take_replies(&self, incoming: &mut BytesMut) -> Result<bool, String> {
        let mut state = self.state.borrow_mut();
        let state = &mut *state;
        let now = Instant::now();
        let mut tally = self.tally.borrow_mut();
        let live = &self.plan.live;
        let mut has_failed = false;
        let mut taken = 0;
        while let Some(found) = replies::first(&incoming[taken..])? {
            let (Some(batch), Some(is_read)) = (state.batches.front_mut(), state.reads.pop_front()) else {
                return Err("ERR the server sent an unexpected reply".into());
            };
            if let Some(error) = found.error {
                has_failed = true;
                tally.failed(batch.from, now, 1, &String::from_utf8_lossy(error), live);
            } else {
                tally.done(batch.from, now, is_read, live);
            }
            taken += found.bytes;
            batch.unanswered -= 1;
            if batch.unanswered == 0 {
                state.batches.pop_front();
            }
        }
        incoming.advance(taken);
        Ok(has_failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_does_not_drift() {
        let start = Instant::now();
        let mut schedule = Schedule::new(start, 3_000.0, 0);
        let first = schedule.next();
        schedule.next += 9_000;
        let took = schedule.next().duration_since(first);
        assert!(took.abs_diff(Duration::from_secs(3)) < Duration::from_micros(1), "{took:?}");
    }
}
