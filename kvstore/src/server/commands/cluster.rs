//! `CLUSTER`: which node leads which hash slots, for clients that take each command to its leader themselves.

use super::{
    Context, Flags, Row, Run, Told,
    subcommands::{Subcommand, named},
};
use crate::{
    machine::{Cursor, operations as op},
    resp::{Value, number, write},
    server::{
        Shared,
        groups::value,
        topology::{NO_CLUSTER, id},
    },
    shards::{HASH_SLOTS, hash_slot},
};

pub(super) const ROWS: &[Row] = &[Row::new(
    "cluster",
    -2,
    Flags::STALE,
    Run::Later(|cx| Box::pin(cluster(cx))),
    "Tells which node leads which hash slots",
)
.group("cluster")
.subcommands(KNOWN)];

const KNOWN: &[Subcommand] = &[
    Subcommand::new("countkeysinslot", 3, "<slot>", "Return how many keys a slot has"),
    Subcommand::new("getkeysinslot", 4, "<slot> <count>", "Return keys of a slot"),
    Subcommand::new("info", 2, "", "Return whether every slot has a leader"),
    Subcommand::new("keyslot", 3, "<key>", "Return the slot of a key"),
    Subcommand::new(
        "leaders",
        2,
        "",
        "As SLOTS, with the leader of each slot wherever this node sends clients",
    ),
    Subcommand::new("myid", 2, "", "Return this node's id"),
    Subcommand::new("nodes", 2, "", "Return the nodes and their slots, a line for each"),
    Subcommand::new("replicas", 3, "<node-id>", "Return the replicas of a master, as NODES does").admin(),
    Subcommand::new("shards", 2, "", "Return the masters with their slots and replicas"),
    Subcommand::new("slaves", 3, "<node-id>", "As REPLICAS").admin(),
    Subcommand::new("slots", 2, "", "Return the slots with their nodes, the master first"),
];

async fn cluster(cx: &mut Context<'_>) -> Told {
    let Context { shared, args, reply, session, .. } = cx;
    if !shared.answers_cluster() {
        return Err(NO_CLUSTER.into());
    }
    let Some(name) = named("cluster", KNOWN, *args, reply) else {
        return Ok(());
    };
    shared.wait_for_leaders().await;
    let topology = shared.advertised_topology(shared.is_cluster() || name == "leaders", session.door);
    match name {
        "countkeysinslot" => {
            let keys = keys_in_slot(shared, slot(args.get(2))?, usize::MAX).await?;
            write::count(reply, keys.len() as u64);
        }
        "getkeysinslot" => {
            let count = number::integer(args.get(3)).and_then(|count| usize::try_from(count).ok());
            let count = count.ok_or("ERR Invalid number of keys")?;
            let keys = keys_in_slot(shared, slot(args.get(2))?, count).await?;
            write::array(reply, keys.len());
            for key in &keys {
                write::bulk(reply, key);
            }
        }
        "info" => write::bulk(reply, shared.cluster_info(&topology).as_bytes()),
        "keyslot" => write::integer(reply, i64::from(hash_slot(args.get(2)))),
        "myid" => write::bulk(reply, id(shared.settings.node).as_bytes()),
        "nodes" => {
            let lines =
                topology.addresses.keys().map(|node| topology.line(*node, shared.settings.node) + "\n");
            write::bulk(reply, lines.collect::<String>().as_bytes());
        }
        "replicas" | "slaves" => {
            let master = topology.masters().into_iter().find(|node| id(*node).as_bytes() == args.get(2));
            let master = master.ok_or("ERR The specified node is not a master")?;
            let replicas =
                topology.addresses.keys().filter(|node| topology.master_of(**node) == Some(master));
            let lines: Vec<_> = replicas.map(|node| topology.line(*node, shared.settings.node)).collect();
            write::array(reply, lines.len());
            for line in &lines {
                write::bulk(reply, line.as_bytes());
            }
        }
        // After an error clients ask the next node; an empty list they would take for the new slot map.
        "leaders" | "shards" | "slots" if topology.masters().is_empty() => {
            return Err(format!("CLUSTERDOWN {}", shared.why_no_master()));
        }
        "shards" => topology.shards(reply),
        _ => topology.slots(reply),
    }
    Ok(())
}

fn slot(arg: &[u8]) -> Result<u16, String> {
    let slot = number::integer(arg).and_then(|slot| u16::try_from(slot).ok());
    slot.filter(|slot| *slot < HASH_SLOTS).ok_or_else(|| "ERR Invalid or out of range slot".to_owned())
}

/// The cursor at the beginning of a hash slot, as text.
fn cursor_at(slot: u16) -> String {
    Cursor::at(slot).number().to_string()
}

async fn keys_in_slot(shared: &Shared, slot: u16, most: usize) -> Result<Vec<bytes::Bytes>, String> {
    let (mut next, end) = (cursor_at(slot), (slot + 1).to_string());
    let mut found = Vec::new();
    while found.len() < most {
        let operands: [&[u8]; 4] = [next.as_bytes(), end.as_bytes(), b"COUNT", b"4096"];
        let group = shared.shards.group_of_slot(slot);
        let page =
            value(&shared.ask(group, shared.settings.read, shared.query(&op::SCAN, 0, operands)).await?)?;
        let Value::Array(page) = page else {
            return Err("ERR unexpected page".into());
        };
        let [Value::Integer(cursor), Value::Array(keys)] = &page[..] else {
            return Err("ERR unexpected page".into());
        };
        found.extend(keys.iter().filter_map(|key| match key {
            Value::Bulk(key) => Some(key.clone()),
            _ => None,
        }));
        next = cursor.to_string();
        if next == cursor_at(slot + 1) {
            break;
        }
    }
    found.truncate(most);
    Ok(found)
}
