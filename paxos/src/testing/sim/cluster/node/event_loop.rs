//! What the groups of a running node share, and what each of them can reach.

use std::{format, string::String, sync::Arc, vec::Vec};

use bytes::Bytes;

use super::hardware::Hardware;
use crate::{
    address_book::AddressBook,
    cluster::{
        identity::{Contacts, DiskHistory},
        relay::Relays,
    },
    core::Config,
    peers::{Beat, Peers},
    testing::sim::{
        cluster::{group::Group, world::World},
        faults::{Fault, MS},
        files::{FileStore, Mishap},
        oracle::{Check, Violation},
        timers::Timers,
    },
    types::{Identity, Incarnation, NodeId, StorageId, Time},
    wire::{Outgoing, WireError},
};

#[derive(Debug)]
pub(super) enum Timer {
    /// The groups process their inboxes.
    Round,
    Synced,
    /// The failure detector is due to send heartbeats.
    Watch,
    /// A node-level heartbeat that arrived during a pause.
    Heard((NodeId, StorageId), Beat),
}

#[derive(Clone, Copy)]
pub(crate) enum Content {
    Message { group: usize, name: &'static str },
    Skip,
    Other,
}

/// A frame that a node has passed to its transport.
pub(crate) struct Sent {
    pub(crate) to: NodeId,
    /// The first hop: `to`, or a relay.
    pub(crate) hop: NodeId,
    pub(crate) content: Content,
    pub(crate) frame: Bytes,
}

pub(super) struct EventLoop {
    pub(super) timers: Timers<Timer>,
    is_round_due: bool,
    pub(super) is_paused: bool,
    /// The events that wait for the end of a pause.
    pub(super) postponed: Vec<Timer>,
    /// A slow call into a state machine blocks the node until this time.
    pub(super) blocked_until: u64,
    pub(super) outbox: Vec<Sent>,
    /// The failure detector.
    pub(super) peers: Peers,
    pub(super) relays: Relays,
    pub(super) contacts: Contacts,
    pub(super) history: Arc<DiskHistory>,
    pub(super) book: AddressBook,
}

impl EventLoop {
    pub(super) fn new(config: &Config, own: Identity, incarnation: Incarnation, now: Time) -> Self {
        Self {
            timers: Timers::default(),
            is_round_due: false,
            is_paused: false,
            postponed: Vec::new(),
            blocked_until: 0,
            outbox: Vec::new(),
            peers: Peers::new(incarnation, config.heartbeat_interval, config.election_timeout, now),
            relays: Relays::new(own, config.election_timeout),
            contacts: Contacts::new(config, incarnation),
            history: Arc::new(DiskHistory::since(now)),
            book: AddressBook::default(),
        }
    }

    pub(super) fn resume(&mut self, world: &mut World<'_>) {
        if core::mem::take(&mut self.is_paused) {
            for event in self.postponed.drain(..) {
                self.timers.push(world.within(200), event);
            }
            self.wake(world);
        }
    }

    /// Schedules a round, unless one is due.
    pub(super) fn wake(&mut self, world: &mut World<'_>) {
        if !self.is_paused && !self.is_round_due {
            self.is_round_due = true;
            self.timers.push(world.within(100), Timer::Round);
        }
    }

    /// Returns false while the node is paused.
    pub(super) const fn begin_round(&mut self) -> bool {
        self.is_round_due = false;
        !self.is_paused
    }

    pub(super) fn send(
        &mut self,
        to: &[NodeId],
        content: Content,
        frame: Result<Outgoing, WireError>,
    ) -> Check {
        let frame =
            frame.map_err(|error| Violation::new("wire", format!("cannot encode a frame: {error}")))?;
        let direct = frame.to_bytes();
        for &to in to {
            let relayed = self.relays.wrap(to, &frame).map(|(relay, frame)| (relay, frame.to_bytes()));
            let (hop, frame) = relayed.unwrap_or_else(|| (to, direct.clone()));
            self.outbox.push(Sent { to, hop, content, frame });
        }
        Ok(())
    }
}

/// The surroundings of one host during one event.
pub(super) struct Context<'a, 'w> {
    pub(super) world: &'a mut World<'w>,
    pub(super) group: &'a mut Group,
    pub(super) hardware: &'a mut Hardware,
    pub(super) event_loop: &'a mut EventLoop,
}

impl Context<'_, '_> {
    /// The reading of the node's clock at the start of the event.
    pub(super) fn now(&self) -> Time {
        self.hardware.clock.read(self.world.now)
    }

    /// The reading of the node's clock after a call into the state machine, which occasionally was slow.
    pub(super) fn after_call(&mut self) -> Time {
        let until = &mut self.event_loop.blocked_until;
        *until = self.world.now.max(*until);
        if self.world.has(Fault::Pause) && self.world.goes_wrong(10) {
            *until += self.world.random.pick(&[2 * MS, 6 * MS, 6 * MS, 60 * MS]);
        }
        self.hardware.clock.read(*until)
    }

    /// The group's snapshot store, if the node has one.
    pub(super) fn open_store(&self, mishap: Option<Mishap>) -> Option<FileStore> {
        let plan = &self.world.plan;
        let files = &self.hardware.files[self.group.index];
        plan.config.snapshots.then(|| files.open(self.hardware.id, plan.keep_snapshots, mishap))
    }

    /// Updates the node's address book, and the set of peers that its failure detector monitors.
    pub(super) fn update_book(&mut self, update: impl FnOnce(&mut AddressBook) -> bool) {
        let own = self.hardware.id;
        let now = self.now();
        let EventLoop { book, peers, relays, .. } = self.event_loop;
        if update(book) {
            relays.set_addresses(book.reached().iter().map(|(node, address)| (*node, address.as_str())));
            peers.watch(book.members().keys().copied().filter(|other| *other != own), now);
        }
    }

    pub(super) fn trace(&self, line: impl FnOnce() -> String) {
        self.world.trace(|| format!("n{}{} {}", self.hardware.id, self.world.tag(self.group.index), line()));
    }
}
