//! Distributes the state machines' events to subscribers, blocked clients and tracking clients. It runs in
//! its own task, so the state machines never wait for it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use kvstore_engine::{
    DATABASES,
    events::{Classes, Event, Feed, Notification},
};
use paxos::internal::tasks::join_all;

use super::{
    blocking::BlockedClients,
    events::{Consumer, EventFilter},
    monitor::Monitors,
    pubsub::PubSub,
    tracking::{StaleKeys, Tracking},
};
use crate::{cluster::Cluster, settings::Tuning};

/// The task yields after this many events.
const EVENTS_PER_SLICE: usize = 256;

#[derive(Debug)]
pub(crate) struct Notifier {
    filter: Arc<EventFilter>,
    tuning: Arc<Tuning>,
    pubsub: Arc<PubSub>,
    blocked: Arc<BlockedClients>,
    tracking: Arc<Tracking>,
    monitors: Arc<Monitors>,
    /// Whether a script has published a message since startup.
    scripts_publish: AtomicBool,
}

impl Notifier {
    pub(crate) const fn new(
        filter: Arc<EventFilter>,
        tuning: Arc<Tuning>,
        pubsub: Arc<PubSub>,
        blocked: Arc<BlockedClients>,
        tracking: Arc<Tracking>,
        monitors: Arc<Monitors>,
    ) -> Self {
        Self { filter, tuning, pubsub, blocked, tracking, monitors, scripts_publish: AtomicBool::new(false) }
    }

    pub(crate) fn set_feed(&self, feed: Feed) {
        self.filter.set_feed(feed);
    }

    /// Whether a client of this node is waiting to hear of writes, which may arrive through other nodes.
    pub(crate) fn is_listening(&self) -> bool {
        let publishes =
            self.tuning.keyspace_events().classes() != Classes::NONE || self.scripts_publish.load(Relaxed);
        self.blocked.is_active()
            || self.tracking.counts().clients > 0
            || (publishes && self.pubsub.local.client_count() > 0)
    }

    /// Never returns.
    pub(crate) async fn run(&self, cluster: &Cluster) {
        self.filter.set(Consumer::Notifications, self.tuning.keyspace_events().classes());
        let groups = 0..cluster.replicas.groups();
        tokio::join!(
            self.distribute(cluster),
            self.tracking.redirects.run(&cluster.calls),
            self.tracking.enforce_key_limit(),
            self.wake_on_topology_changes(cluster),
            join_all(groups.map(|group| self.tracking.guard_against_staleness(cluster, group))),
        );
    }

    async fn distribute(&self, cluster: &Cluster) {
        loop {
            // A batch contains whole writes, so the keys of one write are invalidated in one message.
            let mut stale = StaleKeys::default();
            let batch = self.filter.feed().next().await;
            let mut slices = batch.chunks(EVENTS_PER_SLICE).peekable();
            while let Some(slice) = slices.next() {
                slice.iter().for_each(|notification| self.notify(cluster, notification));
                self.tracking.collect(slice, &mut stale);
                if slices.peek().is_none() {
                    self.tracking.invalidate(std::mem::take(&mut stale));
                }
                tokio::task::yield_now().await;
            }
            if self.filter.feed().take_loss() {
                self.disconnect_subscribers();
            }
        }
    }

    /// Disconnects the subscribers for which lost events may have had a message.
    fn disconnect_subscribers(&self) {
        let scripts_publish = self.scripts_publish.load(Relaxed);
        if scripts_publish || self.tuning.keyspace_events().classes() != Classes::NONE {
            self.pubsub
                .local
                .disconnect(Duration::ZERO, |channel| scripts_publish || channel.starts_with(b"__key"));
        }
    }

    /// A blocked client may have to be redirected to another node.
    async fn wake_on_topology_changes(&self, cluster: &Cluster) {
        let mut changes = cluster.view.subscribe();
        while changes.changed().await.is_ok() {
            self.blocked.wake_all();
        }
    }

    fn notify(&self, cluster: &Cluster, Notification { event, is_new }: &Notification) {
        match event {
            Event::Reset => self.blocked.wake_all(),
            Event::Published { is_sharded, channel, message } if *is_new => {
                self.scripts_publish.store(true, Relaxed);
                // In a sharded cluster only the script's own node has this event, and most others have no replica.
                if cluster.sharding.is_on() {
                    self.pubsub.publish(cluster.peers.node().as_deref(), *is_sharded, channel, message);
                } else {
                    self.pubsub.deliver(*is_sharded, channel, message);
                }
            }
            Event::ScriptCall { database, arguments } if *is_new => {
                self.monitors.observe_script_call(*database, arguments);
            }
            Event::Published { .. } | Event::ScriptCall { .. } => {}
            Event::Key { class: Classes::CHANGE_STREAM, key, .. } => {
                (0..DATABASES).for_each(|database| self.blocked.wake(Classes::CHANGE_STREAM, database, key));
            }
            Event::Key { class, name, database, key, .. } => {
                self.blocked.wake(*class, *database, key);
                let setting = self.tuning.keyspace_events();
                let is_wanted = setting.classes().intersects(*class) && self.pubsub.local.client_count() > 0;
                if !*is_new || !is_wanted || !publishes_events_of(cluster, key) {
                    return;
                }
                if setting.has_keyspace() {
                    let channel = [format!("__keyspace@{database}__:").as_bytes(), key].concat();
                    self.pubsub.deliver(false, &channel, name.as_bytes());
                }
                if setting.has_keyevent() {
                    self.pubsub.deliver(false, format!("__keyevent@{database}__:{name}").as_bytes(), key);
                }
            }
        }
    }
}

/// Redis Cluster clients subscribe on every master, so a master publishes only the events of its own hash
/// slots. Unless the cluster is sharded, a node that leads no group is listed as a replica of all slots.
fn publishes_events_of(cluster: &Cluster, key: &[u8]) -> bool {
    let leads = |group| cluster.view.last_leader(group) == Some(cluster.settings.node);
    !cluster.is_redis_cluster()
        || leads(cluster.shards.group_of(key))
        || !cluster.sharding.is_on() && !(0..cluster.replicas.groups()).any(leads)
}
