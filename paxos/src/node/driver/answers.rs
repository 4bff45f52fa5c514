//! Answers waiting callers when their requests fail or the group ends.

use super::{Driver, End};
use crate::{
    core::{Input, Output, Rejection, Token},
    error::{ChangeError, ProposeError, ReadError, TransferError},
    node::{admission::Refusal, caught, lock, waiting::Waiter},
    snapshot::SnapshotError,
    types::{Membership, Time},
};

impl Driver {
    /// Fails a proposal or read that definitely was not executed.
    pub(super) fn reject(&mut self, token: Token, reason: Rejection) {
        let Some(waiter) = self.waiting.remove(token, &self.shared.admissions) else {
            return;
        };
        let admissions = &self.shared.admissions;
        let rejected = &self.shared.metrics.rejected;
        match waiter {
            Waiter::Proposal { reply, bytes, .. } => {
                let max = self.environment.config.replica.max_command_bytes;
                let error = match reason {
                    Rejection::NotLeader { leader } => ProposeError::NotLeader { leader },
                    Rejection::Overloaded => {
                        ProposeError::Overloaded { retry_after: admissions.commands.retry_after() }
                    }
                    Rejection::TooLarge => ProposeError::TooLarge { bytes, max },
                    Rejection::Expired => ProposeError::Expired,
                    Rejection::Leaving => ProposeError::Leaving,
                };
                if let Some(counter) = rejected.of_proposal(&error) {
                    counter.increment();
                }
                reply.send(Err(error));
            }
            Waiter::Change(reply) => reply.answer(Err(ChangeError::Unknown)),
            Waiter::Read { request, .. } => {
                let error = match reason {
                    _ if self.has_left() => ReadError::Left,
                    Rejection::NotLeader { leader } => ReadError::NotLeader { leader },
                    Rejection::Overloaded => {
                        ReadError::Overloaded { retry_after: admissions.reads.retry_after() }
                    }
                    Rejection::TooLarge | Rejection::Expired | Rejection::Leaving => ReadError::Expired,
                };
                let counter =
                    if error == ReadError::Left { &rejected.leaving } else { rejected.of_read(&error) };
                counter.increment();
                request.queries.refuse(error);
            }
            // Transfers never expire and are never cancelled: the replica completes them itself.
            Waiter::Transfer(_) => {}
        }
    }

    /// Fails a request whose outcome is unknown: a proposal or membership change may still take effect. Reads
    /// and transfers get here only when the group stops.
    pub(super) fn fail(&mut self, token: Token) {
        match self.waiting.remove(token, &self.shared.admissions) {
            Some(Waiter::Proposal { reply, .. }) => {
                self.shared.metrics.proposals_failed.increment();
                reply.send(Err(ProposeError::Unknown));
            }
            Some(Waiter::Change(reply)) => reply.answer(Err(ChangeError::Unknown)),
            Some(Waiter::Read { request, .. }) => self.shared.refuse_reads(request.queries, Refusal::Stopped),
            Some(Waiter::Transfer(reply)) => {
                reply.answer(Err(TransferError::Stopped(self.shared.stop_reason())));
            }
            None => {}
        }
    }

    /// Whether this node has been removed from the group.
    pub(super) fn has_left(&self) -> bool {
        let membership = self.shared.membership.borrow();
        membership.removed.contains(&self.shared.node) && membership.member(self.shared.node).is_none()
    }

    pub(super) fn note_membership(&mut self, now: Time, membership: Membership) {
        log!(info, self, version = membership.version, members = ?membership.members, "the membership changed");
        self.shared.membership.send_replace(membership.clone());
        self.environment.update_peers(|book| book.put_in_force(self.shared.id, membership));
        if self.has_left() {
            // No leader would answer these reads.
            for token in self.waiting.reads_without_slot() {
                self.step(now, Input::Cancel { token });
            }
        }
    }

    /// Stops admitting requests and answers all open ones, with a definite outcome where possible. The
    /// returned future waits for background jobs, such as a snapshot or restore, to notice the cancellation.
    pub(in crate::node) fn end(mut self, end: End) -> impl Future<Output = ()> + Send + 'static {
        let replica_is_sane = !matches!(end, End::Broken(_));
        let why = match end {
            End::Stopped(why) => {
                log!(info, self, "group stopped");
                why
            }
            End::Halted(why) | End::Broken(why) => {
                log!(error, self, why, "group halted");
                self.shared.metrics.halted.set(1);
                why
            }
        };
        let _ = self.shared.stopped.set(why);
        self.shared.inbox.close();
        self.shared.leader.send_replace(None);
        let now = self.shared.clock.now();
        if replica_is_sane && caught("cancelling", || self.cancel_all(now)).is_ok() {
            *lock(&self.shared.last_status) = self.status(now);
        }
        self.shared.metrics.has_leader.set(0);
        self.shared.metrics.is_leader.set(0);
        for token in self.waiting.tokens() {
            self.fail(token);
        }
        self.snapshots.refuse_wanted(&SnapshotError::Stopped(self.shared.stop_reason()));
        self.shared.has_ended.send_replace(true);
        let Self { mut snapshots, ended, .. } = self;
        async move {
            snapshots.end().await;
            drop(ended);
        }
    }

    /// Asks the replica which open proposals definitely were not executed. All its other outputs are
    /// discarded.
    fn cancel_all(&mut self, now: Time) {
        for token in self.waiting.tokens() {
            self.replica.step(now, Input::Cancel { token });
        }
        while let Some(output) = self.replica.poll() {
            if let Output::Rejected { token, .. } = output
                && let Some(waiter) = self.waiting.remove(token, &self.shared.admissions)
            {
                self.shared.metrics.rejected.stopped.increment();
                let why = self.shared.stop_reason();
                match waiter {
                    Waiter::Proposal { reply, .. } => reply.send(Err(ProposeError::Stopped(why))),
                    Waiter::Change(reply) => reply.answer(Err(ChangeError::Stopped(why))),
                    Waiter::Read { request, .. } => request.queries.refuse(ReadError::Stopped(why)),
                    // Transfers cannot be cancelled.
                    Waiter::Transfer(_) => {}
                }
            }
        }
    }
}
