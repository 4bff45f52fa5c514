//! Helpers shared by the stream commands: parsing IDs, writing entries, and looking up groups.

use std::collections::BTreeSet;

use crate::types::{Consumer, Entry, Group, Id, Stream, StreamMut};
use crate::{commands::prelude::*, spec::Behavior};

/// Fails if the reply already exceeds the size limit.
pub(super) fn check_length(ctx: &Context<'_>, reply: &BytesMut) -> Outcome {
    check_reply_bytes(ctx, reply.len(), |max| format!("one reply may have {max} bytes; ask for less at once"))
}

pub(super) fn invalid_id() -> CommandError {
    invalid("Invalid stream ID specified as stream command argument")
}

/// Parses an ID. `default_sequence` applies if it has no sequence number.
pub(super) fn exact_id(text: &[u8], default_sequence: u64) -> Outcome<Id> {
    Id::parse(text, default_sequence).ok_or_else(invalid_id)
}

/// Like [`exact_id`], but also accepts `-` and `+`.
pub(super) fn any_id(text: &[u8], default_sequence: u64) -> Outcome<Id> {
    match text {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => exact_id(text, default_sequence),
    }
}

/// Parses the start of a range. A `(` prefix makes it exclusive.
pub(super) fn first_id(text: &[u8]) -> Outcome<Id> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => {
            exact_id(id, 0)?.next().ok_or_else(|| invalid("invalid start ID for the interval"))
        }
        _ => any_id(text, 0),
    }
}

/// Parses the end of a range. A `(` prefix makes it exclusive.
pub(super) fn last_id(text: &[u8]) -> Outcome<Id> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => {
            let id = exact_id(id, u64::MAX)?.previous();
            id.ok_or_else(|| invalid("invalid end ID for the interval"))
        }
        _ => any_id(text, u64::MAX),
    }
}

pub(super) fn write_id(reply: &mut BytesMut, id: Id) {
    write::bulk(reply, id.to_string().as_bytes());
}

/// Parses IDs, and returns those that satisfy `exists`, sorted and without duplicates.
pub(super) fn existing_ids(ids: Operands<'_>, exists: impl Fn(Id) -> bool) -> Outcome<Vec<Id>> {
    let ids = ids.map(|id| exact_id(id, 0)).collect::<Outcome<BTreeSet<_>>>()?;
    Ok(ids.into_iter().filter(|id| exists(*id)).collect())
}

/// Writes the ID of an entry, and its fields and values.
pub(super) fn write_entry(reply: &mut BytesMut, entry: Entry<'_>) {
    write::array(reply, 2);
    write_id_and_fields(reply, entry);
}

/// Like [`write_entry`], followed by the idle time and the number of earlier deliveries.
pub(super) fn write_claimed_entry(reply: &mut BytesMut, entry: Entry<'_>, idle: u64, deliveries: u64) {
    write::array(reply, 4);
    write_id_and_fields(reply, entry);
    write::count(reply, idle);
    write::integer(reply, deliveries as i64);
}

/// The delivery count after one more delivery.
pub(super) const fn next_count(count: u64, behavior: &Behavior) -> u64 {
    if behavior.caps_delivery_counts && count == i64::MAX as u64 { count } else { count.wrapping_add(1) }
}

fn write_id_and_fields(reply: &mut BytesMut, entry: Entry<'_>) {
    write_id(reply, entry.id());
    let (count, fields) = entry.fields();
    write::array(reply, count);
    fields.for_each(|field| write::bulk(reply, field));
}

/// Charges for replying with entries of these sizes. Fails if they exceed the size limit or the budget.
pub(super) fn charge_entries(ctx: &Context<'_>, sizes: impl Iterator<Item = usize>) -> Outcome {
    let mut count = 0;
    let mut bytes = 0;
    for size in sizes {
        count += 1;
        bytes += size;
        check_reply_bytes(ctx, bytes, |max| {
            format!("the entries have more than {max} bytes, the most of one reply; ask for fewer with COUNT")
        })?;
    }
    ctx.try_charge(cost::STREAM_READ, count)?;
    ctx.try_charge(cost::ALLOCATED_BYTES, bytes)?;
    ctx.try_charge(cost::MEMBER_BYTES, bytes)
}

/// How a deletion treats entries that consumer groups still refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: deletes them, but leaves their IDs pending.
    #[default]
    Keep,
    /// `DELREF`: also removes their IDs from all pending lists.
    Delete,
    /// `ACKED`: skips them.
    Acked,
}

impl References {
    pub(super) fn parse(option: &[u8]) -> Option<Self> {
        keyword(option, [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Acked)])
    }

    /// Charges for deleting `entries`, including the work in each group.
    pub(super) fn charge(self, ctx: &Context<'_>, stream: Stream<'_>, entries: usize) -> Outcome {
        let in_groups = entries.saturating_mul(stream.groups().len());
        match self {
            Self::Keep => {}
            Self::Delete => ctx.try_charge(cost::STREAM_PENDING_WRITE, in_groups)?,
            Self::Acked => ctx.try_charge(cost::STREAM_PENDING_READ, in_groups)?,
        }
        ctx.try_charge(cost::STREAM_WRITE, entries)
    }
}

/// The arguments of `XREAD` or `XREADGROUP`.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadRequest<'a> {
    /// The maximum number of entries per stream.
    pub(super) max: usize,
    /// The names of the group and the consumer.
    pub(super) group: Option<(&'a [u8], &'a [u8])>,
    /// `NOACK`
    pub(super) no_ack: bool,
    /// `CLAIM`: pending entries that have been idle for this many milliseconds precede the new ones.
    pub(super) min_idle: Option<u64>,
    /// Each key with its unparsed ID.
    pub(super) streams: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> ReadRequest<'a> {
    /// Only validates `BLOCK`, because the server does the actual blocking.
    pub(crate) fn parse(ctx: &Context<'_>, mut operands: Operands<'a>, in_group: bool) -> Outcome<Self> {
        let name = if in_group { "XREADGROUP" } else { "XREAD" };
        let mut found = Self { max: usize::MAX, ..Self::default() };
        while let Some(option) = operands.next() {
            let arguments = operands.clone().take(2).count();
            let is_claim = is(option, "CLAIM") && arguments > 0 && ctx.behavior().has_redis_8_options;
            if is(option, "BLOCK") && arguments > 0 {
                check_block(ctx, operands.required()?)?;
            } else if is(option, "COUNT") && arguments > 0 {
                let count = integer(operands.required()?)?;
                found.max = usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX);
            } else if is(option, "STREAMS") && arguments > 0 {
                let all: Vec<_> = operands.collect();
                let (keys, ids) = all.split_at(all.len() / 2);
                if keys.len() != ids.len() {
                    return Err(invalid(format!(
                        "Unbalanced '{}' list of streams: for each stream key an ID or '{}' must be specified.",
                        name.to_lowercase(),
                        if in_group { '>' } else { '$' }
                    )));
                }
                found.streams = keys.iter().copied().zip(ids.iter().copied()).collect();
                return if in_group && found.group.is_none() {
                    Err(invalid("Missing GROUP option for XREADGROUP"))
                } else {
                    Ok(found)
                };
            } else if is(option, "GROUP") && arguments > 1 && in_group {
                found.group = Some((operands.required()?, operands.required()?));
            } else if is(option, "NOACK") && in_group {
                found.no_ack = true;
            } else if is_claim && in_group {
                let millis = number::integer(operands.required()?)
                    .ok_or_else(|| invalid("min-idle-time is not an integer or out of range"))?;
                found.min_idle =
                    Some(millis.try_into().map_err(|_| invalid("min-idle-time must be a positive integer"))?);
            } else if is(option, "GROUP") && arguments > 1 || is(option, "NOACK") || is_claim {
                return Err(invalid(format!(
                    "The {} option is only supported by XREADGROUP. You called XREAD instead.",
                    option.to_ascii_uppercase().escape_ascii()
                )));
            } else {
                break;
            }
        }
        Err(CommandError::Syntax)
    }
}

/// Validates the argument of `BLOCK`.
fn check_block(ctx: &Context<'_>, millis: &[u8]) -> Outcome {
    let fail = |message| Err(invalid(message));
    match number::integer(millis) {
        None => fail("timeout is not an integer or out of range"),
        Some(..0) => fail("timeout is negative"),
        Some(millis) if u64::MAX / 2 - ctx.now() < millis as u64 => fail("timeout is out of range"),
        Some(_) => Ok(()),
    }
}

/// Looks up a stream and its group, or fails with a `NOGROUP` error that ends in `suffix`.
pub(super) fn find_group<'a>(
    ctx: &'a Context<'_>,
    key: &[u8],
    name: &[u8],
    suffix: &str,
) -> Outcome<(Stream<'a>, Group)> {
    let found = ctx.stream(key)?.and_then(|stream| Some((stream, stream.group(name)?)));
    found.ok_or_else(|| {
        let [key, name] = [key, name].map(String::from_utf8_lossy);
        CommandError::NoGroup(format!("No such key '{key}' or consumer group '{name}'{suffix}"))
    })
}

/// Looks up or creates a consumer. Returns it and whether it is new.
pub(super) fn find_or_create_consumer(
    writer: &mut StreamMut<'_>,
    group: &Group,
    name: &[u8],
    now: u64,
) -> Outcome<(Consumer, bool)> {
    match writer.view().consumer(group, name) {
        Some(consumer) => Ok((Consumer { seen: now, ..consumer }, false)),
        None => Ok((writer.add_consumer(group, name, now)?, true)),
    }
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    CommandError::NoGroup(format!("No such consumer group '{group}' for key name '{key}'"))
}
