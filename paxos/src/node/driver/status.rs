//! Publishes a group's leader, status and gauges.

use super::{Driver, REFRESH};
use crate::{
    core::Input,
    node::{load::Loaded, lock, shared::Shared, status::GroupStatus},
    types::{Ballot, Time},
};

impl Driver {
    pub(super) fn note_leader(&mut self, leader: Option<Ballot>) {
        if *self.shared.leader.borrow() == leader {
            return;
        }
        self.refreshed = None;
        self.audit.set_leader(leader.map(|ballot| ballot.node));
        self.shared.leader.send_replace(leader);
        if let Some(ballot) = leader {
            self.shared.metrics.leader_changes.increment();
            log!(info, self, leader = %ballot.node, %ballot, "leader changed");
            self.retire_if_paused();
        } else {
            log!(info, self, "no leader");
        }
    }

    pub(super) fn status(&self, now: Time) -> GroupStatus {
        GroupStatus { digest: self.machine.digest(), ..self.status_without_digest(now) }
    }

    /// Asks the replica to repair slots that the store could not read.
    pub(super) fn note_damage(&mut self, now: Time, loaded: &Loaded) {
        let (Some(first), Some(last)) = (loaded.damaged.first(), loaded.damaged.last()) else {
            return;
        };
        self.shared.metrics.damaged_reads.increment();
        log!(
            error, self, %first, %last, why = loaded.why.as_str(),
            "the log is damaged; repairing it from peers"
        );
        self.step(now, Input::Damaged { slots: loaded.damaged.clone() });
    }

    fn status_without_digest(&self, now: Time) -> GroupStatus {
        GroupStatus {
            replica: self.replica.status(now),
            applied: self.machine.applied(),
            digest: None,
            restoring: self.snapshots.restoring.map(|(upto, _)| upto),
            snapshots_off: self.snapshots.blocker(),
            halted: self.shared.stopped.get().cloned().or_else(|| self.pause_reason()),
        }
    }

    pub(in crate::node) fn refresh_now(&mut self) {
        self.refreshed = None;
        self.refresh(self.shared.clock.now());
    }

    pub(super) fn refresh(&mut self, now: Time) {
        // Refresh when the replica quiesces, since it may not run again for hours.
        let is_quiesced = self.replica.is_quiesced();
        if self
            .refreshed
            .is_some_and(|(at, was_quiesced)| now.since(at) < REFRESH && was_quiesced == is_quiesced)
        {
            return;
        }
        self.refreshed = Some((now, is_quiesced));
        // A digest may be expensive, so only explicit status requests compute one.
        let status = self.status_without_digest(now);
        set_gauges(&self.shared, &status);
        *lock(&self.shared.last_status) = status;
    }
}

fn set_gauges(shared: &Shared, status: &GroupStatus) {
    let metrics = &shared.metrics;
    let replica = &status.replica;
    let leads = replica.leader.is_some_and(|ballot| ballot.node == shared.node);
    metrics.has_leader.set(u64::from(replica.leader.is_some()));
    metrics.is_leader.set(u64::from(leads));
    metrics.resting.set(u64::from(replica.resting));
    metrics.ballot_round.set(replica.promised.round);
    metrics.proposals_pending.set(replica.pending_commands as u64);
    metrics.inflight_bytes.set(replica.pending_bytes as u64);
    metrics.commit_index.set(replica.chosen.0);
    metrics.applied_index.set(status.applied.0);
    metrics.snapshot_index.set(replica.snapshot.0);
    metrics.log_first_index.set(replica.trimmed.next().0);
    metrics.log_last_index.set(replica.last.0);
    metrics.damaged_slots.set(replica.damaged as u64);
    let repaired = metrics.repaired_slots.get();
    metrics.repaired_slots.add(replica.repaired.saturating_sub(repaired));
    metrics.set_peers(replica.peers.clone());
}
