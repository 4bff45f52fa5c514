//! The server's metrics in Prometheus' text format.

use std::{sync::Arc, time::Duration};

use kvstore_engine::changes::{ConsumerLag, consumer_lags};
use paxos::{
    internal::tasks::join_all,
    metrics::{Exposition, Kind},
};
use paxos_server::internal::errors;
use tokio::time::timeout;

use super::status::is_stopping;
use crate::{
    cluster::{Cluster, LOCAL, Replica},
    services::{Services, metrics::Metrics},
    settings::cgroup,
};

/// For a state machine that is running a long command.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// Of each change stream.
const MAX_CONSUMER_GROUPS: usize = 100;

pub(crate) async fn expose(cluster: &Cluster, services: &Services, to: &mut Exposition) {
    let Services { metrics, clients, pubsub, tracking, .. } = services;
    let totals = cluster.recent_totals().await;
    commands(to, metrics);
    for (name, help, counter) in [
        ("kvstore_forwarded_total", "Commands for groups that another node led", &metrics.forwarded),
        (
            "kvstore_expired_keys_total",
            "Expired keys removed from groups that this node leads",
            &cluster.expiry.removed,
        ),
        ("kvstore_authentication_failures_total", "Failed logins", &services.auth.users.failed_logins),
        (
            "kvstore_refused_clients_total",
            "Connections rejected by maxclients or protected mode",
            &metrics.refused_clients,
        ),
        ("kvstore_messages_published_total", "Messages published by this node's clients", &pubsub.published),
        (
            "kvstore_messages_delivered_total",
            "Messages delivered to this node's subscribers",
            &pubsub.delivered,
        ),
        ("kvstore_messages_unsent_total", "Messages not sent to a disconnected or slow node", &pubsub.unsent),
        (
            "kvstore_slow_subscribers_total",
            "Subscribers disconnected for falling behind",
            &clients.push_limit_disconnects,
        ),
        (
            "kvstore_invalidations_total",
            "Invalidation messages for client-side caching",
            &tracking.invalidations,
        ),
        (
            "kvstore_http_evicted_total",
            "HTTP connections closed in favor of newer ones",
            &metrics.http_evicted,
        ),
    ] {
        to.family(name, Kind::Counter, help);
        to.value(&[], counter.get());
    }
    for (name, help, value) in [
        ("kvstore_keyspace_hits_total", "Keys that this node's reads found", services.stats.keyspace_hits()),
        ("kvstore_keyspace_misses_total", "Keys that they did not find", services.stats.keyspace_misses()),
        ("kvstore_connections_total", "Client connections accepted", clients.total()),
        (
            "kvstore_client_received_bytes_total",
            "Bytes read from Redis clients",
            clients.received_bytes.get(),
        ),
        ("kvstore_client_sent_bytes_total", "Bytes written to Redis clients", clients.sent_bytes.get()),
    ] {
        to.family(name, Kind::Counter, help);
        to.value(&[], value);
    }
    to.family("kvstore_log_dropped_lines_total", Kind::Counter, "Log lines that could not be written");
    to.value(&[], errors().dropped());

    let replicas = cluster.replicas.local();
    let parked = replicas.iter().map(|replica| replica.parked()).sum();
    let expiring = totals.iter().map(|(_, totals)| totals.expiring_keys).sum();
    for (name, help, value) in [
        ("kvstore_connected_clients", "Connected clients", clients.len() as u64),
        ("kvstore_subscribers", "Clients with a subscription", pubsub.local.client_count() as u64),
        ("kvstore_tracking_clients", "Clients with CLIENT TRACKING on", tracking.counts().clients as u64),
        ("kvstore_max_clients", "The maxclients setting", services.tuning.client_limit()),
        ("kvstore_http_connections", "Open HTTP connections", metrics.http_connections.get()),
        ("kvstore_stopping", "1 while this node shuts down", is_stopping(cluster).into()),
        ("kvstore_level", "The active cluster version", cluster.version.active().0.into()),
        ("kvstore_parked_requests", "Commands that are waiting for a leader", parked),
        ("kvstore_expires", "Keys with a TTL on this node", expiring),
    ] {
        to.family(name, Kind::Gauge, help);
        to.value(&[], value);
    }

    let per_group = || totals.iter().copied();
    to.family("kvstore_keys", Kind::Gauge, "Keys in this node's replica of the group");
    per_group().for_each(|(group, totals)| to.value(&[("group", &group)], totals.keys));
    to.family("kvstore_data_bytes", Kind::Gauge, "Size of those keys and their values");
    per_group().for_each(|(group, totals)| to.value(&[("group", &group)], totals.bytes));

    to.family("kvstore_cluster", Kind::Gauge, "Always 1; the label is the name of the cluster");
    to.value(&[("cluster", &cluster.settings.cluster)], 1);
    placement(to, cluster);
    consumer_groups(to, cluster).await;
    services.quota.expose(to);
    if let Some(store) = cluster.value_store() {
        store.expose(to);
    }
    cluster.directory.tls().expose(to);
    to.family("kvstore_cgroup_memory_limit_bytes", Kind::Gauge, "Memory limit of the container; 0 if none");
    to.value(&[], cgroup::memory_limit().unwrap_or_default());
}

async fn consumer_groups(to: &mut Exposition, cluster: &Cluster) {
    let replicas = cluster.replicas.local();
    let read = |replica: &Arc<Replica>| {
        timeout(
            MAX_WAIT,
            replica.inspect(LOCAL, |machine| consumer_lags(machine.store(), MAX_CONSUMER_GROUPS)),
        )
    };
    let lags = join_all(replicas.iter().map(read)).await;
    let mut gauge = |name, help, value: fn(&ConsumerLag) -> u64| {
        to.family(name, Kind::Gauge, help);
        for (replica, lags) in replicas.iter().zip(&lags) {
            for lag in lags.iter().flatten().flatten() {
                to.value(&[("group", &replica.id()), ("consumer_group", &lag.name)], value(lag));
            }
        }
    };
    gauge("kvstore_change_consumer_lag", "Changes that a consumer group has not received", |it| it.changes);
    gauge("kvstore_change_consumer_gap", "1 if the change stream no longer has what it needs", |it| {
        it.has_gap.into()
    });
}

fn placement(to: &mut Exposition, cluster: &Cluster) {
    let map = cluster.sharding.map();
    for (name, help, value) in [
        ("kvstore_sharded", "1 if each group is on only its voters", u64::from(map.is_some())),
        (
            "kvstore_placement_waiting",
            "1 while placement is paused, or cannot do what its policy requires",
            map.as_ref().is_some_and(|map| map.waiting.is_some() || map.policy.paused).into(),
        ),
    ] {
        to.family(name, Kind::Gauge, help);
        to.value(&[], value);
    }
}

fn commands(to: &mut Exposition, metrics: &Metrics) {
    let used = || metrics.commands.iter().filter(|command| command.calls() > 0);
    to.family("kvstore_commands_total", Kind::Counter, "Commands answered");
    for command in used() {
        to.value(&[("cmd", &command.name), ("result", &"ok")], command.done.get());
        to.value(&[("cmd", &command.name), ("result", &"error")], command.failed.get());
    }
    to.value(&[("cmd", &"unknown"), ("result", &"error")], metrics.unknown_commands.get());
    to.family(
        "kvstore_command_duration_seconds",
        Kind::Histogram,
        "Time from reading a command to its reply",
    );
    used().for_each(|command| to.histogram(&[("cmd", &command.name)], &command.duration.snapshot()));
}
