//! `INFO`: facts about this node, in the form that Redis clients and tools read.

use std::{collections::BTreeMap, fmt::Write as _, sync::LazyLock};

use paxos::{Slot, node::Read};

use super::{ALWAYS, Context, Row, Run, Told, sentinel::other_sentinels};
use crate::{
    machine::{DATABASES, operations as op},
    net::ListenerKind as Door,
    resp::{Args, Value, is, write},
    server::{
        Session, Shared,
        metrics::process_usage,
        pubsub::subscriptions::Kind,
        sentinel::{Instances, Port, master_names},
        topology::Role,
    },
};

pub(super) const ROWS: &[Row] =
    &[Row::new("info", -1, ALWAYS, Run::Later(|cx| Box::pin(info(cx))), "Returns facts about this node")];

async fn info(cx: &mut Context<'_>) -> Told {
    let text = text(cx.shared, cx.args, cx.session).await;
    write::bulk(cx.reply, text.as_bytes());
    Ok(())
}

/// The version of Redis whose commands' behaviour is followed.
pub(super) const REDIS_VERSION: &str = "7.4.0";

const SECTIONS: [&str; 10] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "CPU",
    "Commandstats",
    "Cluster",
    "Keyspace",
];

/// The sections on the Sentinel port.
const SENTINEL_SECTIONS: [&str; 5] = ["Server", "Clients", "Stats", "CPU", "Sentinel"];

/// The sections asked for; how often each command was called only if everything is.
async fn text(shared: &Shared, args: Args<'_>, session: &Session) -> String {
    let asks_for = |words: &[&str]| args.from(1).any(|name| words.iter().any(|word| is(name, word)));
    let everything = asks_for(&["all", "everything"]);
    let usual = args.len() == 1 || asks_for(&["default"]);
    let mut text = String::new();
    let sections = match session.port {
        Port::Data => &SECTIONS[..],
        Port::Sentinel => &SENTINEL_SECTIONS,
    };
    for &section in sections {
        let is_wanted = everything || asks_for(&[section]) || (usual && section != "Commandstats");
        if !is_wanted {
            continue;
        }
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        let _ = write!(text, "# {section}\r\n");
        if section == "Commandstats" {
            count_commands(shared, &mut text);
            continue;
        }
        for (name, value) in facts(section, shared, session).await {
            let _ = write!(text, "{name}:{value}\r\n");
        }
    }
    text
}

/// How often each command was called, and how long that took.
fn count_commands(shared: &Shared, text: &mut String) {
    for counted in
        shared.metrics.commands.iter().filter(|counted| counted.done.get() + counted.failed.get() > 0)
    {
        let (calls, failed) = (counted.done.get() + counted.failed.get(), counted.failed.get());
        let micros = counted.duration.snapshot().sum * 1e6;
        let _ = write!(
            text,
            "cmdstat_{}:calls={calls},usec={micros:.0},usec_per_call={:.2},rejected_calls=0,failed_calls={failed}\r\n",
            counted.name,
            micros / calls as f64,
        );
    }
}

/// Bytes for people, as Redis writes them.
fn human(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("T", 40), ("G", 30), ("M", 20), ("K", 10)];
    match UNITS.iter().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) => format!("{:.2}{unit}", bytes as f64 / (1_u64 << shift) as f64),
        None => format!("{bytes}B"),
    }
}

/// Another one for each life of a node.
static RUN_ID: LazyLock<String> =
    LazyLock::new(|| format!("{:032x}{:08x}", fastrand::u128(..), fastrand::u32(..)));

async fn facts(section: &str, shared: &Shared, session: &Session) -> Vec<(&'static str, String)> {
    let settings = &shared.settings;
    let text = |text: &str| text.to_owned();
    match section {
        "Server" => vec![
            ("redis_version", text(REDIS_VERSION)),
            ("redis_mode", text(shared.mode(session))),
            ("kvstore_version", text(env!("CARGO_PKG_VERSION"))),
            ("os", text(std::env::consts::OS)),
            ("arch_bits", usize::BITS.to_string()),
            ("process_id", std::process::id().to_string()),
            ("run_id", RUN_ID.clone()),
            ("tcp_port", tcp_port(shared, session)),
            ("uptime_in_seconds", shared.uptime().as_secs().to_string()),
            ("uptime_in_days", (shared.uptime().as_secs() / 86_400).to_string()),
            ("kvstore_node_id", settings.node.to_string()),
            ("kvstore_cluster", settings.cluster.clone()),
            ("kvstore_storage", settings.storage.clone()),
            ("kvstore_groups", shared.groups.len().to_string()),
        ],
        "Clients" => {
            let [requests, answers] = shared.clients.most_waiting();
            vec![
                ("connected_clients", shared.clients.len().to_string()),
                ("cluster_connections", text("0")),
                ("maxclients", shared.tuning.max_clients.get().to_string()),
                ("client_recent_max_input_buffer", requests.to_string()),
                ("client_recent_max_output_buffer", answers.to_string()),
                ("blocked_clients", shared.clients.blocked().to_string()),
                ("total_blocking_keys", shared.watches.keys().to_string()),
                ("tracking_clients", shared.tracking.clients().to_string()),
                ("pubsub_clients", shared.pubsub.clients().to_string()),
                ("kvstore_this_client", session.id.to_string()),
            ]
        }
        "Memory" => {
            let used = process_usage().map_or(0, |(_, bytes)| bytes);
            let most = shared.tuning.max_memory.get();
            vec![
                ("used_memory", used.to_string()),
                ("used_memory_human", human(used)),
                ("used_memory_rss", used.to_string()),
                ("used_memory_rss_human", human(used)),
                ("maxmemory", most.to_string()),
                ("maxmemory_human", human(most)),
                ("maxmemory_policy", text("noeviction")),
                ("mem_clients_normal", shared.clients.waiting_bytes().to_string()),
            ]
        }
        "Persistence" => vec![("loading", text("0")), ("aof_enabled", text("1"))],
        "Stats" => stats(shared),
        "Replication" => replication(shared, session),
        "Sentinel" => sentinel(shared, session),
        "CPU" => {
            let seconds = process_usage().map_or(0.0, |(seconds, _)| seconds);
            // What the kernel did for the node is in the second number.
            vec![("used_cpu_sys", text("0")), ("used_cpu_user", format!("{seconds:.6}"))]
        }
        "Cluster" => vec![("cluster_enabled", u8::from(shared.is_cluster()).to_string())],
        _ => keyspace(shared, session.door).await,
    }
}

fn stats(shared: &Shared) -> Vec<(&'static str, String)> {
    let (clients, pubsub, tracked) = (&shared.clients, &shared.pubsub, shared.tracking.counts());
    let last = shared.traffic.recent().last().copied().unwrap_or_default();
    let facts = [
        ("instantaneous_ops_per_sec", (last.reads + last.writes) as u64),
        ("total_connections_received", clients.total()),
        ("total_commands_processed", shared.metrics.answered()),
        ("rejected_connections", shared.metrics.refused_clients.get()),
        ("expired_keys", shared.gate.expired_keys()),
        ("evicted_keys", 0),
        ("client_output_buffer_limit_disconnections", clients.unread() + pubsub.slow.get()),
        ("pubsub_channels", pubsub.len(Kind::Channel) as u64),
        ("pubsub_patterns", pubsub.len(Kind::Pattern) as u64),
        ("pubsubshard_channels", pubsub.len(Kind::Shard) as u64),
        ("tracking_total_keys", tracked.keys as u64),
        ("tracking_total_items", tracked.items as u64),
        ("tracking_total_prefixes", tracked.prefixes as u64),
    ];
    facts.map(|(name, count)| (name, count.to_string())).into()
}

/// The keys of each database, over the groups of which this node tells.
async fn keyspace(shared: &Shared, door: Door) -> Vec<(&'static str, String)> {
    const NAMES: [&str; DATABASES as usize] = [
        "db0", "db1", "db2", "db3", "db4", "db5", "db6", "db7", "db8", "db9", "db10", "db11", "db12", "db13",
        "db14", "db15",
    ];
    let local = Read::Stale { at_least: Slot::ZERO };
    let mut sums: BTreeMap<i64, [i64; 3]> = BTreeMap::new();
    let answers = shared.ask_all(local, &shared.query(&op::DATABASES, 0, [])).await;
    for group in shared.told_groups(door) {
        let Some(Ok(Value::Array(databases))) = answers.get(group) else { continue };
        for database in databases.chunks(4) {
            if let [
                Value::Integer(number),
                Value::Integer(keys),
                Value::Integer(expires),
                Value::Integer(ttl),
            ] = database
            {
                let sum = sums.entry(*number).or_default();
                // The average over all groups weighs each by its keys that expire.
                *sum = [sum[0] + keys, sum[1] + expires, sum[2].saturating_add(ttl.saturating_mul(*expires))];
            }
        }
    }
    let told = sums.into_iter().filter_map(|(number, [keys, expires, ttl])| {
        let name = NAMES.get(usize::try_from(number).ok()?)?;
        Some((*name, format!("keys={keys},expires={expires},avg_ttl={}", ttl / expires.max(1))))
    });
    told.collect()
}

fn tcp_port(shared: &Shared, session: &Session) -> String {
    let sentinel = shared.sentinel_address.get().filter(|_| session.port == Port::Sentinel);
    sentinel.unwrap_or(&shared.settings.addresses).host_and_port().1.to_owned()
}

fn sentinel(shared: &Shared, session: &Session) -> Vec<(&'static str, String)> {
    let mut masters = Vec::new();
    if let Some(Instances { master, replicas }) = Instances::of(shared, session.door) {
        let status = if master.is_down { "sdown" } else { "ok" };
        let (address, slaves) = (master.address(), replicas.len());
        let sentinels = other_sentinels(shared, session).len() + 1;
        for (field, name) in ["master0", "master1"].into_iter().zip(master_names(shared)) {
            let value = format!(
                "name={name},status={status},address={address},slaves={slaves},sentinels={sentinels}"
            );
            masters.push((field, value));
        }
    }
    [vec![("sentinel_masters", masters.len().to_string()), ("sentinel_tilt", "0".to_owned())], masters]
        .concat()
}

fn replication(shared: &Shared, session: &Session) -> Vec<(&'static str, String)> {
    let role = shared.role(session);
    let mut facts = vec![("role", role.name().to_owned())];
    if let Role::Replica(master) = role {
        let link = if master.is_some() { "up" } else { "down" };
        let master = master.unwrap_or_default();
        let (host, port) = master.host_and_port();
        facts.push(("master_host", host.to_owned()));
        facts.push(("master_port", port.to_owned()));
        facts.push(("master_link_status", link.to_owned()));
    }
    let is_leader = shared.groups.first().is_some_and(paxos::node::Group::is_leader);
    let leader = shared.leader(0).map_or_else(|| "none".to_owned(), |leader| leader.node.to_string());
    facts.push(("connected_slaves", "0".to_owned()));
    facts.push(("kvstore_role", if is_leader { "leader" } else { "follower" }.to_owned()));
    facts.push(("kvstore_leader", leader));
    facts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_written_as_redis_writes_them() {
        for (bytes, expected) in
            [(0, "0B"), (1023, "1023B"), (1_311_648, "1.25M"), (25_276_178_432, "23.54G")]
        {
            assert_eq!(human(bytes), expected);
        }
    }
}
