//! Publishing and subscribing across the cluster.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use kvstore_engine::events::Subscribers;
use paxos::{Node, NodeId, metrics::Counter};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::{
    broadcast::{self, Checkpoint},
    local::LocalSubscribers,
    losses::{Loss, Losses},
    pattern::matches,
    relay::Relay,
    remote::RemoteSubscribers,
    script_counts,
    sharing::Sharing,
};
use crate::{
    cluster::Cluster,
    coordinator::RequestError,
    services::clients::{ClientHandle, Session, SubscriptionKind as Kind},
};

/// How often checkpoints are sent while clients publish.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after the transport has refused a message. Meanwhile its queue has space for other traffic.
const RETRY_DELAY: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct PubSub {
    relay: Relay,
    losses: Mutex<Losses>,
    pub(crate) local: LocalSubscribers,
    pub(crate) remote: RemoteSubscribers,
    pub(crate) sharing: Sharing,
    /// Messages published by this node's clients.
    pub(crate) published: Counter,
    /// Messages queued for this node's subscribers.
    pub(crate) delivered: Counter,
    /// Messages that could not be sent to another node.
    pub(crate) unsent: Counter,
}

impl PubSub {
    pub(crate) fn subscribe(&self, session: &Session, kind: Kind, name: &[u8]) -> Result<(), RequestError> {
        if let Some(added) = self.local.add(session, kind, name)? {
            self.sharing.mark(kind, &added);
        }
        Ok(())
    }

    pub(crate) fn unsubscribe(&self, session: &Session, kind: Kind, name: &[u8]) {
        if let Some(removed) = self.local.remove(session, kind, name) {
            self.sharing.mark(kind, &removed);
        }
    }

    pub(crate) fn unsubscribe_all(&self, session: &Session) {
        for kind in Kind::ALL.into_iter().filter(|kind| session.handle.subscriptions(*kind) > 0) {
            self.local
                .of_client(session.id, kind)
                .iter()
                .for_each(|name| self.unsubscribe(session, kind, name));
        }
    }

    /// Publishes a message on all nodes; returns the number of recipients.
    pub(crate) fn publish(
        &self,
        node: Option<&Node>,
        is_sharded: bool,
        channel: &[u8],
        payload: &[u8],
    ) -> u64 {
        self.published.increment();
        if let Some(node) = node {
            self.unsent.add(self.relay.publish(node, is_sharded, channel, payload));
        }
        self.deliver(is_sharded, channel, payload) + self.remote.recipients(is_sharded, channel)
    }

    /// Whether publishers must call [`wait_for_capacity`](Self::wait_for_capacity) first.
    pub(crate) fn is_congested(&self) -> bool {
        self.relay.is_congested()
    }

    /// Waits until the other nodes have taken most of the earlier messages.
    pub(crate) async fn wait_for_capacity(&self) {
        self.relay.wait_for_capacity().await;
    }

    /// Handles a message or a checkpoint from another node.
    pub(crate) fn receive(&self, from: NodeId, broadcast: Bytes) {
        if let Some(checkpoint) = Checkpoint::decode(&broadcast) {
            let loss = self.losses().record_checkpoint(from, &checkpoint);
            self.report(&loss);
        } else if let Some((is_sharded, channel, payload)) = broadcast::decode(broadcast) {
            self.losses().record_message(from, &channel);
            self.deliver(is_sharded, &channel, &payload);
        }
    }

    /// Sends backlogs and checkpoints, and watches for failed senders. Never returns.
    pub(crate) async fn run(&self, cluster: &Cluster) {
        struct Finish<'a>(&'a Relay, &'a Cluster);
        impl Drop for Finish<'_> {
            fn drop(&mut self) {
                self.1.peers.node().inspect(|node| self.0.finish(node));
            }
        }
        let _finish = Finish(&self.relay, cluster);
        let retry = async {
            loop {
                self.relay.wait_for_backlog().await;
                sleep(RETRY_DELAY).await;
                cluster.peers.node().inspect(|node| self.unsent.add(self.relay.flush(node, Instant::now())));
            }
        };
        let tick = async {
            let mut ticks = interval(TICK_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                cluster.peers.node().inspect(|node| self.tick(node));
            }
        };
        tokio::join!(retry, tick);
    }

    fn tick(&self, node: &Node) {
        self.unsent.add(self.relay.tick(node, Instant::now()));
        let live = node.peers().into_iter().filter(|peer| peer.alive != Some(false) && !peer.is_witness);
        let loss = self.losses().record_peers(&live.map(|peer| (peer.node, peer.incarnation)).collect());
        self.report(&loss);
    }

    fn report(&self, loss: &Loss) {
        if !loss.buckets.is_empty() {
            self.local.disconnect(loss.age, |channel| loss.may_concern(channel));
        }
    }

    /// Delivers a message to the local subscribers, and returns their number.
    pub(crate) fn deliver(&self, is_sharded: bool, channel: &[u8], payload: &[u8]) -> u64 {
        self.deliver_if(|_, client| !client.is_public, is_sharded, channel, payload)
    }

    /// Like `deliver`, but only to the subscribers whose client ID passes `is_recipient`.
    pub(crate) fn deliver_if(
        &self,
        is_recipient: impl Fn(u64, &ClientHandle) -> bool,
        is_sharded: bool,
        channel: &[u8],
        payload: &[u8],
    ) -> u64 {
        let count = self.local.deliver_if(is_recipient, is_sharded, channel, payload);
        self.delivered.add(count);
        count
    }

    /// The names that have a subscriber on any node and match `pattern`, if it is given.
    pub(crate) fn active(&self, kind: Kind, pattern: Option<&[u8]>) -> Vec<Bytes> {
        let mut names = [self.local.names(kind), self.remote.names(kind)].concat();
        names.retain(|name| pattern.is_none_or(|pattern| matches(pattern, name)));
        names.sort_unstable();
        names.dedup();
        names
    }

    /// The number of subscribers on all nodes.
    pub(crate) fn subscriber_count(&self, kind: Kind, name: &[u8]) -> u64 {
        self.local.count(kind, name) + self.remote.count(kind, name)
    }

    /// The counts for the log entry of a script that has these keys and arguments.
    pub(crate) fn counts_for_script<'a>(&self, arguments: impl Iterator<Item = &'a [u8]>) -> Subscribers {
        script_counts::select(&self.local, &self.remote, arguments)
    }

    fn losses(&self) -> MutexGuard<'_, Losses> {
        self.losses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
