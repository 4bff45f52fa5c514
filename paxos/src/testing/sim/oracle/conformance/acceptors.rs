//! The steps of an acceptor: its durable writes, and its part in phase 1.

use std::collections::BTreeSet;

use super::{
    behavior::{Action, Behavior, Table, ballot_of, number},
    learning::commit_record,
};
use crate::{
    core::Reported,
    types::{Slot, WriteOp},
};

/// Takes the steps of one atomic write. `fence` is the slot of the node's pending fence.
pub(super) fn write(behavior: &mut Behavior, node: u64, ops: &[&WriteOp], fence: Option<Slot>) {
    for (at, op) in ops.iter().enumerate() {
        let later = &ops[at + 1..];
        match op {
            WriteOp::HardState { state, .. } => {
                commit(behavior, node, state.chosen, later, fence);
                promise(behavior, node, number(state.promised));
            }
            WriteOp::Accept { slot, ballot, .. } => {
                let arguments = [node, slot.0, number(*ballot)];
                let commits =
                    |op: &&WriteOp| matches!(op, WriteOp::HardState { state, .. } if state.chosen >= *slot);
                if slot.0 > behavior.get(Table::Committed, &[node]) && !later.iter().any(commits) {
                    behavior.force(Action::Vote, &arguments);
                } else if !behavior.attempt(Action::Vote, &arguments) {
                    commit(behavior, node, slot.previous(), later, fence);
                    commit_record(behavior, node, slot.0, number(*ballot));
                    continue;
                }
                if ballot.node.0 == node {
                    behavior.force(Action::Acknowledge, &arguments);
                }
            }
            WriteOp::Trim { upto, .. } => trim(behavior, node, *upto, fence),
            WriteOp::RemoveGroup { .. } => {
                // This is the weakest tombstone that is allowed. The next replica's steps show whether it has one.
                let [promised, last] =
                    [Table::Promised, Table::Last].map(|table| behavior.get(table, &[node]));
                behavior.take(Action::Remove, &[node, promised, last]);
            }
        }
    }
}

/// Raises the commit index. The records need not be right where a `later` part of the same write trims them.
fn commit(behavior: &mut Behavior, node: u64, chosen: Slot, later: &[&WriteOp], fence: Option<Slot>) {
    for op in later {
        if let WriteOp::Trim { upto, .. } = op
            && *upto <= chosen
        {
            trim(behavior, node, *upto, fence);
        }
    }
    for slot in behavior.get(Table::Committed, &[node]) + 1..=chosen.0 {
        if !commit_record(behavior, node, slot, behavior.get(Table::Record, &[node, slot])) {
            break;
        }
    }
}

fn trim(behavior: &mut Behavior, node: u64, upto: Slot, fence: Option<Slot>) {
    if upto.0 > behavior.get(Table::Trimmed, &[node]) {
        behavior.take(if fence == Some(upto) { Action::Fence } else { Action::Trim }, &[node, upto.0]);
    }
}

/// After a removal, the log may have a lower promise than the tombstone.
fn promise(behavior: &mut Behavior, node: u64, ballot: u64) {
    behavior.attempt(Action::Campaign, &[ballot, behavior.get(Table::Top, &[])]);
    if behavior.attempt(Action::Promise, &[node, ballot]) {
        collect_reports(behavior, node);
        // A sole voter sends no `Prepare`.
        if ballot_of(ballot).node.0 == node {
            release_grants(behavior, node, ballot);
            behavior.attempt(Action::Support, &[node, ballot]);
        }
    }
}

/// Reports all that the node may. Its `Promise` can leave after later writes, and a candidate sends none to itself.
fn collect_reports(behavior: &mut Behavior, node: u64) {
    let [disk, ballot, committed] =
        [Table::Disk, Table::Promised, Table::Committed].map(|it| behavior.get(it, &[node]));
    for slot in committed + 1..=behavior.get(Table::EmptyAfter, &[node, disk, ballot]) {
        if !behavior.has(Table::HasReported, &[node, disk, ballot, slot]) {
            behavior
                .attempt(Action::Report, &[node, ballot, slot, behavior.get(Table::Record, &[node, slot])]);
        }
    }
}

/// Checks a chunk of a `Promise`. A vote above the one that the node has reported is a weaker statement.
pub(super) fn report(behavior: &mut Behavior, node: u64, ballot: u64, chosen: Slot, chunk: &Reported) {
    let disk = behavior.get(Table::Disk, &[node]);
    let last = chunk.last.0.min(behavior.get(Table::EmptyAfter, &[node, disk, ballot]));
    for slot in (chunk.first.max(chosen.next()).0..=last).filter(|slot| !chunk.damaged.contains(&Slot(*slot)))
    {
        let vote = chunk.entries.iter().find(|(at, _)| at.0 == slot).map_or(0, |(_, it)| number(it.ballot));
        let fact = [node, disk, ballot, slot];
        if !behavior.has(Table::HasReported, &fact) || vote < behavior.get(Table::Reported, &fact) {
            behavior.force(Action::Report, &[node, ballot, slot, vote]);
        }
    }
}

pub(super) fn support(behavior: &mut Behavior, node: u64, ballot: u64) {
    if !behavior.has(Table::Supports, &[node, behavior.get(Table::Disk, &[node]), ballot]) {
        release_grants(behavior, node, ballot);
        behavior.force(Action::Support, &[node, ballot]);
    }
}

fn release_grants(behavior: &mut Behavior, node: u64, below: u64) {
    for [grantor, ballot, ..] in behavior.keys(Table::BoundSince) {
        if grantor == node && ballot < below {
            if ballot_of(ballot).node.0 == node {
                behavior.take(Action::GiveUpLease, &[ballot]);
            }
            behavior.attempt(Action::Release, &[node, ballot]);
        }
    }
}

pub(super) fn find_damage(behavior: &mut Behavior, node: u64, damaged: &BTreeSet<Slot>) {
    let known =
        behavior.keys(Table::Damaged).into_iter().filter(|key| key[0] == node).map(|key| Slot(key[1]));
    for slot in damaged.symmetric_difference(&known.collect()) {
        behavior.take(Action::Damage, &[node, slot.0]);
    }
    collect_reports(behavior, node);
}
