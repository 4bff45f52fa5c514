//! The queue of everything that is going to happen.

use core::cmp::Reverse;
use std::{collections::BinaryHeap, vec::Vec};

use bytes::Bytes;

use super::faults::Fault;
use crate::{
    core::{Input, Message, Token, peers::Beat},
    types::{NodeId, Slot, StorageId},
};

/// Something that is going to happen.
#[derive(Debug)]
pub(super) enum Event {
    /// A message arrives. `sent_under` is the highest ballot that was known when it was sent, for late copies.
    Deliver {
        to: usize,
        from: usize,
        group: usize,
        message: Message,
        /// The sender's disk when it was sent.
        storage: StorageId,
        sent_under: Option<crate::Ballot>,
    },
    /// A node finds time for what waits in its inbox.
    Round {
        node: usize,
        life: u64,
    },
    Tick {
        node: usize,
        life: u64,
        group: usize,
        at: u64,
    },
    Synced {
        node: usize,
        life: u64,
    },
    Loaded {
        node: usize,
        life: u64,
        group: usize,
        from: Slot,
        upto: Slot,
        max_bytes: usize,
    },
    Snapshot {
        node: usize,
        life: u64,
        group: usize,
        work: Work,
    },
    Hint {
        node: usize,
        group: usize,
        input: Input,
    },
    /// A node's beats to all others are due.
    Watch {
        node: usize,
        life: u64,
    },
    /// A node's beat arrives.
    Heard {
        to: usize,
        from: usize,
        beat: Beat,
    },
    Client(usize),
    Impatient(Token),
    Fault,
    /// A user of this node wants another membership.
    Reconfigure {
        node: usize,
        group: usize,
    },
    /// The next step of a succession.
    Succeed {
        epoch: u64,
        group: usize,
        past: Vec<(usize, usize)>,
    },
    /// A fault strikes a node out of turn.
    StrikeNode {
        node: usize,
        fault: Fault,
    },
    /// The leader of a group goes, out of turn.
    Strike {
        group: usize,
    },
    /// A query has run under a lease of this ballot, on a machine that had applied so much; its answer is ready.
    Answer {
        node: usize,
        life: u64,
        group: usize,
        token: Token,
        queried: (Slot, crate::Ballot),
    },
    Undo {
        epoch: u64,
        undo: Undo,
    },
}

/// The slow steps of saving, sending and restoring a snapshot.
#[derive(Debug)]
pub(super) enum Work {
    /// The frozen machine is written.
    Save,
    Load {
        to: NodeId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    },
    Store {
        upto: Slot,
        total: u64,
        offset: u64,
        data: Bytes,
    },
    Restore,
}

/// The end of a fault, or its next step.
#[derive(Debug)]
pub(super) enum Undo {
    Mend(Vec<(usize, usize)>),
    /// These links are cut in their turn, for so long.
    Cut(Vec<(usize, usize)>, u64),
    Resume(usize),
    Restart(usize),
    FastDisk(usize),
    FreeDisk(usize),
    /// The leader is heard again, and goes on.
    BridgeGap(usize),
    Crash(usize),
}

/// An event in the queue, ordered by time and then by the order of scheduling.
#[derive(Debug)]
struct Scheduled {
    at: u64,
    sequence: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> core::cmp::Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// What is going to happen, the next thing first.
#[derive(Debug, Default)]
pub(super) struct Queue {
    events: BinaryHeap<Reverse<Scheduled>>,
    /// How many there have been.
    scheduled: u64,
    /// How many have happened.
    happened: u64,
}

impl Queue {
    pub(super) fn push(&mut self, at: u64, event: Event) {
        self.scheduled += 1;
        let sequence = self.scheduled;
        self.events.push(Reverse(Scheduled { at, sequence, event }));
    }

    /// What happens next, and when, unless that is after `end`.
    pub(super) fn pop_until(&mut self, end: u64) -> Option<(u64, Event)> {
        if self.events.peek()?.0.at > end {
            return None;
        }
        let Reverse(next) = self.events.pop()?;
        self.happened += 1;
        Some((next.at, next.event))
    }

    /// How many events have happened: names the one that happens.
    pub(super) const fn happened(&self) -> u64 {
        self.happened
    }
}
