//! The network and the clock of a [`Rig`].

use core::time::Duration;
use std::{format, string::String, vec::Vec};

use super::{GROUP, Link, Packet, Rig};
use crate::{
    core::{Input, Message, Phase, Replica},
    types::{ClusterId, NodeId},
    wire::{Envelope, Outgoing},
};

impl Rig {
    /// Queues a message, unless the sender does not know the receiver's address.
    pub(super) fn post(&mut self, from: u64, to: u64, message: Message) {
        let known = self.hosts[&from].book.reached();
        let known = known.get(&NodeId(to));
        let is_there = |address: &String| {
            let place = self.hosts.get(&to).and_then(|host| host.address.as_ref());
            place.is_none_or(|place| place == address)
        };
        if !known.is_some_and(is_there) {
            return self.trace(&format!("n{from}   does not know where n{to} is"));
        }
        let (node, storage) = self.acceptor(from);
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return self.packets.push(Packet { from, to, message });
        };
        let envelope = Envelope { cluster: ClusterId(1), from: node, storage, group: GROUP, message };
        let frame = Outgoing::encode(&envelope).expect("the configuration limits messages to a frame");
        link.send(Packet { from, to, message: envelope.message }, frame.len() as u64);
    }

    /// Gives the link between two nodes a round-trip time, and a bandwidth in each direction. Its packets can be
    /// taken or delivered only once the clock has advanced to their arrival.
    pub fn shape_link(&mut self, a: u64, b: u64, bits_per_second: u64, round_trip: Duration) {
        for direction in [(a, b), (b, a)] {
            self.links.insert(direction, Link::new(bits_per_second, round_trip / 2));
        }
    }

    /// The bytes that one node has sent to another since [`Self::shape_link`].
    pub fn shaped_bytes(&self, from: u64, to: u64) -> u64 {
        self.links.get(&(from, to)).map_or(0, |link| link.sent_bytes)
    }

    fn pass_millisecond(&mut self) {
        self.now = self.now.plus(Duration::from_millis(1));
        for link in self.links.values_mut() {
            link.tick(self.now, &mut self.packets);
        }
        let now = self.now;
        while let Some((node, (_, answer))) = self
            .hosts
            .iter_mut()
            .find_map(|(node, host)| Some((*node, host.slow_answers.pop_front_if(|(end, _)| *end <= now)?)))
        {
            self.step(node, answer);
        }
    }

    /// Cuts the link between two nodes in both directions.
    pub fn cut(&mut self, a: u64, b: u64) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Cuts the link between two nodes in one direction.
    pub fn cut_one_way(&mut self, from: u64, to: u64) {
        self.cuts.insert((from, to));
    }

    /// Cuts a node off from all others.
    pub fn isolate(&mut self, node: u64) {
        let others: Vec<u64> = self.hosts.keys().copied().filter(|other| *other != node).collect();
        for other in others {
            self.cut(node, other);
        }
    }

    /// Undoes all cuts.
    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Removes the matching packets from the network, and returns them in the order in which they were sent.
    pub fn take(&mut self, which: impl Fn(&Packet) -> bool) -> Vec<Packet> {
        self.packets.extract_if(.., |packet| which(packet)).collect()
    }

    /// Delivers a packet now, unless its link is cut. The packet need not have been sent.
    pub fn deliver(&mut self, packet: Packet) {
        let Packet { from, to, message } = packet;
        if !self.cuts.contains(&(from, to)) {
            let input = Input::Message { from: NodeId(from), storage: self.acceptor(from).1, message };
            self.step(to, input);
        }
    }

    /// Delivers packets until none is in flight.
    pub fn settle(&mut self) {
        self.settle_where(|_| true);
    }

    /// Delivers matching packets until none is in flight. Other packets stay in the network.
    pub fn settle_where(&mut self, which: impl Fn(&Packet) -> bool) {
        for _ in 0..100_000 {
            let Some(place) = self.packets.iter().position(&which) else {
                return;
            };
            let packet = self.packets.remove(place);
            self.deliver(packet);
        }
        panic!("the network never becomes idle\n{}", self.transcript);
    }

    /// Advances the clock for all nodes, delivering all packets.
    pub fn pass(&mut self, millis: u64) {
        let nodes: Vec<u64> = self.hosts.keys().copied().collect();
        self.pass_for(&nodes, millis);
    }

    /// Advances the clock, delivering all packets. Only the given nodes receive ticks.
    pub fn pass_for(&mut self, nodes: &[u64], millis: u64) {
        self.pass_for_where(nodes, millis, |_| true);
    }

    /// Like [`Self::pass_for`], but delivers only the matching packets.
    pub fn pass_for_where(&mut self, nodes: &[u64], millis: u64, which: impl Fn(&Packet) -> bool) {
        self.settle_where(&which);
        for _ in 0..millis {
            self.pass_millisecond();
            for node in nodes {
                let deadline = self.hosts[node].replica.as_ref().and_then(Replica::deadline);
                if deadline.is_some_and(|deadline| deadline <= self.now) {
                    self.step(*node, Input::Tick);
                }
            }
            self.settle_where(&which);
        }
    }

    /// Advances the clock until this node leads, dropping the election messages of all other nodes.
    pub fn elect(&mut self, node: u64) {
        for _ in 0..10_000 {
            if self.status(node).phase == Phase::Leader {
                return self.settle();
            }
            self.pass_millisecond();
            self.step(node, Input::Tick);
            let campaigns =
                |message: &Message| matches!(message, Message::Canvass { .. } | Message::Prepare { .. });
            let rival = |packet: &Packet| packet.from != node && campaigns(&packet.message);
            self.settle_where(|packet| !rival(packet));
            self.take(rival);
        }
        panic!("n{node} cannot be elected\n{}", self.transcript);
    }
}
