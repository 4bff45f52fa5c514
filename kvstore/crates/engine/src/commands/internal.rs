//! Operations that nodes use to manage a group. Clients cannot call them.

use std::sync::Arc;

use paxos::placement::Map;

use super::prelude::*;
use crate::spec::{ClusterVersion, MAX_EXPIRED_PER_TICK, Shards};
use crate::store::{NodeAddresses, Tables, Totals};
use crate::types::{HashMut, StreamMut, producers::ProducersMut};

operations! {
    group = "";

    /// Stores the addresses of a node: `node resp http`.
    ANNOUNCE = writes(12, announce);
    /// Stores users, or removes those with empty rules: `revision (name rules)+`. Replies with 1, or with 0
    /// if the users no longer have that revision.
    CHANGE_USERS = writes(280, change_users);
    /// Describes each non-empty database: `(number keys expiring-keys average-ttl)*`.
    DATABASES = reads(279, databases).timed();
    /// Returns the bytes of memory that a key and its value use.
    MEMORY_USAGE = reads(282, memory_usage);
    /// Returns the earliest expiry time or 0, the clock, and the number of keys with a TTL.
    NEXT_EXPIRY = reads(275, next_expiry);
    /// Returns the addresses of all nodes: `(node resp http)*`.
    NODES = reads(137, nodes);
    /// Changes the placement map: `record`.
    PLACE = writes(702, place);
    /// Removes stored settings: `name+`.
    RESET_SETTINGS = writes(611, reset_settings);
    /// Stores settings: `(name value)+`.
    SET_SETTINGS = writes(610, set_settings);
    /// Returns the number of keys, their size, the revision, and the number of keys with a TTL.
    SIZES = reads(138, sizes);
    /// Removes expired keys and hash fields, earliest first, and replies with their number. The leader
    /// proposes it when the earliest expiry time has come.
    TICK = writes(274, tick).timed().loads(Loads::Undeclared);
    /// Raises the cluster version: `version groups`. A node that does not know the version halts.
    UPGRADE = writes(13, upgrade).loads(Loads::Undeclared);
    /// Returns the users as `revision (name rules)*`, or a null if they have the given revision.
    USERS = reads(281, users);
    /// Returns the cluster version.
    VERSION = reads(139, version);
}

fn reply_counts(reply: &mut BytesMut, counts: &[u64]) -> Outcome {
    write::array(reply, counts.len());
    counts.iter().for_each(|count| write::count(reply, *count));
    Ok(())
}

fn announce(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let node = integer_in::<u64>(operands.required()?).ok_or(CommandError::NotAnInteger)?;
    let mut text = || {
        let text = operands.required()?;
        String::from_utf8(text.to_vec()).map_err(|_| invalid("an address must be UTF-8"))
    };
    let addresses = NodeAddresses { resp: text()?, http: text()? };
    ctx.store_mut().nodes.insert(node, addresses);
    reply_ok(reply)
}

fn upgrade(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let level = integer_in::<u16>(operands.required()?);
    let version = ClusterVersion(level.ok_or(CommandError::NotAnInteger)?);
    let groups = operands.next().and_then(number::integer).and_then(|groups| u16::try_from(groups).ok());
    ctx.store_mut().upgrade(version, groups.map(Shards::new));
    reply_ok(reply)
}

fn place(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let mut map = ctx.store().placement.as_deref().cloned().unwrap_or_else(Map::disabled);
    map.apply_record(operands.required()?).map_err(invalid)?;
    ctx.store_mut().placement = Some(Arc::new(map));
    reply_ok(reply)
}

fn nodes(ctx: &Context<'_>, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write::array(reply, ctx.store().nodes().len() * 3);
    for (node, addresses) in ctx.store().nodes() {
        write::count(reply, *node);
        write::bulk(reply, addresses.resp.as_bytes());
        write::bulk(reply, addresses.http.as_bytes());
    }
    Ok(())
}

fn sizes(ctx: &Context<'_>, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let Totals { keys, bytes, expiring_keys } = ctx.store().totals();
    reply_counts(reply, &[keys, bytes, ctx.store().revision(), expiring_keys])
}

fn version(ctx: &Context<'_>, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_count(reply, ctx.version().0.into())
}

fn tick(ctx: &mut Context<'_>, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let clock = ctx.clock();
    let mut removed = 0;
    let mut hashes = Vec::new();
    let databases: Vec<u8> = ctx.store().databases().map(|(number, _)| number).collect();
    for database in databases {
        ctx.in_database(database, |ctx| {
            let remove_fields = |kind, tables: &mut Tables, limit| match kind {
                Kind::Stream => ProducersMut(&mut StreamMut(tables)).expire(clock, limit),
                _ => HashMut { tables, clock }.remove_expired(limit),
            };
            let expired = ctx.keyspace_mut().remove_expired(MAX_EXPIRED_PER_TICK - removed, remove_fields);
            removed += expired.count;
            expired.keys.iter().for_each(|key| ctx.notify_expired(key));
            hashes.extend(expired.hashes.into_iter().map(|key| (database, key)));
        });
    }
    for (database, key) in hashes {
        ctx.in_database(database, |ctx| {
            ctx.notify(Classes::HASH, "hexpired", &key);
            ctx.notify_if_deleted(&key);
        });
    }
    reply_count(reply, removed as u64)
}

fn next_expiry(ctx: &Context<'_>, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let next = ctx.store().next_expiry().unwrap_or_default();
    reply_counts(reply, &[next, ctx.clock(), ctx.store().totals().expiring_keys])
}

fn change_users(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let is_present = integer_in::<u64>(operands.required()?).ok_or(CommandError::NotAnInteger)?
        == ctx.store().users().revision();
    let mut changes = Vec::new();
    while let Some(name) = operands.next() {
        let text = |bytes: &[u8]| {
            String::from_utf8(bytes.to_vec()).map_err(|_| invalid("a user's name and rules must be UTF-8"))
        };
        changes.push((text(name)?, text(operands.required()?)?));
    }
    if is_present && !ctx.store_mut().users.change(changes) {
        return Err(invalid("the users take too much room; remove some, or give them shorter rules"));
    }
    reply_integer(reply, is_present)
}

fn users(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    if operands.next().is_some_and(|known| integer_in(known) == Some(ctx.store().users().revision())) {
        return reply_null(reply);
    }
    write::array(reply, 1 + 2 * ctx.store().users().len());
    write::count(reply, ctx.store().users().revision());
    for (name, rules) in ctx.store().users().iter() {
        write::bulk(reply, name.as_bytes());
        write::bulk(reply, rules.as_bytes());
    }
    Ok(())
}

fn setting_text(operand: &[u8]) -> Result<String, CommandError> {
    String::from_utf8(operand.to_vec()).map_err(|_| invalid("a setting's name and value must be UTF-8"))
}

fn set_settings(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let mut values = Vec::new();
    while let Some(name) = operands.next() {
        values.push((setting_text(name)?, setting_text(operands.required()?)?));
    }
    ctx.store_mut().settings.set(values);
    reply_ok(reply)
}

fn reset_settings(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let names = operands.map(setting_text).collect::<Result<Vec<_>, _>>()?;
    ctx.store_mut().settings.remove(&names);
    reply_ok(reply)
}

fn memory_usage(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let Some(record) = ctx.get(operands.required()?) else { return reply_null(reply) };
    reply_count(reply, record.memory_bytes() as u64)
}

fn databases(ctx: &Context<'_>, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let used = ctx.store().databases().filter(|(_, keyspace)| !keyspace.is_empty());
    let counts = used.flat_map(|(number, keyspace)| {
        [number.into(), keyspace.len(), keyspace.expiring_keys(), keyspace.average_ttl(ctx.now())]
    });
    reply_counts(reply, &counts.collect::<Vec<_>>())
}
