//! The steps of read indexes and leases.

use core::iter;
use std::vec::Vec;

use super::behavior::{Action, Behavior, Table, ballot_of, number};
use crate::{
    core::Token,
    support::{SmallMap, SmallSet},
    types::{Ballot, NodeId, Slot},
};

#[derive(Debug, Default)]
pub(super) struct Reads {
    numbers: SmallMap<(NodeId, Token), u64>,
    /// The ballots that may have given a read index.
    answering: SmallSet<u64>,
    /// The span of assumption 5.
    pub(super) lease_span: u64,
    /// The nodes that held a lease when they were last observed.
    pub(super) lease_holders: SmallSet<NodeId>,
}

impl Reads {
    pub(super) fn begin(&mut self, behavior: &mut Behavior, node: NodeId, token: Token) {
        let read = behavior.get(Table::LastRead, &[]) + 1;
        behavior.take(Action::BeginRead, &[read]);
        self.numbers.insert((node, token), read);
    }

    /// A leader confirms its ballot without a message.
    pub(super) fn confirm_own_ballot(&mut self, behavior: &mut Behavior, node: NodeId) {
        let promised = behavior.get(Table::Promised, &[node.0]);
        if ballot_of(promised).node == node {
            behavior.take(Action::Confirm, &[node.0, promised]);
            self.answering.insert(promised);
        }
    }

    pub(super) fn answer(&mut self, behavior: &mut Behavior, node: NodeId, token: Token, index: Slot) {
        let read = self.numbers.remove(&(node, token)).expect("only a read that has begun is answered");
        let next = index.0 + 1;
        let earlier_membership =
            |slot: &u64| Some(behavior.get(Table::Epoch, &[slot - 1])).filter(|at| *at > 0);
        let free: Vec<u64> = iter::successors(Some(next), earlier_membership).collect();
        let ballots = self.answering.iter().rev();
        let candidates = ballots.flat_map(|ballot| free.iter().map(move |free| [read, *ballot, next, *free]));
        behavior.force_any(Action::AnswerRead, candidates);
    }

    /// The specification's time is ahead by the span and one unit, so that its zero has always elapsed.
    pub(super) fn tick(&self, behavior: &mut Behavior, now: u64) {
        if self.lease_span > 0 && behavior.get(Table::Elapsed, &[]) <= now {
            behavior.take(Action::Tick, &[now + 1 + self.lease_span, now + 1]);
        }
    }
}

/// `until` is the end of the lease, or zero if it is only known to hold now.
pub(super) fn hold_lease(behavior: &mut Behavior, ballot: Ballot, chosen: Slot, until: u64) {
    let own = number(ballot);
    let next = chosen.0 + 1;
    // A sole voter's lease begins now, but its clock has rounded the end.
    let since = (until.max(behavior.get(Table::Elapsed, &[])) + 1).min(behavior.get(Table::Now, &[]));
    if behavior.get(Table::Lease, &[own]) != next || behavior.get(Table::LeaseSince, &[own]) < since {
        behavior.grant(ballot.node.0, own);
        behavior.take(Action::HoldLease, &[own, next, since]);
    }
}
