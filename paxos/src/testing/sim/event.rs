//! The simulator's event queue.

use core::cmp::Reverse;
use std::{collections::BinaryHeap, vec::Vec};

use bytes::Bytes;

use super::faults::Fault;
use crate::{
    core::{Input, Message, Token},
    peers::Beat,
    types::{NodeId, Slot, StorageId},
};

#[derive(Debug)]
pub(super) enum Event {
    /// A message arrives. For a replayed copy, `sent_under` is the highest ballot at the time of sending.
    Deliver {
        to: usize,
        from: usize,
        group: usize,
        message: Message,
        /// The sender's storage id at the time of sending.
        storage: StorageId,
        sent_under: Option<crate::Ballot>,
    },
    /// A node processes its inbox.
    Round {
        node: usize,
        incarnation: u64,
    },
    Tick {
        node: usize,
        incarnation: u64,
        group: usize,
        at: u64,
    },
    Synced {
        node: usize,
        incarnation: u64,
    },
    Loaded {
        node: usize,
        incarnation: u64,
        group: usize,
        from: Slot,
        upto: Slot,
        max_bytes: usize,
    },
    Snapshot {
        node: usize,
        incarnation: u64,
        group: usize,
        work: Work,
    },
    Hint {
        node: usize,
        group: usize,
        input: Input,
    },
    /// A node's failure detector is due to send heartbeats.
    Watch {
        node: usize,
        incarnation: u64,
    },
    /// A node-level heartbeat arrives.
    Heard {
        to: usize,
        from: usize,
        beat: Beat,
    },
    Client(usize),
    ClientTimeout(Token),
    Fault,
    /// An operator tries to give a new learner a vote without waiting for it.
    Promote {
        group: usize,
        learner: usize,
    },
    /// A client requests a membership change at this node.
    Reconfigure {
        node: usize,
        group: usize,
    },
    /// The next step of [`Fault::Succession`].
    Succeed {
        epoch: u64,
        group: usize,
        past: Vec<(usize, usize)>,
    },
    /// A fault hits a node, outside the regular fault schedule.
    StrikeNode {
        node: usize,
        fault: Fault,
    },
    /// A group's leader is crashed or isolated, outside the regular fault schedule.
    Strike {
        group: usize,
    },
    /// The answer to a lease read is ready. `queried` holds the applied slot and the lease's ballot at the
    /// time of the query.
    Answer {
        node: usize,
        incarnation: u64,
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
    /// Writes the frozen state.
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
    Heal(Vec<(usize, usize)>),
    /// Cuts these links for this many microseconds.
    Cut(Vec<(usize, usize)>, u64),
    Resume(usize),
    Restart(usize),
    FastDisk(usize),
    FreeDisk(usize),
    /// Reconnects the leader during [`Fault::Gap`].
    BridgeGap(usize),
    Crash(usize),
}

/// A queued event. Events are ordered by time, then by the order in which they were scheduled.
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

/// Future events, earliest first.
#[derive(Debug, Default)]
pub(super) struct Queue {
    events: BinaryHeap<Reverse<Scheduled>>,
    /// The number of events ever pushed.
    scheduled: u64,
    /// The number of events popped.
    happened: u64,
}

impl Queue {
    pub(super) fn push(&mut self, at: u64, event: Event) {
        self.scheduled += 1;
        let sequence = self.scheduled;
        self.events.push(Reverse(Scheduled { at, sequence, event }));
    }

    /// Removes the next event and returns it with its time, unless that is after `end`.
    pub(super) fn pop_until(&mut self, end: u64) -> Option<(u64, Event)> {
        if self.events.peek()?.0.at > end {
            return None;
        }
        let Reverse(next) = self.events.pop()?;
        self.happened += 1;
        Some((next.at, next.event))
    }

    /// The number of events popped so far, which also identifies the current event.
    pub(super) const fn happened(&self) -> u64 {
        self.happened
    }
}
