//! `CLUSTER` and its companions, for clients that send each command to the leader of its slot.

use std::fmt::Write as _;

use bytes::{Bytes, BytesMut};
use kvstore_engine::{Cursor, Flags, HASH_SLOTS, hash_slot};
use paxos::{NodeId, internal::SmallSet};

use super::reply::{list, number_field, texts};
use crate::{
    cluster::{Cluster, Replica, SlotRange, Topology},
    coordinator::{RequestError, invalid},
    resp::{number, write},
    server::{
        context::{ALWAYS, Context, Env, HandlerResult, Row, Run, run_async},
        role::redis_node_id,
    },
    services::catalog::{Subcommand, Traits},
};

const fn row(
    name: &'static str,
    handler: fn(&mut Context<'_>) -> HandlerResult,
    summary: &'static str,
) -> Row {
    Row::new(name, 1, ALWAYS.and(Flags::FAST), Run::Sync(handler), summary)
        .group("cluster")
        .traits(Traits::SETS_CONTEXT)
}

pub(super) const ROWS: &[Row] = &[
    Row::new(
        "cluster",
        -2,
        Flags::STALE,
        run_async!(cluster),
        "Returns the assignment of hash slots to nodes",
    )
    .group("cluster")
    .subcommands(SUBCOMMANDS),
    row("asking", asking, "Has no effect, because slots never migrate"),
    row("readonly", |cx| set_read_only(cx, true), "Serves reads on this node; they remain linearizable"),
    row("readwrite", |cx| set_read_only(cx, false), "Ends READONLY"),
];

const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand::new("countkeysinslot", 3, "<slot>", "Return the number of keys in a slot"),
    Subcommand::new("getkeysinslot", 4, "<slot> <count>", "Return keys of a slot"),
    Subcommand::new("info", 2, "", "Return whether every slot has a leader"),
    Subcommand::new("keyslot", 3, "<key>", "Return the slot of a key"),
    Subcommand::new("leaders", 2, "", "Like SLOTS, but always with each slot's own leader"),
    Subcommand::new("myid", 2, "", "Return this node's ID"),
    Subcommand::new("nodes", 2, "", "Return the nodes and their slots, one per line"),
    Subcommand::new("replicas", 3, "<node-id>", "Return the replicas of a master, in the format of NODES")
        .admin(),
    Subcommand::new("shards", 2, "", "Return the masters with their slots and replicas"),
    Subcommand::new("slaves", 3, "<node-id>", "Same as REPLICAS").admin(),
    Subcommand::new("slots", 2, "", "Return the slots with their nodes, the master first"),
];

fn require_support(cluster: &Cluster) -> HandlerResult {
    if cluster.supports_cluster_commands() {
        Ok(())
    } else {
        Err(invalid!("This instance has cluster support disabled"))
    }
}

fn asking(cx: &mut Context<'_>) -> HandlerResult {
    require_support(cx.env.cluster)?;
    cx.ok()
}

fn set_read_only(cx: &mut Context<'_>, read_only: bool) -> HandlerResult {
    require_support(cx.env.cluster)?;
    cx.session.read_only = read_only;
    cx.ok()
}

async fn cluster(cx: &mut Context<'_>) -> HandlerResult {
    let env = cx.env;
    let args = cx.args;
    let reply = &mut *cx.reply;
    let cluster = env.cluster;
    let own = env.cluster.settings.node;
    require_support(cluster)?;
    cluster.wait_for_leaders().await;
    let per_group = cluster.is_redis_cluster() || cx.subcommand == "leaders";
    let topology = cluster.advertised_topology(per_group, cx.session.endpoints.listener);
    if matches!(cx.subcommand, "nodes" | "shards" | "slots")
        && cluster.is_redis_cluster()
        && !topology.ranges.is_empty()
    {
        cluster.note_advertised(cx.local.masters.insert(topology.masters())).await;
    }
    let nodes = topology.addresses.keys().copied();
    match cx.subcommand {
        "countkeysinslot" => {
            write::count(reply, keys_in_slot(env, args.get(2), usize::MAX).await?.len() as u64);
        }
        "getkeysinslot" => {
            let count = number::integer(args.get(3)).and_then(|count| usize::try_from(count).ok());
            list(
                reply,
                &keys_in_slot(env, args.get(2), count.ok_or_else(|| invalid!("Invalid number of keys"))?)
                    .await?,
            );
        }
        "info" => write::bulk(reply, info(cluster, &topology).as_bytes()),
        "keyslot" => write::integer(reply, hash_slot(args.get(2)).into()),
        "myid" => write::bulk(reply, redis_node_id(own).as_bytes()),
        "nodes" => write::bulk(
            reply,
            nodes.map(|node| node_line(&topology, node, own) + "\n").collect::<String>().as_bytes(),
        ),
        "replicas" | "slaves" => {
            let master =
                topology.masters().into_iter().find(|node| redis_node_id(*node).as_bytes() == args.get(2));
            let master = master.ok_or_else(|| invalid!("The specified node is not a master"))?;
            let replicas = nodes.filter(|node| topology.master_of(*node) == Some(master));
            list(reply, &replicas.map(|node| node_line(&topology, node, own)).collect::<Vec<_>>());
        }
        // An error makes clients ask the next node, whereas they would adopt an empty slot map.
        _ if topology.ranges.is_empty() => {
            return Err(RequestError::ClusterDown(cluster.why_no_master().into()));
        }
        "shards" => shards(&topology, reply),
        _ => slots(&topology, reply),
    }
    Ok(())
}

async fn keys_in_slot(env: Env<'_>, slot: &[u8], limit: usize) -> Result<Vec<Bytes>, RequestError> {
    let slot =
        number::integer(slot).and_then(|slot| u16::try_from(slot).ok()).filter(|slot| *slot < HASH_SLOTS);
    let slot = slot.ok_or_else(|| invalid!("Invalid or out of range slot"))?;
    let mut cursor = Cursor::at(slot);
    let mut keys = Vec::new();
    let group = env.cluster.shards.group_of_slot(slot);
    // As in Redis, a node has no keys in the slots of other shards.
    if env.cluster.sharding.is_on() && env.cluster.serving(group).is_none() {
        return Ok(keys);
    }
    while keys.len() < limit && cursor != Cursor::at(slot + 1) {
        let page = env.coordinator.inspect_keys(env.cluster.settings.read, group, move |machine| {
            machine.database(0, None).scan(cursor, slot + 1, [&b"COUNT"[..], b"4096"])
        });
        let page = page.await??;
        keys.extend(page.keys);
        cursor = page.next;
    }
    keys.truncate(limit);
    Ok(keys)
}

fn info(cluster: &Cluster, topology: &Topology) -> String {
    let assigned: u16 = topology.ranges.iter().map(|range| range.last - range.first + 1).sum();
    let led = (0..cluster.replicas.groups()).filter(|group| cluster.leader(*group).is_some());
    let led: u16 = led.map(|group| cluster.shards.slots(group).len() as u16).sum();
    let epoch = cluster.replicas.first().and_then(Replica::leader).map_or(0, |ballot| ballot.round);
    format!(
        "cluster_state:{}\r\ncluster_slots_assigned:{assigned}\r\ncluster_slots_ok:{}\r\ncluster_slots_pfail:0\r\n\
         cluster_slots_fail:{}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\ncluster_current_epoch:{epoch}\r\n\
         cluster_my_epoch:{epoch}\r\n",
        if led == HASH_SLOTS && assigned == HASH_SLOTS { "ok" } else { "fail" },
        led.min(assigned),
        assigned.saturating_sub(led),
        topology.addresses.len(),
        topology.masters().len(),
    )
}

/// A line of `CLUSTER NODES`: ID, address, flags, master, ping and pong times, epoch, link state, slots.
fn node_line(topology: &Topology, node: NodeId, own: NodeId) -> String {
    let myself = if node == own { "myself," } else { "" };
    let master = topology.master_of(node).map(redis_node_id);
    let role = if master.is_some() || topology.ranges.is_empty() { "slave" } else { "master" };
    let (fail, link) =
        if topology.down.contains(&node) { (",fail", "disconnected") } else { ("", "connected") };
    let (host, port) = topology.host_and_port(node);
    let id = redis_node_id(node);
    let master = master.as_deref().unwrap_or("-");
    let mut line = format!("{id} {host}:{port}@0 {myself}{role}{fail} {master} 0 0 0 {link}");
    for SlotRange { first, last, .. } in topology.ranges_of(node) {
        let _ = if first == last { write!(line, " {first}") } else { write!(line, " {first}-{last}") };
    }
    line
}

/// `CLUSTER SLOTS`. Replicas that are down are omitted, so that clients do not read from them.
fn slots(topology: &Topology, reply: &mut BytesMut) {
    write::array(reply, topology.ranges.len());
    for range in &topology.ranges {
        let replicas = range.replicas.iter().filter(|node| !topology.down.contains(node));
        write::array(reply, 3 + replicas.clone().count());
        write::integer(reply, range.first.into());
        write::integer(reply, range.last.into());
        for node in [&range.master].into_iter().chain(replicas) {
            let (host, port) = topology.host_and_port(*node);
            write::array(reply, 4);
            number_field(reply, host, port.parse().unwrap_or(0));
            texts(reply, &[&redis_node_id(*node)]);
            write::array(reply, 0);
        }
    }
}

fn shards(topology: &Topology, reply: &mut BytesMut) {
    let masters = topology.masters();
    write::array(reply, masters.len());
    for master in masters {
        write::map(reply, 2);
        texts(reply, &["slots"]);
        write::array(reply, 2 * topology.ranges_of(master).count());
        for slot in topology.ranges_of(master).flat_map(|range| [range.first, range.last]) {
            write::integer(reply, slot.into());
        }
        let replicas: SmallSet<&NodeId> =
            topology.ranges_of(master).flat_map(|range| &range.replicas).collect();
        texts(reply, &["nodes"]);
        write::array(reply, 1 + replicas.len());
        for (node, role) in
            [(master, "master")].into_iter().chain(replicas.into_iter().map(|node| (*node, "replica")))
        {
            let (host, port) = topology.host_and_port(node);
            write::map(reply, 7);
            texts(reply, &["id", &redis_node_id(node)]);
            number_field(reply, "port", port.parse().unwrap_or(0));
            texts(reply, &["ip", host, "endpoint", host, "role", role]);
            number_field(reply, "replication-offset", 0);
            texts(reply, &["health", if topology.down.contains(&node) { "failed" } else { "online" }]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kvstore_engine::NodeAddresses;

    use super::*;

    #[test]
    fn a_replica_that_is_down_is_flagged_and_not_offered_for_reads() {
        let addresses = |port: u64| NodeAddresses { resp: format!("[::1]:{port}"), http: String::new() };
        let topology = Topology {
            ranges: vec![SlotRange {
                first: 0,
                last: 9,
                master: NodeId(1),
                replicas: vec![NodeId(2), NodeId(3)],
            }],
            addresses: (1..=3).map(|node| (NodeId(node), addresses(node))).collect(),
            down: BTreeSet::from([NodeId(3)]),
        };
        let reply = |write: fn(&Topology, &mut BytesMut)| {
            let mut reply = BytesMut::new();
            write(&topology, &mut reply);
            String::from_utf8(reply.to_vec()).unwrap()
        };
        let slots = reply(slots);
        let shards = reply(shards);
        assert!(slots.starts_with("*1\r\n*4\r\n:0\r\n:9\r\n*4\r\n$3\r\n::1\r\n:1\r\n"), "{slots}");
        assert!(!slots.contains(":3\r\n$40"), "{slots}");
        assert_eq!((shards.matches("online").count(), shards.matches("failed").count()), (2, 1), "{shards}");
        let line = |node| node_line(&topology, NodeId(node), NodeId(1));
        assert!(line(1).ends_with(" ::1:1@0 myself,master - 0 0 0 connected 0-9"), "{}", line(1));
        assert!(
            line(3)
                .ends_with(&format!(" ::1:3@0 slave,fail {} 0 0 0 disconnected", redis_node_id(NodeId(1))))
        );
    }
}
