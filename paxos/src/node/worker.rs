//! Workers: the tasks in which groups have their turns.
//!
//! A turn takes in everything that has arrived, for whatever groups, and then looks after each group that something has
//! arrived for. Their messages leave together, with one system call for each peer, and their writes go to the store's thread
//! in one piece: what a command costs beside the group's own work is shared by all that are under way.
//!
//! On tokio's current-thread runtime all groups of a node share a worker: none could go on beside another anyway. On a
//! multi-thread one each group has its own, so that a state machine that takes long delays no other group.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    mem,
    pin::Pin,
    sync::{Arc, Mutex, Weak},
    time::Duration,
    vec::Vec,
};

use tokio::{
    runtime::{self, RuntimeFlavor},
    sync::mpsc,
    task::yield_now,
    time::{Instant, Sleep, sleep_until},
};

use super::{
    Environment, caught,
    deadlines::Deadlines,
    driver::{Driver, End, Iteration},
    event::Event,
    lock,
    request::UserRequest,
    shared::{Mail, Mailbox, Shared},
    storage::Job,
};
use crate::{
    core::Input,
    types::{GroupId, Time},
};

/// How far ahead the timer is set when nothing is due.
const FAR: Duration = Duration::from_hours(1);

/// A group's place in a worker.
pub(super) struct Registration {
    shared: Arc<Shared>,
    /// `None` once the group has ended.
    driver: Mutex<Option<Driver>>,
}

impl Registration {
    /// Lets gauges and the last known status follow the replica now, unless the group is at work.
    pub(super) fn refresh(&self) {
        if let Ok(mut driver) = self.driver.try_lock()
            && let Some(driver) = driver.as_mut()
        {
            driver.refresh_now();
        }
    }
}

/// A handle for giving a worker groups, events and requests.
#[derive(Clone)]
pub(super) struct WorkerHandle {
    pub(super) mailbox: Mailbox,
    /// The worker ends with its last group, once nobody has a handle any more.
    groups: mpsc::UnboundedSender<Arc<Registration>>,
}

impl WorkerHandle {
    /// Starts a worker without groups. It keeps `alive` until it has let go of everything.
    fn spawn(environment: Arc<Environment>, alive: mpsc::Sender<Infallible>) -> Self {
        let (events, mail) = mpsc::unbounded_channel();
        let (requests, requested) = mpsc::unbounded_channel();
        let (groups, new_groups) = mpsc::unbounded_channel();
        let worker = Worker {
            new_groups,
            mail,
            requests: requested,
            taken_request: None,
            groups: BTreeMap::new(),
            deadlines: Deadlines::default(),
            busy: Vec::new(),
            iteration: Iteration::new(environment.clock.now()),
            environment,
            is_closing: false,
            _alive: alive,
        };
        tokio::spawn(worker.run());
        Self { mailbox: Mailbox { events, requests }, groups }
    }

    /// The group has its turns in this worker from now on.
    pub(super) fn register(self, shared: Arc<Shared>, driver: Driver) -> Weak<Registration> {
        let registration = Arc::new(Registration { shared, driver: Mutex::new(Some(driver)) });
        // Fails only if the runtime has ended.
        let _ = self.groups.send(registration.clone());
        Arc::downgrade(&registration)
    }
}

/// The workers of a node.
pub(super) struct Workers {
    /// For all groups; `None` if each has its own.
    shared: Option<WorkerHandle>,
    /// Every worker has a sender, and nothing is ever sent.
    alive: Option<mpsc::Sender<Infallible>>,
    ended: mpsc::Receiver<Infallible>,
}

impl Workers {
    pub(super) fn start(environment: &Arc<Environment>) -> Self {
        let has_one_thread = runtime::Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread;
        let (alive, ended) = mpsc::channel(1);
        let shared = has_one_thread.then(|| WorkerHandle::spawn(environment.clone(), alive.clone()));
        Self { shared, alive: Some(alive), ended }
    }

    /// Where the next group is to have its turns.
    pub(super) fn for_group(&self, environment: &Arc<Environment>) -> WorkerHandle {
        let alive = self.alive.clone().expect("no group is added to a node that is shut down");
        self.shared.clone().unwrap_or_else(|| WorkerHandle::spawn(environment.clone(), alive))
    }

    /// No group comes any more. Waits until the last worker has let go of the store and everything else.
    pub(super) async fn close(&mut self) {
        self.alive = None;
        self.shared = None;
        self.ended.recv().await;
    }
}

struct Worker {
    environment: Arc<Environment>,
    new_groups: mpsc::UnboundedReceiver<Arc<Registration>>,
    mail: mpsc::UnboundedReceiver<Mail>,
    requests: mpsc::UnboundedReceiver<(Arc<Shared>, UserRequest)>,
    /// Received, and not looked at yet.
    taken_request: Option<(Arc<Shared>, UserRequest)>,
    groups: BTreeMap<GroupId, Arc<Registration>>,
    deadlines: Deadlines,
    /// The groups of this turn; between two turns, those that left something to be done.
    busy: Vec<Arc<Registration>>,
    iteration: Iteration,
    /// No more groups come.
    is_closing: bool,
    _alive: mpsc::Sender<Infallible>,
}

impl Worker {
    /// Runs until the last group has ended and no more will come.
    async fn run(mut self) {
        let mut timer = std::pin::pin!(sleep_until(Instant::now()));
        let mut armed = Time::default();
        while !self.is_closing || !self.groups.is_empty() {
            let mut first_mail = None;
            if self.busy.is_empty() {
                tokio::select! {
                    biased;
                    mail = self.mail.recv() => {
                        self.is_closing |= mail.is_none();
                        first_mail = mail;
                    }
                    request = self.requests.recv() => self.taken_request = request,
                    new_group = self.new_groups.recv(), if !self.is_closing => self.admit(new_group),
                    () = timer.as_mut() => {}
                }
            }
            // What else has arrived comes first, and has its part in the turn.
            yield_now().await;
            self.run_iteration(first_mail);
            self.arm(timer.as_mut(), &mut armed);
        }
    }

    /// Sets the timer, unless it is due early enough anyway: a deadline that moves on with every message then costs an
    /// idle turn now and then, not a timer operation each time.
    fn arm(&self, timer: Pin<&mut Sleep>, armed: &mut Time) {
        let due = self.deadlines.next().unwrap_or_else(|| self.iteration.now.plus(FAR));
        if due < *armed || timer.is_elapsed() {
            timer.reset(self.environment.clock.instant_of(due));
            *armed = due;
        }
    }

    fn run_iteration(&mut self, first_mail: Option<Mail>) {
        if let Some(why) = self.environment.halt.reason() {
            for group in self.groups.values().cloned().collect::<Vec<_>>() {
                self.end(&group, End::Halted(why.clone()));
            }
        }
        // All that has come before the look at the clock: whoever was held up must not take that for silence.
        let waiting = self.mail.len();
        self.iteration.clock_read_at = Instant::now();
        self.iteration.now = self.environment.clock.time_of(self.iteration.clock_read_at);
        // Before the first mail for them.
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
        let mut busy = mem::take(&mut self.busy);
        self.act(&busy);
        busy.retain(|group| self.finish(group));
        if !busy.is_empty() {
            // Whoever had no time in this turn is the first in one of the next.
            busy.rotate_left(1);
        }
        self.busy = busy;
    }

    fn admit_new_groups(&mut self) {
        while let Some(new_group) = next_of(&mut self.new_groups) {
            self.admit(Some(new_group));
        }
    }

    /// A group has its turns here from now on; or no more will come.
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
        }
    }

    fn take_event(&mut self, group: &Arc<Shared>, event: Event) {
        if let Some(group) = self.registration_of(group) {
            self.include(group, |driver, iteration| driver.take_event(iteration, event));
        }
    }

    /// `None` if the group has ended, even if another one has its id now.
    fn registration_of(&self, group: &Arc<Shared>) -> Option<Arc<Registration>> {
        self.groups.get(&group.id).filter(|registration| Arc::ptr_eq(&registration.shared, group)).cloned()
    }

    /// Takes in so many requests that the turn stays short: a burst counts for all of its commands.
    fn take_requests(&mut self) {
        let mut budget = self.environment.config.max_turn_inputs;
        while budget > 0
            && let Some((group, request)) = self.taken_request.take().or_else(|| next_of(&mut self.requests))
        {
            budget = budget.saturating_sub(request.count());
            let registration = self.registration_of(&group).or_else(|| {
                // Another thread may have added the group since this turn began.
                self.admit_new_groups();
                self.registration_of(&group)
            });
            match registration {
                Some(registration) => self.include(registration, |driver, iteration| {
                    driver.take_request(iteration, request);
                    Ok(())
                }),
                None => group.refuse_stopped(request),
            }
        }
    }

    fn take_deadlines(&mut self) {
        let now = self.iteration.now;
        while let Some(id) = self.deadlines.pop(now) {
            let Some(group) = self.groups.get(&id).cloned() else { continue };
            match self.drive(&group, |driver, _| Ok(driver.due())).flatten() {
                Some(due) if due > now => self.deadlines.bring_forward(id, due),
                Some(_) => self.include(group, |driver, _| {
                    driver.step(now, Input::Tick);
                    Ok(())
                }),
                None => {}
            }
        }
    }

    /// Does a part of a turn with a group. An error or a panic ends the group; `None` if it has ended, now or before.
    fn drive<T>(
        &mut self,
        group: &Registration,
        part: impl FnOnce(&mut Driver, &mut Iteration) -> Result<T, End>,
    ) -> Option<T> {
        let done = {
            let mut driver = lock(&group.driver);
            let driver = driver.as_mut()?;
            caught("the replica broke an invariant", || part(driver, &mut self.iteration))
        };
        done.map_err(End::Broken).flatten().map_err(|end| self.end(group, end)).ok()
    }

    /// Does something with a group, which has a part in this turn then.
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
            self.busy.push(group);
        }
    }

    /// Carries out what the groups want; then sends all their messages, and hands over all their writes.
    fn act(&mut self, busy: &[Arc<Registration>]) {
        for (index, group) in busy.iter().enumerate() {
            let earlier_writes = self.iteration.writes.len();
            if self.drive(group, Driver::act).is_none() {
                // The group has ended, and nothing counts on its writes yet.
                self.iteration.writes.truncate(earlier_writes);
            }
            self.iteration.outbox.sign(index);
        }
        for (index, peer) in self.iteration.outbox.flush(&*self.environment.transport, &self.environment.halt)
        {
            self.drive(&busy[index], |driver, iteration| driver.take_event(iteration, Event::Refused(peer)));
        }
        let writes = mem::take(&mut self.iteration.writes);
        if !writes.is_empty() {
            self.environment.storage.send(Job::Write(writes));
        }
        self.iteration.applying_since = None;
        self.iteration.answering_since = None;
        self.iteration.clock_read_at = Instant::now();
    }

    /// Ends a group's turn. Returns whether it has left something for the next one.
    fn finish(&mut self, group: &Registration) -> bool {
        let done = self.drive(group, |driver, iteration| {
            driver.end_iteration(iteration)?;
            Ok((driver.is_busy, driver.due()))
        });
        let Some((is_busy, due)) = done else { return false };
        if let Some(due) = due {
            self.deadlines.bring_forward(group.shared.id, due);
        }
        is_busy
    }

    /// The group has no more turns: everybody who waits for it is answered.
    fn end(&mut self, group: &Registration, end: End) {
        let Some(driver) = lock(&group.driver).take() else {
            return;
        };
        let id = group.shared.id;
        self.groups.remove(&id);
        self.deadlines.remove(id);
        match caught("ending a group panicked", || driver.end(end)) {
            Ok(rest) => _ = tokio::spawn(rest),
            Err(why) => tracing::error!(group = %id, why),
        }
    }
}

impl Drop for Worker {
    /// The runtime may end without the node: nobody shall wait for what no one does any more.
    fn drop(&mut self) {
        self.requests.close();
        while let Some((group, request)) = self.taken_request.take().or_else(|| self.requests.try_recv().ok())
        {
            group.refuse_stopped(request);
        }
    }
}

/// Takes what waits in a channel. It is usually empty, and checking that costs less than a failed receive.
fn next_of<T>(channel: &mut mpsc::UnboundedReceiver<T>) -> Option<T> {
    if channel.is_empty() {
        return None;
    }
    channel.try_recv().ok()
}
