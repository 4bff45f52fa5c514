//! Commands that manage consumer groups, read through them and acknowledge entries.

use std::collections::BTreeSet;

use super::shared::{
    ReadRequest, any_id, charge_entries, check_length, exact_id, existing_ids, find_group,
    find_or_create_consumer, first_id, last_id, next_count, no_group, write_claimed_entry, write_entry,
    write_id,
};
use crate::commands::prelude::*;
use crate::exec::Timeout;
use crate::spec::{Behavior, KeyFlags};
use crate::types::{Consumer, Delivery, Group, Id, Pending, ReadProgress, Stream, StreamMut, changes};

operations! {
    group = "stream";

    /// Acknowledges pending entries and returns their number.
    XACK = writes(510, xack).named("xack", -4, Keys::ONE).fast().access(key::UPDATE);
    /// Manages consumer groups: CREATE, SETID, DESTROY, CREATECONSUMER, DELCONSUMER.
    XGROUP = writes(513, xgroup).named("xgroup", -2, Keys::between(2, 2, 1)).deny_oom().timed()
        .access_by_subcommand(xgroup_key_flags);
    /// Returns the pending entries of a consumer group.
    XPENDING = reads(514, xpending).named("xpending", -3, Keys::ONE).timed();
    /// Returns new or pending entries for a consumer of a group. With BLOCK, waits for one.
    XREADGROUP = writes(515, xreadgroup).named("xreadgroup", -7, Keys::STREAMS).movable_keys().timed()
        .blocks(Kind::Stream, Timeout::BlockOption).access(key::READ);
}

const HELP: &[&str] = &[
    "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
    "HELP",
    "    Prints this help.",
];

fn xgroup(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let known = [
        ("create", -4),
        ("setid", -4),
        ("destroy", 3),
        ("createconsumer", 4),
        ("delconsumer", 4),
        ("help", 1),
    ];
    let name = subcommand("xgroup", &known, &operands)?;
    let given = String::from_utf8_lossy(operands.required()?).into_owned();
    let (Some(key), Some(group)) = (operands.next(), operands.next()) else {
        return reply_help(reply, HELP);
    };
    let argument = operands.next().unwrap_or_default();
    let options = operands.clone().count();
    let mut makes_stream = false;
    let mut read = None;
    while let Some(option) = operands.next() {
        if name == "create" && is(option, "MKSTREAM") {
            makes_stream = true;
        } else if is(option, "ENTRIESREAD")
            && let Some(count) = operands.next()
        {
            read = match integer(count)? {
                -1 => None,
                ..-1 => return Err(invalid("value for ENTRIESREAD must be positive or -1")),
                count => Some(count as u64),
            };
        } else {
            return Err(wrong_operands("XGROUP", &given));
        }
    }
    let stream = ctx.stream(key)?;
    if stream.is_none() && !makes_stream {
        return Err(invalid(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
             to create an empty stream automatically.",
        ));
    }
    let stream = stream.unwrap_or_default();
    let last = stream.metadata().last;
    let found = stream.group(group);
    let is_positioned = ctx.behavior().positions_change_consumers && ctx.store().changes.named(key).is_some();
    let position = |id| if is_positioned && id == Id::MIN { changes::before_oldest(stream) } else { id };
    if name == "create" {
        // Each option may occur only once.
        if options > 3 {
            return Err(wrong_operands("XGROUP", &given));
        }
        let id = if argument == b"$" { last } else { position(exact_id(argument, 0)?) };
        if found.is_some() {
            return Err(CommandError::GroupExists);
        }
        ctx.update_stream(key, |writer| writer.add_group(group, id, read))??;
        ctx.notify(Classes::STREAM, "xgroup-create", key);
        return reply_ok(reply);
    }
    let Some(found) = found else {
        if name == "destroy" {
            return reply_integer(reply, 0);
        }
        return Err(no_group(key, group));
    };
    match name {
        "setid" if options > 2 => Err(wrong_operands("XGROUP", &given)),
        "setid" => {
            let id = if argument == b"$" { last } else { position(any_id(argument, 0)?) };
            ctx.update_stream(key, |writer| writer.set_group(group, &Group { last: id, read, ..found }))?;
            ctx.notify(Classes::STREAM, "xgroup-setid", key);
            reply_ok(reply)
        }
        "destroy" => {
            ctx.update_stream(key, |writer| writer.remove_group(group, &found))?;
            ctx.notify(Classes::STREAM, "xgroup-destroy", key);
            reply_integer(reply, 1)
        }
        "createconsumer" => {
            let is_new = stream.consumer(&found, argument).is_none();
            if is_new {
                let now = ctx.stream_time()?;
                ctx.update_stream(key, |writer| writer.add_consumer(&found, argument, now))??;
                ctx.notify(Classes::STREAM, "xgroup-createconsumer", key);
            }
            reply_integer(reply, is_new)
        }
        _ => {
            let mut pending = 0;
            if let Some(consumer) = stream.consumer(&found, argument) {
                pending = stream.pending_count(consumer.owner);
                ctx.try_charge(cost::STREAM_WRITE, pending)?;
                ctx.update_stream(key, |writer| writer.remove_consumer(&found, argument, &consumer))?;
                ctx.notify(Classes::STREAM, "xgroup-delconsumer", key);
            }
            reply_count(reply, pending as u64)
        }
    }
}

fn xack(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let name = operands.required()?;
    let Some((stream, group)) = ctx.stream(key)?.and_then(|stream| Some((stream, stream.group(name)?)))
    else {
        return reply_integer(reply, 0);
    };
    let ids = existing_ids(operands, |id| stream.delivery(&group, id).is_some())?;
    ctx.try_charge(cost::STREAM_PENDING_WRITE, ids.len())?;
    if !ids.is_empty() {
        ctx.update_stream(key, |writer| ids.iter().for_each(|id| writer.acknowledge(&group, *id)))?;
    }
    reply_count(reply, ids.len() as u64)
}

fn xpending(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let name = operands.required()?;
    let rest: Vec<_> = operands.collect();
    if rest.is_empty() {
        let (stream, group) = find_group(ctx, key, name, "")?;
        return summarize(ctx, stream, &group, reply);
    }
    let (idle, range) = match &rest[..] {
        [_, _] | [_] | [_, _, _, _, _, _, _, ..] => return Err(CommandError::Syntax),
        [option, idle, range @ ..] if is(option, "IDLE") => (integer(idle)?.max(0) as u64, range),
        range => (0, range),
    };
    let [first, last, max, consumer @ ..] = range else { return Err(CommandError::Syntax) };
    let max = usize::try_from(integer(max)?).unwrap_or_default();
    let first = first_id(first)?;
    let last = last_id(last)?;
    let (stream, group) = find_group(ctx, key, name, "")?;
    let owner = match consumer.first() {
        None => Some(group.owner),
        Some(consumer) => stream.consumer(&group, consumer).map(|consumer| consumer.owner),
    };
    let now = ctx.stream_now();
    let mut found = Vec::new();
    for item in owner.iter().flat_map(|owner| stream.pending(*owner, first, last)) {
        if found.len() >= max {
            break;
        }
        ctx.try_charge(cost::STREAM_INFO_ITEM, 1)?;
        let delivery = stream.delivery(&group, item.id()).unwrap_or_default();
        if delivery.is_idle_for(idle, now) {
            found.push((item.id(), delivery));
        }
    }
    write::array(reply, found.len());
    for (id, delivery) in found {
        write::array(reply, 4);
        write_id(reply, id);
        write::bulk(reply, stream.name(delivery.consumer));
        write::integer(
            reply,
            if delivery.is_released() { -1 } else { now.saturating_sub(delivery.at) as i64 },
        );
        write::integer(reply, delivery.count as i64);
        check_length(ctx, reply)?;
    }
    Ok(())
}

/// The summary form of `XPENDING`.
fn summarize(ctx: &Context<'_>, stream: Stream<'_>, group: &Group, reply: &mut BytesMut) -> Outcome {
    let count = stream.pending_count(group.owner);
    write::gaps(reply, 4);
    write::count(reply, count as u64);
    let first = stream.pending(group.owner, Id::MIN, Id::MAX).next().map(Pending::id);
    let (Some(first), Some(last)) = (first, stream.last_pending(group.owner)) else {
        (0..2).for_each(|_| write::null(reply));
        return reply_null_array(reply);
    };
    write_id(reply, first);
    write_id(reply, last);
    let consumers = stream.consumers(group);
    ctx.try_charge(cost::STREAM_PENDING_READ, consumers.len())?;
    let busy = consumers.map(|(name, consumer)| (name, stream.pending_count(consumer.owner)));
    let busy: Vec<_> = busy.filter(|(_, count)| *count > 0).collect();
    write::array(reply, busy.len());
    for (name, count) in busy {
        write::array(reply, 2);
        write::bulk(reply, name);
        write::bulk(reply, count.to_string().as_bytes());
    }
    Ok(())
}

/// The number of entries that have not been delivered to the group of `request`, plus one if it can claim any.
pub(crate) fn deliverable(ctx: &Context<'_>, key: &[u8], request: &ReadRequest<'_>) -> Outcome<usize> {
    let (stream, group) = find_group(ctx, key, request.group.unwrap_or_default().0, IN_XREADGROUP)?;
    check_continuity(ctx, key, stream, &group)?;
    let may_claim = request.min_idle.is_some()
        && (!group.has_time_index || idle(stream, &group, request, ctx.stream_now()).next().is_some());
    Ok(stream.entries().len() - stream.up_to(group.last) + usize::from(may_claim))
}

/// The pending IDs that are idle enough for the `CLAIM` of `request`, oldest delivery first.
fn idle<'a>(
    stream: Stream<'a>,
    group: &Group,
    request: &ReadRequest<'_>,
    now: u64,
) -> impl Iterator<Item = Id> + use<'a> {
    request
        .min_idle
        .map(|millis| stream.delivered_before(group, (now + 1).saturating_sub(millis)))
        .into_iter()
        .flatten()
}

/// Gives the group a time index, whose first [`idle`] IDs have entries. A deleted entry stays pending, as in Redis, but
/// leaves the index, so that no later call has to skip it.
fn prepare_claim(ctx: &mut Context<'_>, key: &[u8], request: &ReadRequest<'_>, now: u64) -> Outcome {
    let name = request.group.unwrap_or_default().0;
    let (stream, group) = find_group(ctx, key, name, IN_XREADGROUP)?;
    if !group.has_time_index {
        ctx.try_charge(cost::STREAM_WRITE, stream.pending_count(group.owner))?;
        ctx.update_stream(key, |writer| writer.build_time_index(name, &group))?;
    }
    let (stream, group) = find_group(ctx, key, name, IN_XREADGROUP)?;
    let mut deleted = Vec::new();
    let mut left = request.max.min(ctx.limits().entries_delivered);
    for id in idle(stream, &group, request, now) {
        ctx.try_charge(cost::STREAM_WRITE, 1)?;
        if stream.contains(id) {
            left -= 1;
        } else {
            deleted.push(id);
        }
        if left == 0 {
            break;
        }
    }
    ctx.update_stream(key, |writer| deleted.iter().for_each(|id| writer.remove_from_time_index(&group, *id)))
}

/// Fails if `key` is the change stream and `group` has missed some of it.
fn check_continuity(ctx: &Context<'_>, key: &[u8], stream: Stream<'_>, group: &Group) -> Outcome {
    ctx.store().changes.named(key).map_or(Ok(()), |_| changes::check_group(stream, group))
}

/// The suffix of the `NOGROUP` error.
const IN_XREADGROUP: &str = " in XREADGROUP with GROUP option";

/// What `XREADGROUP` reads from one stream.
#[derive(Clone, Copy, Debug)]
struct StreamRead<'a> {
    key: &'a [u8],
    /// Read the consumer's pending entries after this ID. `None` reads new entries.
    after: Option<Id>,
    max: usize,
}

fn xreadgroup(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let request = ReadRequest::parse(ctx, operands, true)?;
    let (group, consumer) = request.group.unwrap_or_default();
    let now = ctx.stream_time()?;
    let behavior = ctx.behavior();
    let max_delivered = ctx.limits().entries_delivered;
    let mut reads = Vec::new();
    let mut left = max_delivered;
    let mut named = BTreeSet::new();
    for (key, id) in &request.streams {
        if request.min_idle.is_some() && *id == b">" {
            prepare_claim(ctx, key, &request, now)?;
        }
        let (stream, found) = find_group(ctx, key, group, IN_XREADGROUP)?;
        check_continuity(ctx, key, stream, &found)?;
        ctx.try_charge(cost::MEMBER_BYTES, group.len() + consumer.len())?;
        if behavior.charges_repeated_streams && !named.insert(key) {
            // An earlier read of this key changes what this one returns, so charge for the whole stream.
            charge_entries(ctx, stream.entries().sizes(0..stream.entries().len()))?;
            ctx.try_charge(cost::STREAM_PENDING_WRITE, stream.entries().len().min(request.max))?;
        }
        let after = match *id {
            b">" => None,
            b"$" | b"+" => return Err(meaningless_id(id)),
            id => Some(exact_id(id, 0)?),
        };
        let max = request.max.min(left);
        if let Some(after) = after {
            let consumer = stream.consumer(&found, consumer).unwrap_or_default();
            let pending = pending_after(stream, &consumer, after).take(max);
            charge_entries(ctx, pending.filter_map(|id| stream.entry_bytes(id)))?;
            left -= pending_after(stream, &consumer, after).take(max).count();
        } else {
            let claimed: Vec<_> = idle(stream, &found, &request, now)
                .filter_map(|id| stream.entry_bytes(id))
                .take(max)
                .collect();
            let positions = stream.entries().positions(stream.up_to(found.last), max - claimed.len());
            left -= claimed.len() + positions.len();
            charge_entries(ctx, claimed.into_iter().chain(stream.entries().sizes(positions)))?;
        }
        reads.push(StreamRead { key, after, max });
    }
    ctx.try_charge(cost::STREAM_PENDING_WRITE, max_delivered - left)?;
    let mut served = 0;
    let mut lists = BytesMut::new();
    for read in reads {
        let (is_new, is_served) = ctx.update_stream(read.key, |writer| {
            deliver_entries(writer, &request, read, now, behavior, &mut lists)
        })??;
        if is_new {
            ctx.notify(Classes::STREAM, "xgroup-createconsumer", read.key);
        }
        served += usize::from(is_served);
    }
    if served == 0 {
        return reply_null_array(reply);
    }
    write::lists(reply, served);
    reply.unsplit(lists);
    Ok(())
}

fn meaningless_id(id: &[u8]) -> CommandError {
    let id = id.escape_ascii();
    invalid(format!(
        "The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {id} ID would just return an empty result set."
    ))
}

/// The IDs of a consumer's pending entries after `after`.
fn pending_after<'a>(stream: Stream<'a>, consumer: &Consumer, after: Id) -> impl Iterator<Item = Id> + 'a {
    let first = after.next().unwrap_or(Id::MAX);
    stream.pending(consumer.owner, first, Id::MAX).map(Pending::id)
}

/// Delivers entries of one stream to a consumer and appends them to `lists`. Returns whether the consumer is
/// new, and whether the stream is part of the reply.
fn deliver_entries(
    writer: &mut StreamMut<'_>,
    request: &ReadRequest<'_>,
    read: StreamRead<'_>,
    now: u64,
    behavior: &Behavior,
    lists: &mut BytesMut,
) -> Outcome<(bool, bool)> {
    let (group_name, name) = request.group.unwrap_or_default();
    let mut group = writer.view().group(group_name).unwrap_or_default();
    let (mut consumer, is_new) = find_or_create_consumer(writer, &group, name, now)?;
    let stream = writer.view();
    let mut deliveries = Vec::new();
    if let Some(after) = read.after {
        let ids: Vec<_> = pending_after(stream, &consumer, after).take(read.max).collect();
        write::bulk(lists, read.key);
        write::array(lists, ids.len());
        for id in ids {
            if stream.map_entry(id, |entry| write_entry(lists, entry)).is_some() {
                let count = next_count(stream.delivery(&group, id).unwrap_or_default().count, behavior);
                deliveries.push((id, count));
            } else {
                write::array(lists, 2);
                write_id(lists, id);
                write::null(lists);
            }
        }
    } else {
        let first = stream.up_to(group.last);
        let claimed: Vec<_> =
            idle(stream, &group, request, now).filter(|id| stream.contains(*id)).take(read.max).collect();
        let count = (read.max - claimed.len()).min(stream.entries().len() - first);
        if claimed.len() + count == 0 {
            writer.set_consumer(&group, name, &consumer);
            return Ok((is_new, false));
        }
        write::bulk(lists, read.key);
        write::array(lists, claimed.len() + count);
        for id in claimed {
            let Delivery { at, count, .. } = stream.delivery(&group, id).unwrap_or_default();
            stream.map_entry(id, |entry| write_claimed_entry(lists, entry, now.saturating_sub(at), count));
            deliveries.push((id, next_count(count, behavior)));
        }
        let progress = ReadProgress::of(stream, behavior);
        let written = stream.entries().scan(first..first + count, |entry| {
            match request.min_idle {
                Some(_) => write_claimed_entry(lists, entry, 0, 0),
                None => write_entry(lists, entry),
            }
            entry.id()
        });
        for id in written {
            progress.advance(&mut group, id);
            deliveries.extend((!request.no_ack).then_some((id, 1)));
        }
        writer.set_group(group_name, &group);
        if !deliveries.is_empty() {
            consumer.active = Some(now);
        }
    }
    writer.set_consumer(&group, name, &consumer);
    for (id, count) in deliveries {
        writer.deliver(&group, id, &Delivery::to(&consumer, now, count));
    }
    Ok((is_new, true))
}

fn xgroup_key_flags(subcommand: &[u8]) -> KeyFlags {
    match subcommand {
        _ if is(subcommand, "CREATE") || is(subcommand, "CREATECONSUMER") => key::INSERT,
        _ if is(subcommand, "DESTROY") || is(subcommand, "DELCONSUMER") => key::DELETE,
        _ => key::UPDATE,
    }
}
