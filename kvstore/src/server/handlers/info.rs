//! `INFO`.

use std::{
    fmt::{Display, Write as _},
    sync::LazyLock,
    time::UNIX_EPOCH,
};

use kvstore_engine::Machine;
use paxos::internal::{SmallMap, tasks::join_all};
use paxos_server::internal::{cpu_seconds, resident_bytes};

use crate::{
    cluster::{Cluster, LOCAL, Replica},
    resp::{is, write},
    server::{
        context::{ALWAYS, Context, Env, HandlerResult, Row, run_async},
        role::{REDIS_VERSION, Role, redis_mode},
        sentinel::{Instances, master_names, other_sentinels},
    },
    services::{
        Services,
        catalog::Traits,
        clients::{Port, Session, SubscriptionKind},
    },
};

pub(super) const ROWS: &[Row] =
    &[Row::new("info", -1, ALWAYS, run_async!(info), "Returns information about this node")
        .traits(Traits::SENTINEL.and(Traits::DIAGNOSTIC))];

const SECTIONS: &[&str] = &[
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "CPU",
    "Commandstats",
    "Errorstats",
    "Latencystats",
    "Cluster",
    "Tiering",
    "Keyspace",
];
const SENTINEL_SECTIONS: &[&str] = &["Server", "Clients", "Stats", "CPU", "Sentinel"];

pub(super) const RESET_STATS_REQUEST: &[u8] = b"reset-stats";

/// Changes with every start of the process.
static RUN_ID: LazyLock<String> =
    LazyLock::new(|| format!("{:032x}{:08x}", fastrand::u128(..), fastrand::u32(..)));

#[derive(Default)]
struct Fields(String);

impl Fields {
    fn add(&mut self, name: impl Display, value: impl Display) {
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    /// Adds a size in bytes, and its `_human` variant.
    fn add_size(&mut self, name: &str, bytes: u64) {
        self.add(name, bytes);
        self.add(format_args!("{name}_human"), human(bytes));
    }
}

async fn info(cx: &mut Context<'_>) -> HandlerResult {
    let env = cx.env;
    let session = &*cx.session;
    let args = cx.args;
    let asks_for = |name| args.from(1).any(|given| is(given, name));
    let everything = asks_for("all") || asks_for("everything");
    let default = args.len() == 1 || asks_for("default");
    let mut out = Fields::default();
    for &section in if session.endpoints.port == Port::Data { SECTIONS } else { SENTINEL_SECTIONS } {
        if !(everything
            || asks_for(section)
            || (default && !["Commandstats", "Latencystats"].contains(&section)))
        {
            continue;
        }
        let separator = if out.0.is_empty() { "" } else { "\r\n" };
        let _ = write!(out.0, "{separator}# {section}\r\n");
        match section {
            "Server" => server(&mut out, env, session),
            "Clients" => clients(&mut out, env.services, session),
            "Memory" => {
                memory(&mut out, env.services);
                scripts(&mut out, env.cluster).await;
            }
            "Persistence" => persistence(&mut out, env),
            "Stats" => stats(&mut out, env),
            "Replication" => replication(&mut out, env.cluster, session),
            "Sentinel" => sentinel(&mut out, env.cluster, session),
            "CPU" => {
                let (user, system) = cpu_seconds().unwrap_or_default();
                out.add("used_cpu_sys", format_args!("{system:.6}"));
                out.add("used_cpu_user", format_args!("{user:.6}"));
            }
            "Commandstats" => command_stats(&mut out, env.services),
            "Errorstats" => {
                for (code, count) in &*env.services.stats.errors() {
                    out.add(format_args!("errorstat_{code}"), format_args!("count={count}"));
                }
            }
            "Latencystats" => latency_stats(&mut out, env.services),
            "Tiering" => tiering(&mut out, env.cluster),
            "Cluster" => out.add("cluster_enabled", u8::from(env.cluster.is_redis_cluster())),
            _ => keyspace(&mut out, env.cluster, session).await,
        }
    }
    write::bulk(cx.reply, out.0.as_bytes());
    Ok(())
}

fn server(out: &mut Fields, Env { cluster, services, .. }: Env<'_>, session: &Session) {
    let settings = &cluster.settings;
    let uptime = services.started.elapsed().as_secs();
    let sentinel =
        cluster.directory.own_sentinel_address().filter(|_| session.endpoints.port == Port::Sentinel);
    out.add("redis_version", REDIS_VERSION);
    out.add("redis_mode", redis_mode(cluster, session));
    out.add("kvstore_version", env!("CARGO_PKG_VERSION"));
    out.add("os", std::env::consts::OS);
    out.add("arch_bits", usize::BITS);
    out.add("process_id", std::process::id());
    out.add("run_id", &*RUN_ID);
    out.add("tcp_port", sentinel.unwrap_or(&settings.addresses).host_and_port().1);
    out.add("server_time_usec", UNIX_EPOCH.elapsed().unwrap_or_default().as_micros());
    out.add("uptime_in_seconds", uptime);
    out.add("uptime_in_days", uptime / 86_400);
    out.add("availability_zone", cluster.directory.zone());
    out.add("kvstore_node_id", settings.node);
    out.add("kvstore_cluster", &settings.cluster);
    let identity = cluster.replicas.first().and_then(Replica::identity);
    out.add("kvstore_cluster_identity", identity.map_or("none".into(), |identity| identity.to_string()));
    out.add("kvstore_storage", &settings.storage);
    out.add("kvstore_groups", cluster.replicas.groups());
    out.add("kvstore_config_overrides", services.config.overridden().join(" "));
}

fn clients(out: &mut Fields, services: &Services, session: &Session) {
    let clients =
        services.clients.collect(|session| Some((session.handle.buffered(), session.handle.is_blocked())));
    let largest = |buffer: usize| clients.iter().map(|(buffered, _)| buffered[buffer]).max().unwrap_or(0);
    out.add("connected_clients", clients.len());
    out.add("cluster_connections", 0);
    out.add("maxclients", services.tuning.client_limit());
    out.add("client_recent_max_input_buffer", largest(0));
    out.add("client_recent_max_output_buffer", largest(1));
    out.add("blocked_clients", clients.iter().filter(|(_, is_blocked)| *is_blocked).count());
    out.add("total_blocking_keys", services.blocked.key_count());
    out.add("tracking_clients", services.tracking.counts().clients);
    out.add("pubsub_clients", services.pubsub.local.client_count());
    out.add("kvstore_this_client", session.id);
}

fn memory(out: &mut Fields, services: &Services) {
    let used = services.quota.memory.tracker.used_memory();
    let resident = resident_bytes().unwrap_or_default();
    out.add_size("used_memory", used);
    out.add_size("used_memory_rss", resident);
    out.add_size("used_memory_peak", services.stats.observe_memory(used));
    // An empty Redis uses about 1 MiB. Without this floor, an empty node would report a ratio in the
    // millions.
    out.add("mem_fragmentation_ratio", format_args!("{:.2}", resident as f64 / used.max(1 << 20) as f64));
    out.add_size("maxmemory", services.tuning.max_memory.get());
    out.add("kvstore_effective_maxmemory", services.quota.memory.limit().unwrap_or_default());
    out.add("maxmemory_policy", services.quota.memory.policy());
    out.add("mem_clients_normal", services.clients.memory());
    out.add("mem_not_counted_for_evict", 0);
    out.add("lazyfree_pending_objects", 0);
    out.add("lazyfreed_objects", 0);
}

fn tiering(out: &mut Fields, cluster: &Cluster) {
    out.add("value_cache_enabled", u8::from(cluster.value_store().is_some()));
    let Some(store) = cluster.value_store() else { return };
    let report = store.report();
    out.add("value_cache_engine", report.engine);
    out.add_size("value_cache_capacity_bytes", report.capacity_bytes);
    out.add_size("value_cache_resident_bytes", report.resident_bytes);
    out.add_size("value_cache_disk_bytes", report.disk_bytes);
    out.add_size("value_cache_file_bytes", report.file_bytes);
    out.add("value_cache_hits", report.hits);
    out.add("value_cache_misses", report.misses);
    out.add("value_cache_miss_rate", format!("{:.4}", report.miss_rate));
}

/// Every group has a copy of the libraries, and of the scripts from `SCRIPT LOAD`, so this reports the first
/// local replica that answers.
async fn scripts(out: &mut Fields, cluster: &Cluster) {
    let read = |machine: &Machine| (machine.store().script_count(), machine.store().functions().clone());
    for replica in cluster.residents() {
        if let Ok((scripts, functions)) = replica.inspect(LOCAL, read).await {
            out.add("number_of_cached_scripts", scripts);
            out.add("number_of_functions", functions.function_count());
            out.add("number_of_libraries", functions.sources().len());
            return;
        }
    }
}

/// Every acknowledged write is on disk, so there are never unsaved changes.
fn persistence(out: &mut Fields, Env { cluster, services, .. }: Env<'_>) {
    let is_failing = services.quota.usage.disk_full.get() > 0
        || cluster.residents().iter().any(|it| it.halted().is_some());
    let status = if is_failing { "err" } else { "ok" };
    out.add("loading", 0);
    out.add("rdb_changes_since_last_save", 0);
    out.add("rdb_bgsave_in_progress", 0);
    out.add("rdb_last_save_time", UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
    out.add("rdb_last_bgsave_status", status);
    out.add("aof_enabled", 1);
    out.add("aof_rewrite_in_progress", 0);
    out.add("aof_last_bgrewrite_status", status);
    out.add("aof_last_write_status", status);
}

/// The fields that `CONFIG RESETSTAT` resets, with their values since startup.
fn counters(Env { cluster, services, .. }: Env<'_>) -> Vec<(&'static str, u64)> {
    let Services { clients, metrics, stats, .. } = services;
    let failed: u64 = metrics.commands.iter().map(|command| command.failed.get()).sum();
    let disconnects = clients.buffer_limit_disconnects.get() + clients.push_limit_disconnects.get();
    vec![
        ("total_connections_received", clients.total()),
        ("total_commands_processed", metrics.answered()),
        ("total_net_input_bytes", clients.received_bytes.get()),
        ("total_net_output_bytes", clients.sent_bytes.get()),
        ("rejected_connections", metrics.refused_clients.get()),
        ("expired_keys", cluster.expiry.removed.get()),
        ("evicted_keys", services.quota.memory.tracker.evicted_keys()),
        ("keyspace_hits", stats.keyspace_hits()),
        ("keyspace_misses", stats.keyspace_misses()),
        ("total_error_replies", failed + metrics.unknown_commands.get()),
        ("client_output_buffer_limit_disconnections", disconnects),
        ("acl_access_denied_auth", services.auth.users.failed_logins.get()),
    ]
}

pub(super) fn reset_stats(env: Env<'_>) {
    env.services.stats.reset(counters(env).into_iter().collect(), &env.services.metrics.commands);
}

fn stats(out: &mut Fields, env: Env<'_>) {
    let Services { pubsub, stats, tracking, traffic, .. } = env.services;
    let tracked = tracking.counts();
    let last = traffic.recent().pop().unwrap_or_default();
    out.add("instantaneous_ops_per_sec", (last.reads + last.writes) as u64);
    counters(env).into_iter().for_each(|(name, value)| out.add(name, stats.since_reset(name, value)));
    out.add("pubsub_channels", pubsub.local.name_count(SubscriptionKind::Channel));
    out.add("pubsub_patterns", pubsub.local.name_count(SubscriptionKind::Pattern));
    out.add("pubsubshard_channels", pubsub.local.name_count(SubscriptionKind::Shard));
    out.add("tracking_total_keys", tracked.keys);
    out.add("tracking_total_items", tracked.items);
    out.add("tracking_total_prefixes", tracked.prefixes);
}

fn replication(out: &mut Fields, cluster: &Cluster, session: &Session) {
    let role = Role::of(cluster, session);
    out.add("role", role.name());
    let first = cluster.replicas.first();
    // As in `ROLE`, the offset is the first group's last applied slot.
    let offset = first.map_or(0, |replica| replica.metrics().applied_index.get());
    if let Role::Replica(master) = role {
        let is_up = master.is_some();
        let master = master.unwrap_or_default();
        out.add("master_host", master.host_and_port().0);
        out.add("master_port", master.host_and_port().1);
        out.add("master_link_status", if is_up { "up" } else { "down" });
        out.add("master_last_io_seconds_ago", if is_up { 0 } else { -1 });
        out.add("master_sync_in_progress", u8::from(is_up && !first.is_some_and(Replica::has_caught_up)));
        out.add("slave_read_repl_offset", offset);
        out.add("slave_repl_offset", offset);
        if !is_up {
            out.add("master_link_down_since_seconds", cluster.availability.leaderless_for().as_secs());
        }
        out.add("slave_priority", 100);
        out.add("slave_read_only", 0);
        out.add("replica_announced", 1);
    }
    out.add("connected_slaves", 0);
    out.add("master_repl_offset", offset);
    out.add("kvstore_role", if first.is_some_and(Replica::is_leader) { "leader" } else { "follower" });
    out.add(
        "kvstore_leader",
        first.and_then(Replica::leader).map_or("none".into(), |leader| leader.node.to_string()),
    );
}

fn sentinel(out: &mut Fields, cluster: &Cluster, session: &Session) {
    let instances = Instances::of(cluster, session.endpoints.listener);
    let names = master_names(cluster);
    out.add("sentinel_masters", if instances.is_some() { names.len() } else { 0 });
    out.add("sentinel_tilt", 0);
    let Some(Instances { master, replicas }) = instances else { return };
    let status = if master.is_down { "sdown" } else { "ok" };
    let address = master.address();
    let slaves = replicas.len();
    let sentinels = other_sentinels(cluster, session.endpoints).len() + 1;
    for (number, name) in names.iter().enumerate() {
        let value =
            format!("name={name},status={status},address={address},slaves={slaves},sentinels={sentinels}");
        out.add(format!("master{number}"), value);
    }
}

fn command_stats(out: &mut Fields, services: &Services) {
    for (name, stats) in services.stats.commands(&services.metrics.commands) {
        let calls = stats.calls;
        let failed = stats.failed;
        let micros = stats.durations.sum * 1e6;
        let mean = micros / calls.max(1) as f64;
        let rejected = stats.rejected;
        let value = format!(
            "calls={calls},usec={micros:.0},usec_per_call={mean:.2},rejected_calls={rejected},failed_calls={failed}"
        );
        out.add(format!("cmdstat_{name}"), value);
    }
}

fn latency_stats(out: &mut Fields, services: &Services) {
    let commands = services.stats.commands(&services.metrics.commands).into_iter();
    for (name, stats) in commands.filter(|(_, stats)| stats.calls > 0) {
        let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|quantile| stats.durations.quantile(quantile) * 1e6);
        out.add(
            format!("latency_percentiles_usec_{name}"),
            format!("p50={p50:.3},p99={p99:.3},p99.9={p999:.3}"),
        );
    }
}

/// Sums each database over the visible groups, as the local replicas have them.
async fn keyspace(out: &mut Fields, cluster: &Cluster, session: &Session) {
    let now = cluster.now().unwrap_or_default();
    let count = move |machine: &Machine| {
        let store = machine.store();
        let mut counts = Vec::new();
        for (number, keyspace) in store.databases().filter(|(_, keyspace)| !keyspace.is_empty()) {
            counts.push((
                number,
                keyspace.len(),
                keyspace.expiring_keys(),
                keyspace.average_ttl(now.max(store.clock())),
            ));
        }
        counts
    };
    let groups = cluster.visible_groups(session.endpoints.listener).into_iter();
    let counts =
        join_all(groups.filter_map(|group| Some(cluster.replicas.get(group)?.inspect(LOCAL, count)))).await;
    let mut sums: SmallMap<u8, (u64, u64, u128)> = SmallMap::new();
    for (number, keys, expiring, average_ttl) in counts.into_iter().flatten().flatten() {
        let sum = sums.entry(number).or_default();
        *sum = (sum.0 + keys, sum.1 + expiring, sum.2 + u128::from(average_ttl) * u128::from(expiring));
    }
    for (number, (keys, expiring, total_ttl)) in sums {
        let average_ttl = total_ttl / u128::from(expiring.max(1));
        out.add(format!("db{number}"), format!("keys={keys},expires={expiring},avg_ttl={average_ttl}"));
    }
}

/// A size in Redis' format.
fn human(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("T", 40), ("G", 30), ("M", 20), ("K", 10)];
    match UNITS.iter().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) => format!("{:.2}{unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_as_in_redis() {
        for (bytes, expected) in
            [(0, "0B"), (1023, "1023B"), (1_311_648, "1.25M"), (25_276_178_432, "23.54G")]
        {
            assert_eq!(human(bytes), expected);
        }
    }
}
