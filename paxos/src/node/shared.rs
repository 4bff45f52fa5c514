//! The state of a group that its users' handles, its worker, the router and the store's thread share.

use std::{
    collections::BTreeMap,
    slice,
    string::String,
    sync::{Arc, Mutex, OnceLock, PoisonError, RwLock},
    time::Duration,
    vec::Vec,
};

use tokio::sync::{Semaphore, mpsc, watch};

use super::{
    Clock,
    admission::{Admissions, Refusal, Weight},
    audit::DigestComparison,
    durable::Durable,
    event::Event,
    inbox::InboxCapacity,
    lock,
    request::{Queries, UserRequest},
    status::GroupStatus,
};
use crate::{
    error::{ProposeError, ReadError},
    metrics::GroupMetrics,
    types::{Ballot, GroupId, Membership, NodeId},
};

pub(super) struct Shared {
    pub(super) id: GroupId,
    pub(super) node: NodeId,
    pub(super) clock: Clock,
    pub(super) admissions: Admissions,
    /// Bounds the open requests that are neither commands nor reads.
    pub(super) responders: Arc<Semaphore>,
    /// The mailbox of the worker in which the group has its turns.
    pub(super) mailbox: Mailbox,
    pub(super) inbox: InboxCapacity,
    pub(super) durable: Durable,
    pub(super) leader: watch::Sender<Option<Ballot>>,
    pub(super) membership: watch::Sender<Membership>,
    pub(super) comparison: watch::Sender<Option<DigestComparison>>,
    pub(super) metrics: Arc<GroupMetrics>,
    /// Why the group stopped.
    pub(super) stopped: OnceLock<String>,
    /// Turns true after `stopped` and the final `last_status` are set.
    pub(super) has_ended: watch::Sender<bool>,
    /// A recent status, for when the group cannot be asked.
    pub(super) last_status: Mutex<GroupStatus>,
    pub(super) read_timeout: Duration,
    pub(super) change_timeout: Duration,
}

impl Shared {
    pub(super) fn leads(&self) -> bool {
        self.leader.borrow().is_some_and(|ballot| ballot.node == self.node)
    }

    pub(super) fn stop_reason(&self) -> String {
        self.stopped.get().cloned().unwrap_or_else(|| "the group has stopped".into())
    }

    pub(super) fn last_status(&self) -> GroupStatus {
        GroupStatus { halted: self.stopped.get().cloned(), ..lock(&self.last_status).clone() }
    }

    /// Counts refused requests, and says what their user is told.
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
            ProposeError::Stopped(self.stop_reason())
        } else {
            ProposeError::Overloaded { retry_after: self.admissions.commands.retry_after() }
        }
    }

    /// Counts refused reads, and answers them. They must not count as open any more.
    pub(super) fn refuse_reads(&self, queries: Queries, refusal: Refusal) {
        let error = match self.refused(refusal, queries.all().len()) {
            ProposeError::Stopped(why) => ReadError::Stopped(why),
            _ => ReadError::Overloaded { retry_after: self.admissions.reads.retry_after() },
        };
        queries.refuse(error);
    }

    /// Answers a request that was let in but has not reached the replica, because the group has stopped: nothing
    /// happened.
    pub(super) fn refuse_stopped(&self, request: UserRequest) {
        match request {
            UserRequest::Propose { command, reply, .. } => {
                self.admissions.commands.ended(Weight::of(slice::from_ref(&command)));
                reply.send(Err(self.refused(Refusal::Stopped, 1)));
            }
            UserRequest::ProposeAll { commands, batch, .. } => {
                self.admissions.commands.ended(Weight::of(&commands));
                batch.set_from(0, Err(self.refused(Refusal::Stopped, commands.len())));
            }
            UserRequest::Read(read) => {
                self.admissions.reads.ended(read.queries.weight());
                self.refuse_reads(read.queries, Refusal::Stopped);
            }
        }
    }

    /// Tells the group something, unless it has ended. Never waits: what bounds the events is said at each.
    pub(super) fn notify(self: &Arc<Self>, event: Event) {
        let _ = self.mailbox.events.send(Mail::One(self.clone(), event));
    }

    /// Tells several groups something; those of one worker hear it in one piece.
    pub(super) fn notify_all(events: Vec<(Arc<Self>, Event)>) {
        let Some((first, _)) = events.first() else { return };
        let worker = first.mailbox.events.clone();
        if events.iter().all(|(group, _)| group.mailbox.events.same_channel(&worker)) {
            // Nobody listens any more when the node's runtime is gone.
            let _ = worker.send(Mail::Many(events));
        } else {
            for (group, event) in events {
                group.notify(event);
            }
        }
    }

    /// Hands over a request that was let in.
    pub(super) fn submit(self: &Arc<Self>, request: UserRequest) {
        let handed_over = self.mailbox.requests.send((self.clone(), request));
        if let Err(mpsc::error::SendError((_, request))) = handed_over {
            self.refuse_stopped(request);
        }
    }
}

/// What reaches a worker beside users' requests.
pub(super) enum Mail {
    One(Arc<Shared>, Event),
    /// What has come at once for several groups: the messages of one read, or what came of one write of the store.
    Many(Vec<(Arc<Shared>, Event)>),
}

/// The sending ends of a worker's channels. Sending never waits; each sender says what bounds it.
#[derive(Clone)]
pub(super) struct Mailbox {
    pub(super) events: mpsc::UnboundedSender<Mail>,
    pub(super) requests: mpsc::UnboundedSender<(Arc<Shared>, UserRequest)>,
}

/// All groups that are served now, as the transport reaches them.
#[derive(Default)]
pub(super) struct Routes(RwLock<BTreeMap<GroupId, Arc<Shared>>>);

impl Routes {
    pub(super) fn add(&self, group: Arc<Shared>) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).insert(group.id, group);
    }

    /// From now on nothing reaches this group but that it is to stop.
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
