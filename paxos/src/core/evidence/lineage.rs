//! The ballot that first proposed each recently applied entry.
//!
//! That ballot is part of the entry, so it is the same on every replica. After a fork, the two sides have
//! entries of different leaders in the same slots. Unlike running hashes, two lineages can be compared
//! wherever they overlap, even if the entries have been trimmed.

use alloc::{collections::VecDeque, vec::Vec};
use core::mem;

use serde::{Deserialize, Serialize};

use crate::core::io::ChosenEntry;
use crate::types::{Ballot, ProposalId, Slot};

/// The number of runs retained. A new leader, a no-op or a membership starts a new run.
const MAX_RUNS: usize = 32;

/// Consecutive slots with the same [`ChosenEntry::ballot`].
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
struct Run {
    first: Slot,
    last: Slot,
    ballot: Ballot,
    /// The first command in slot `first`. It tells two leaderships apart if a rolled-back node has reused its
    /// ballot.
    command: Option<ProposalId>,
}

impl Run {
    fn first_difference(&self, other: &Self) -> Option<Slot> {
        let first = self.first.max(other.first);
        let differs =
            self.ballot != other.ballot || (self.first == other.first && self.command != other.command);
        (first <= self.last.min(other.last) && differs).then_some(first)
    }
}

/// Runs in slot order. Installing a snapshot leaves a gap.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub(super) struct Lineage(VecDeque<Run>);

impl Lineage {
    pub(super) fn add(&mut self, ChosenEntry { slot, ballot, commands }: &ChosenEntry) {
        let command = commands.first().map(|chosen| chosen.command.id);
        self.append(Run { first: *slot, last: *slot, ballot: *ballot, command });
    }

    /// Appends the part of a run that lies above the last one. The rest is known, as when a log is replayed.
    fn append(&mut self, run: Run) {
        match self.0.back_mut() {
            Some(known) if run.last <= known.last => {}
            Some(known) if run.first <= known.last.next() && run.ballot == known.ballot => {
                known.last = run.last;
            }
            _ => {
                if self.0.len() >= MAX_RUNS {
                    self.0.pop_front();
                }
                self.0.push_back(run);
            }
        }
    }

    /// Adopts the slots up to `upto` from a lineage that has no difference.
    pub(super) fn fill_gaps(&mut self, other: &Self, upto: Slot) {
        let adopted = other.0.iter().map(|run| Run { last: run.last.min(upto), ..*run });
        let adopted = adopted.filter(|run| run.first <= run.last);
        let mut runs: Vec<Run> = adopted.chain(mem::take(&mut self.0)).collect();
        runs.sort_by_key(|run| run.first);
        runs.into_iter().for_each(|run| self.append(run));
    }

    /// The first slot in which the two are known to have different entries.
    pub(super) fn first_difference(&self, other: &Self) -> Option<Slot> {
        self.0.iter().find_map(|own| other.0.iter().find_map(|other| own.first_difference(other)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

    const fn run(slot: u64, round: u64) -> Run {
        Run { first: Slot(slot), last: Slot(slot), ballot: Ballot { round, node: NodeId(1) }, command: None }
    }

    /// A lineage from slot `first` on, with one round per slot.
    fn lineage(first: u64, rounds: impl IntoIterator<Item = u64>) -> Lineage {
        let mut lineage = Lineage::default();
        for (round, slot) in rounds.into_iter().zip(first..) {
            lineage.append(run(slot, round));
        }
        lineage
    }

    fn spans(lineage: &Lineage) -> Vec<(u64, u64)> {
        lineage.0.iter().map(|run| (run.first.0, run.last.0)).collect()
    }

    #[test]
    fn lineages_differ_only_where_they_overlap() {
        let own = lineage(1, [1, 1, 1, 2, 2]);
        for (other, expected) in [
            (lineage(1, [1, 1]), None),
            (lineage(3, [1, 2, 2, 2, 3]), None),
            (lineage(6, [9]), None),
            (lineage(1, [1, 1, 3, 3, 3, 3]), Some(Slot(3))),
            (lineage(1, [1, 1, 1, 1]), Some(Slot(4))),
            (lineage(5, [0, 3]), Some(Slot(5))),
        ] {
            assert_eq!((own.first_difference(&other), other.first_difference(&own)), (expected, expected));
        }
    }

    #[test]
    fn a_reused_ballot_differs_in_its_first_command() {
        let starting_at =
            |slot| Lineage([Run { command: Some(ProposalId::default()), ..run(slot, 2) }].into());
        let own = lineage(1, [1, 2, 2]);
        assert_eq!(own.first_difference(&starting_at(2)), Some(Slot(2)));
        assert_eq!(own.first_difference(&starting_at(3)), None, "that run began after a snapshot");
    }

    #[test]
    fn a_snapshot_leaves_a_gap_and_a_replay_changes_nothing() {
        let mut own = lineage(1, [1]);
        [4, 1, 4].into_iter().for_each(|slot| own.append(run(slot, 1)));
        assert_eq!(spans(&own), [(1, 1), (4, 4)]);
    }

    #[test]
    fn gaps_are_filled_only_up_to_the_applied_slot() {
        let mut own = lineage(3, [2]);
        own.fill_gaps(&lineage(1, [1, 2, 2, 2, 3, 3]), Slot(5));
        assert_eq!(spans(&own), [(1, 1), (2, 4), (5, 5)]);
    }

    #[test]
    fn only_the_newest_runs_are_retained() {
        let own = lineage(1, 1..=100);
        assert_eq!(own.0.len(), MAX_RUNS);
        assert_eq!(own.first_difference(&lineage(1, [0; 100])), Some(Slot(101 - MAX_RUNS as u64)));
    }
}
