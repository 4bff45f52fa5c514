//! Drives the [comparison of state digests](crate::node::audit): sends its messages, has digests computed,
//! and acts on its verdicts.

use std::{
    boxed::Box,
    string::String,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time::Instant;

use super::Driver;
use crate::{
    node::{caught, event::Event, machine::Step},
    state_machine::{DigestSource, StateMachine},
    types::{Identity, NodeId, Slot, StorageId, Time},
    wire::{
        Outgoing,
        audit::{AuditMessage, Report, Round},
    },
};

/// A replica that lags by more slots than this does not request a comparison yet, because it might catch up
/// through a snapshot and skip the slot being compared.
const MAX_LAG_SLOTS: u64 = 1_024;

/// A digest that is being computed.
pub(super) struct Computation {
    /// Dropping this cancels the computation, also when the driver itself is dropped.
    wanted: Option<Arc<()>>,
}

/// A frozen state, ready for its digest to be computed.
struct Frozen {
    source: Box<dyn DigestSource>,
    is_stable: bool,
    cost: Duration,
}

/// `Ok(None)` if the machine has no digest.
fn freeze(machine: &dyn StateMachine) -> Result<Option<Frozen>, String> {
    let began = Instant::now();
    caught("digest panicked", || {
        let source = machine.freeze_digest()?;
        Some(Frozen { source, is_stable: machine.digest_is_stable(), cost: began.elapsed() })
    })
}

fn compute(frozen: Result<Option<Frozen>, String>, wanted: &Weak<()>) -> Result<Option<Report>, String> {
    let Some(Frozen { source, is_stable, cost }) = frozen? else { return Ok(None) };
    let began = Instant::now();
    let digest = caught("digest panicked", || source.compute(&|| wanted.strong_count() == 0))?;
    Ok(Some(Report { digest: digest.map_err(|error| error.0)?, is_stable, cost: cost + began.elapsed() }))
}

impl Driver {
    /// Requests or starts a round if one is due. Called before the replica is polled, so a `Start` leaves
    /// ahead of every message about a later slot.
    pub(super) fn poll_audit(&mut self, now: Time) {
        if let Some(computation) = &mut self.digest_computation
            && self.machine.is_restore_next()
        {
            computation.wanted = None;
            self.audit.postpone(now);
        }
        if self.audit.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        let (status, applied) = (self.replica.status(now), self.machine.applied());
        if status.membership.members.len() == 1 || self.has_left() {
            self.audit.skip(now);
            return self.shared.metrics.digest_mismatches.set(0);
        }
        let is_catching_up = applied == Slot::ZERO
            || status.fetch.is_some()
            || self.snapshots.restoring.is_some()
            || (!self.shared.leads() && status.known.since(applied) > MAX_LAG_SLOTS);
        if is_catching_up || self.digest_computation.is_some() {
            return self.audit.postpone(now);
        }
        if let Some((leader, is_urgent)) = self.audit.take_request(now) {
            self.send_audit(now, [leader], AuditMessage::Request { is_urgent });
        }
        if let Some(round) = self.audit.due_round(now, status.last) {
            self.on_audit_start(now, round);
            self.send_audit(now, self.peers(), AuditMessage::Start(round));
        }
    }

    fn peers(&self) -> impl Iterator<Item = NodeId> + use<> {
        let (members, own) = (self.shared.membership.borrow().members.clone(), self.shared.node);
        members.into_iter().map(|member| member.node).filter(move |node| *node != own)
    }

    fn send_audit(&mut self, now: Time, to: impl IntoIterator<Item = NodeId>, message: AuditMessage) {
        let identity = self.environment.identity;
        let Ok(frame) = Outgoing::encode_audit(identity, self.shared.id, message) else { return };
        for node in to {
            if node == identity.node {
                self.on_audit_message(now, node, identity.storage, message);
            } else {
                // A lost message only delays the comparison.
                let _ = self.environment.transport.send(node, &frame);
            }
        }
    }

    pub(super) fn on_audit_message(
        &mut self,
        now: Time,
        from: NodeId,
        disk: StorageId,
        message: AuditMessage,
    ) {
        match message {
            AuditMessage::Request { is_urgent } => {
                if self.shared.membership.borrow().member(from).is_some() {
                    self.audit.on_request(now, from, disk, is_urgent);
                }
            }
            AuditMessage::Start(round) => self.on_audit_start(now, round),
            AuditMessage::Report(round, report) => self.on_report(now, round, (from, disk), report),
        }
    }

    fn on_audit_start(&mut self, now: Time, round: Round) {
        if self.audit.on_start(now, round, self.machine.last_queued()) {
            self.machine.push_step(Step::Digest(round));
        }
    }

    /// Freezes the machine where `apply` runs, and computes the digest on a blocking thread.
    pub(super) fn take_digest(&mut self, round: Round, now: Instant) {
        if !self.machine.is_at(round.slot) || self.digest_computation.is_some() {
            return;
        }
        let Some(machine) = self.machine.lend() else { return };
        let guard = Arc::new(());
        let wanted = Arc::downgrade(&guard);
        self.digest_computation = Some(Computation { wanted: Some(guard) });
        self.machine.retain_state();
        if self.offload_applies.is_on(now) {
            let shared = self.shared.clone();
            self.spawn_blocking(move || {
                let frozen = freeze(&*machine);
                shared.notify(Event::MachineReturned(machine));
                Event::Digested { round, report: compute(frozen, &wanted) }
            });
        } else {
            let frozen = freeze(&*machine);
            self.machine.reclaim(machine, round.slot);
            self.spawn_blocking(move || Event::Digested { round, report: compute(frozen, &wanted) });
        }
    }

    pub(super) fn digested(&mut self, now: Time, round: Round, report: Result<Option<Report>, String>) {
        self.machine.release_state();
        if self.digest_computation.take().is_some_and(|computation| computation.wanted.is_none()) {
            return;
        }
        match report {
            Ok(Some(report)) => {
                self.shared.metrics.digests.increment();
                self.send_audit(now, self.peers(), AuditMessage::Report(round, report));
                let Identity { node, storage, .. } = self.environment.identity;
                self.on_report(now, round, (node, storage), report);
            }
            Ok(None) => self.audit.skip(now),
            Err(why) => {
                log!(warn, self, slot = %round.slot, why, "the state digest could not be computed");
                // Stop requesting rounds, which would only waste the peers' time.
                self.audit.skip(now);
            }
        }
    }

    fn on_report(&mut self, now: Time, round: Round, from: (NodeId, StorageId), report: Report) {
        let members = self.shared.membership.borrow().clone();
        for peer in self.audit.on_report(now, round, from, report, &members) {
            self.shared.metrics.alarms.increment();
            log!(error, self, slot = %round.slot, %peer, "alarm: this replica's state digest differs from a peer's");
        }
        self.shared.metrics.digest_mismatches.set(self.audit.differing_peers() as u64);
        let Some(verdict) = self.audit.evaluate(now, round, &members) else { return };
        if verdict.is_outvoted {
            self.replica.quarantine_diverged(round.slot);
        }
        self.shared.comparison.send_if_modified(|latest| {
            let is_newest = latest.as_ref().is_none_or(|latest| latest.slot <= round.slot);
            if is_newest {
                *latest = Some(verdict.comparison);
            }
            is_newest
        });
    }
}
