//! The end of a group on this node: everything that is open is answered, as truly as can be known.

use super::{Driver, End};
use crate::{
    core::{Input, Output},
    error::{ChangeError, ProposeError, ReadError},
    node::{caught, waiting::Waiter},
    snapshot::SnapshotError,
    types::Time,
};

impl Driver {
    /// Answers everything that is open, as truly as can be known, and lets nothing in any more. What is still being
    /// written or restored may take its time to notice: that is what the future waits for.
    pub(in crate::node) fn end(mut self, end: End) -> impl Future<Output = ()> + Send + 'static {
        let (group, node) = (self.shared.id, self.shared.node);
        let replica_is_sane = !matches!(end, End::Broken(_));
        let why = match end {
            End::Stopped(why) => {
                tracing::info!(%group, %node, "group stopped");
                why
            }
            End::Halted(why) | End::Broken(why) => {
                tracing::error!(%group, %node, why, "group halted");
                self.shared.metrics.halted.set(1);
                why
            }
        };
        let _ = self.shared.stopped.set(why);
        self.shared.inbox.close();
        self.shared.leader.send_replace(None);
        let now = self.shared.clock.now();
        if replica_is_sane && caught("cancelling", || self.cancel_all(now)).is_ok() {
            self.shared.keep_status(self.status(now));
        }
        self.shared.metrics.has_leader.set(0);
        self.shared.metrics.is_leader.set(0);
        for token in self.waiting.tokens() {
            self.fail(token);
        }
        self.snapshots.refuse_wanted(&SnapshotError::Stopped(self.shared.stop_reason()));
        let Self { mut snapshots, ended, .. } = self;
        async move {
            snapshots.end().await;
            drop(ended);
        }
    }

    /// Asks the replica which open proposals certainly did not happen. Nothing else that it says is carried out.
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
                    // Cannot be cancelled.
                    Waiter::Transfer(_) => {}
                }
            }
        }
    }
}
