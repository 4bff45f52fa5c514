//! The state machine of a node's restore.
//!
//! ```text
//! the first member     Loading ─────┐
//!                                   ├─► AwaitingMajority ─► Copying, if sharded ─► Complete
//! the other members    CatchingUp ──┘
//! ```
//!
//! No client's write is accepted before `Complete`, because fewer voters than intended would acknowledge it. A node
//! that is not an initial member of a restored cluster is `Complete` from the start.
//!
//! The member with the lowest ID loads the data, and is the only voter. The others catch up from it, and are
//! promoted. The restore is complete once a majority of the initial members votes, and every shard is on a majority of its
//! voters, or on all of them if all nodes are running.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The member with the lowest id has not stored the data durably yet.
    Loading,
    /// Another member replicates from it, and has not become a voter yet.
    CatchingUp,
    /// Fewer than a majority of the initial members vote. If the first one has merely lost its disk and loaded the
    /// old file again, this never ends.
    AwaitingMajority,
    /// Some shard lacks a voter that it is about to get.
    Copying,
    Complete,
}

/// What the manifest stores about a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The backup's id.
    pub(crate) id: String,
    /// Set by the first member after [`Phase::Loading`], and by the others after [`Phase::AwaitingMajority`].
    done: bool,
    /// Cleared by the first member after [`Phase::AwaitingMajority`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_only_copy: bool,
    /// Set after [`Phase::Copying`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_copied: bool,
}

impl Record {
    /// For the first of `members`.
    pub(crate) const fn loading(id: String, members: usize) -> Self {
        Self { id, done: false, is_only_copy: members > 1, is_copied: false }
    }

    pub(crate) const fn catching_up(id: String) -> Self {
        Self { id, done: false, is_only_copy: false, is_copied: false }
    }

    /// The phase in which a node starts. The end of `CatchingUp` is not stored, so it is passed through again.
    pub(crate) const fn phase(&self, is_first_member: bool, is_sharded: bool) -> Phase {
        match (self.done, self.is_only_copy) {
            (false, _) if is_first_member => Phase::Loading,
            (false, _) => Phase::CatchingUp,
            (true, true) => Phase::AwaitingMajority,
            (true, false) if is_sharded && !self.is_copied => Phase::Copying,
            (true, false) => Phase::Complete,
        }
    }

    /// Records that `phase` is over.
    pub(crate) const fn finish(&mut self, phase: Phase) {
        match phase {
            Phase::Loading => self.done = true,
            Phase::AwaitingMajority => {
                self.done = true;
                self.is_only_copy = false;
            }
            Phase::Copying => self.is_copied = true,
            Phase::CatchingUp | Phase::Complete => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Phase::*, *};

    /// The phases in which a node starts, at first and after each of `finished`.
    fn restarts(mut record: Record, is_first: bool, is_sharded: bool, finished: &[Phase]) -> Vec<Phase> {
        let mut phases = vec![record.phase(is_first, is_sharded)];
        for phase in finished {
            record.finish(*phase);
            record = serde_json::from_value(serde_json::json!(record)).unwrap();
            phases.push(record.phase(is_first, is_sharded));
        }
        phases
    }

    #[test]
    fn a_restart_never_skips_a_phase() {
        let first = |members| Record::loading(String::new(), members);
        let other = || Record::catching_up(String::new());
        let loads = [Loading, AwaitingMajority, Copying];
        let follows = [CatchingUp, AwaitingMajority];
        assert_eq!(restarts(first(3), true, false, &loads), [Loading, AwaitingMajority, Complete, Complete]);
        assert_eq!(restarts(first(3), true, true, &loads), [Loading, AwaitingMajority, Copying, Complete]);
        assert_eq!(restarts(first(1), true, false, &[Loading]), [Loading, Complete]);
        assert_eq!(restarts(other(), false, false, &follows), [CatchingUp, CatchingUp, Complete]);
        assert_eq!(restarts(other(), false, true, &follows), [CatchingUp, CatchingUp, Copying]);
    }

    #[test]
    fn the_record_of_an_earlier_release_is_read() {
        let record: Record = serde_json::from_str(r#"{"id": "a", "done": true}"#).unwrap();
        assert_eq!(record.phase(true, false), Complete);
    }
}
