//! Sentinel's events. Each node derives them from its own view and publishes them to its own subscribers.

use std::future::pending;

use paxos::node::PeerEvent;
use tokio::sync::broadcast::{Receiver, error::RecvError};

use super::instances::{Instance, Instances, master_names};
use crate::{
    cluster::Cluster,
    net::ListenerKind,
    services::{clients::Clients, pubsub::PubSub},
};

/// A channel, and a message in the format of Redis Sentinel.
type Event = (&'static str, String);

/// Publishes an event for every change of the master or its replicas. Never returns.
pub(in crate::server) async fn publish_events(cluster: &Cluster, clients: &Clients, pubsub: &PubSub) {
    let mut changes = cluster.view.subscribe();
    let mut peer_events = cluster.peers.node().map(|node| node.peer_events());
    // Plaintext and TLS clients are given different addresses.
    let mut published = [(ListenerKind::Plain, None), (ListenerKind::Tls, None)];
    loop {
        for (listener, before) in &mut published {
            let now = Instances::of(cluster, *listener);
            if let Some(now) = now.as_ref().filter(|now| before.as_ref() != Some(*now)) {
                // Client IDs are collected in ascending order.
                let recipients = clients.collect(|it| (it.endpoints.listener == *listener).then_some(it.id));
                let is_recipient = |client, _: &_| recipients.binary_search(&client).is_ok();
                for (channel, message) in
                    master_names(cluster).iter().flat_map(|name| events(name, before.as_ref(), now))
                {
                    pubsub.deliver_if(is_recipient, false, channel.as_bytes(), message.as_bytes());
                }
            }
            *before = now;
        }
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = next_peer_event(peer_events.as_mut()) => {}
        }
    }
}

async fn next_peer_event(events: Option<&mut Receiver<PeerEvent>>) {
    let Some(events) = events else { return pending().await };
    if matches!(events.recv().await, Err(RecvError::Closed)) {
        pending::<()>().await;
    }
}

/// The events that lead from `before` to `now`.
fn events(name: &str, before: Option<&Instances>, now: &Instances) -> Vec<Event> {
    let place = |instance: &Instance| format!("{} {}", instance.host, instance.port);
    let master = |master: &Instance| format!("master {name} {}", place(master));
    let switch = |old: &Instance| ("+switch-master", format!("{name} {} {}", place(old), place(&now.master)));
    let sdown = |instance: &Instance| if instance.is_down { "+sdown" } else { "-sdown" };

    // A client that found no master may be subscribed and will not ask again, so announce the master.
    let Some(before) = before else { return vec![switch(&now.master)] };
    let mut events = Vec::new();
    let has_switched = before.master.address() != now.master.address();
    if has_switched {
        // The election can be over before this node has noticed that the old master is down.
        let is_lost = |old: &Instance| old.node == before.master.node && old.is_down;
        if !before.master.is_down && now.replicas.iter().any(is_lost) {
            events.push(("+sdown", master(&before.master)));
        }
        events.push(switch(&before.master));
    } else if before.master.is_down != now.master.is_down {
        events.push((sdown(&now.master), master(&now.master)));
    }
    for replica in &now.replicas {
        let message =
            format!("slave {} {} @ {name} {}", replica.address(), place(replica), place(&now.master));
        let known = before.replicas.iter().find(|known| known.address() == replica.address());
        if known.is_none() {
            events.push(("+slave", message.clone()));
        }
        if known.is_some_and(|known| known.is_down) != replica.is_down {
            events.push((sdown(replica), message));
        }
    }
    events
}

#[cfg(test)]
mod tests {
    use paxos::NodeId;

    use super::*;

    /// Nodes 1 to 3, on the ports 1 to 3.
    fn instances(master: u64, down: &[u64]) -> Instances {
        let instance = |node: u64| Instance {
            node: NodeId(node),
            host: "h".into(),
            port: node.to_string(),
            is_down: down.contains(&node),
        };
        Instances {
            master: instance(master),
            replicas: (1..=3).filter(|node| *node != master).map(instance).collect(),
        }
    }

    fn lines(before: Option<&Instances>, now: &Instances) -> Vec<String> {
        events("m", before, now).iter().map(|(channel, message)| format!("{channel} {message}")).collect()
    }

    #[test]
    fn a_failover_has_the_same_events_whether_or_not_the_loss_was_seen_first() {
        let healthy = instances(1, &[]);
        let lost = instances(1, &[1]);
        let elected = instances(2, &[1]);
        let expected = [
            "+sdown master m h 1",
            "+switch-master m h 1 h 2",
            "+slave slave h:1 h 1 @ m h 2",
            "+sdown slave h:1 h 1 @ m h 2",
        ];
        assert_eq!([lines(Some(&healthy), &lost), lines(Some(&lost), &elected)].concat(), expected);
        assert_eq!(lines(Some(&healthy), &elected), expected);
    }

    #[test]
    fn a_leadership_transfer_reports_no_node_as_down() {
        let expected = ["+switch-master m h 1 h 3", "+slave slave h:1 h 1 @ m h 3"];
        assert_eq!(lines(Some(&instances(1, &[])), &instances(3, &[])), expected);
    }

    #[test]
    fn nodes_that_return_are_reported() {
        let expected = ["-sdown master m h 1", "-sdown slave h:3 h 3 @ m h 1"];
        assert_eq!(lines(Some(&instances(1, &[1, 3])), &instances(1, &[])), expected);
    }

    #[test]
    fn the_first_master_is_announced_as_a_switch() {
        assert_eq!(lines(None, &instances(2, &[])), ["+switch-master m h 2 h 2"]);
    }
}
