//! Commands that add, remove and read entries.

use super::{
    idempotence::{Idempotence, is_replicated},
    shared::{
        ReadRequest, References, charge_entries, exact_id, existing_ids, first_id, invalid_id, last_id,
        write_entry, write_id,
    },
};
use crate::commands::prelude::*;
use crate::exec::Timeout;
use crate::spec::changes::is_stream_name;
use crate::types::{
    Id, Stream, StreamMut, changes, encode_fields,
    producers::{Producers, ProducersMut},
    unsigned,
};

operations! {
    group = "stream";

    /// Appends an entry to a stream and returns its ID.
    XADD = writes(500, xadd).named("xadd", -5, Keys::ONE).deny_oom().fast().timed().access(key::UPDATE)
        .loads_by_operands(xadd_loads).light();
    /// Deletes entries and returns how many existed.
    XDEL = writes(501, xdel).named("xdel", -3, Keys::ONE).fast().access(key::DELETE);
    /// Returns the last ID of each stream, for which `$` stands while an `XREAD` blocks.
    XLAST = reads(509, xlast);
    /// Returns the number of entries of a stream.
    XLEN = reads(502, xlen).named("xlen", 2, Keys::ONE).fast().access(key::METADATA);
    /// Returns the entries in a range of IDs.
    XRANGE = reads(503, xrange).named("xrange", -4, Keys::ONE);
    /// Returns the entries after an ID from each of several streams. With BLOCK, waits for one.
    XREAD = reads(504, xread).named("xread", -4, Keys::STREAMS).movable_keys()
        .blocks(Kind::Stream, Timeout::BlockOption);
    /// Returns the entries in a range of IDs, in reverse order.
    XREVRANGE = reads(505, xrevrange).named("xrevrange", -4, Keys::ONE);
    /// Sets the last ID of a stream.
    XSETID = writes(506, xsetid).named("xsetid", -3, Keys::ONE).deny_oom().fast().access(key::UPDATE);
    /// Deletes the oldest entries and returns their number.
    XTRIM = writes(507, xtrim).named("xtrim", -4, Keys::ONE).access(key::DELETE);
}

/// If the ID follows the key, `XADD` has no trimming options and only appends.
fn xadd_loads(mut operands: Operands<'_>) -> Loads {
    match operands.nth(1) {
        Some([b'*' | b'0'..=b'9', ..]) => Loads::LAST,
        _ => Loads::Keys,
    }
}

/// An entry must fit in a reply and in a backup block. Clients cannot send a larger one, but scripts could.
const MAX_ENTRY_BYTES: usize = 32 << 20;

/// The ID argument of `XADD`.
#[derive(Clone, Copy, Debug)]
enum NewId {
    /// `*`
    Next,
    /// `millis-*`
    NextOf(u64),
    Is(Id),
}

impl NewId {
    fn parse(text: &[u8]) -> Outcome<Self> {
        match text {
            b"*" => Ok(Self::Next),
            [millis @ .., b'-', b'*'] => unsigned(millis).map(Self::NextOf).ok_or_else(invalid_id),
            _ => exact_id(text, 0).map(Self::Is),
        }
    }

    /// The resulting ID, or `None` if it would not be greater than `last`.
    fn after(self, last: Id, now: impl FnOnce() -> Outcome<u64>) -> Outcome<Option<Id>> {
        let next = last.next();
        let id = match self {
            Self::Next => Some(Id::new(now()?, 0)).max(next),
            Self::NextOf(millis) if millis == last.millis() => next.filter(|next| next.millis() == millis),
            Self::NextOf(millis) => Some(Id::new(millis, 0)),
            Self::Is(id) => Some(id),
        };
        Ok(id.filter(|id| *id > last))
    }
}

/// Which entries trimming keeps.
#[derive(Clone, Copy, Debug)]
enum Threshold {
    /// `MAXLEN`
    Length(usize),
    /// `MINID`
    Id(Id),
}

/// With `~`, entries are trimmed in blocks of this many.
const BLOCK_ENTRIES: usize = 100;

/// The default `LIMIT` of approximate trimming.
const DEFAULT_LIMIT: usize = 100 * BLOCK_ENTRIES;

/// The options of `XADD` and `XTRIM`.
#[derive(Clone, Copy, Debug, Default)]
struct Options<'a> {
    threshold: Option<Threshold>,
    /// `~`
    is_approximate: bool,
    limit: Option<usize>,
    no_mkstream: bool,
    references: Option<References>,
    idempotence: Option<Idempotence<'a>>,
}

impl<'a> Options<'a> {
    /// Parses the options and, for `XADD`, the ID that follows them.
    fn parse(ctx: &Context<'_>, operands: &mut Operands<'a>, adds: bool) -> Outcome<(Self, Option<NewId>)> {
        let mut found = Self::default();
        let mut id = None;
        while let Some(option) = operands.next() {
            let has_argument = operands.clone().next().is_some();
            if has_argument && (is(option, "MAXLEN") || is(option, "MINID")) {
                found.threshold = Some(found.parse_threshold(is(option, "MAXLEN"), operands)?);
            } else if has_argument && is(option, "LIMIT") {
                let limit = usize::try_from(integer(operands.required()?)?);
                found.limit = Some(limit.map_err(|_| invalid("The LIMIT argument must be >= 0."))?);
            } else if let Some(references) = References::parse(option)
                && found.references.is_none()
                && ctx.behavior().has_stream_references
            {
                found.references = Some(references);
            } else if adds && is(option, "NOMKSTREAM") {
                found.no_mkstream = true;
            } else if adds && ctx.behavior().has_redis_8_options && Idempotence::begins(option, operands) {
                if found.idempotence.is_some() {
                    return Err(invalid("syntax error, IDMP/IDMPAUTO specified multiple times"));
                }
                found.idempotence = Some(Idempotence::parse(option, operands)?);
            } else if adds {
                id = Some(NewId::parse(option)?);
                if found.idempotence.is_some() && option != b"*" && !is_replicated(ctx) {
                    return Err(invalid(
                        "syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                    ));
                }
                break;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        let fail = |message| Err(invalid(message));
        match found.threshold {
            None if found.limit.unwrap_or_default() > 0 => {
                fail("syntax error, LIMIT cannot be used without specifying a trimming strategy")
            }
            None if !adds => fail("syntax error, XTRIM must be called with a trimming strategy"),
            _ if found.limit.is_some() && !found.is_approximate => {
                fail("syntax error, LIMIT cannot be used without the special ~ option")
            }
            _ => Ok((found, id)),
        }
    }

    fn parse_threshold(&mut self, is_length: bool, operands: &mut Operands<'_>) -> Outcome<Threshold> {
        if self.threshold.is_some() {
            return Err(invalid(
                "syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let mut threshold = operands.required()?;
        self.is_approximate = false;
        if matches!(threshold, b"~" | b"=")
            && let Some(next) = operands.clone().next()
        {
            self.is_approximate = threshold == b"~";
            operands.next();
            threshold = next;
        }
        if !is_length {
            return exact_id(threshold, 0).map(Threshold::Id);
        }
        let length = usize::try_from(integer(threshold)?);
        length.map(Threshold::Length).map_err(|_| invalid("The MAXLEN argument must be >= 0."))
    }

    /// The number of entries to trim.
    fn removed(&self, stream: Stream<'_>) -> usize {
        let entries = stream.entries().len();
        let old = match self.threshold {
            None => 0,
            Some(Threshold::Length(length)) => entries.saturating_sub(length),
            Some(Threshold::Id(id)) => stream.before(id),
        };
        let limit = or_unlimited(self.limit.unwrap_or(DEFAULT_LIMIT));
        if !self.is_approximate || old == entries && old <= limit {
            return old;
        }
        old.min(limit) / BLOCK_ENTRIES * BLOCK_ENTRIES
    }

    /// Selects the IDs that `DELREF` or `ACKED` will trim, and charges for them before the stream is changed.
    /// Returns `None` without these options. `added` is the entry that `XADD` is about to append.
    fn select(&self, ctx: &Context<'_>, stream: Stream<'_>, added: Option<Id>) -> Outcome<Option<Vec<Id>>> {
        let (Some(threshold), Some(references @ (References::Delete | References::Acked))) =
            (self.threshold, self.references)
        else {
            return Ok(None);
        };
        let is_acked = references == References::Acked;
        references.charge(ctx, stream, 1)?;
        // Every entry after this ID is undelivered in some group, so `ACKED` need not look at it.
        let delivered = stream.groups().map(|(_, group)| group.last).min().filter(|_| is_acked);
        let length = stream.entries().len() + usize::from(added.is_some());
        let limit = if self.is_approximate { self.limit.unwrap_or(DEFAULT_LIMIT) } else { 0 };
        let mut selected = Vec::new();
        for id in stream.entries().ids().chain(added) {
            let is_old = match threshold {
                Threshold::Length(max) => length - selected.len() > max,
                Threshold::Id(min) => id < min,
            };
            if !is_old || selected.len() == or_unlimited(limit) || delivered.is_some_and(|last| id > last) {
                break;
            }
            references.charge(ctx, stream, 1)?;
            if !(is_acked && stream.is_needed(id)) {
                selected.push(id);
            }
        }
        Ok(Some(selected))
    }

    /// Trims the stream, given the result of [`select`](Self::select). Returns the number of entries removed.
    fn trim(&self, writer: &mut StreamMut<'_>, selected: Option<Vec<Id>>) -> usize {
        let Some(selected) = selected else {
            let removed = self.removed(writer.view());
            writer.trim(removed);
            return removed;
        };
        for id in &selected {
            writer.remove_entry(*id);
            if self.references == Some(References::Delete) {
                writer.acknowledge_in_all_groups(*id);
            }
        }
        selected.len()
    }
}

fn xadd(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let (options, id) = Options::parse(ctx, &mut operands, true)?;
    let fields = operands.clone().count();
    let Some(new) = id.filter(|_| fields > 0 && fields.is_multiple_of(2)) else {
        return Err(CommandError::WrongArity("xadd".into()));
    };
    if matches!(new, NewId::Is(Id::MIN)) {
        return Err(invalid("The ID specified in XADD must be greater than 0-0"));
    }
    let stream = ctx.stream(key)?;
    if stream.is_none() && options.no_mkstream {
        return reply_null(reply);
    }
    let message = options.idempotence.map(|it| it.message(ctx, operands.clone())).transpose()?;
    let now = ctx.now();
    let behavior = ctx.behavior();
    if let (Some(message), NewId::Next) = (&message, new)
        && let Some(producers) = stream.map(Producers::of)
        && let Some(original) = producers.entry_of(message).filter(|id| *id >= producers.horizon(now))
    {
        write_id(reply, original);
        return ctx.update_stream(key, |writer| ProducersMut(writer).count_duplicate());
    }
    let last = stream.unwrap_or_default().metadata().last;
    if last == Id::MAX {
        return Err(invalid("The stream has exhausted the last possible ID, unable to add more items"));
    }
    let id = new.after(last, || ctx.stream_time())?.ok_or_else(|| {
        invalid("The ID specified in XADD is equal or smaller than the target stream top item")
    })?;
    let entry = encode_fields(operands);
    if behavior.limits_stream_entries && entry.len() > MAX_ENTRY_BYTES {
        return Err(invalid(format!("an entry of a stream has at most {MAX_ENTRY_BYTES} bytes")));
    }
    let selected = options.select(ctx, stream.unwrap_or_default(), Some(id))?;
    let removed = ctx.update_stream(key, |writer| {
        writer.add_entry(id, &entry);
        if let Some(message) = &message {
            ProducersMut(writer).record(message, id, now, behavior);
        }
        options.trim(writer, selected)
    })?;
    ctx.notify(Classes::STREAM, "xadd", key);
    if removed > 0 {
        ctx.notify(Classes::STREAM, "xtrim", key);
    }
    write_id(reply, id);
    Ok(())
}

fn xtrim(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let (options, _) = Options::parse(ctx, &mut operands, false)?;
    let stream = ctx.stream(key)?.unwrap_or_default();
    let selected = options.select(ctx, stream, None)?;
    let removed = selected.as_ref().map_or_else(|| options.removed(stream), Vec::len);
    if removed > 0 {
        ctx.update_stream(key, |writer| options.trim(writer, selected))?;
        ctx.notify(Classes::STREAM, "xtrim", key);
    }
    reply_count(reply, removed as u64)
}

fn xdel(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let Some(stream) = ctx.stream(key)? else { return reply_integer(reply, 0) };
    let ids = existing_ids(operands, |id| stream.contains(id))?;
    if let Some(greatest) = ids.last() {
        ctx.try_charge(cost::STREAM_WRITE, ids.len())?;
        ctx.update_stream(key, |writer| {
            ids.iter().for_each(|id| writer.remove_entry(*id));
            let mut metadata = writer.view().metadata();
            metadata.deleted = metadata.deleted.max(*greatest);
            writer.set_metadata(&metadata);
        })?;
        ctx.notify(Classes::STREAM, "xdel", key);
    }
    reply_count(reply, ids.len() as u64)
}

fn xlen(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let stream = ctx.stream(operands.required()?)?.unwrap_or_default();
    reply_count(reply, stream.entries().len() as u64)
}

fn xlast(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write::array(reply, operands.clone().count());
    for key in operands {
        write_id(reply, ctx.stream(key)?.unwrap_or_default().metadata().last);
    }
    Ok(())
}

fn xrange(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    range(ctx, operands, false, reply)
}

fn xrevrange(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    range(ctx, operands, true, reply)
}

fn range(ctx: &Context<'_>, mut operands: Operands<'_>, is_reversed: bool, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let one = operands.required()?;
    let other = operands.required()?;
    let (first, last) = if is_reversed { (other, one) } else { (one, other) };
    let first = first_id(first)?;
    let last = last_id(last)?;
    let mut max = usize::MAX;
    while let Some(option) = operands.next() {
        let count = operands.next().filter(|_| is(option, "COUNT")).ok_or(CommandError::Syntax)?;
        max = usize::try_from(integer(count)?).unwrap_or_default();
    }
    let Some(stream) = ctx.stream(key)? else {
        write::array(reply, 0);
        return Ok(());
    };
    if max == 0 {
        return reply_null_array(reply);
    }
    let from = stream.before(first);
    let upto = stream.up_to(last);
    let count = upto.saturating_sub(from).min(max);
    let from = if is_reversed { upto - count } else { from };
    let entries = stream.entries();
    let positions = from..from + count;
    charge_entries(ctx, entries.sizes(positions.clone()))?;
    write::array(reply, count);
    if is_reversed {
        entries.scan_back(positions, |entry| write_entry(reply, entry)).for_each(drop);
    } else {
        entries.scan(positions, |entry| write_entry(reply, entry)).for_each(drop);
    }
    Ok(())
}

fn xread(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let request = ReadRequest::parse(ctx, operands, false)?;
    let mut found = Vec::new();
    for (key, id) in request.streams {
        let stream = ctx.stream(key)?.unwrap_or_default();
        let after = match id {
            b"$" => stream.metadata().last,
            // `+` includes the last entry.
            b"+" => stream.last_id().previous().unwrap_or_default(),
            b">" => {
                return Err(invalid(
                    "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            _ => exact_id(id, 0)?,
        };
        check_continuity(ctx, key, stream, after)?;
        let positions = stream.entries().positions(stream.up_to(after), request.max);
        if !positions.is_empty() {
            found.push((key, stream.entries(), positions));
        }
    }
    charge_entries(ctx, found.iter().flat_map(|(_, entries, positions)| entries.sizes(positions.clone())))?;
    if found.is_empty() {
        return reply_null_array(reply);
    }
    write::lists(reply, found.len());
    for (key, entries, positions) in found {
        write::bulk(reply, key);
        write::array(reply, positions.len());
        entries.scan(positions, |entry| write_entry(reply, entry)).for_each(drop);
    }
    Ok(())
}

/// Fails if `key` names a change stream that cannot deliver every change after `position`.
fn check_continuity(ctx: &Context<'_>, key: &[u8], stream: Stream<'_>, position: Id) -> Outcome {
    if ctx.store().changes.named(key).is_some() {
        return changes::check_position(stream, position);
    }
    if ctx.behavior().has_change_stream && is_stream_name(key) && ctx.keyspace().get(key).is_none() {
        return Err(changes::gap("the change stream is off, or has another name in this cluster"));
    }
    Ok(())
}

fn xsetid(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let last = exact_id(operands.required()?, 0)?;
    let mut added = None;
    let mut deleted = Id::MIN;
    let fail = |message| Err(invalid(message));
    while let Some(option) = operands.next() {
        let argument = operands.next().ok_or(CommandError::Syntax)?;
        if is(option, "ENTRIESADDED") {
            let count = u64::try_from(integer(argument)?);
            added = Some(count.map_err(|_| invalid("entries_added must be positive"))?);
        } else if is(option, "MAXDELETEDID") {
            deleted = exact_id(argument, 0)?;
            if last < deleted {
                return fail("The ID specified in XSETID is smaller than the provided max_deleted_entry_id");
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }

    let stream = ctx.stream(key)?.ok_or(CommandError::NoSuchKey)?;
    let mut metadata = stream.metadata();
    let entries = stream.entries().len() as u64;
    if last < metadata.deleted {
        return fail("The ID specified in XSETID is smaller than current max_deleted_entry_id");
    }
    if last < stream.last_id() {
        return fail("The ID specified in XSETID is smaller than the target stream top item");
    }
    if added.is_some_and(|added| added < entries) {
        return fail("The entries_added specified in XSETID is smaller than the target stream length");
    }
    metadata.last = last;
    metadata.added = added.unwrap_or(metadata.added);
    if deleted > Id::MIN {
        metadata.deleted = deleted;
    }
    ctx.update_stream(key, |writer| writer.set_metadata(&metadata))?;
    ctx.notify(Classes::STREAM, "xsetid", key);
    reply_ok(reply)
}
