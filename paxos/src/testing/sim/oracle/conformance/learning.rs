//! The steps by which a record is learned and committed.

use super::behavior::{Action, Behavior, Table};

/// Returns the lowest ballot at which a slot was chosen, whose record allows the most conclusions.
pub(super) fn learn_lowest(behavior: &mut Behavior, slot: u64) -> u64 {
    let floor = behavior.get(Table::Floor, &[slot]);
    behavior.attempt(Action::LearnFromLeader, &[floor, slot]);
    floor
}

/// Returns whether the record may be committed.
pub(super) fn commit_record(behavior: &mut Behavior, node: u64, slot: u64, ballot: u64) -> bool {
    if behavior.has(Table::Damaged, &[node, slot]) {
        behavior.attempt(Action::Repair, &[behavior.get(Table::Promised, &[node]), slot, ballot]);
    }
    if !behavior.has(Table::Learned, &[slot, ballot])
        && !behavior.attempt(Action::LearnFromLeader, &[ballot, slot])
    {
        let lowest = learn_lowest(behavior, slot);
        behavior.take(Action::LearnFromPeer, &[ballot, slot, lowest]);
    }
    behavior.take(Action::Commit, &[node, slot, ballot])
}
