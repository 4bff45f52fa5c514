//! Decoding of values by RDB type.

use std::collections::BTreeSet;

use super::{
    error::Result,
    extras::{Extras, Message, Producers, Released},
    packs::{intset, ziplist, zipmap},
    part::{Field, Part, StreamId},
    reader::AnyReader,
};

/// The value of a key.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A string.
    String(Vec<u8>),
    /// A list, set, sorted set, hash or stream.
    Parts(Vec<Part>),
    /// A value of an unsupported type, which was skipped. Holds a description of the type.
    Other(&'static str),
}

/// The maximum number of elements in a part.
const ELEMENTS_PER_PART: u64 = 256;

/// Reads a value of the RDB type `kind`. Idempotent IDs take from the memory budget only if `extras` are wanted.
pub(crate) fn read_value(
    r: &mut AnyReader<'_>,
    kind: u8,
    is_valkey: bool,
    extras: Option<&mut Extras>,
) -> Result<Value> {
    let parts = match kind {
        0 => return r.string().map(Value::String),
        7 => {
            let module_type = r.length()?;
            skip_module(r)?;
            return Ok(Value::Other(describe_module_type(module_type)));
        }
        1 => read_parts(r, Part::Elements, AnyReader::string)?,
        2 => read_parts(r, Part::Members, AnyReader::string)?,
        3 => read_parts(r, Part::Scores, |r| Ok((r.string()?, decimal_score(r)?)))?,
        5 => read_parts(r, Part::Scores, |r| Ok((r.string()?, f64::from_le_bytes(r.take()?))))?,
        4 => read_parts(r, Part::Fields, field)?,
        9 => r.packed(zipmap).and_then(|all| fields(r, all))?,
        13 => r.packed(ziplist).and_then(|all| fields(r, all))?,
        16 => r.listpack().and_then(|all| fields(r, all))?,
        10 => vec![Part::Elements(r.packed(ziplist)?)],
        11 => vec![Part::Members(r.packed(intset)?)],
        20 => vec![Part::Members(r.listpack()?)],
        12 => r.packed(ziplist).and_then(|all| scores(r, all))?,
        17 => r.listpack().and_then(|all| scores(r, all))?,
        14 => r.each(|r| r.packed(ziplist).map(Part::Elements))?,
        18 => r.each(|r| match r.length()? {
            // A plain quicklist node, which holds one large element.
            1 => Ok(Part::Elements(vec![r.string()?])),
            _ => r.listpack().map(Part::Elements),
        })?,
        15 | 19 | 21 | 26 | 27 => stream(r, kind, extras)?,
        28 => {
            skip_array(r)?;
            return Ok(Value::Other("sparse array"));
        }
        22 if is_valkey => read_parts(r, Part::Fields, |r| {
            let field = field(r)?;
            Ok(Field { deadline: u64::try_from(i64::from_le_bytes(r.take()?)).ok(), ..field })
        })?,
        // Only the release candidates of Redis 7.4 write the types 22 and 23. Zero means no TTL.
        22 => read_parts(r, Part::Fields, |r| {
            let deadline = Some(r.length()?).filter(|deadline| *deadline > 0);
            Ok(Field { deadline, ..field(r)? })
        })?,
        23 if !is_valkey => expiring_fields(r)?,
        24 if !is_valkey => {
            // Expiry times are offsets from the earliest one, plus 1. Zero means no TTL.
            let earliest = u64::from_le_bytes(r.take()?);
            read_parts(r, Part::Fields, |r| {
                let deadline = r.length()?.checked_sub(1).map(|offset| earliest.saturating_add(offset));
                Ok(Field { deadline, ..field(r)? })
            })?
        }
        25 if !is_valkey => {
            r.take::<8>()?;
            expiring_fields(r)?
        }
        _ => return Err(r.newer(format!("a value of type {kind}"))),
    };
    Ok(Value::Parts(parts))
}

/// Reads an element count followed by the elements, and groups them into parts.
fn read_parts<'a, T>(
    r: &mut AnyReader<'a>,
    part: impl Fn(Vec<T>) -> Part,
    mut read: impl FnMut(&mut AnyReader<'a>) -> Result<T>,
) -> Result<Vec<Part>> {
    let mut left = r.length()?;
    let mut parts = Vec::new();
    while left > 0 {
        let count = left.min(ELEMENTS_PER_PART);
        left -= count;
        parts.push(part((0..count).map(|_| read(r)).collect::<Result<_>>()?));
    }
    Ok(parts)
}

fn field(r: &mut AnyReader<'_>) -> Result<Field> {
    Ok(Field { name: r.string()?, value: r.string()?, deadline: None })
}

fn fields(r: &AnyReader<'_>, all: Vec<Vec<u8>>) -> Result<Vec<Part>> {
    let mut all = all.into_iter();
    let mut fields = Vec::new();
    while let Some(name) = all.next() {
        let value = all.next().ok_or_else(|| r.damaged("a hash field has no value"))?;
        fields.push(Field { name, value, deadline: None });
    }
    Ok(vec![Part::Fields(fields)])
}

/// Reads a listpack with the name, value and expiry time of each field.
fn expiring_fields(r: &mut AnyReader<'_>) -> Result<Vec<Part>> {
    let all = r.listpack()?;
    let fields = all.as_chunks().0.iter().map(|[name, value, deadline]| {
        let deadline = std::str::from_utf8(deadline).ok()?.parse().ok()?;
        let deadline = Some(deadline).filter(|deadline| *deadline > 0);
        Some(Field { name: name.clone(), value: value.clone(), deadline })
    });
    let fields = fields.collect::<Option<_>>();
    Ok(vec![Part::Fields(fields.ok_or_else(|| r.damaged("invalid expiry time of a hash field"))?)])
}

fn scores(r: &AnyReader<'_>, all: Vec<Vec<u8>>) -> Result<Vec<Part>> {
    let mut all = all.into_iter();
    let mut scores = Vec::new();
    while let Some(member) = all.next() {
        let score = all.next().and_then(|score| std::str::from_utf8(&score).ok()?.parse().ok());
        scores.push((member, score.ok_or_else(|| r.damaged("a sorted set member has no valid score"))?));
    }
    Ok(vec![Part::Scores(scores)])
}

/// Reads a score stored as a length-prefixed decimal string. The lengths 253 to 255 mean NaN and the
/// infinities.
fn decimal_score(r: &mut AnyReader<'_>) -> Result<f64> {
    match r.byte()? {
        253 => Ok(f64::NAN),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        length => {
            let digits = r.bytes(length.into())?;
            let score = std::str::from_utf8(&digits).ok().and_then(|digits| digits.parse().ok());
            score.ok_or_else(|| r.damaged("invalid sorted set score"))
        }
    }
}

fn stream(r: &mut AnyReader<'_>, kind: u8, extras: Option<&mut Extras>) -> Result<Vec<Part>> {
    let mut parts = Vec::new();
    for _ in 0..r.length()? {
        let first = r.string()?.try_into().map_err(|_| r.damaged("a stream ID is not 16 bytes long"))?;
        let block = r.listpack()?;
        let entries = entries(id(first), &block, |name| r.reserve(1, name.len()).ok());
        // If decoding stopped because the memory budget ran out, report that instead of corruption.
        r.reserve(0, 0)?;
        parts.extend(entries.ok_or_else(|| r.damaged("malformed stream listpack"))?);
    }
    let entry_count = r.length()?;
    let last = StreamId(r.length()?, r.length()?);
    let mut added = entry_count;
    let mut deleted = StreamId::default();
    if kind > 15 {
        r.skip_lengths(2)?;
        deleted = StreamId(r.length()?, r.length()?);
        added = r.length()?;
    }
    let mut released = Vec::new();
    let groups = r.each(|r| consumer_group(r, kind, &mut released))?;
    if entry_count == 0 {
        parts.push(Part::EmptyStream);
    }
    parts.push(Part::Stream { last, added, deleted });
    parts.extend(groups.into_iter().flatten());
    if let Some(extras) = extras {
        extras.released = released;
        extras.producers = if kind >= 26 { producers(r)? } else { None };
        extras.dangling = dangling(&parts, extras);
    } else if kind >= 26 {
        skip_producers(r)?;
    }
    Ok(parts)
}

fn dangling(parts: &[Part], extras: &Extras) -> BTreeSet<StreamId> {
    let mut ids: BTreeSet<_> = extras.messages().map(|message| message.id).collect();
    // The entries come first.
    for part in parts.iter().rev() {
        match part {
            Part::Pending { id, .. } => _ = ids.insert(*id),
            Part::Entry(id, _) => _ = ids.remove(id),
            _ => {}
        }
    }
    ids
}

fn consumer_group(r: &mut AnyReader<'_>, kind: u8, released: &mut Vec<Released>) -> Result<Vec<Part>> {
    let group = r.string()?;
    let last = StreamId(r.length()?, r.length()?);
    // The number of entries that the group has read; -1 means unknown.
    let read = if kind > 15 { Some(r.length()?).filter(|read| i64::try_from(*read).is_ok()) } else { None };
    let pending = r.each(|r| {
        let id = id(r.take()?);
        Ok((id, u64::from_le_bytes(r.take()?), r.length()?))
    })?;
    let mut parts = vec![Part::Group { name: group.clone(), last, read }];
    let ids = |r: &mut AnyReader<'_>| r.each(|r| r.take().map(id));
    let mut consumers = r.each(|r| {
        let name = r.string()?;
        // Skip the consumer's seen time and, from type 21 on, its active time.
        r.bytes(if kind < 21 { 8 } else { 16 })?;
        Ok((name, ids(r)?))
    })?;
    // Entries released with `XNACK` wait to be claimed. Like Redis, list them under an empty consumer name.
    let returned = if kind >= 27 { ids(r)? } else { Vec::new() };
    if !returned.is_empty() {
        let has_unnamed_consumer = consumers.iter().any(|(name, _)| name.is_empty());
        released.push(Released { group: group.clone(), ids: returned.clone(), has_unnamed_consumer });
        consumers.push((Vec::new(), returned));
    }
    for (name, ids) in consumers {
        r.reserve(1, group.len())?;
        parts.push(Part::Consumer { group: group.clone(), name: name.clone() });
        for id in ids {
            let at = pending.binary_search_by_key(&id, |(id, ..)| *id);
            let at = at.map_err(|_| r.damaged("a consumer's entry is not pending in its group"))?;
            let (_, given_at, count) = pending[at];
            r.reserve(2, group.len() + name.len())?;
            parts.push(Part::Pending { group: group.clone(), consumer: name.clone(), id, given_at, count });
        }
    }
    Ok(parts)
}

/// `None` if the stream has the default limits and no idempotent IDs.
fn producers(r: &mut AnyReader<'_>) -> Result<Option<Producers>> {
    let seconds = r.length()?;
    let max_messages = r.length()?;
    let mut messages = Vec::new();
    for _ in 0..r.length()? {
        let producer = r.string()?;
        for _ in 0..r.length()? {
            r.reserve(1, producer.len())?;
            messages.push(Message {
                producer: producer.clone(),
                name: r.string()?,
                id: StreamId(r.length()?, r.length()?),
            });
        }
    }
    // The counters of added and of repeated messages.
    r.skip_lengths(2)?;
    Ok(Some(Producers { seconds, max_messages, messages }).filter(|it| *it != Producers::UNUSED))
}

/// Skips the deduplication state of a stream's idempotent producers.
fn skip_producers(r: &mut AnyReader<'_>) -> Result<()> {
    r.skip_lengths(2)?;
    r.each(|r| {
        r.skip_string()?;
        r.each(|r| {
            r.skip_string()?;
            r.skip_lengths(2)
        })
    })?;
    r.skip_lengths(2)
}

/// Skips a sparse array: the element count, an optional insert position, then the index, encoding and
/// value of each element.
fn skip_array(r: &mut AnyReader<'_>) -> Result<()> {
    let count = r.length()?;
    if r.length()? > 0 {
        r.length()?;
    }
    (0..count).try_for_each(|_| match (r.length()?, r.length()?) {
        (_, 0 | 3) => r.skip_string(),
        (_, 1 | 2) => r.take::<8>().map(drop),
        (_, encoding) => Err(r.newer(format!("an array element with encoding {encoding}"))),
    })
}

/// Describes a module's type by its ID: a name of nine 6-bit characters, followed by a 10-bit version.
fn describe_module_type(id: u64) -> &'static str {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let name: [u8; 9] = std::array::from_fn(|at| ALPHABET[(id >> (58 - 6 * at)) as usize % 64]);
    match &name {
        b"vectorset" => "vector set",
        b"ReJSON-RL" => "JSON document",
        b"TSDB-TYPE" => "time series",
        b"MBbloom--" | b"bloomfltr" => "Bloom filter",
        b"MBbloomCF" => "cuckoo filter",
        b"CMSk-TYPE" => "count-min sketch",
        b"TopK-TYPE" => "top-k sketch",
        b"TDIS-TYPE" => "t-digest",
        _ => "module's value",
    }
}

/// Skips a module value, in which each field is preceded by its type.
pub(crate) fn skip_module(r: &mut AnyReader<'_>) -> Result<()> {
    loop {
        match r.length()? {
            0 => return Ok(()),
            1 | 2 => _ = r.length()?,
            3 => _ = r.take::<4>()?,
            4 => _ = r.take::<8>()?,
            5 => r.skip_string()?,
            part => return Err(r.newer(format!("a module field of type {part}"))),
        }
    }
}

fn id(bytes: [u8; 16]) -> StreamId {
    let millis = u128::from_be_bytes(bytes) >> 64;
    let number = u128::from_be_bytes(bytes);
    StreamId(millis as u64, number as u64)
}

/// Decodes the entries of a stream listpack whose master ID is `first`. An entry may reuse the field names of
/// the master entry, so `reserve` is called before each name is copied.
fn entries(
    first: StreamId,
    block: &[Vec<u8>],
    mut reserve: impl FnMut(&[u8]) -> Option<()>,
) -> Option<Vec<Part>> {
    const IS_DELETED: i64 = 1;
    const HAS_SAME_FIELDS: i64 = 2;
    let mut rest = block.iter();
    fn number(element: Option<&Vec<u8>>) -> Option<i64> {
        std::str::from_utf8(element?).ok()?.parse().ok()
    }
    let all = number(rest.next())?.checked_add(number(rest.next())?)?;
    let names = number(rest.next())?;
    let names: Vec<_> = (0..names).map(|_| rest.next().cloned()).collect::<Option<_>>()?;
    // A zero terminates the master entry.
    rest.next()?;
    let mut entries = Vec::new();
    for _ in 0..all {
        let flags = number(rest.next())?;
        let millis = number(rest.next())?;
        let sequence = number(rest.next())?;
        let id = StreamId(first.0.wrapping_add(millis as u64), first.1.wrapping_add(sequence as u64));
        let mut fields = Vec::new();
        if flags & HAS_SAME_FIELDS != 0 {
            for name in &names {
                reserve(name)?;
                fields.extend([name.clone(), rest.next()?.clone()]);
            }
        } else {
            for _ in 0..number(rest.next())?.checked_mul(2)? {
                fields.push(rest.next()?.clone());
            }
        }
        // The entry's element count, which allows reverse traversal.
        rest.next()?;
        if flags & IS_DELETED == 0 {
            entries.push(Part::Entry(id, fields));
        }
    }
    Some(entries)
}
