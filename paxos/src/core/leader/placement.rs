//! Connects the leader to its [placement policy](crate::core::placement).

use core::time::Duration;

use super::{Leader, progress::Progress};
use crate::core::{
    Base,
    placement::{Disk, HandoverReason, Offense, Signal, Trial, View, Voter},
};

use crate::types::{Member, NodeId, Slot, Time};

impl Leader {
    /// Asks the policy whether another node should lead. Called after each periodic heartbeat, which was `due`
    /// at this time.
    pub(super) fn review_placement(&mut self, base: &mut Base, due: Time) {
        if self.is_quiescing() {
            return;
        }
        self.policy.pace.begin(self.heartbeats.round, due);
        // A sole voter gets no replies.
        self.time_quorum(base);
        let view = self.view(base);
        // A transfer would cause a pending membership change to be rejected.
        if self.transfer.is_open() || (self.reconfiguration.drain().is_some() && view.disk == Disk::Working) {
            return;
        }
        let decision = self.policy.decide(&view);
        for (node, trial) in decision.surveys {
            base.send(node, Signal::Survey { round: self.ballot.round, trial }.into());
        }
        if let Some((to, reason)) = decision.handover {
            self.open_transfer(base, to, reason);
        }
    }

    /// Completes the measurement of the quorum latency, once a quorum has answered the timed heartbeat.
    pub(super) fn time_quorum(&mut self, base: &Base) {
        if let Some(round) = self.policy.pace.open_round()
            && self.has_quorum(base, base.log.members(), |peer| peer.contact.answered >= round)
        {
            self.policy.pace.end(base.now);
        }
    }

    pub(crate) fn on_fitness(&mut self, base: &mut Base, from: NodeId, trial: Trial, took: Option<Duration>) {
        let view = self.view(base);
        if !self.policy.on_report(&view, from, (trial, took)) {
            base.penalize(from, Offense::FailedTakeover);
        }
        if self.policy.is_undecided() {
            self.wake(base);
        }
    }

    /// Records a client's request for this node to remain leader.
    pub(super) fn keep_leading(&mut self, base: &Base) {
        self.policy.pin(&self.view(base));
    }

    pub(super) fn best_successor(&self, base: &Base) -> Option<NodeId> {
        self.view(base).best_successor()
    }

    fn view<'a>(&self, base: &'a Base) -> View<'a> {
        let is_near = |holds: Slot| base.log.chosen().since(holds) <= base.config.max_window_entries as u64;
        let voter = |&Member { node, priority, .. }: &Member| {
            let holds = self.may_succeed(base, node).ok();
            Voter {
                node,
                priority,
                holds,
                is_eligible: holds.is_some_and(is_near) && !base.nodes.is_silent(node),
            }
        };
        let relief = base.placement.last_handover().filter(|(handover, _)| {
            handover.to == self.ballot && matches!(handover.reason, HandoverReason::Latency { .. })
        });
        View {
            now: base.now,
            config: &base.config,
            group: base.log.group(),
            own: base.identity.node,
            voters: base.log.members().voting().filter(|it| !it.is_witness()).map(voter).collect(),
            penalties: base.placement.penalties(),
            disk: self.disk(base),
            in_flight_bytes: self.in_flight_bytes,
            lateness: if self.is_quiesced() {
                Duration::ZERO
            } else {
                base.now.since(self.heartbeats.next_at)
            },
            relieved_at: relief.map(|(_, at)| *at),
        }
    }

    fn disk(&self, base: &Base) -> Disk {
        // The surveys begin early, so that their results are there when the stall is certain.
        let soon = base.now.plus(base.config.election_timeout);
        if base.disk_stalls_at().is_none_or(|at| at > soon) {
            return Disk::Working;
        }
        // The other disks may hang too, and not know it yet. They must have stored what this one has not.
        if base.is_disk_stalled() && self.others_are_quorum(base, |peer| peer.holds() >= self.stuck_slot()) {
            Disk::Stalled
        } else {
            Disk::Suspect
        }
    }

    /// The first slot that this node's disk has not stored, or else the last one.
    fn stuck_slot(&self) -> Slot {
        self.own_matched.next().min(self.next.previous())
    }

    /// Whether a quorum of working voters other than this node satisfies `condition`.
    pub(super) fn others_are_quorum(&self, base: &Base, condition: impl Fn(&Progress) -> bool) -> bool {
        base.log.members().is_quorum(|voter| {
            self.counting_voter(voter).is_some_and(|peer| {
                peer.contact.is_alive(base)
                    && (peer.contact.is_ready || voter.is_witness())
                    && condition(peer)
            })
        })
    }
}
