//! The queues of a running node, and what a replica on it can reach.

use std::{collections::VecDeque, format, vec::Vec};

use bytes::Bytes;

use super::hardware::Hardware;
use crate::{
    address_book::AddressBook,
    core::{Config, Input, Token},
    peers::{Beat, Peers},
    testing::sim::{
        cluster::{group::Group, world::World},
        oracle::{Check, Violation},
        timers::Timers,
    },
    types::{Ballot, Incarnation, NodeId, Slot, Time},
    wire::{Outgoing, WireError},
};

/// The inbox size at which messages to a paused node are dropped.
const MAX_INBOX: usize = 20_000;

#[derive(Debug)]
pub(super) enum Timer {
    /// The node processes its inbox.
    Round,
    Synced,
    /// The failure detector is due to send heartbeats.
    Watch,
    /// A node-level heartbeat that arrived during a pause.
    Heard(NodeId, Beat),
    Input(usize, Input),
    Work(usize, Work),
}

/// What a replica waits for.
#[derive(Debug)]
pub(super) enum Work {
    Tick,
    Load {
        from: Slot,
        upto: Slot,
        max_bytes: usize,
    },
    /// Writes the frozen state.
    Save,
    LoadChunk {
        to: NodeId,
        upto: Slot,
        offset: u64,
        max_bytes: usize,
    },
    StoreChunk {
        upto: Slot,
        total: u64,
        offset: u64,
        data: Bytes,
    },
    Restore,
    /// The answer to a lease read is ready. The query ran at slot `applied`, under the lease of `ballot`.
    Answer {
        token: Token,
        applied: Slot,
        ballot: Ballot,
    },
}

/// A frame that a node has passed to its transport.
pub(crate) struct Sent {
    pub(crate) to: NodeId,
    /// `None` unless the frame holds a protocol message.
    pub(crate) group: Option<usize>,
    pub(crate) frame: Bytes,
}

pub(super) struct EventLoop {
    pub(super) timers: Timers<Timer>,
    /// Queued inputs, each with the index of its group.
    inbox: VecDeque<(usize, Input)>,
    is_round_due: bool,
    pub(super) is_paused: bool,
    pub(super) outbox: Vec<Sent>,
    /// The failure detector.
    pub(super) peers: Peers,
    pub(super) book: AddressBook,
}

impl EventLoop {
    pub(super) fn new(config: &Config, incarnation: Incarnation, now: Time) -> Self {
        Self {
            timers: Timers::default(),
            inbox: VecDeque::new(),
            is_round_due: false,
            is_paused: false,
            outbox: Vec::new(),
            peers: Peers::new(incarnation, config.heartbeat_interval, config.election_timeout, now),
            book: AddressBook::default(),
        }
    }

    pub(super) fn input(&mut self, world: &mut World<'_>, group: usize, input: Input) {
        if self.inbox.len() < MAX_INBOX || !matches!(input, Input::Message { .. }) {
            self.inbox.push_back((group, input));
            self.wake(world);
        }
    }

    pub(super) fn resume(&mut self, world: &mut World<'_>) {
        if core::mem::take(&mut self.is_paused) {
            self.wake(world);
        }
    }

    fn wake(&mut self, world: &mut World<'_>) {
        if !self.is_paused && !self.is_round_due {
            self.is_round_due = true;
            self.timers.push(world.within(100), Timer::Round);
        }
    }

    /// Returns the inputs of this iteration; none while the node is paused.
    pub(super) fn begin_round(&mut self) -> VecDeque<(usize, Input)> {
        self.is_round_due = false;
        if self.is_paused { VecDeque::new() } else { core::mem::take(&mut self.inbox) }
    }

    pub(super) fn send(
        &mut self,
        to: &[NodeId],
        group: Option<usize>,
        frame: Result<Outgoing, WireError>,
    ) -> Check {
        let frame =
            frame.map_err(|error| Violation::new("wire", format!("cannot encode a frame: {error}")))?;
        let frame = frame.to_bytes();
        self.outbox.extend(to.iter().map(|to| Sent { to: *to, group, frame: frame.clone() }));
        Ok(())
    }
}

/// The surroundings of one replica during one event.
pub(super) struct Context<'a, 'w> {
    pub(super) world: &'a mut World<'w>,
    pub(super) group: &'a mut Group,
    pub(super) hardware: &'a mut Hardware,
    pub(super) event_loop: &'a mut EventLoop,
}

impl Context<'_, '_> {
    /// The reading of the node's clock.
    pub(super) fn now(&self) -> Time {
        self.hardware.clock.read(self.world.now)
    }

    pub(super) fn input(&mut self, input: Input) {
        self.event_loop.input(self.world, self.group.index, input);
    }

    pub(super) fn schedule(&mut self, at: u64, work: Work) {
        self.event_loop.timers.push(at, Timer::Work(self.group.index, work));
    }

    /// Updates the node's address book, and the set of peers that its failure detector monitors.
    pub(super) fn update_book(&mut self, update: impl FnOnce(&mut AddressBook) -> bool) {
        let (own, now) = (self.hardware.id, self.now());
        let EventLoop { book, peers, .. } = self.event_loop;
        if update(book) {
            peers.watch(book.members().keys().copied().filter(|other| *other != own), now);
        }
    }

    pub(super) fn trace(&self, line: impl FnOnce() -> std::string::String) {
        self.world.trace(|| format!("n{}{} {}", self.hardware.id, self.world.tag(self.group.index), line()));
    }
}
