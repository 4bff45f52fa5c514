//! Checks that a run is a behavior of `paxos/spec/protocol.spec`.
//!
//! Each durable write, message, commit index, read and lease becomes steps of the specification, or repeats a fact that
//! an earlier step has established. Where an event does not show an argument, any value will do that the specification
//! allows. Steps that leave no trace, such as the release of a grant, are taken when they are needed and allowed.
//!
//! This module decides only which steps to take. All conditions come from the specification.

mod acceptors;
mod behavior;
mod leaders;
mod learning;
mod reads;

use std::{collections::BTreeMap, time::Duration};

pub(crate) use self::behavior::StepCounts;
use self::{
    behavior::{Action, Behavior, Table, number},
    leaders::Leaders,
    reads::Reads,
};
use super::{Acceptor, Check};
use crate::{
    core::{Endorsement, Extension, Input, Lease, Message, Output},
    support::SmallMap,
    testing::sim::disk::DiskState,
    types::{Ballot, Entry, Membership, NodeId, Slot, WriteOp},
};

#[derive(Debug)]
pub(crate) struct Conformance {
    behavior: Behavior,
    /// The slot of the fence that each node is about to write.
    fences: SmallMap<NodeId, Slot>,
    leaders: Leaders,
    reads: Reads,
}

impl Conformance {
    /// The highest node id whose ballots can be represented.
    pub(crate) const MAX_NODE: u64 = (1 << behavior::NODE_BITS) - 1;

    pub(crate) fn new(first: Membership) -> Self {
        Self {
            behavior: Behavior::new(first),
            fences: SmallMap::new(),
            leaders: Leaders::default(),
            reads: Reads::default(),
        }
    }

    pub(crate) const fn steps(&self) -> &StepCounts {
        &self.behavior.steps
    }

    pub(crate) const fn proposals(&self) -> &BTreeMap<(Slot, Ballot), Entry> {
        &self.leaders.proposals
    }

    /// The highest commit index that any replica has had.
    pub(crate) fn commit_index(&self) -> Slot {
        Slot(self.behavior.get(Table::Top, &[]))
    }

    pub(crate) fn has_lease(&self, node: NodeId) -> bool {
        self.reads.lease_holders.contains(&node)
    }

    pub(crate) fn started(&mut self, acceptor: Acceptor, disk: &DiskState) -> Check {
        self.behavior.mount(acceptor);
        self.behavior.take(Action::Restart, &[acceptor.0.0]);
        self.reread(acceptor.0, disk)
    }

    /// The replica may now know which of its records are readable.
    pub(crate) fn reread(&mut self, node: NodeId, disk: &DiskState) -> Check {
        acceptors::find_damage(&mut self.behavior, node.0, &disk.damaged);
        self.behavior.verdict(node)
    }

    pub(crate) fn stopped(&mut self, node: NodeId) {
        self.reads.lease_holders.remove(&node);
    }

    /// Call this before any event. `unit` is that of true time and of the clocks.
    pub(crate) fn enable_leases(&mut self, lease: Lease, unit: Duration) {
        // This ignores `Lease::usable`, which is under test.
        let on_fastest_clock = lease.duration * 1_000 / (1_000 + lease.max_drift_permille.min(1_000));
        let rounding = u128::from(lease.max_drift_permille > 0);
        self.reads.lease_span =
            (on_fastest_clock.as_nanos() / unit.as_nanos()).saturating_sub(rounding) as u64;
        self.advance(0);
    }

    /// `now` is true time.
    pub(crate) fn advance(&mut self, now: u64) {
        self.reads.tick(&mut self.behavior, now);
    }

    /// The node is about to write a fence at this slot.
    pub(crate) fn expect_fence(&mut self, node: NodeId, slot: Slot) {
        self.fences.insert(node, slot);
    }

    pub(crate) fn input(&mut self, node: NodeId, input: &Input) {
        if let Input::Read { token } | Input::ReadByLease { token } = input {
            self.reads.begin(&mut self.behavior, node, *token);
        }
    }

    /// Checks an output other than a message or a write.
    pub(crate) fn output(&mut self, node: NodeId, output: &Output) -> Check {
        let Self { behavior, leaders, reads, .. } = self;
        match *output {
            Output::Apply(ref entry) => leaders.claim(behavior, node, entry.slot),
            Output::ReadReady { token, slot, lease } => {
                leaders.claim(behavior, node, slot);
                if let Some(ballot) = lease {
                    reads::hold_lease(behavior, ballot, slot, 0);
                } else {
                    reads.confirm_own_ballot(behavior, node);
                    reads.answer(behavior, node, token, slot);
                }
            }
            _ => {}
        }
        behavior.verdict(node)
    }

    /// Checks a replica's commit index and its lease, which ends in true time.
    pub(crate) fn observed(&mut self, node: NodeId, chosen: Slot, lease: Option<(Ballot, u64)>) -> Check {
        self.leaders.claim(&mut self.behavior, node, chosen);
        match lease {
            Some((ballot, until)) => {
                self.reads.lease_holders.insert(node);
                reads::hold_lease(&mut self.behavior, ballot, chosen, until);
            }
            None => self.stopped(node),
        }
        self.behavior.verdict(node)
    }

    /// Checks a write as a replica submits it. `snapshot` is the last slot whose state it can recover without its log.
    pub(crate) fn submitted(&mut self, node: NodeId, ops: &[WriteOp], snapshot: Slot) -> Check {
        let Self { behavior, leaders, .. } = self;
        for op in ops {
            match op {
                WriteOp::Accept { slot, ballot, entry, .. } => {
                    leaders.propose(behavior, *slot, *ballot, entry);
                }
                WriteOp::HardState { state, .. } => leaders.claim(behavior, node, state.chosen),
                WriteOp::Trim { upto, .. } => {
                    behavior.take(Action::SaveSnapshot, &[node.0, snapshot.0]);
                    behavior.require(Action::Trim, &[node.0, upto.0]);
                }
                WriteOp::RemoveGroup { .. } => {}
            }
        }
        behavior.verdict(node)
    }

    /// Checks one atomic write that has become durable.
    pub(crate) fn durable(&mut self, node: NodeId, ops: &[&WriteOp]) -> Check {
        let fence = self.fences.get(&node).copied();
        acceptors::write(&mut self.behavior, node.0, ops, fence);
        // A later replica on this node may trim its log at the same slot.
        if ops.iter().any(|op| matches!(op, WriteOp::Trim { upto, .. } if Some(*upto) == fence)) {
            self.fences.remove(&node);
        }
        self.behavior.verdict(node)
    }

    pub(crate) fn sent(&mut self, node: NodeId, message: &Message) -> Check {
        let Self { behavior, leaders, reads, .. } = self;
        match message {
            Message::Prepare { ballot, .. } => acceptors::support(behavior, node.0, number(*ballot)),
            Message::Promise { ballot, chosen, reported } => {
                leaders.claim(behavior, node, *chosen);
                for (slot, accepted) in &reported.entries {
                    leaders.propose(behavior, *slot, accepted.ballot, &accepted.entry);
                }
                acceptors::support(behavior, node.0, number(*ballot));
                acceptors::report(behavior, node.0, number(*ballot), *chosen, reported);
            }
            Message::Accept { ballot, start, first, entries, chosen } => {
                leaders.note_start(behavior, *ballot, *start);
                for (slot, entry) in (first.0..).map(Slot).zip(entries) {
                    leaders.propose(behavior, slot, *ballot, entry);
                }
                leaders.announce(behavior, *ballot, *chosen);
            }
            Message::Heartbeat { ballot, start, chosen, .. }
            | Message::TakeOver { ballot, start, chosen, .. }
            | Message::Rest { ballot, start, chosen, .. }
            | Message::Chosen { ballot, start, chosen } => {
                leaders.note_start(behavior, *ballot, *start);
                leaders.announce(behavior, *ballot, *chosen);
                if let Message::TakeOver { .. } = message {
                    behavior.take(Action::GiveUpLease, &[number(*ballot)]);
                }
            }
            Message::Accepted { ballot, upto, chosen } => self.acknowledged(node, *ballot, *chosen, *upto),
            Message::HeartbeatReply { ballot, pulse } => {
                behavior.force(Action::Confirm, &[node.0, number(*ballot)]);
                if pulse.leased {
                    behavior.grant(node.0, number(*ballot));
                }
                self.acknowledged(node, *ballot, pulse.chosen, pulse.accepted);
            }
            Message::Learned { chosen, .. }
            | Message::Canvass { chosen, .. }
            | Message::CanvassReply { chosen, .. } => {
                leaders.claim(behavior, node, *chosen);
            }
            Message::ReadIndexReply { slot: Some(slot), .. } => {
                leaders.claim(behavior, node, *slot);
                reads.confirm_own_ballot(behavior, node);
            }
            _ => {
                if let Some((Extension::Endorsement, payload)) = message.as_extension()
                    && let Some(Endorsement { ballot, .. }) = Endorsement::decode(payload)
                {
                    behavior.force(Action::Confirm, &[node.0, number(ballot)]);
                }
            }
        }
        self.behavior.verdict(node)
    }

    /// The slots are defined by [`Message::Accepted`].
    fn acknowledged(&mut self, node: NodeId, ballot: Ballot, chosen: Slot, upto: Slot) {
        let Self { behavior, leaders, .. } = self;
        leaders.claim(behavior, node, chosen);
        let start = leaders.starts.get(&ballot).copied().unwrap_or_default();
        let disk = behavior.get(Table::Disk, &[node.0]);
        for slot in start.max(chosen.next()).0..=upto.0 {
            if !behavior.has(Table::Acknowledged, &[node.0, disk, slot, number(ballot)]) {
                behavior.force(Action::Acknowledge, &[node.0, slot, number(ballot)]);
            }
        }
    }
}
