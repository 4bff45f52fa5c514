//! A network that drops, duplicates, delays and reorders frames, and can be partitioned.

use std::{vec, vec::Vec};

use bytes::Bytes;

use super::world::World;
use crate::{
    testing::sim::{
        coverage::Event,
        faults::{Fault, MS, SECOND},
        timers::Timers,
    },
    types::Ballot,
};

/// An encoded frame between two nodes.
#[derive(Clone, Debug)]
pub(super) struct Packet {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) frame: Bytes,
    /// The highest ballot of the frame's group when it was sent. Only copies that arrive much later keep it.
    pub(super) sent_under: Option<Ballot>,
    /// The name of the message, if it belongs to the protocol or to the agreement to skip.
    pub(super) name: Option<&'static str>,
}

/// A message that is about to arrive, unless its link is cut.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Arrival {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) name: &'static str,
}

/// A split of the network in two, with one bit for the side of each node. The default splits nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Partition(pub(crate) u32);

impl Partition {
    pub(crate) const fn isolating(node: usize) -> Self {
        Self(1 << node)
    }

    pub(crate) const fn separates(self, one: usize, other: usize) -> bool {
        self.0 != 0 && (self.0 >> one ^ self.0 >> other) & 1 == 1
    }
}

/// The transport has refused a frame, which its sender notices.
pub(super) struct Refused;

/// A delay that is added to every frame on a link, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    pub(crate) fixed: u64,
    /// The mean of a random part, which is at most five times as much.
    pub(crate) jitter: u64,
    pub(crate) until: u64,
}

/// One direction between two nodes.
#[derive(Clone, Debug, Default)]
struct Link {
    /// The number of active faults that cut this link.
    cuts: u32,
    /// Nothing arrives before this time.
    clogged_until: u64,
    /// Until this time the link carries `bytes_per_second`.
    limited_until: u64,
    bytes_per_second: u64,
    /// When the limited link has transmitted all frames.
    busy_until: u64,
    lag: Lag,
    /// The arrival time of the last frame, used to preserve order.
    last: u64,
}

#[derive(Debug)]
pub(crate) struct Network {
    nodes: usize,
    links: Vec<Link>,
    in_flight: Timers<Packet>,
    held: Option<Packet>,
    /// Unlike a cut, it loses a packet only on arrival, so it can end between any two messages.
    pub(crate) partition: Partition,
}

impl Network {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            nodes,
            links: vec![Link::default(); nodes * nodes],
            in_flight: Timers::default(),
            held: None,
            partition: Partition::default(),
        }
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.nodes + to]
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.link(from, to).cuts += 1;
    }

    /// Loses the packets that are on their way to a node.
    pub(crate) fn lose_packets_to(&mut self, node: usize) {
        self.in_flight.retain(|packet| packet.to != node);
    }

    /// Cuts all links to and from a node.
    pub(crate) fn isolate(&mut self, node: usize) {
        for peer in 0..self.nodes {
            self.cut(node, peer);
            self.cut(peer, node);
        }
    }

    pub(crate) fn heal(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        link.cuts = link.cuts.saturating_sub(1);
    }

    pub(crate) fn clog(&mut self, from: usize, to: usize, until: u64) {
        self.link(from, to).clogged_until = until;
    }

    /// Limits the bandwidth of a link. Frames queue for it.
    pub(crate) fn limit(&mut self, from: usize, to: usize, bytes_per_second: u64, until: u64) {
        let link = self.link(from, to);
        link.bytes_per_second = bytes_per_second;
        link.limited_until = until;
    }

    /// Delays all frames that a node sends.
    pub(crate) fn delay(&mut self, from: usize, lag: Lag) {
        for to in 0..self.nodes {
            self.link(from, to).lag = lag;
        }
    }

    pub(crate) fn heal_all(&mut self) {
        self.links.fill(Link::default());
        self.partition = Partition::default();
    }

    pub(crate) fn has_cuts(&self) -> bool {
        self.links.iter().any(|link| link.cuts > 0)
    }

    /// Whether all links to a node are cut.
    pub(crate) fn is_deaf(&self, node: usize) -> bool {
        (0..self.nodes).all(|from| self.is_cut(from, node))
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.links[from * self.nodes + to].cuts > 0 || self.partition.separates(from, to)
    }

    /// Decides when, and how many times, a packet arrives.
    pub(super) fn send(&mut self, world: &mut World<'_>, mut packet: Packet) -> Result<(), Refused> {
        let refuses = world.has(Fault::Refusal);
        let link = self.link(packet.from, packet.to);
        if link.cuts > 0 {
            if refuses && world.random.chance(300) {
                return Err(Refused);
            }
            world.coverage.record(Event::Cut);
            return Ok(());
        }
        if refuses && link.clogged_until > world.now && world.random.chance(200) {
            return Err(Refused);
        }
        if world.goes_wrong(world.plan.loss_permille) {
            world.coverage.record(Event::Lost);
            return Ok(());
        }
        let mut at = if world.is_calm {
            100 + world.within(MS)
        } else {
            (50 + world.after_about(world.plan.delay_mean)).max(link.clogged_until)
        };
        if world.now < link.limited_until {
            let transmission = packet.frame.len() as u64 * SECOND / link.bytes_per_second;
            link.busy_until = (link.busy_until.max(world.now) + transmission).min(link.limited_until);
            at += link.busy_until - world.now;
        }
        if world.now < link.lag.until {
            at += link.lag.fixed + world.random.exponential(link.lag.jitter).min(5 * link.lag.jitter);
        }
        if world.is_calm || !world.has(Fault::Reordering) {
            at = at.max(link.last);
            link.last = at;
        }
        if world.goes_wrong(world.plan.replay_permille) {
            self.in_flight.push(at + world.random.between(SECOND / 2, 5 * SECOND), packet.clone());
        }
        packet.sent_under = None;
        if world.goes_wrong(world.plan.duplication_permille) {
            world.coverage.record(Event::Duplicated);
            self.in_flight.push(at + world.random.exponential(world.plan.delay_mean), packet.clone());
        }
        self.in_flight.push(at, packet);
        Ok(())
    }

    pub(super) const fn due(&self) -> u64 {
        self.in_flight.due()
    }

    /// The next packet, if it is a message that has a name.
    pub(crate) fn next_arrival(&self) -> Option<Arrival> {
        let &Packet { from, to, name, .. } = self.in_flight.iter().next()?;
        Some(Arrival { from, to, name: name? })
    }

    /// Sets the next packet aside.
    pub(crate) fn hold(&mut self) {
        self.held = self.in_flight.pop();
    }

    /// Lets a copy of the held packet arrive.
    pub(crate) fn repeat_held(&mut self, now: u64) {
        if let Some(packet) = self.held.clone() {
            self.in_flight.push(now, packet);
        }
    }

    /// Takes the next packet out of the network. `None` if its link has been cut since it was sent.
    pub(super) fn receive(&mut self, world: &mut World<'_>) -> Option<Packet> {
        let packet = self.in_flight.pop()?;
        let is_cut = self.is_cut(packet.from, packet.to);
        world.coverage.record_if(is_cut, Event::Cut);
        (!is_cut).then_some(packet)
    }
}
