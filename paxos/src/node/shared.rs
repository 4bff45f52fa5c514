//! The group state shared by its handles, its worker, the router and the storage thread.

use std::{
    boxed::Box,
    collections::VecDeque,
    mem,
    string::String,
    sync::{
        Arc, Mutex, OnceLock, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use tokio::sync::{Semaphore, mpsc, watch};

use super::{
    admission::{Admissions, Refusal},
    awaiting::Awaiting,
    clock::Clock,
    durable::Durable,
    event::Event,
    exchange::Exchange,
    inbox::InboxCapacity,
    log_request::Remains,
    request::{ReadReply, UserRequest},
};
use crate::{
    cause::Reason,
    core::DurableState,
    error::{ProposeError, ReadError},
    host::{Cause, DigestComparison, End, GroupStatus, Health, InSync, Obstacle, poison::Guard},
    metrics::GroupMetrics,
    recovery::fence::Fence,
    state_machine::FileCheck,
    support::{SmallMap, opaque::Opaque, quota::Quota, unwind::lock},
    types::{Ballot, ClusterId, GroupId, GroupIdentity, Membership, NodeId, Slot},
    wire::skip::{SkipFrame, SkipMessage},
};

pub(super) struct Shared {
    pub(super) id: GroupId,
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) is_witness: bool,
    /// The machine's slot at the start, if that was ahead of the log; otherwise zero.
    pub(super) slot_ahead_of_log: Slot,
    pub(super) clock: Clock,
    pub(super) admissions: Admissions,
    /// Limits the number of pending administrative requests.
    pub(super) responders: Arc<Semaphore>,
    /// The mailbox of the group's worker.
    pub(super) mailbox: Opaque<Mailbox>,
    /// The admitted requests that the worker has not taken. While there are any, the group is in the worker's
    /// `requests`, or the worker will come back to it.
    pub(super) requests: Opaque<Mutex<VecDeque<UserRequest>>>,
    pub(super) answer_quota: Arc<Quota>,
    pub(super) inbox: InboxCapacity,
    pub(super) durable: Durable,
    pub(super) exchange: Exchange,
    pub(super) guard: Arc<Guard>,
    pub(super) health: Arc<Health>,
    pub(super) file_check: Opaque<Option<Box<dyn FileCheck>>>,
    pub(super) leader: watch::Sender<Option<Ballot>>,
    pub(super) membership: watch::Sender<Membership>,
    pub(super) identity: Mutex<Option<GroupIdentity>>,
    /// Updated before `membership`.
    pub(super) fence: Mutex<Fence>,
    pub(super) comparison: watch::Sender<Option<DigestComparison>>,
    pub(super) standby: Mutex<crate::host::StandbyStatus>,
    pub(super) repair: watch::Sender<crate::host::RepairStatus>,
    /// The answers to this node's inquiries. The first inquiry creates the channel.
    pub(super) listed: OnceLock<tokio::sync::broadcast::Sender<(NodeId, crate::wire::audit::Listed)>>,
    pub(super) metrics: Arc<GroupMetrics>,
    /// See [`Group::suspend_requests`](super::Group::suspend_requests).
    pub(super) is_suspended: AtomicBool,
    /// See `GroupExt::admit_requests_while`.
    pub(super) admits_clients: OnceLock<Arc<AtomicBool>>,
    /// See `GroupExt::catch_up_before_stale_reads`.
    pub(super) may_be_behind: AtomicBool,
    /// Whether the machine has state that only a checkpoint keeps through a restart.
    pub(super) saves_at_shutdown: AtomicBool,
    pub(super) recovered_upto: Slot,
    pub(super) awaiting: Mutex<Awaiting>,
    /// Set before the condition shows the end, if the state machine has failed.
    pub(super) remains: OnceLock<Remains>,
    /// What the replica had promised and accepted when it ended.
    pub(super) extent: OnceLock<DurableState>,
    /// Turns true after the condition and the final `last_status` are set.
    pub(super) has_ended: watch::Sender<bool>,
    /// A recent status, for when the group cannot be asked.
    pub(super) last_status: Mutex<GroupStatus>,
    pub(super) read_timeout: Duration,
    pub(super) change_timeout: Duration,
}

impl Shared {
    pub(super) fn send_skip(&self, to: NodeId, message: SkipMessage) {
        let identity = *lock(&self.identity);
        self.exchange.send(to, SkipFrame { group: self.id, identity, message });
    }

    pub(super) fn update_awaiting(self: &Arc<Self>, update: impl FnOnce(&mut Awaiting)) {
        let mut awaiting = lock(&self.awaiting);
        let before = awaiting.nodes();
        update(&mut awaiting);
        if awaiting.nodes() != before {
            self.notify(Event::Host(crate::host::Event::NotifyPromptly(awaiting.nodes())));
        }
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Relaxed)
            || self.admits_clients.get().is_some_and(|admits| !admits.load(Relaxed))
    }

    pub(super) fn leads(&self) -> bool {
        self.leader.borrow().is_some_and(|ballot| ballot.node == self.node)
    }

    /// Why the group has ended, if it has.
    #[inline]
    pub(super) fn halted(&self) -> Option<String> {
        if self.health.condition().is_running() { None } else { self.health.reason(Cause::Ended) }
    }

    pub(super) fn stop_reason(&self) -> String {
        self.halted().unwrap_or_else(|| "the group has stopped".into())
    }

    /// Adds to [`GroupStatus::in_sync`] what only the node knows.
    pub(super) fn in_sync(&self, status: &GroupStatus, max_lag_slots: u64) -> InSync {
        let is_disk_stalled = self.metrics.disk_stalled.get() > 0;
        let sync = status.in_sync(max_lag_slots);
        let applies = status.halted.is_none() && status.paused.is_none();
        let stall = (is_disk_stalled && applies).then_some(Obstacle::DiskStalled);
        let ahead =
            (self.slot_ahead_of_log > sync.known).then_some(Obstacle::AheadOfLog(self.slot_ahead_of_log));
        let obstacle = stall.or(sync.obstacle).or(ahead);
        InSync { in_sync: obstacle.is_none(), obstacle, ..sync }
    }

    pub(super) fn last_status(&self) -> GroupStatus {
        let halted = self.halted();
        let paused = self.health.reason(Cause::Paused);
        GroupStatus { halted, paused, condition: self.health.condition(), ..lock(&self.last_status).clone() }
    }

    /// Counts rejected requests and returns the error for their caller.
    pub(super) fn refused(&self, refusal: Refusal, count: usize) -> ProposeError {
        let rejected = &self.metrics.rejected;
        let counter = match refusal {
            Refusal::Full => &rejected.queue_full,
            Refusal::Bytes => &rejected.bytes,
            Refusal::Delay => &rejected.delay,
            Refusal::Deadline => &rejected.deadline,
            Refusal::Stopped => &rejected.stopped,
        };
        counter.add(count as u64);
        if refusal == Refusal::Stopped {
            ProposeError::Stopped(self.stop_reason().into())
        } else {
            ProposeError::Overloaded { retry_after: self.admissions.commands.retry_after() }
        }
    }

    /// Counts and fails rejected reads. They must already have been released from admission.
    pub(super) fn refuse_reads(&self, reply: ReadReply, count: usize, refusal: Refusal) {
        let error = match self.refused(refusal, count) {
            ProposeError::Stopped(why) => ReadError::Stopped(why),
            _ => ReadError::Overloaded { retry_after: self.admissions.reads.retry_after() },
        };
        reply.refuse(error);
    }

    /// Fails the requests that have not reached the replica, because the group has stopped. They were
    /// definitely not executed.
    pub(super) fn refuse_queued(&self) {
        let requests = mem::take(&mut *lock(&self.requests));
        requests.into_iter().for_each(|request| self.refuse(request, self.stop_reason().into()));
    }

    fn refuse(&self, request: UserRequest, why: Reason) {
        self.metrics.rejected.stopped.add(request.count() as u64);
        match request {
            UserRequest::Propose { commands, reply, .. } => {
                self.admissions.commands.ended(self.admissions.commands.weigh(commands.all()));
                reply.send(|_| Err(ProposeError::Stopped(why.clone())));
            }
            UserRequest::Read(read) => {
                self.admissions.reads.ended(read.query.weight());
                read.reply.refuse(ReadError::Stopped(why));
            }
        }
    }

    /// Sends the group an event, unless it has ended. Never waits, so each source must bound its own events.
    pub(super) fn notify(self: &Arc<Self>, event: Event) {
        let _ = self.mailbox.events.send(Mail::One(self.clone(), event));
    }

    /// Sends events to several groups, as one batch per worker.
    pub(super) fn notify_all(mut events: Vec<(Arc<Self>, Event)>) {
        while let Some((first, _)) = events.first() {
            let worker = first.mailbox.events.clone();
            let others =
                events.extract_if(.., |(group, _)| !group.mailbox.events.same_channel(&worker)).collect();
            // Fails only if the node's runtime has ended.
            let _ = worker.send(Mail::Many(mem::replace(&mut events, others)));
        }
    }

    /// Passes an admitted request to the worker.
    pub(super) fn submit(self: &Arc<Self>, request: UserRequest) {
        if self.is_suspended() && request.is_from_client() {
            return self.refuse(
                request,
                "this node does not serve clients yet, or is shutting down; wait until it is ready".into(),
            );
        }
        let mut requests = lock(&self.requests);
        requests.push_back(request);
        if requests.len() == 1 {
            drop(requests);
            self.announce_requests();
        }
    }

    pub(super) fn announce_requests(self: &Arc<Self>) {
        // A worker that closes the channel during the send may never receive the group.
        if self.mailbox.requests.send(self.clone()).is_err() || self.mailbox.requests.is_closed() {
            self.refuse_queued();
        }
    }
}

/// A worker's inputs other than user requests.
pub(super) enum Mail {
    One(Arc<Shared>, Event),
    /// Events that occurred together: the messages of one network read, or the results of one storage write.
    Many(Vec<(Arc<Shared>, Event)>),
    /// The call in which a group was left behind has returned.
    Returned(GroupId, Result<(), End>),
}

/// The sending ends of a worker's channels. They are unbounded, so each sender must bound what it sends.
pub(super) struct Mailbox {
    pub(super) events: mpsc::UnboundedSender<Mail>,
    /// The groups that have requests.
    pub(super) requests: mpsc::UnboundedSender<Arc<Shared>>,
}

/// The running groups, for routing incoming frames.
#[derive(Default)]
pub(super) struct Routes(RwLock<SmallMap<GroupId, Arc<Shared>>>);

impl Routes {
    pub(super) fn add(&self, group: Arc<Shared>) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(group.id, group);
    }

    /// Stops routing to the group and asks it to stop.
    pub(super) fn remove(&self, group: GroupId) {
        let removed = self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&group);
        if let Some(group) = removed {
            group.notify(Event::Stop("the group was removed"));
        }
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Arc<Shared>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Shared>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    pub(super) fn notify_all(&self, event: impl Fn() -> Event) {
        for group in self.all() {
            group.notify(event());
        }
    }
}
