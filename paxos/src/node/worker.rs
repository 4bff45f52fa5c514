//! Workers: the tasks that run the groups' event loops.
//!
//! Each iteration takes all pending input, then processes every group that received some. The groups'
//! messages are sent together, with one system call per peer, and their writes go to the storage thread as
//! one job. This amortizes the I/O cost across all commands in flight.
//!
//! A node has one worker per thread of its runtime. If a state machine blocks one of several, the watchdog continues
//! that worker in a new task, and leaves the blocked group behind until its call returns.

use std::{
    any::Any,
    boxed::Box,
    collections::VecDeque,
    convert::Infallible,
    mem,
    pin::Pin,
    sync::{Arc, Mutex},
    time::Duration,
    vec::Vec,
};

use bytes::Bytes;
use tokio::{
    runtime,
    sync::mpsc,
    task::yield_now,
    time::{Instant, Sleep, sleep, sleep_until},
};

use super::{
    deadlines::Deadlines,
    driver::{Driver, Iteration},
    environment::Environment,
    event::Event,
    request::UserRequest,
    shared::{Mail, Mailbox, Shared},
    storage::Job,
    watchdog::{Activity, Parked, Watchdog},
    yields::Yields,
};
use crate::{
    host::{self, Budget, End, Read},
    support::{
        SmallMap,
        opaque::{Opaque, WeakOpaque},
        tasks::spawn,
        unwind::{caught, lock},
    },
    types::{GroupId, Time},
};

/// How far ahead the timer is set when nothing is due.
const FAR: Duration = Duration::from_hours(1);

/// How long a worker pauses after a stall, so that the transport delivers what has arrived in the meantime.
const PAUSE_AFTER_STALL: Duration = Duration::from_millis(2);

/// The capacity that a queue of requests keeps after a burst.
const MAX_KEPT_REQUESTS: usize = 256;

/// A group that is registered with a worker.
pub(super) struct Registration {
    shared: Arc<Shared>,
    /// `None` once the group has ended.
    driver: Mutex<Option<Driver>>,
    _load: Load,
}

/// The result of a call of a group's driver. `None` if the group had ended before.
type Driven<T> = Option<Result<T, End>>;

/// Each group of a worker holds a clone.
type Load = Arc<()>;

impl Registration {
    /// Runs `part` on the driver, unless the group has ended. A panic becomes an error.
    fn drive<T>(&self, part: impl FnOnce(&mut Driver) -> Result<T, End>) -> Driven<T> {
        let mut driver = lock(&self.driver);
        let driver = driver.as_mut()?;
        Some(caught("the replica broke an invariant", || part(driver)).map_err(End::Broken).flatten())
    }

    /// Updates the gauges and the cached status, unless the worker is running the group right now.
    pub(super) fn refresh(&self) {
        if let Ok(mut driver) = self.driver.try_lock()
            && let Some(driver) = driver.as_mut()
        {
            driver.refresh(self.shared.clock.now());
        }
    }

    /// Answers a read on this thread, unless the worker is running the group right now.
    pub(super) fn try_query(&self, read: Read, query: &Bytes) -> Option<Bytes> {
        self.driver.try_lock().ok()?.as_mut()?.try_query(read, query)
    }
}

/// A handle for giving a worker groups, events and requests.
#[derive(Clone)]
pub(super) struct WorkerHandle {
    pub(super) mailbox: Opaque<Mailbox>,
    /// The worker exits once all handles are dropped and its last group has ended.
    groups: Opaque<mpsc::UnboundedSender<Arc<Registration>>>,
    load: Load,
}

impl WorkerHandle {
    /// Starts a worker without groups. It holds `alive` until it has released all its resources.
    fn spawn(
        environment: Arc<Environment>,
        alive: mpsc::Sender<Infallible>,
        watchdog: Option<&Watchdog>,
    ) -> Self {
        let (events, mail) = mpsc::unbounded_channel();
        let (requests, requested) = mpsc::unbounded_channel();
        let (groups, new_groups) = mpsc::unbounded_channel();
        let worker = Box::new(Worker {
            new_groups,
            mail,
            requests: requested,
            requesting: None,
            taken: VecDeque::new(),
            yields: Yields::default(),
            groups: SmallMap::new(),
            deadlines: Deadlines::default(),
            busy: VecDeque::new(),
            left_behind: SmallMap::new(),
            iteration: Iteration::new(environment.clock.now()),
            spare: None,
            calling: GroupId::default(),
            environment,
            is_closing: false,
            has_one_thread: threads() == 1,
            _alive: alive,
        });
        if let Some(watchdog) = watchdog {
            watchdog.watch(&worker.iteration.activity);
        }
        spawn(worker.run());
        Self {
            mailbox: Opaque::new(Mailbox { events, requests }),
            groups: Opaque::new(groups),
            load: Load::default(),
        }
    }

    /// Moves a group into this worker.
    pub(super) fn register(self, shared: Arc<Shared>, driver: Driver) -> WeakOpaque<Registration> {
        let registration =
            Arc::new(Registration { shared, driver: Mutex::new(Some(driver)), _load: self.load });
        // Fails only if the runtime has ended.
        let _ = self.groups.send(registration.clone());
        Opaque::from(registration).downgrade()
    }
}

/// The workers of a node.
pub(super) struct Workers {
    handles: Vec<WorkerHandle>,
    /// Every worker holds a sender, so this closes when the last one exits. Nothing is ever sent.
    ended: mpsc::Receiver<Infallible>,
    /// `None` if the node does not use threads.
    watchdog: Option<Opaque<Watchdog>>,
}

impl Workers {
    pub(super) fn start(environment: &Arc<Environment>) -> Self {
        let (alive, ended) = mpsc::channel(1);
        let watchdog = environment.config.storage_thread.then(|| Watchdog::start(environment.clone()));
        let watchdog = watchdog.transpose().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot start the watchdog thread; slow commands may cause elections");
            None
        });
        let spawn = |_| WorkerHandle::spawn(environment.clone(), alive.clone(), watchdog.as_ref());
        Self { handles: (0..threads()).map(spawn).collect(), ended, watchdog: watchdog.map(Opaque::new) }
    }

    /// The worker for a new group: the first of those with the fewest groups. Nodes that add their groups in the
    /// same order therefore agree, and what one worker sends to a peer wakes one worker there.
    pub(super) fn for_group(&self) -> WorkerHandle {
        let least_loaded = self.handles.iter().min_by_key(|worker| Arc::strong_count(&worker.load));
        least_loaded.expect("no group is added to a node that is shut down").clone()
    }

    /// Stops accepting groups, and waits until all workers have released the store and their other resources.
    pub(super) async fn close(&mut self) {
        self.handles.clear();
        self.ended.recv().await;
        self.watchdog = None;
    }
}

/// A group that is blocked in an earlier task, and its events since then. Its inbox limits them.
struct LeftBehind {
    group: Arc<Registration>,
    events: Vec<Event>,
}

struct Worker {
    environment: Arc<Environment>,
    new_groups: mpsc::UnboundedReceiver<Arc<Registration>>,
    mail: mpsc::UnboundedReceiver<Mail>,
    requests: mpsc::UnboundedReceiver<Arc<Shared>>,
    /// A group that was received from `requests`, but not processed yet.
    requesting: Option<Arc<Shared>>,
    /// Empty between two groups, and kept for its allocation.
    taken: VecDeque<UserRequest>,
    yields: Yields,
    groups: SmallMap<GroupId, Arc<Registration>>,
    deadlines: Deadlines,
    /// The groups in this iteration. Between iterations, the groups with work left.
    busy: VecDeque<Arc<Registration>>,
    left_behind: SmallMap<GroupId, LeftBehind>,
    iteration: Iteration,
    /// Takes the place of `iteration` while the worker is [`Parked`].
    spare: Option<Iteration>,
    /// The group whose call the worker is parked for.
    calling: GroupId,
    /// No more groups will be added.
    is_closing: bool,
    has_one_thread: bool,
    _alive: mpsc::Sender<Infallible>,
}

impl Worker {
    /// Runs until the last group has ended and no more can be added.
    async fn run(mut self: Box<Self>) {
        let mut timer = std::pin::pin!(sleep_until(Instant::now()));
        let mut armed = Time::default();
        while !self.is_closing || !self.groups.is_empty() || !self.left_behind.is_empty() {
            let mut first_mail = None;
            let was_idle = self.busy.is_empty() && !self.has_input();
            if self.busy.is_empty() {
                tokio::select! {
                    biased;
                    mail = self.mail.recv() => {
                        self.is_closing |= mail.is_none();
                        first_mail = mail;
                    }
                    group = self.requests.recv() => self.requesting = group,
                    new_group = self.new_groups.recv(), if !self.is_closing => self.admit(new_group),
                    () = timer.as_mut() => {}
                }
            }
            // Let other tasks deliver their input first, so that this iteration includes it. That costs a system
            // call. On one thread, the tasks that were ready have run before a worker that was woken, so if they
            // have brought only one input, there is little to collect. On several, only a yield can find out.
            let is_alone = was_idle && !self.has_further_input() && !timer.is_elapsed();
            if !is_alone || (!self.has_one_thread && self.yields.is_promising()) {
                yield_now().await;
            }
            self.yields.note(self.has_further_input());
            self.iteration.activity.toggle();
            self.begin_iteration(first_mail);
            let Some(worker) = self.end_iteration() else { return };
            self = worker;
            self.iteration.activity.toggle();
            self.arm(timer.as_mut(), &mut armed);
            if self.iteration.activity.take_stall() {
                // The replicas must hear from their peers before they check their timeouts. Yielding is not
                // enough: a pending wake-up resumes this task before the runtime has polled its sockets.
                sleep(PAUSE_AFTER_STALL).await;
            }
        }
    }

    fn has_input(&self) -> bool {
        !self.mail.is_empty() || !self.requests.is_empty()
    }

    /// Whether there is more than the input that has woken the worker.
    fn has_further_input(&self) -> bool {
        self.has_input() || self.requesting.as_ref().is_some_and(|group| lock(&group.requests).len() > 1)
    }

    /// Resets the timer unless it already fires early enough. This way, a deadline that moves with every
    /// message costs an occasional idle iteration instead of a timer operation per message.
    fn arm(&self, timer: Pin<&mut Sleep>, armed: &mut Time) {
        let due = self.deadlines.next().unwrap_or_else(|| self.iteration.now.plus(FAR));
        if due < *armed || timer.is_elapsed() {
            timer.reset(self.environment.clock.instant_of(due));
            *armed = due;
        }
    }

    /// Takes all input, and sends the resulting messages and writes.
    fn begin_iteration(&mut self, first_mail: Option<Mail>) {
        if let Some(why) = self.environment.halt.reason() {
            for group in self.groups.values().cloned().collect::<Vec<_>>() {
                self.end(&group, End::Halted(why.clone()));
            }
        }
        // Process all mail that arrived before the clock is read, so that a stalled worker does not mistake
        // its own delay for silent peers.
        let waiting = self.mail.len();
        self.iteration.now = self.environment.clock.now();
        // Register new groups before handling their mail.
        self.admit_new_groups();
        if let Some(mail) = first_mail {
            self.take_mail(mail);
        }
        for _ in 0..waiting {
            if let Some(mail) = next_of(&mut self.mail) {
                self.take_mail(mail);
            }
        }
        self.take_requests();
        self.take_deadlines();
        let busy = mem::take(&mut self.busy);
        self.act(&busy);
        self.busy = busy;
    }

    /// Lets each busy group call its state machine. Returns `None` if another task has taken over.
    fn end_iteration(mut self: Box<Self>) -> Option<Box<Self>> {
        let mut budget = Budget::new(self.environment.clock.now());
        for _ in 0..self.busy.len() {
            let Some(group) = self.busy.pop_front() else { break };
            let mut finish = |iteration: &mut Iteration| {
                group.drive(|driver| {
                    driver.end_iteration(iteration, &mut budget).map(|()| (driver.is_busy, driver.due()))
                })
            };
            let finished;
            (self, finished) = if self.has_one_thread {
                let finished = finish(&mut self.iteration);
                (self, finished)
            } else {
                self.while_parked(&group, finish)?
            };
            let Some((is_busy, due)) = self.unless_ended(&group, finished) else { continue };
            if let Some(due) = due {
                self.deadlines.bring_forward(group.shared.id, due);
            }
            if is_busy {
                self.busy.push_back(group);
            }
        }
        // Rotate, so that the groups take turns at being first to use the time budget.
        self.busy.rotate_left(self.busy.len().min(1));
        Some(self)
    }

    /// Runs `call`, during which the watchdog may [resume](Parked::resume) this worker elsewhere.
    fn while_parked<T>(
        mut self: Box<Self>,
        group: &Arc<Registration>,
        call: impl FnOnce(&mut Iteration) -> Driven<T>,
    ) -> Option<(Box<Self>, Driven<T>)> {
        let spare = self.spare.take().unwrap_or_else(|| Iteration::new(self.iteration.now));
        let mut iteration = mem::replace(&mut self.iteration, spare);
        self.calling = group.shared.id;
        *lock(&iteration.activity.parked) = Some(self);
        let result = call(&mut iteration);
        let parked = lock(&iteration.activity.parked).take();
        let Some(mut worker) = parked.and_then(|parked| (parked as Box<dyn Any>).downcast::<Self>().ok())
        else {
            debug_assert!(iteration.outbox.frames.is_empty() && iteration.writes.is_empty());
            let returned = Mail::Returned(group.shared.id, result.transpose().map(drop));
            // Fails only if the runtime has ended.
            let _ = group.shared.mailbox.events.send(returned);
            return None;
        };
        worker.spare = Some(mem::replace(&mut worker.iteration, iteration));
        Some((worker, result))
    }

    /// Admits a group again that was left behind, and gives it the input that it has missed.
    fn readmit(&mut self, id: GroupId, result: Result<(), End>) {
        let Some(LeftBehind { group, events }) = self.left_behind.remove(&id) else { return };
        let result = self.environment.halt.reason().map_or(result, |why| Err(End::Halted(why)));
        if self.drive(&group, |driver, _| result.map(|()| driver.is_busy = false)).is_some() {
            self.admit(Some(group.clone()));
        }
        events.into_iter().for_each(|event| self.take_event(&group.shared, event));
        group.shared.announce_requests();
    }

    fn admit_new_groups(&mut self) {
        while let Some(new_group) = next_of(&mut self.new_groups) {
            self.admit(Some(new_group));
        }
    }

    /// Adds a group to this worker. `None` means that no more will come.
    fn admit(&mut self, new_group: Option<Arc<Registration>>) {
        match new_group {
            Some(group) => {
                self.groups.insert(group.shared.id, group.clone());
                self.include(group, |_, _| Ok(()));
            }
            None => self.is_closing = true,
        }
    }

    fn take_mail(&mut self, mail: Mail) {
        match mail {
            Mail::One(group, event) => self.take_event(&group, event),
            Mail::Many(events) => {
                for (group, event) in events {
                    self.take_event(&group, event);
                }
            }
            Mail::Returned(group, result) => self.readmit(group, result),
        }
    }

    fn take_event(&mut self, group: &Arc<Shared>, event: Event) {
        if let Some(group) = self.registration_of(group) {
            self.include(group, |driver, iteration| driver.take_event(iteration, event));
        } else if let Some(blocked) = self.blocked(group) {
            blocked.events.push(event);
        }
    }

    fn blocked(&mut self, group: &Arc<Shared>) -> Option<&mut LeftBehind> {
        self.left_behind.get_mut(&group.id).filter(|blocked| Arc::ptr_eq(&blocked.group.shared, group))
    }

    /// `None` if the group has ended, even if another one has its id now.
    fn registration_of(&self, group: &Arc<Shared>) -> Option<Arc<Registration>> {
        self.groups.get(&group.id).filter(|registration| Arc::ptr_eq(&registration.shared, group)).cloned()
    }

    /// Takes up to `max_turn_inputs` requests, to keep the iteration short. Each command of a batch counts.
    fn take_requests(&mut self) {
        let mut budget = self.environment.config.max_turn_inputs;
        while budget > 0
            && let Some(group) = self.requesting.take().or_else(|| next_of(&mut self.requests))
        {
            let registration = self.registration_of(&group).or_else(|| {
                // Another thread may have added the group since this iteration began.
                self.admit_new_groups();
                self.registration_of(&group)
            });
            match registration {
                Some(registration) => self.take_requests_of(registration, &mut budget),
                // Its requests wait until it returns.
                None if self.blocked(&group).is_some() => {}
                None => group.refuse_queued(),
            }
        }
    }

    fn take_requests_of(&mut self, group: Arc<Registration>, budget: &mut usize) {
        let mut taken = mem::take(&mut self.taken);
        let mut queue = lock(&group.shared.requests);
        let fits = |request: &&UserRequest| mem::replace(budget, budget.saturating_sub(request.count())) > 0;
        let count = queue.iter().take_while(fits).count();
        let has_more = count < queue.len();
        if has_more {
            taken.extend(queue.drain(..count));
        } else {
            mem::swap(&mut taken, &mut queue);
        }
        drop(queue);
        if has_more {
            group.shared.announce_requests();
        }
        self.include(group, |driver, iteration| {
            taken.drain(..).for_each(|request| driver.take_request(iteration, request));
            Ok(())
        });
        taken.clear();
        // The queues of all groups get this allocation in turn.
        taken.shrink_to(MAX_KEPT_REQUESTS);
        self.taken = taken;
    }

    fn take_deadlines(&mut self) {
        let now = self.iteration.now;
        while let Some(id) = self.deadlines.pop(now) {
            let Some(group) = self.groups.get(&id).cloned() else { continue };
            match self.drive(&group, |driver, _| Ok(driver.due())).flatten() {
                Some(due) if due > now => self.deadlines.bring_forward(id, due),
                Some(_) => self.include(group, |driver, iteration| {
                    driver.take_event(iteration, Event::Host(host::Event::Tick))
                }),
                None => {}
            }
        }
    }

    /// Runs `part` on the group's driver. An error or a panic ends the group. Returns `None` if the group has
    /// ended.
    fn drive<T>(
        &mut self,
        group: &Registration,
        part: impl FnOnce(&mut Driver, &mut Iteration) -> Result<T, End>,
    ) -> Option<T> {
        let done = group.drive(|driver| part(driver, &mut self.iteration));
        self.unless_ended(group, done)
    }

    fn unless_ended<T>(&mut self, group: &Registration, done: Driven<T>) -> Option<T> {
        done?.map_err(|end| self.end(group, end)).ok()
    }

    /// Runs `part` on the group's driver, and includes the group in this iteration.
    fn include(
        &mut self,
        group: Arc<Registration>,
        part: impl FnOnce(&mut Driver, &mut Iteration) -> Result<(), End>,
    ) {
        let was_busy = self.drive(&group, |driver, iteration| {
            let was_busy = mem::replace(&mut driver.is_busy, true);
            part(driver, iteration).map(|()| was_busy)
        });
        if was_busy == Some(false) {
            self.busy.push_back(group);
        }
    }

    /// Executes the groups' outputs, then sends all their messages and submits all their writes.
    fn act(&mut self, busy: &VecDeque<Arc<Registration>>) {
        for (index, group) in busy.iter().enumerate() {
            let earlier_writes = self.iteration.writes.len();
            if self.drive(group, Driver::act).is_none() {
                // The group has ended, and nothing depends on these writes yet.
                self.iteration.writes.truncate(earlier_writes);
            }
            self.iteration.outbox.attribute_to(index);
        }
        for (index, peer) in self.iteration.outbox.flush(&*self.environment.transport, &self.environment.halt)
        {
            self.drive(&busy[index], |driver, iteration| {
                driver.take_event(iteration, Event::Host(host::Event::Refused(peer)))
            });
        }
        let writes = mem::take(&mut self.iteration.writes);
        if !writes.is_empty() {
            self.environment.storage.send(Job::Write(writes));
        }
    }

    /// Removes the group from this worker and answers all its waiting callers.
    fn end(&mut self, group: &Registration, end: End) {
        let Some(driver) = lock(&group.driver).take() else {
            return;
        };
        let id = group.shared.id;
        self.groups.remove(&id);
        self.deadlines.remove(id);
        self.iteration.activity.forget_heartbeats(id);
        match caught("ending a group panicked", || driver.end(&mut self.iteration, &end)) {
            Ok(rest) => _ = spawn(rest),
            Err(why) => tracing::error!(group = %id, why),
        }
    }
}

impl Parked for Worker {
    fn resume(mut self: Box<Self>, stalled: &Activity) -> Arc<Activity> {
        let id = self.calling;
        let activity = self.iteration.activity.clone();
        let blocked = self.groups.remove(&id).map(|group| LeftBehind { group, events: Vec::new() });
        self.left_behind.extend(blocked.map(|blocked| (id, blocked)));
        stalled.move_heartbeats(&activity, id);
        spawn(self.run());
        activity
    }
}

impl Drop for Worker {
    /// Fails queued requests, in case the runtime is dropped before the node.
    fn drop(&mut self) {
        self.requests.close();
        while let Some(group) = self.requesting.take().or_else(|| self.requests.try_recv().ok()) {
            group.refuse_queued();
        }
        self.left_behind.values().for_each(|blocked| blocked.group.shared.refuse_queued());
    }
}

fn threads() -> usize {
    runtime::Handle::current().metrics().num_workers()
}

/// Takes the next item without waiting. The channel is usually empty, and checking that is cheaper than a
/// failed receive.
fn next_of<T>(channel: &mut mpsc::UnboundedReceiver<T>) -> Option<T> {
    if channel.is_empty() {
        return None;
    }
    channel.try_recv().ok()
}
