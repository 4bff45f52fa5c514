//! Streams, as logs that many read. Those who share what comes in are in [`consumer_groups`](super::consumer_groups).

use bytes::BytesMut;

use super::{
    super::{
        Refused, State,
        codec::Operands,
        events::Class,
        values::{
            Kind, Row,
            stream::{self, Id, Stream, unsigned},
        },
    },
    Flags, Keys, MAX_REPLY_BYTES, Operation, Outcome, afford, not_an_integer, reads, syntax_error, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Adds an entry to a stream and returns its id: `*` is the next one; MAXLEN and MINID remove old entries, NOMKSTREAM makes no new stream.
    XADD = writes(500, xadd).named("xadd", -5, Keys::ONE).group("stream").stores().flags(Flags::FAST).timed();
    /// Removes entries of a stream; returns how many there were.
    XDEL = writes(501, xdel).named("xdel", -3, Keys::ONE).group("stream").flags(Flags::FAST);
    /// Returns the number of entries of a stream.
    XLEN = reads(502, xlen).named("xlen", 2, Keys::ONE).group("stream").flags(Flags::FAST);
    /// Returns the entries with ids from one to another.
    XRANGE = reads(503, xrange).named("xrange", -4, Keys::ONE).group("stream");
    /// Returns the entries behind an id, of each of several streams; BLOCK waits for one.
    XREAD = reads(504, xread).named("xread", -4, Keys::STREAMS).group("stream").flags(Flags::BLOCKING.and(Flags::MOVABLEKEYS));
    /// Returns the entries with ids from one down to another, the last one first.
    XREVRANGE = reads(505, xrevrange).named("xrevrange", -4, Keys::ONE).group("stream");
    /// Removes the oldest entries of a stream; returns how many there were.
    XTRIM = writes(507, xtrim).named("xtrim", -4, Keys::ONE).group("stream");
    /// Returns the last ids of streams: what `$` means to an `XREAD` that waits, from its first look on.
    XLAST = reads(509, xlast);
}

/// What it takes to look at an entry, or to write a row.
pub(super) const STEPS_OF_A_READ: u64 = 4;
pub(super) const STEPS_OF_A_WRITE: u64 = 80;

/// Scripts can make longer entries than clients can send; a reply, and a block of a backup, must hold one.
const MAX_ENTRY_BYTES: usize = 32 << 20;

/// An error says that the reply is too long already.
pub(super) fn check_length(reply: &BytesMut) -> Outcome {
    if reply.len() <= MAX_REPLY_BYTES {
        return Ok(());
    }
    Err(Refused(format!("ERR one reply may have {MAX_REPLY_BYTES} bytes; ask for less at once")))
}

fn invalid_id() -> Refused {
    Refused::new("ERR Invalid stream ID specified as stream command argument")
}

/// Reads an id; without a number it has this one.
pub(super) fn exact_id(text: &[u8], otherwise: u64) -> Result<Id, Refused> {
    Id::parse(text, otherwise).ok_or_else(invalid_id)
}

/// As [`exact_id`]; `-` and `+` are the least and the greatest one.
pub(super) fn any_id(text: &[u8], otherwise: u64) -> Result<Id, Refused> {
    match text {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => exact_id(text, otherwise),
    }
}

/// Reads where a range begins; behind the id if a bracket is in front of it.
pub(super) fn first_id(text: &[u8]) -> Result<Id, Refused> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => {
            exact_id(id, 0)?.next().ok_or_else(|| Refused::new("ERR invalid start ID for the interval"))
        }
        _ => any_id(text, 0),
    }
}

/// Reads where a range ends; in front of the id if a bracket is there.
pub(super) fn last_id(text: &[u8]) -> Result<Id, Refused> {
    match text {
        [b'(', id @ ..] if !id.is_empty() => {
            let id = exact_id(id, u64::MAX)?.previous();
            id.ok_or_else(|| Refused::new("ERR invalid end ID for the interval"))
        }
        _ => any_id(text, u64::MAX),
    }
}

pub(super) fn integer(text: &[u8]) -> Result<i64, Refused> {
    number::integer(text).ok_or_else(not_an_integer)
}

pub(super) fn write_id(reply: &mut BytesMut, id: Id) {
    write::bulk(reply, id.to_string().as_bytes());
}

/// Writes an entry's id, its fields and values.
pub(super) fn write_entry(reply: &mut BytesMut, entry: Row<'_>) {
    write::array(reply, 2);
    write_id(reply, Id::of(entry));
    let (count, fields) = stream::fields(entry.value);
    write::array(reply, count);
    fields.for_each(|field| write::bulk(reply, field));
}

/// Refuses a reply with entries that would be too long, and counts what it takes to write it.
pub(super) fn expect_reply<'a>(state: &State, entries: impl Iterator<Item = Row<'a>>) -> Outcome {
    let (mut count, mut bytes) = (0, 0);
    for entry in entries {
        (count, bytes) = (count + 1, bytes + entry.key.len() + entry.value.len());
        if bytes > MAX_REPLY_BYTES {
            return Err(Refused(format!(
                "ERR the entries have more than {MAX_REPLY_BYTES} bytes, the most of one reply; ask for fewer with COUNT"
            )));
        }
    }
    afford(state, count, STEPS_OF_A_READ)?;
    state.afford_bytes(bytes)
}

/// The id of a new entry, as the client tells it.
#[derive(Clone, Copy, Debug)]
enum NewId {
    /// `*`
    Next,
    /// `millis-*`
    NextOf(u64),
    Is(Id),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, Refused> {
        match text {
            b"*" => Ok(Self::Next),
            [millis @ .., b'-', b'*'] => unsigned(millis).map(Self::NextOf).ok_or_else(invalid_id),
            _ => exact_id(text, 0).map(Self::Is),
        }
    }

    /// The id itself, if it can follow the last one.
    fn after(self, last: Id, now: impl FnOnce() -> Result<u64, Refused>) -> Result<Option<Id>, Refused> {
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

/// Which entries stay.
#[derive(Clone, Copy, Debug)]
enum Threshold {
    /// So many, the last ones.
    Length(usize),
    /// Those from this id on.
    Id(Id),
}

/// Without `=`, entries are removed by the hundred.
const ENTRIES_OF_A_BLOCK: usize = 100;
/// So many are removed at once if the client does not say.
const DEFAULT_LIMIT: usize = 100 * ENTRIES_OF_A_BLOCK;

/// The options of `XADD` and `XTRIM`.
#[derive(Clone, Copy, Debug, Default)]
struct Options {
    threshold: Option<Threshold>,
    /// `~`: some more entries may stay.
    is_rough: bool,
    limit: Option<usize>,
    has_no_new_stream: bool,
}

impl Options {
    /// Reads the options up to the id of a new entry, if there is to be one.
    fn parse(operands: &mut Operands<'_>, adds: bool) -> Result<(Self, Option<NewId>), Refused> {
        let (mut found, mut id) = (Self::default(), None);
        while let Some(option) = operands.next() {
            let has_argument = operands.clone().next().is_some();
            if has_argument && (is(option, "MAXLEN") || is(option, "MINID")) {
                found.threshold = Some(found.parse_threshold(is(option, "MAXLEN"), operands)?);
            } else if has_argument && is(option, "LIMIT") {
                let limit = usize::try_from(integer(operands.required()?)?);
                found.limit = Some(limit.map_err(|_| Refused::new("ERR The LIMIT argument must be >= 0."))?);
            } else if adds && is(option, "NOMKSTREAM") {
                found.has_no_new_stream = true;
            } else if adds {
                id = Some(NewId::parse(option)?);
                break;
            } else {
                return Err(syntax_error());
            }
        }
        let refused = |why| Err(Refused::new(why));
        match found.threshold {
            None if found.limit.unwrap_or_default() > 0 => {
                refused("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
            }
            None if !adds => refused("ERR syntax error, XTRIM must be called with a trimming strategy"),
            _ if found.limit.is_some() && !found.is_rough => {
                refused("ERR syntax error, LIMIT cannot be used without the special ~ option")
            }
            _ => Ok((found, id)),
        }
    }

    fn parse_threshold(
        &mut self,
        is_length: bool,
        operands: &mut Operands<'_>,
    ) -> Result<Threshold, Refused> {
        if self.threshold.is_some() {
            return Err(Refused::new(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let mut threshold = operands.required()?;
        self.is_rough = false;
        if matches!(threshold, b"~" | b"=")
            && let Some(next) = operands.clone().next()
        {
            self.is_rough = threshold == b"~";
            operands.next();
            threshold = next;
        }
        if !is_length {
            return exact_id(threshold, 0).map(Threshold::Id);
        }
        let length = usize::try_from(integer(threshold)?);
        length.map(Threshold::Length).map_err(|_| Refused::new("ERR The MAXLEN argument must be >= 0."))
    }

    /// How many entries a stream loses.
    fn removed(&self, stream: Stream<'_>) -> usize {
        let entries = stream.entries().len();
        let old = match self.threshold {
            None => 0,
            Some(Threshold::Length(length)) => entries.saturating_sub(length),
            Some(Threshold::Id(id)) => stream.before(id),
        };
        let limit = match self.limit.unwrap_or(DEFAULT_LIMIT) {
            0 => usize::MAX,
            limit => limit,
        };
        if !self.is_rough || old == entries && old <= limit {
            return old;
        }
        old.min(limit) / ENTRIES_OF_A_BLOCK * ENTRIES_OF_A_BLOCK
    }
}

fn xadd(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let (options, id) = Options::parse(&mut operands, true)?;
    let fields = operands.clone().count();
    let Some(new) = id.filter(|_| fields > 0 && fields.is_multiple_of(2)) else {
        return Err(Refused::new("ERR wrong number of arguments for 'xadd' command"));
    };
    if matches!(new, NewId::Is(Id::MIN)) {
        return Err(Refused::new("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let stream = state.stream(key)?;
    if stream.is_none() && options.has_no_new_stream {
        write::null(reply);
        return Ok(());
    }
    let last = stream.unwrap_or_default().facts().last;
    if last == Id::MAX {
        return Err(Refused::new(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    }
    let id = new.after(last, || state.time())?.ok_or_else(|| {
        Refused::new("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    })?;
    let entry = stream::encode_fields(operands);
    if state.is_metered() && entry.len() > MAX_ENTRY_BYTES {
        return Err(Refused(format!("ERR an entry of a stream has at most {MAX_ENTRY_BYTES} bytes")));
    }
    let removed = state.change(key, Kind::Stream, |tables| {
        tables.add_entry(id, &entry);
        let removed = options.removed(tables.stream());
        tables.trim(removed);
        Ok(removed)
    })?;
    state.happened(Class::Stream, "xadd", key);
    if removed > 0 {
        state.happened(Class::Stream, "xtrim", key);
    }
    write_id(reply, id);
    Ok(())
}

fn xtrim(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let (options, _) = Options::parse(&mut operands, false)?;
    let removed = state.stream(key)?.map_or(0, |stream| options.removed(stream));
    if removed > 0 {
        state.change(key, Kind::Stream, |tables| {
            tables.trim(removed);
            Ok(())
        })?;
        state.happened(Class::Stream, "xtrim", key);
    }
    write::count(reply, removed as u64);
    Ok(())
}

fn xdel(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let Some(stream) = state.stream(key)? else {
        write::integer(reply, 0);
        return Ok(());
    };
    let ids = operands.map(|id| exact_id(id, 0)).collect::<Result<Vec<_>, _>>()?;
    let mut ids: Vec<_> = ids.into_iter().filter(|id| stream.entry(*id).is_some()).collect();
    ids.sort_unstable();
    ids.dedup();
    if let Some(greatest) = ids.last() {
        afford(state, ids.len(), STEPS_OF_A_WRITE)?;
        state.change(key, Kind::Stream, |tables| {
            ids.iter().for_each(|id| tables.remove_entry(*id));
            let mut facts = tables.stream().facts();
            facts.deleted = facts.deleted.max(*greatest);
            tables.set_facts(&facts);
            Ok(())
        })?;
        state.happened(Class::Stream, "xdel", key);
    }
    write::count(reply, ids.len() as u64);
    Ok(())
}

fn xlen(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let stream = state.stream(operands.required()?)?.unwrap_or_default();
    write::count(reply, stream.entries().len() as u64);
    Ok(())
}

fn xlast(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write::array(reply, operands.clone().count());
    for key in operands {
        write_id(reply, state.stream(key)?.unwrap_or_default().facts().last);
    }
    Ok(())
}

fn xrange(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    range(state, operands, false, reply)
}

fn xrevrange(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    range(state, operands, true, reply)
}

fn range(state: &State, mut operands: Operands<'_>, is_reversed: bool, reply: &mut BytesMut) -> Outcome {
    let (key, one, other) = (operands.required()?, operands.required()?, operands.required()?);
    let (first, last) = if is_reversed { (other, one) } else { (one, other) };
    let (first, last) = (first_id(first)?, last_id(last)?);
    let mut most = usize::MAX;
    while let Some(option) = operands.next() {
        let count = operands.next().filter(|_| is(option, "COUNT")).ok_or_else(syntax_error)?;
        most = usize::try_from(integer(count)?).unwrap_or_default();
    }
    let Some(stream) = state.stream(key)? else {
        write::array(reply, 0);
        return Ok(());
    };
    if most == 0 {
        write::null_array(reply);
        return Ok(());
    }
    let (from, upto) = (stream.before(first), stream.up_to(last));
    let count = upto.saturating_sub(from).min(most);
    let from = if is_reversed { upto - count } else { from };
    let entries = stream.entries().range(from..from + count);
    expect_reply(state, entries.clone())?;
    write::array(reply, count);
    if is_reversed {
        stream.entries().back_from(upto).take(count).for_each(|entry| write_entry(reply, entry));
    } else {
        entries.for_each(|entry| write_entry(reply, entry));
    }
    Ok(())
}

/// What `XREAD` and `XREADGROUP` are to read.
#[derive(Clone, Debug, Default)]
pub(super) struct Reading<'a> {
    /// The most entries of each stream.
    pub(super) most: usize,
    /// The names of a group and of a consumer.
    pub(super) group: Option<(&'a [u8], &'a [u8])>,
    /// Nothing has to be acknowledged.
    pub(super) is_final: bool,
    /// Keys, and behind which id to begin, as the client tells it.
    pub(super) streams: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Reading<'a> {
    /// Reads the options. Whoever blocks calls the operation again when there may be something, so `BLOCK` does nothing here.
    pub(super) fn parse(state: &State, mut operands: Operands<'a>, in_group: bool) -> Result<Self, Refused> {
        let name = if in_group { "XREADGROUP" } else { "XREAD" };
        let mut found = Self { most: usize::MAX, ..Self::default() };
        while let Some(option) = operands.next() {
            let arguments = operands.clone().take(2).count();
            if is(option, "BLOCK") && arguments > 0 {
                check_timeout(state, operands.required()?)?;
            } else if is(option, "COUNT") && arguments > 0 {
                let count = integer(operands.required()?)?;
                found.most = usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX);
            } else if is(option, "STREAMS") && arguments > 0 {
                let all: Vec<_> = operands.collect();
                let (keys, ids) = all.split_at(all.len() / 2);
                if keys.len() != ids.len() {
                    return Err(Refused(format!(
                        "ERR Unbalanced '{}' list of streams: for each stream key an ID or '{}' must be specified.",
                        name.to_lowercase(),
                        if in_group { '>' } else { '$' }
                    )));
                }
                found.streams = keys.iter().copied().zip(ids.iter().copied()).collect();
                return if in_group && found.group.is_none() {
                    Err(Refused::new("ERR Missing GROUP option for XREADGROUP"))
                } else {
                    Ok(found)
                };
            } else if is(option, "GROUP") && arguments > 1 && in_group {
                found.group = Some((operands.required()?, operands.required()?));
            } else if is(option, "NOACK") && in_group {
                found.is_final = true;
            } else if is(option, "GROUP") && arguments > 1 || is(option, "NOACK") {
                return Err(Refused(format!(
                    "ERR The {} option is only supported by XREADGROUP. You called XREAD instead.",
                    option.to_ascii_uppercase().escape_ascii()
                )));
            } else {
                break;
            }
        }
        Err(syntax_error())
    }
}

/// Whoever blocks needs a time that there is.
fn check_timeout(state: &State, millis: &[u8]) -> Outcome {
    let refused = |why| Err(Refused::new(why));
    match number::integer(millis) {
        None => refused("ERR timeout is not an integer or out of range"),
        Some(..0) => refused("ERR timeout is negative"),
        Some(millis) if u64::MAX / 2 - state.now() < millis as u64 => refused("ERR timeout is out of range"),
        Some(_) => Ok(()),
    }
}

fn xread(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let reading = Reading::parse(state, operands, false)?;
    let mut found = Vec::new();
    for (key, id) in reading.streams {
        let stream = state.stream(key)?.unwrap_or_default();
        let after = match id {
            b"$" => stream.facts().last,
            // The last entry itself.
            b"+" => stream.last_id().previous().unwrap_or_default(),
            b">" => {
                return Err(Refused::new(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            _ => exact_id(id, 0)?,
        };
        let (from, end) = (stream.up_to(after), stream.entries().len());
        if from < end {
            found.push((key, stream.entries().range(from..end.min(from.saturating_add(reading.most)))));
        }
    }
    expect_reply(state, found.iter().flat_map(|(_, entries)| entries.clone()))?;
    if found.is_empty() {
        write::null_array(reply);
        return Ok(());
    }
    write::lists(reply, found.len());
    for (key, entries) in found {
        write::bulk(reply, key);
        write::array(reply, entries.clone().count());
        entries.for_each(|entry| write_entry(reply, entry));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
