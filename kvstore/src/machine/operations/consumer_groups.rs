//! Groups of consumers, each of whom gets other entries of a [stream](super::streams) and acknowledges them.

use std::collections::BTreeSet;

use bytes::BytesMut;

use super::{
    super::{
        Refused, State,
        codec::Operands,
        events::Class,
        values::{
            Kind, Tables,
            stream::{Consumer, Delivery, Group, Id, Stream},
        },
    },
    Flags, Keys, Operation, Outcome, afford, ok, reads,
    stream_facts::{Progress, no_group, subcommand, write_help, wrong_operands},
    streams::{
        Reading, STEPS_OF_A_READ, STEPS_OF_A_WRITE, any_id, check_length, exact_id, expect_reply, first_id,
        integer, last_id, write_entry, write_id,
    },
    syntax_error, writes,
};
use crate::resp::{is, write};

operations! {
    /// Acknowledges entries that a consumer of a group got; returns how many.
    XACK = writes(510, xack).named("xack", -4, Keys::ONE).group("stream").flags(Flags::FAST);
    /// Creates, changes and removes groups and their consumers: CREATE, SETID, DESTROY, CREATECONSUMER, DELCONSUMER.
    XGROUP = writes(513, xgroup).named("xgroup", -2, Keys::between(2, 2, 1)).group("stream").stores().timed();
    /// Tells which entries a group has got and not acknowledged.
    XPENDING = reads(514, xpending).named("xpending", -3, Keys::ONE).group("stream").timed();
    /// Returns entries that no other consumer of the group has got, or those that this one has not acknowledged; BLOCK waits for one.
    XREADGROUP = writes(515, xreadgroup).named("xreadgroup", -7, Keys::STREAMS).group("stream").flags(Flags::BLOCKING.and(Flags::MOVABLEKEYS)).timed();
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

fn xgroup(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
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
        write_help(reply, HELP);
        return Ok(());
    };
    let argument = operands.next().unwrap_or_default();
    let options = operands.clone().count();
    let (mut makes_stream, mut read) = (false, None);
    while let Some(option) = operands.next() {
        if name == "create" && is(option, "MKSTREAM") {
            makes_stream = true;
        } else if is(option, "ENTRIESREAD")
            && let Some(count) = operands.next()
        {
            read = match integer(count)? {
                -1 => None,
                ..-1 => return Err(Refused::new("ERR value for ENTRIESREAD must be positive or -1")),
                count => Some(count as u64),
            };
        } else {
            return Err(wrong_operands("XGROUP", &given));
        }
    }
    let stream = state.stream(key)?;
    if stream.is_none() && !makes_stream {
        return Err(Refused::new(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
             to create an empty stream automatically.",
        ));
    }
    let stream = stream.unwrap_or_default();
    let (last, found) = (stream.facts().last, stream.group(group));
    if name == "create" {
        // Each option once.
        if options > 3 {
            return Err(wrong_operands("XGROUP", &given));
        }
        let id = if argument == b"$" { last } else { exact_id(argument, 0)? };
        if found.is_some() {
            return Err(Refused::new("BUSYGROUP Consumer Group name already exists"));
        }
        state.change(key, Kind::Stream, |tables| tables.add_group(group, id, read))?;
        state.happened(Class::Stream, "xgroup-create", key);
        return ok(reply);
    }
    let Some(found) = found else {
        if name == "destroy" {
            write::integer(reply, 0);
            return Ok(());
        }
        return Err(no_group(key, group));
    };
    match name {
        "setid" if options > 2 => Err(wrong_operands("XGROUP", &given)),
        "setid" => {
            let id = if argument == b"$" { last } else { any_id(argument, 0)? };
            state.change(key, Kind::Stream, |tables| {
                tables.set_group(group, &Group { last: id, read, ..found });
                Ok(())
            })?;
            state.happened(Class::Stream, "xgroup-setid", key);
            ok(reply)
        }
        "destroy" => {
            state.change(key, Kind::Stream, |tables| {
                tables.remove_group(group, &found);
                Ok(())
            })?;
            state.happened(Class::Stream, "xgroup-destroy", key);
            write::integer(reply, 1);
            Ok(())
        }
        "createconsumer" => {
            let is_new = stream.consumer(&found, argument).is_none();
            if is_new {
                let now = state.time()?;
                state.change(key, Kind::Stream, |tables| tables.add_consumer(&found, argument, now))?;
                state.happened(Class::Stream, "xgroup-createconsumer", key);
            }
            write::integer(reply, is_new.into());
            Ok(())
        }
        _ => {
            let mut pending = 0;
            if let Some(consumer) = stream.consumer(&found, argument) {
                pending = stream.pending_count(consumer.owner);
                afford(state, pending, STEPS_OF_A_WRITE)?;
                state.change(key, Kind::Stream, |tables| {
                    tables.remove_consumer(&found, argument, &consumer);
                    Ok(())
                })?;
                state.happened(Class::Stream, "xgroup-delconsumer", key);
            }
            write::count(reply, pending as u64);
            Ok(())
        }
    }
}

fn xack(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, name) = (operands.required()?, operands.required()?);
    let Some((stream, group)) = state.stream(key)?.and_then(|stream| Some((stream, stream.group(name)?)))
    else {
        write::integer(reply, 0);
        return Ok(());
    };
    let ids = operands.map(|id| exact_id(id, 0)).collect::<Result<Vec<_>, _>>()?;
    let mut ids: Vec<_> = ids.into_iter().filter(|id| stream.delivery(&group, *id).is_some()).collect();
    ids.sort_unstable();
    ids.dedup();
    afford(state, ids.len(), 2 * STEPS_OF_A_WRITE)?;
    if !ids.is_empty() {
        state.change(key, Kind::Stream, |tables| {
            ids.iter().for_each(|id| tables.acknowledge(&group, *id));
            Ok(())
        })?;
    }
    write::count(reply, ids.len() as u64);
    Ok(())
}

/// A group, whose name a client gave for the sake of its pending entries.
pub(super) fn group_of<'a>(
    state: &'a State,
    key: &[u8],
    name: &[u8],
    where_: &str,
) -> Result<(Stream<'a>, Group), Refused> {
    let found = state.stream(key)?.and_then(|stream| Some((stream, stream.group(name)?)));
    found.ok_or_else(|| {
        let [key, name] = [key, name].map(String::from_utf8_lossy);
        Refused(format!("NOGROUP No such key '{key}' or consumer group '{name}'{where_}"))
    })
}

fn xpending(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (key, name) = (operands.required()?, operands.required()?);
    let rest: Vec<_> = operands.collect();
    if rest.is_empty() {
        let (stream, group) = group_of(state, key, name, "")?;
        return summarize(state, stream, &group, reply);
    }
    let (idle, range) = match &rest[..] {
        [_, _] | [_] | [_, _, _, _, _, _, _, ..] => return Err(syntax_error()),
        [option, idle, range @ ..] if is(option, "IDLE") => {
            let idle = integer(idle)?;
            (u64::try_from(idle).unwrap_or_default(), range)
        }
        range => (0, range),
    };
    let [first, last, most, consumer @ ..] = range else { return Err(syntax_error()) };
    let most = usize::try_from(integer(most)?).unwrap_or_default();
    let (first, last) = (first_id(first)?, last_id(last)?);
    let (stream, group) = group_of(state, key, name, "")?;
    let owner = match consumer.first() {
        None => Some(group.owner),
        Some(consumer) => stream.consumer(&group, consumer).map(|consumer| consumer.owner),
    };
    let now = state.now();
    let mut found = Vec::new();
    for row in owner.iter().flat_map(|owner| stream.pending(*owner, first, last)) {
        if found.len() >= most {
            break;
        }
        afford(state, 1, 4 * STEPS_OF_A_READ)?;
        let delivery = stream.delivery(&group, Id::of(row)).unwrap_or_default();
        if now.saturating_sub(delivery.at) >= idle {
            found.push((Id::of(row), delivery));
        }
    }
    write::array(reply, found.len());
    for (id, delivery) in found {
        write::array(reply, 4);
        write_id(reply, id);
        write::bulk(reply, stream.name(delivery.consumer));
        write::count(reply, now.saturating_sub(delivery.at));
        write::integer(reply, delivery.count as i64);
        check_length(reply)?;
    }
    Ok(())
}

/// Tells how much a group has not acknowledged, and who of it.
fn summarize(state: &State, stream: Stream<'_>, group: &Group, reply: &mut BytesMut) -> Outcome {
    let count = stream.pending_count(group.owner);
    write::gaps(reply, 4);
    write::count(reply, count as u64);
    let first = stream.pending(group.owner, Id::MIN, Id::MAX).next().map(Id::of);
    let (Some(first), Some(last)) = (first, stream.last_pending(group.owner)) else {
        (0..2).for_each(|_| write::null(reply));
        write::null_array(reply);
        return Ok(());
    };
    write_id(reply, first);
    write_id(reply, last);
    let consumers = stream.consumers(group);
    afford(state, consumers.len(), 2 * STEPS_OF_A_READ)?;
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

/// The consumer with this name, which is a new one if need be; whether it is.
pub(super) fn consumer_of(
    tables: &mut Tables,
    group: &Group,
    name: &[u8],
    now: u64,
) -> Result<(Consumer, bool), Refused> {
    match tables.stream().consumer(group, name) {
        Some(consumer) => Ok((Consumer { seen: now, ..consumer }, false)),
        None => Ok((tables.add_consumer(group, name, now)?, true)),
    }
}

/// How many entries of a stream nobody of a group has got.
pub(super) fn undelivered(state: &State, key: &[u8], name: &[u8]) -> Result<usize, Refused> {
    let (stream, group) = group_of(state, key, name, IN_XREADGROUP)?;
    Ok(stream.entries().len() - stream.up_to(group.last))
}

/// So many new entries are delivered at once, whatever the client says: each is a write.
const MAX_DELIVERED: usize = 10_000;

/// What a client is told behind the names of a group that is missing.
const IN_XREADGROUP: &str = " in XREADGROUP with GROUP option";

/// What a consumer wants of a stream.
#[derive(Clone, Copy, Debug)]
struct Wish<'a> {
    key: &'a [u8],
    /// Behind which id those begin that it has not acknowledged; `None` for what nobody has got.
    after: Option<Id>,
    most: usize,
}

fn xreadgroup(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let reading = Reading::parse(state, operands, true)?;
    let (group, consumer) = reading.group.unwrap_or_default();
    let now = state.time()?;
    let (mut wishes, mut left) = (Vec::new(), MAX_DELIVERED);
    let mut named = BTreeSet::new();
    for (key, id) in &reading.streams {
        let (stream, found) = group_of(state, key, group, IN_XREADGROUP)?;
        state.afford_bytes(group.len() + consumer.len())?;
        if state.is_metered() && !named.insert(key) {
            // What it delivers depends on what the first mention has delivered: at worst all of the stream.
            expect_reply(state, stream.entries().iter())?;
            afford(state, stream.entries().len().min(reading.most), 2 * STEPS_OF_A_WRITE)?;
        }
        let after = match *id {
            b">" => None,
            b"$" | b"+" => return Err(meaningless(id)),
            id => Some(exact_id(id, 0)?),
        };
        let most = reading.most.min(left);
        if let Some(after) = after {
            let consumer = stream.consumer(&found, consumer).unwrap_or_default();
            let pending = pending_behind(stream, &consumer, after).take(most);
            expect_reply(state, pending.filter_map(|id| stream.entry(id)))?;
            left -= pending_behind(stream, &consumer, after).take(most).count();
        } else {
            let entries = stream.entries().from(stream.up_to(found.last)).take(most);
            expect_reply(state, entries.clone())?;
            left -= entries.count();
        }
        wishes.push(Wish { key, after, most });
    }
    afford(state, MAX_DELIVERED - left, 2 * STEPS_OF_A_WRITE)?;
    let (mut served, mut lists) = (0, BytesMut::new());
    for wish in wishes {
        let (is_new, is_served) =
            state.change(wish.key, Kind::Stream, |tables| fulfil(tables, &reading, wish, now, &mut lists))?;
        if is_new {
            state.happened(Class::Stream, "xgroup-createconsumer", wish.key);
        }
        served += usize::from(is_served);
    }
    if served == 0 {
        write::null_array(reply);
        return Ok(());
    }
    write::lists(reply, served);
    reply.unsplit(lists);
    Ok(())
}

fn meaningless(id: &[u8]) -> Refused {
    let id = id.escape_ascii();
    Refused(format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
         specifying a proper ID, or use the > ID to get new messages. The {id} ID would just return an empty result set."
    ))
}

/// What a consumer has got behind an id and not acknowledged.
fn pending_behind<'a>(stream: Stream<'a>, consumer: &Consumer, after: Id) -> impl Iterator<Item = Id> + 'a {
    let first = after.next().unwrap_or(Id::MAX);
    stream.pending(consumer.owner, first, Id::MAX).map(Id::of)
}

/// Gives a consumer what it wants of a stream; whether the consumer is new, and whether there was something.
fn fulfil(
    tables: &mut Tables,
    reading: &Reading<'_>,
    wish: Wish<'_>,
    now: u64,
    lists: &mut BytesMut,
) -> Result<(bool, bool), Refused> {
    let (group_name, name) = reading.group.unwrap_or_default();
    let mut group = tables.stream().group(group_name).unwrap_or_default();
    let (mut consumer, is_new) = consumer_of(tables, &group, name, now)?;
    let stream = tables.stream();
    let mut deliveries = Vec::new();
    if let Some(after) = wish.after {
        let ids: Vec<_> = pending_behind(stream, &consumer, after).take(wish.most).collect();
        write::bulk(lists, wish.key);
        write::array(lists, ids.len());
        for id in ids {
            if let Some(entry) = stream.entry(id) {
                write_entry(lists, entry);
                let count = stream.delivery(&group, id).unwrap_or_default().count.wrapping_add(1);
                deliveries.push((id, count));
            } else {
                write::array(lists, 2);
                write_id(lists, id);
                write::null(lists);
            }
        }
    } else {
        let first = stream.up_to(group.last);
        let count = wish.most.min(stream.entries().len() - first);
        if count == 0 {
            tables.set_consumer(&group, name, &consumer);
            return Ok((is_new, false));
        }
        write::bulk(lists, wish.key);
        write::array(lists, count);
        let progress = Progress::of(stream);
        for entry in stream.entries().range(first..first + count) {
            write_entry(lists, entry);
            progress.advance(&mut group, Id::of(entry));
            deliveries.push((Id::of(entry), 1));
        }
        tables.set_group(group_name, &group);
        if reading.is_final {
            deliveries.clear();
        } else {
            consumer.active = Some(now);
        }
    }
    tables.set_consumer(&group, name, &consumer);
    for (id, count) in deliveries {
        tables.deliver(&group, id, &Delivery { consumer: consumer.owner, at: now, count });
    }
    Ok((is_new, true))
}
