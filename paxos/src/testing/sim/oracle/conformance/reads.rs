//! The steps of read indexes and leases.

use core::iter;
use std::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use super::behavior::{Action, Behavior, Table, ballot_of, number};
use crate::{
    core::Token,
    types::{Ballot, NodeId, Slot},
};

#[derive(Debug, Default)]
pub(super) struct Reads {
    numbers: BTreeMap<(NodeId, Token), u64>,
    /// The ballots that may have given a read index.
    answering: BTreeSet<u64>,
    /// When each lease ends.
    leases: BTreeMap<Ballot, u64>,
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

    pub(super) fn hold_lease(&mut self, behavior: &mut Behavior, ballot: Ballot, chosen: Slot, until: u64) {
        let next = chosen.0 + 1;
        if behavior.get(Table::Lease, &[number(ballot)]) != next {
            behavior.grant(ballot.node.0, number(ballot));
            behavior.take(Action::HoldLease, &[number(ballot), next]);
        }
        self.leases.insert(ballot, until);
    }

    pub(super) fn end_leases(&mut self, behavior: &mut Behavior, ends: impl Fn(Ballot, u64) -> bool) {
        for (ballot, _) in self.leases.extract_if(.., |ballot, until| ends(*ballot, *until)) {
            behavior.take(Action::EndLease, &[number(ballot)]);
        }
    }

    pub(super) fn has_lease(&self, node: NodeId) -> bool {
        self.leases.keys().any(|ballot| ballot.node == node)
    }
}
