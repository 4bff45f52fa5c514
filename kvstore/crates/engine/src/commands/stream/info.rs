//! `XINFO`.

use std::collections::BTreeSet;

use super::shared::{charge_entries, check_length, no_group, write_entry, write_id};
use crate::commands::prelude::*;
use crate::types::{Consumer, Group, Id, ReadProgress, Stream, changes, producers::Producers};

operations! {
    group = "stream";

    /// Describes a stream, its groups or their consumers: STREAM, GROUPS, CONSUMERS.
    XINFO = reads(508, xinfo).named("xinfo", -2, Keys::between(2, 2, 1)).timed();
}

const HELP: &[&str] = &[
    "XINFO <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
    "HELP",
    "    Prints this help.",
];

/// Writes a map entry whose value is an integer or a null.
fn write_count(reply: &mut BytesMut, name: &str, count: impl Into<Option<u64>>) {
    write::bulk(reply, name.as_bytes());
    match count.into() {
        Some(count) => write::integer(reply, count as i64),
        None => write::null(reply),
    }
}

fn write_named_id(reply: &mut BytesMut, name: &str, id: Id) {
    write::bulk(reply, name.as_bytes());
    write_id(reply, id);
}

fn write_name(reply: &mut BytesMut, name: &[u8]) {
    write::bulk(reply, b"name");
    write::bulk(reply, name);
}

fn xinfo(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let known = [("consumers", 3), ("groups", 2), ("stream", -2), ("help", 1)];
    let name = subcommand("xinfo", &known, &operands)?;
    let given = operands.required()?;
    let Some(key) = operands.next() else { return reply_help(reply, HELP) };
    let stream = ctx.stream(key)?.ok_or(CommandError::NoSuchKey)?;
    // Within a log entry, the lag must stay that of cluster version 5.
    let counts_trimmed = ctx.store().changes.named(key).is_some() && !ctx.is_replicated();
    let progress = ReadProgress::of(stream, ctx.behavior());
    let lag =
        |group: &Group| if counts_trimmed { Some(changes::lag(stream, group)) } else { progress.lag(group) };
    match name {
        "stream" => return describe_stream(ctx, stream, &lag, parse_full_option(given, operands)?, reply),
        "groups" => {
            let groups = stream.groups();
            ctx.try_charge(cost::STREAM_INFO_ITEM, groups.len())?;
            write::array(reply, groups.len());
            for (name, group) in groups {
                write::map(reply, 6);
                write_name(reply, name);
                write_count(reply, "consumers", stream.consumers(&group).len() as u64);
                write_count(reply, "pending", stream.pending_count(group.owner) as u64);
                write_named_id(reply, "last-delivered-id", group.last);
                write_count(reply, "entries-read", group.read);
                write_count(reply, "lag", lag(&group));
            }
        }
        _ => {
            let name = operands.required()?;
            let group = stream.group(name).ok_or_else(|| no_group(key, name))?;
            let now = ctx.stream_now();
            let consumers = stream.consumers(&group);
            ctx.try_charge(cost::STREAM_INFO_ITEM, consumers.len())?;
            write::array(reply, consumers.len());
            for (name, consumer) in consumers {
                write::map(reply, 4);
                write_name(reply, name);
                write_count(reply, "pending", stream.pending_count(consumer.owner) as u64);
                write_count(reply, "idle", now.saturating_sub(consumer.seen));
                write::bulk(reply, b"inactive");
                write::integer(reply, consumer.active.map_or(-1, |active| now.saturating_sub(active) as i64));
            }
        }
    }
    // The names of groups and consumers can be long.
    check_length(ctx, reply)
}

/// The default `COUNT` of `XINFO STREAM FULL`.
const DEFAULT_COUNT: usize = 10;

/// The number of entries in a node of Redis' radix tree, from which the reported node counts are derived.
const NODE_ENTRIES: usize = 100;

/// Parses the options of `XINFO STREAM`. With `FULL`, returns the maximum length of each list. `given` is the
/// subcommand as the client spelled it.
fn parse_full_option(given: &[u8], mut options: Operands<'_>) -> Outcome<Option<usize>> {
    let options: [Option<&[u8]>; 4] = [(); 4].map(|()| options.next());
    Ok(match options {
        [None, ..] => None,
        [Some(full), None, ..] if is(full, "FULL") => Some(DEFAULT_COUNT),
        [Some(full), Some(count), Some(number), None] if is(full, "FULL") && is(count, "COUNT") => {
            Some(match integer(number)? {
                ..0 => DEFAULT_COUNT,
                0 => usize::MAX,
                count => count as usize,
            })
        }
        _ => return Err(wrong_operands("XINFO", &String::from_utf8_lossy(given))),
    })
}

fn describe_stream(
    ctx: &Context<'_>,
    stream: Stream<'_>,
    lag: &dyn Fn(&Group) -> Option<u64>,
    max: Option<usize>,
    reply: &mut BytesMut,
) -> Outcome {
    let metadata = stream.metadata();
    let entries = stream.entries();
    let nodes = entries.len().div_ceil(NODE_ENTRIES) as u64;
    let of_producers = producer_fields(ctx, Producers::of(stream))?;
    write::map(reply, of_producers.len() + if max.is_some() { 9 } else { 10 });
    write_count(reply, "length", entries.len() as u64);
    write_count(reply, "radix-tree-keys", nodes);
    write_count(reply, "radix-tree-nodes", nodes + 1);
    write_named_id(reply, "last-generated-id", metadata.last);
    write_named_id(reply, "max-deleted-entry-id", metadata.deleted);
    write_count(reply, "entries-added", metadata.added);
    write_named_id(reply, "recorded-first-entry-id", stream.first_id());
    of_producers.iter().for_each(|(name, count)| write_count(reply, name, *count));
    if let Some(max) = max {
        let shown = entries.positions(0, max);
        charge_entries(ctx, entries.sizes(shown.clone()))?;
        write::bulk(reply, b"entries");
        write::array(reply, shown.len());
        entries.scan(shown, |entry| write_entry(reply, entry)).for_each(drop);
        write::bulk(reply, b"groups");
        write::array(reply, stream.groups().len());
        return stream.groups().try_for_each(|(name, group)| {
            describe_group(ctx, stream, lag(&group), name, &group, max, reply)
        });
    }
    write_count(reply, "groups", stream.groups().len() as u64);
    for (name, entry) in
        [("first-entry", entries.at(0)), ("last-entry", entries.at(entries.len().saturating_sub(1)))]
    {
        write::bulk(reply, name.as_bytes());
        match entry {
            Some(entry) => write_entry(reply, entry),
            None => write::null(reply),
        }
    }
    Ok(())
}

/// Empty unless the stream has idempotent producers, because older clients reject fields that they do not know.
fn producer_fields(ctx: &Context<'_>, producers: Producers<'_>) -> Outcome<Vec<(&'static str, u64)>> {
    let Some(settings) = producers.settings() else { return Ok(Vec::new()) };
    let mut names = BTreeSet::new();
    let mut messages = 0;
    for (message, _) in producers.since(producers.horizon(ctx.now())) {
        ctx.try_charge(cost::STREAM_PENDING_READ, 1)?;
        names.insert(message.producer);
        messages += 1;
    }
    Ok(vec![
        ("idmp-duration", settings.seconds),
        ("idmp-maxsize", settings.messages),
        ("pids-tracked", names.len() as u64),
        ("iids-tracked", messages),
        ("iids-added", settings.added),
        ("iids-duplicates", settings.duplicates),
    ])
}

fn describe_group(
    ctx: &Context<'_>,
    stream: Stream<'_>,
    lag: Option<u64>,
    name: &[u8],
    group: &Group,
    max: usize,
    reply: &mut BytesMut,
) -> Outcome {
    let pending = stream.pending_count(group.owner);
    ctx.try_charge(cost::STREAM_INFO_ITEM, pending.min(max))?;
    let owned: usize =
        stream.consumers(group).map(|(_, consumer)| stream.pending_count(consumer.owner)).sum();
    write::map(reply, 7 + usize::from(owned < pending));
    write_name(reply, name);
    write_named_id(reply, "last-delivered-id", group.last);
    write_count(reply, "entries-read", group.read);
    write_count(reply, "lag", lag);
    write_count(reply, "pel-count", pending as u64);
    if owned < pending {
        write_count(reply, "nacked-count", (pending - owned) as u64);
    }
    write::bulk(reply, b"pending");
    write::array(reply, pending.min(max));
    for item in stream.pending(group.owner, Id::MIN, Id::MAX).take(max) {
        let delivery = item.delivery();
        write::array(reply, 4);
        write_id(reply, item.id());
        write::bulk(reply, stream.name(delivery.consumer));
        write::integer(reply, delivery.at as i64);
        write::integer(reply, delivery.count as i64);
        check_length(ctx, reply)?;
    }
    let consumers = stream.consumers(group);
    ctx.try_charge(cost::STREAM_INFO_ITEM, consumers.len())?;
    write::bulk(reply, b"consumers");
    write::array(reply, consumers.len());
    for (name, Consumer { owner, seen, active }) in consumers {
        let pending = stream.pending_count(owner);
        ctx.try_charge(cost::STREAM_INFO_ITEM, pending.min(max))?;
        write::map(reply, 5);
        write_name(reply, name);
        write_count(reply, "seen-time", seen);
        write::bulk(reply, b"active-time");
        write::integer(reply, active.map_or(-1, |active| active as i64));
        write_count(reply, "pel-count", pending as u64);
        write::bulk(reply, b"pending");
        write::array(reply, pending.min(max));
        for item in stream.pending(owner, Id::MIN, Id::MAX).take(max) {
            let delivery = stream.delivery(group, item.id()).unwrap_or_default();
            write::array(reply, 3);
            write_id(reply, item.id());
            write::integer(reply, delivery.at as i64);
            write::integer(reply, delivery.count as i64);
        }
        check_length(ctx, reply)?;
    }
    Ok(())
}
