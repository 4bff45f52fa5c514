//! Renders a node's metrics in the Prometheus text format.

use std::{
    fmt::Display,
    string::{String, ToString},
    vec::Vec,
};

use super::running::Node;
use crate::{
    alarm::AlarmKind,
    metrics::{Exposition, Kind, expose},
    support::unwind::lock,
    types::NodeId,
};

impl Node {
    /// The metrics of the node, its groups and its transport, in the Prometheus text format.
    pub fn prometheus(&self) -> String {
        let registrations: Vec<_> =
            lock(&self.groups).values().filter_map(|served| served.handle.1.upgrade()).collect();
        registrations.iter().for_each(|registration| registration.refresh());
        let groups = self.groups().iter().map(|group| (group.id(), group.metrics().clone())).collect();
        let mut to = Exposition::default();
        expose(&mut to, &self.metrics, &groups);
        self.expose_peers(&mut to);
        self.expose_clocks(&mut to);
        self.expose_alarms(&mut to);
        to.into_text()
    }

    /// A group has samples only for the kinds that it has had, because a node may have thousands of groups.
    fn expose_alarms(&self, to: &mut Exposition) {
        let groups = self.groups();
        let of_groups = groups.iter().map(|group| (group.id().to_string(), group.alarms().counts()));
        let all: Vec<_> = of_groups.chain([(String::new(), self.alarms().counts())]).collect();
        let samples =
            || all.iter().flat_map(|(group, counts)| counts.iter().map(move |count| (group, count)));
        to.family(
            "paxos_alarm",
            Kind::Gauge,
            "Active alarms; the group is empty for those of the whole node",
        );
        for (group, (kind, active, _)) in samples() {
            to.value(
                &[("group", group), ("kind", &kind.name()), ("severity", &kind.severity().name())],
                active,
            );
        }
        to.family("paxos_alarms_raised_total", Kind::Counter, "Alarms raised, by kind");
        for kind in AlarmKind::ALL {
            let of_kind = samples().filter(|(_, (other, ..))| other == kind);
            to.value(&[("kind", &kind.name())], of_kind.map(|(_, (.., raised))| raised).sum::<u64>());
        }
    }

    fn expose_clocks(&self, to: &mut Exposition) {
        let clock = self.clock();
        for (name, help, millis) in [
            (
                "paxos_clock_offset_seconds",
                "How far this machine's clock is ahead of most voters' clocks",
                clock.skew_ms(),
            ),
            (
                "paxos_cluster_time_offset_seconds",
                "How far cluster time is ahead of most voters' clocks",
                clock.lead_ms(),
            ),
        ] {
            to.family(name, Kind::Gauge, help);
            to.value(&[], millis.unwrap_or_default() as f64 / 1_000.0);
        }
    }

    fn expose_peers(&self, to: &mut Exposition) {
        use Kind::{Counter, Gauge};
        let transport = &self.environment.transport;
        let peers = self.environment.liveness.peers().into_iter();
        let counters: Vec<_> = peers.map(|peer| (peer, transport.counters(Some(peer)))).collect();
        let health = self.peers();

        let sent = counters.iter().map(|(peer, counters)| (*peer, counters.sent_bytes));
        family(to, "paxos_peer_sent_bytes_total", Counter, "Bytes of frames sent to the peer", sent);
        let received = counters.iter().map(|(peer, counters)| (*peer, counters.received_bytes));
        let help = "Bytes of frames received from the peer";
        family(to, "paxos_peer_received_bytes_total", Counter, help, received);
        let alive = health.iter().map(|peer| (peer.node, u8::from(peer.alive == Some(true))));
        family(to, "paxos_peer_alive", Gauge, "1 if heartbeats from the peer are arriving", alive);
        let connected = health.iter().map(|peer| (peer.node, u8::from(peer.connected)));
        family(to, "paxos_peer_connected", Gauge, "1 if the transport can send to the peer", connected);
        let relayed = health.iter().map(|peer| (peer.node, u8::from(peer.relay.is_some())));
        let help = "1 if the link to the peer is broken and another node relays its messages";
        family(to, "paxos_peer_relayed", Gauge, help, relayed);
        let round_trips = health.iter().filter_map(|peer| Some((peer.node, peer.round_trip?.as_secs_f64())));
        let help = "Smoothed round-trip time to the peer";
        family(to, "paxos_peer_rtt_seconds", Gauge, help, round_trips);
        let connects = counters.iter().map(|(peer, counters)| (*peer, counters.connects));
        family(to, "paxos_peer_connects_total", Counter, "Connections made with the peer", connects);

        let help = "Connections and frames rejected because they came from outside the cluster";
        to.family("paxos_refused_strangers_total", Counter, help);
        to.value(&[], transport.counters(None).refused_strangers);
    }
}

/// Writes a metric with one sample per peer.
fn family<V: Display>(
    to: &mut Exposition,
    name: &'static str,
    kind: Kind,
    help: &str,
    values: impl Iterator<Item = (NodeId, V)>,
) {
    to.family(name, kind, help);
    for (peer, value) in values {
        to.value(&[("peer", &peer)], value);
    }
}
