use alloc::{format, string::String, vec};

use bytes::Bytes;

use super::*;
use crate::{
    core::Message,
    peers::Beat,
    types::{Ballot, ClusterId, GroupId, Incarnation, Slot, StorageId},
    wire::{Envelope, Lane},
};

const fn identity(node: u64) -> Identity {
    Identity { cluster: ClusterId(1), node: NodeId(node), storage: StorageId(node) }
}

fn frame(from: u64, message: Message) -> Outgoing {
    let Identity { cluster, node: from, storage } = identity(from);
    Outgoing::encode(&Envelope { cluster, from, storage, group: GroupId(1), message }).unwrap()
}

fn chunk(from: u64) -> Outgoing {
    frame(
        from,
        Message::SnapshotChunk { upto: Slot(1), total: 5_000, offset: 0, data: vec![7; 5_000].into() },
    )
}

fn endpoint(node: u64) -> Endpoint {
    Endpoint::new(NodeId(node), &format!("n{node}"))
}

/// Nodes 1 to 4.
struct Network {
    nodes: SmallMap<u64, Relays>,
    cuts: Vec<[u64; 2]>,
    now: Time,
}

impl Network {
    /// Nodes 1 and 3 have found a route around their link.
    fn new() -> Self {
        let nodes = (1..=4).map(|node| (node, Relays::new(identity(node), Duration::from_millis(500))));
        let mut network = Self { nodes: nodes.collect(), cuts: vec![[1, 3]], now: Time::default() };
        (1..=4).for_each(|node| network.set_addresses(node, |other| format!("n{other}")));
        assert_eq!(network.run(10), [], "the link may only be congested");
        assert_eq!(network.run(3), [Change::Relayed { peer: NodeId(3), relay: NodeId(2) }]);
        network
    }

    fn set_addresses(&mut self, node: u64, address: impl Fn(u64) -> String) {
        let addresses: Vec<_> = (1..=4).map(|other| (NodeId(other), address(other))).collect();
        self.node(node).set_addresses(addresses.iter().map(|(other, address)| (*other, address.as_str())));
    }

    fn node(&mut self, node: u64) -> &mut Relays {
        self.nodes.get_mut(&node).unwrap()
    }

    /// Runs all nodes for this many ticks, and returns the changes at node 1.
    fn run(&mut self, ticks: usize) -> Vec<Change> {
        let mut seen = Vec::new();
        for node in (0..ticks).flat_map(|_| 1..=4) {
            self.now = self.now.plus(Duration::from_millis(25));
            let is_cut = |peer: u64| self.cuts.contains(&[node.min(peer), node.max(peer)]);
            let link = |peer| (NodeId(peer), if is_cut(peer) { Link::Silent } else { Link::TwoWay });
            let links = (1..=4).filter(|peer| *peer != node).map(link).collect();
            let now = self.now;
            let (probes, changes) = self.node(node).tick(links, now);
            probes.iter().for_each(|(to, probe)| _ = self.send(*to, probe));
            seen.extend(changes.into_iter().filter(|_| node == 1));
        }
        seen
    }

    fn receive(&mut self, to: NodeId, frame: &Outgoing) -> Result<Arrival, WireError> {
        let now = self.now;
        self.node(to.0).receive(frame.to_frames().iter().next().unwrap(), now)
    }

    /// The frame that is delivered in the end, if any.
    fn send(&mut self, to: NodeId, frame: &Outgoing) -> Option<Frames> {
        match self.receive(to, frame).unwrap() {
            Arrival::Forward(target, next) => {
                assert_eq!(next.lane(), frame.lane());
                self.send(target, &next)
            }
            Arrival::Deliver(frames) => Some(frames),
            Arrival::Ignore => None,
        }
    }
}

#[test]
fn a_frame_arrives_unchanged_and_on_its_own_lane() {
    let mut network = Network::new();
    let (relay, wrapped) = network.node(1).wrap(NodeId(3), &chunk(1)).unwrap();
    assert_eq!(wrapped.lane(), Lane::Bulk);
    assert_eq!(network.send(relay, &wrapped), Some(chunk(1).to_frames()));
    assert!(network.node(1).wrap(NodeId(4), &chunk(1)).is_none());
}

#[test]
fn beats_broadcasts_pre_votes_and_relayed_frames_are_never_relayed() {
    let beat = Beat { incarnation: Incarnation(1), sent_micros: 1, echo: None };
    for direct in [
        Outgoing::encode_beat(identity(1), &beat).unwrap(),
        Outgoing::encode_peer_message(identity(1), Bytes::new()).unwrap(),
        frame(1, Message::Canvass { ballot: Ballot::ZERO, chosen: Slot::ZERO }),
        Relayed::probe(endpoint(1), endpoint(2)).encode(identity(1)).unwrap(),
    ] {
        assert!(Network::new().node(1).wrap(NodeId(3), &direct).is_none());
    }
}

#[test]
fn a_route_lasts_until_its_relay_fails_or_the_link_returns() {
    let mut network = Network::new();
    assert_eq!(network.run(20), []);
    network.cuts.push([2, 3]);
    assert_eq!(network.run(10).last(), Some(&Change::Relayed { peer: NodeId(3), relay: NodeId(4) }));
    network.cuts.clear();
    assert_eq!(network.run(1), [Change::Direct(NodeId(3))]);
}

#[test]
fn no_route_has_two_relays() {
    let mut network = Network::new();
    network.cuts.extend([[1, 4], [2, 3]]);
    assert_eq!(network.run(10).first(), Some(&Change::Direct(NodeId(3))));
    assert!(!network.node(1).routes().contains_key(&NodeId(3)));
    let second_hop = Relayed::wrap(endpoint(1), endpoint(3), &chunk(1)).unwrap().encode(identity(2)).unwrap();
    assert_eq!(network.send(NodeId(4), &second_hop), None);
}

#[test]
fn nothing_is_relayed_unless_all_three_nodes_agree_on_the_addresses() {
    for (node, moved) in [(1, 3), (2, 1), (2, 3), (3, 1)] {
        let mut network = Network::new();
        network
            .set_addresses(node, |other| if other == moved { "moved".into() } else { format!("n{other}") });
        let (relay, wrapped) = network.node(1).wrap(NodeId(3), &chunk(1)).unwrap();
        assert_eq!(network.send(relay, &wrapped), None);
    }
}

#[test]
fn an_origin_cannot_enclose_the_frame_of_another_node() {
    let forged = Relayed::wrap(endpoint(1), endpoint(3), &chunk(4)).unwrap().encode(identity(2)).unwrap();
    assert!(matches!(Network::new().receive(NodeId(3), &forged), Err(WireError::Malformed { .. })));
}
