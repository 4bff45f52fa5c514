//! The steps of a leader: proposing and choosing.

use std::collections::BTreeMap;

use super::{
    behavior::{Action, Behavior, Table, number},
    learning::learn_lowest,
};
use crate::{
    support::SmallMap,
    types::{Ballot, Entry, NodeId, Slot},
};

#[derive(Debug, Default)]
pub(super) struct Leaders {
    pub(super) proposals: BTreeMap<(Slot, Ballot), Entry>,
    /// The first slot of each ballot.
    pub(super) starts: SmallMap<Ballot, Slot>,
    /// For each node, its latest ballot in each slot that it has not yet claimed to be chosen.
    open: BTreeMap<NodeId, BTreeMap<Slot, Ballot>>,
}

impl Leaders {
    pub(super) fn note_start(&mut self, behavior: &mut Behavior, ballot: Ballot, start: Slot) {
        if self.starts.get(&ballot).is_none_or(|known| start < *known) {
            self.starts.insert(ballot, start);
            let index = start.previous().0;
            let recorded = learn_lowest(behavior, behavior.get(Table::Epoch, &[index]));
            behavior.force(Action::Lead, &[number(ballot), index, recorded]);
        }
    }

    /// Checks the commit index in a leader's message, from which followers learn its proposals.
    pub(super) fn announce(&mut self, behavior: &mut Behavior, ballot: Ballot, chosen: Slot) {
        self.claim(behavior, ballot.node, chosen);
        let next = Slot(behavior.get(Table::Index, &[number(ballot)]) + 1);
        if next <= chosen && self.proposals.contains_key(&(next, ballot)) {
            behavior.require(Action::Choose, &[number(ballot), next.0]);
        }
    }

    /// An entry has appeared in a write or a message.
    pub(super) fn propose(&mut self, behavior: &mut Behavior, slot: Slot, ballot: Ballot, entry: &Entry) {
        let own = number(ballot);
        if let Some(known) = self.proposals.get(&(slot, ballot)) {
            if known != entry {
                let value = behavior.define_entry(entry);
                behavior.require(Action::Propose, &[own, slot.0, value, 0, 0]);
            }
            return;
        }
        self.note_start(behavior, ballot, slot);
        // Of the votes that the leader may have adopted, the highest allows the most.
        let mut rivals = self.proposals.range((slot, Ballot::ZERO)..(slot.next(), Ballot::ZERO));
        let adopted =
            rivals.rfind(|(_, known)| *known == entry).map_or(0, |((_, ballot), _)| number(*ballot));
        let value = if adopted == 0 {
            behavior.define_entry(entry)
        } else {
            behavior.get(Table::Value, &[slot.0, adopted])
        };
        let previous = slot.previous();
        let arguments = |basis| [own, slot.0, value, basis, adopted];
        let continued = arguments(behavior.get(Table::Basis, &[previous.0, own]));
        if !behavior.attempt(Action::Propose, &continued) {
            // The leader may have advanced its commit index in this cycle.
            self.choose(behavior, ballot.node, previous);
            let after_chosen = arguments(behavior.get(Table::Epoch, &[previous.0]));
            behavior.force_any(Action::Propose, [continued, after_chosen].into_iter());
        }
        self.proposals.insert((slot, ballot), entry.clone());
        self.open.entry(ballot.node).or_default().insert(slot, ballot);
    }

    /// A node states that the slots up to `chosen` are chosen. If it is the first to do so, it must have chosen them.
    pub(super) fn claim(&mut self, behavior: &mut Behavior, node: NodeId, chosen: Slot) {
        self.choose(behavior, node, chosen);
        let next = Slot(behavior.get(Table::Top, &[]) + 1);
        if next <= chosen {
            let ballot = self.open.get(&node).and_then(|open| open.get(&next));
            behavior.require(Action::Choose, &[ballot.copied().map_or(0, number), next.0]);
        }
    }

    fn choose(&mut self, behavior: &mut Behavior, node: NodeId, upto: Slot) {
        let Some(open) = self.open.get_mut(&node) else { return };
        while let Some((&slot, &ballot)) = open.first_key_value()
            && slot <= upto
            && (advance(behavior, number(ballot), slot.0) || slot.0 <= behavior.get(Table::Top, &[]))
        {
            open.pop_first();
        }
    }
}

/// Advances a leader's commit index to `slot`, if any rule allows that.
fn advance(behavior: &mut Behavior, ballot: u64, slot: u64) -> bool {
    if [Action::Choose, Action::LeaderRecalls]
        .into_iter()
        .any(|action| behavior.attempt(action, &[ballot, slot]))
    {
        return true;
    }
    let lowest = learn_lowest(behavior, slot);
    behavior.attempt(Action::LeaderLearns, &[ballot, slot, lowest])
}
