//! Routes frames around a broken link, through one node that has working links to both ends.
//!
//! Pure, like the [failure detector](crate::peers), whose view of the links it follows. Both ends of a broken
//! link notice it, and send each other a *probe* through each of their other peers, once per tick. A probe that
//! arrives proves that its path works in both directions and that all three nodes can relay, so it needs no
//! reply.
//!
//! # Routes
//!
//! 1. A link is broken when either node has missed the other's heartbeats for three election timeouts. Heartbeats
//!    echo each other, so both ends notice, even if only one direction fails.
//! 2. Each end then sends the other a probe through each of its other peers, once per heartbeat interval.
//! 3. Each end uses the relay through which a probe arrived first, until no probe has come that way for an election
//!    timeout. `PeerHealth::relay` and `paxos_peer_relayed` report it.
//! 4. The heartbeats keep trying the direct link, which is used again as soon as they pass in both directions.
//!
//! A relay forwards only frames that came straight from their origin, and only over a working direct link, so a
//! route has at most two hops. It keeps no state and no queue of its own. Each hop is authenticated by the
//! transport. All three nodes must have the same addresses for the two ends, so a frame never reaches a member at
//! an address that it has left. To the protocol, a change of route is only loss and reordering.
//!
//! | never relayed | consequence |
//! |---|---|
//! | pre-votes | Only a node with direct links to a quorum wins an election. |
//! | heartbeats between nodes, and their announcements | The failure detector describes direct links. A group with a relayed member does not quiesce. An empty node needs a direct link to the leader to join. |
//! | broadcasts (`Node::broadcast`) | They keep their order, but do not cross the broken link. |

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::{mem, time::Duration};

use crate::{
    peers::Link,
    support::SmallMap,
    types::{Identity, NodeId, Time},
    wire::{
        Frame, Frames, Outgoing, WireError,
        relay::{Endpoint, Relayed},
    },
};

/// A link gets this many more silence timeouts to recover. A congested or lossy one usually does, and a relay
/// would only add load and reordering.
const GRACE_TIMEOUTS: u32 = 2;

/// What the groups must be told about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Frames to `peer` go through `relay`. The groups treat this as a new connection, so that they do not
    /// quiesce without a peer that the failure detector reports as silent. It is repeated when that report
    /// changes.
    Relayed { peer: NodeId, relay: NodeId },
    /// Frames to the peer use the direct link again, which may still be broken.
    Direct(NodeId),
}

/// What to do with a relayed frame that has arrived.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// Send it on, over the direct link.
    Forward(NodeId, Outgoing),
    /// Handle this frame as if its origin had sent it directly.
    Deliver(Frames),
    Ignore,
}

/// A node's routes to the peers to which it has no working link.
#[derive(Clone, Debug)]
pub(crate) struct Relays {
    own: Identity,
    max_silence: Duration,
    /// The nodes whose addresses this node knows, including itself.
    endpoints: SmallMap<NodeId, Endpoint>,
    /// As of the last tick.
    links: SmallMap<NodeId, Link>,
    /// Since when each link has not worked in both directions.
    broken_since: SmallMap<NodeId, Time>,
    /// The relay through which each peer's probes arrive, and when the last one did.
    probed: SmallMap<NodeId, (NodeId, Time)>,
    /// The relay in use for each peer. Changes only in a tick.
    routes: SmallMap<NodeId, NodeId>,
}

impl Relays {
    /// A route is given up after `max_silence` without a probe.
    pub(crate) const fn new(own: Identity, max_silence: Duration) -> Self {
        Self {
            own,
            max_silence,
            endpoints: SmallMap::new(),
            links: SmallMap::new(),
            broken_since: SmallMap::new(),
            probed: SmallMap::new(),
            routes: SmallMap::new(),
        }
    }

    /// Sets the addresses that the transport uses.
    pub(crate) fn set_addresses<'a>(&mut self, addresses: impl Iterator<Item = (NodeId, &'a str)>) {
        self.endpoints = addresses.map(|(node, address)| (node, Endpoint::new(node, address))).collect();
    }

    /// The relay in use for each peer that has one.
    pub(crate) const fn routes(&self) -> &SmallMap<NodeId, NodeId> {
        &self.routes
    }

    /// Updates the routes, and returns the probes to send. Call this after each tick of the failure detector.
    pub(crate) fn tick(
        &mut self,
        links: SmallMap<NodeId, Link>,
        now: Time,
    ) -> (Vec<(NodeId, Outgoing)>, Vec<Change>) {
        let links_before = mem::replace(&mut self.links, links);
        let routes_before = mem::take(&mut self.routes);
        let links = &self.links;
        self.probed.retain(|_, (relay, at)| works(links, *relay) && now.since(*at) < self.max_silence);
        self.broken_since.retain(|peer, _| links.contains_key(peer) && !works(links, *peer));
        let mut probes = Vec::new();
        let mut changes = Vec::new();
        for (&peer, link) in links.iter().filter(|(_, link)| **link != Link::TwoWay) {
            if now.since(*self.broken_since.entry(peer).or_insert(now)) < self.max_silence * GRACE_TIMEOUTS {
                continue;
            }
            probes.extend(self.probes_for(peer));
            let Some(&(relay, _)) = self.probed.get(&peer) else { continue };
            self.routes.insert(peer, relay);
            if (routes_before.get(&peer), links_before.get(&peer)) != (Some(&relay), Some(link)) {
                changes.push(Change::Relayed { peer, relay });
            }
        }
        let ended = routes_before.into_keys().filter(|peer| !self.routes.contains_key(peer));
        changes.extend(ended.map(Change::Direct));
        (probes, changes)
    }

    fn probes_for(&self, peer: NodeId) -> Vec<(NodeId, Outgoing)> {
        let probe =
            self.path_to(peer).and_then(|(own, peer)| Relayed::probe(own, peer).encode(self.own).ok());
        let relays = self.links.keys().filter(|relay| works(&self.links, **relay));
        relays.filter_map(|relay| Some((*relay, probe.clone()?))).collect()
    }

    fn path_to(&self, peer: NodeId) -> Option<(Endpoint, Endpoint)> {
        Some((*self.endpoints.get(&self.own.node)?, *self.endpoints.get(&peer)?))
    }

    /// The relay and the frame to send to it, or `None` if `frame` must use the direct link.
    pub(crate) fn wrap(&self, to: NodeId, frame: &Outgoing) -> Option<(NodeId, Outgoing)> {
        let relay = *self.routes.get(&to)?;
        let (origin, target) = self.path_to(to)?;
        Some((relay, Relayed::wrap(origin, target, frame)?.encode(self.own).ok()?))
    }

    /// Handles a frame for which [`Frame::is_relayed`] holds.
    pub(crate) fn receive(&mut self, frame: Frame<'_>, now: Time) -> Result<Arrival, WireError> {
        let sender = frame.prefix().from;
        let relayed = frame.relayed()?;
        let origin = relayed.origin.node;
        let target = relayed.target.node;
        // A member at another address is another acceptor, so all three nodes must mean the same processes.
        let is_known = |endpoint: Endpoint| self.endpoints.get(&endpoint.node) == Some(&endpoint);
        if !is_known(relayed.origin) || !is_known(relayed.target) || !works(&self.links, sender) {
            return Ok(Arrival::Ignore);
        }
        Ok(match (sender == origin, target == self.own.node) {
            // Only a frame that comes straight from its origin is forwarded, so none can loop.
            (true, false) if works(&self.links, target) => {
                Arrival::Forward(target, relayed.encode(self.own)?)
            }
            (false, true) if relayed.is_probe() => {
                // Keep the first relay for as long as it works. Its probe was the fastest.
                let (relay, at) = self.probed.entry(origin).or_insert((sender, now));
                if *relay == sender {
                    *at = now;
                }
                Arrival::Ignore
            }
            (false, true) => Arrival::Deliver(relayed.into_frame()?),
            _ => Arrival::Ignore,
        })
    }
}

fn works(links: &SmallMap<NodeId, Link>, peer: NodeId) -> bool {
    links.get(&peer) == Some(&Link::TwoWay)
}
