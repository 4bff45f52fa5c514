//! RDB encoding of values. Each type uses an old encoding, which all later Redis versions can read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;

use super::{
    extras::{Extras, Message, Producers, Released},
    packed::compress,
    packs::Dialect,
    part::{Field, Part, StreamId},
};

/// Redis rejects RDB versions newer than its own: 9 in Redis 5 and 6, 10 in Redis 7.0, 12 in Redis 7.4,
/// 14 in Redis 8.8.
const PLAIN: u16 = 9;
const STREAMS_WITH_COUNTS: u16 = 10;
const FIELDS_WITH_TTLS: u16 = 12;
const STREAMS_WITH_EXTRAS: u16 = 14;

/// Redis compresses no shorter string.
const MIN_COMPRESSED_BYTES: usize = 21;
/// A block of a list ends with the element that reaches this size.
const LIST_BLOCK_BYTES: usize = 8 << 10;

/// Like [`string_value`], with the integer encodings and the compression that Redis uses.
pub fn compact_string_value(value: &[u8]) -> (Vec<u8>, u16) {
    let mut out = vec![0];
    compact_string(&mut out, value);
    (out, PLAIN)
}

/// Like [`whole_value`], and about as small as Redis' own encoding.
pub fn compact_value(parts: Vec<Part>, extras: &Extras) -> (Vec<u8>, u16) {
    if !matches!(parts.first(), Some(Part::Elements(_))) {
        return encode(parts, extras, Style { dialect: Dialect::Redis, is_compact: true });
    }
    let lists =
        parts.iter().filter_map(|part| if let Part::Elements(list) = part { Some(list) } else { None });
    let mut elements = lists.flatten().peekable();
    let mut blocks = Vec::new();
    let mut count = 0;
    while elements.peek().is_some() {
        compact_string(&mut blocks, &ziplist(&mut elements));
        count += 1;
    }
    // A quicklist.
    let mut whole = vec![14];
    length(&mut whole, count);
    whole.extend_from_slice(&blocks);
    (whole, PLAIN)
}

#[derive(Clone, Copy)]
struct Style {
    dialect: Dialect,
    is_compact: bool,
}

impl Style {
    fn string(self, out: &mut Vec<u8>, bytes: &[u8]) {
        if self.is_compact { compact_string(out, bytes) } else { string(out, bytes) }
    }
}

/// Encodes a string, preceded by its type byte. Also returns the RDB version used.
pub fn string_value(value: &[u8]) -> (Vec<u8>, u16) {
    let mut out = vec![0];
    string(&mut out, value);
    (out, PLAIN)
}

/// Encodes a collection, preceded by its type byte. Also returns the RDB version used.
pub fn value(parts: Vec<Part>, dialect: Dialect) -> (Vec<u8>, u16) {
    whole_value(parts, &Extras::default(), dialect)
}

/// Like [`value`], in a newer encoding if `extras` needs it.
pub fn whole_value(parts: Vec<Part>, extras: &Extras, dialect: Dialect) -> (Vec<u8>, u16) {
    encode(parts, extras, Style { dialect, is_compact: false })
}

fn encode(parts: Vec<Part>, extras: &Extras, style: Style) -> (Vec<u8>, u16) {
    let mut kind = 0;
    let mut version = PLAIN;
    let mut count = 0;
    let mut out = Vec::new();
    let mut fields = Vec::new();
    let mut stream = Stream::default();
    for part in parts {
        match part {
            Part::Elements(elements) => {
                kind = 1;
                count += elements.len();
                elements.iter().for_each(|element| string(&mut out, element));
            }
            Part::Members(members) => {
                kind = 2;
                count += members.len();
                members.iter().for_each(|member| style.string(&mut out, member));
            }
            Part::Scores(scores) => {
                kind = 5;
                count += scores.len();
                for (member, score) in scores {
                    style.string(&mut out, &member);
                    out.put_f64_le(score);
                }
            }
            Part::Fields(more) => {
                kind = 4;
                fields.extend(more);
            }
            part => {
                kind = 19;
                version = STREAMS_WITH_COUNTS;
                stream.add(part);
            }
        }
    }
    if kind == 4 {
        count = fields.len();
        let earliest = fields.iter().filter_map(|field| field.deadline).min();
        if earliest.is_some() {
            kind = 24;
            version = FIELDS_WITH_TTLS;
        }
        write_fields(&mut out, &fields, earliest, style);
    }
    if !extras.released.is_empty() || extras.producers.is_some() {
        let mut whole = vec![27];
        extras.released.iter().for_each(|released| stream.release(released));
        stream.write(&mut whole, 27, style);
        write_producers(&mut whole, extras.producers.as_ref().unwrap_or(&Producers::UNUSED));
        return (whole, STREAMS_WITH_EXTRAS);
    }
    let mut whole = vec![kind];
    if kind == 19 {
        stream.write(&mut whole, kind, style);
        return (whole, version);
    }
    if kind == 24 {
        // The earliest expiry time precedes the field count.
        let (earliest, rest) = out.split_at(8);
        whole.extend_from_slice(earliest);
        length(&mut whole, count as u64);
        whole.extend_from_slice(rest);
    } else {
        length(&mut whole, count as u64);
        whole.extend_from_slice(&out);
    }
    (whole, version)
}

fn write_fields(out: &mut Vec<u8>, fields: &[Field], earliest: Option<u64>, style: Style) {
    if let Some(earliest) = earliest {
        out.put_u64_le(earliest);
    }
    for Field { name, value, deadline } in fields {
        if let Some(earliest) = earliest {
            length(out, deadline.map_or(0, |deadline| deadline - earliest + 1));
        }
        style.string(out, name);
        style.string(out, value);
    }
}

fn write_producers(out: &mut Vec<u8>, Producers { seconds, max_messages, messages }: &Producers) {
    let mut by_producer = BTreeMap::<&[u8], Vec<&Message>>::new();
    for message in messages {
        by_producer.entry(&message.producer).or_default().push(message);
    }
    length(out, *seconds);
    length(out, *max_messages);
    length(out, by_producer.len() as u64);
    for (producer, messages) in by_producer {
        string(out, producer);
        length(out, messages.len() as u64);
        for Message { name, id, .. } in messages {
            string(out, name);
            length(out, id.0);
            length(out, id.1);
        }
    }
    // The counters of added and of repeated messages.
    length(out, messages.len() as u64);
    length(out, 0);
}

fn write_ids(out: &mut Vec<u8>, ids: &[StreamId]) {
    length(out, ids.len() as u64);
    ids.iter().for_each(|id| out.put_slice(&raw(*id)));
}

/// Writes a variable-size, big-endian length.
fn length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.put_u8(length as u8),
        0x40..0x4000 => out.put_u16(0x4000 | length as u16),
        0x4000..=0xffff_ffff => {
            out.put_u8(0x80);
            out.put_u32(length as u32);
        }
        _ => {
            out.put_u8(0x81);
            out.put_u64(length);
        }
    }
}

pub(crate) fn string(out: &mut Vec<u8>, bytes: &[u8]) {
    length(out, bytes.len() as u64);
    out.put_slice(bytes);
}

fn compact_string(out: &mut Vec<u8>, bytes: &[u8]) {
    if let Some(integer) = as_integer(bytes).filter(|it| fits(*it, 32)) {
        let encoding = usize::from(!fits(integer, 8)) + usize::from(!fits(integer, 16));
        out.put_u8(0xc0 | encoding as u8);
        out.put_int_le(integer, 1 << encoding);
    } else if let Some(packed) = Some(bytes).filter(|it| it.len() >= MIN_COMPRESSED_BYTES).and_then(compress)
    {
        out.put_u8(0xc3);
        length(out, packed.len() as u64);
        length(out, bytes.len() as u64);
        out.put_slice(&packed);
    } else {
        string(out, bytes);
    }
}

/// The number of which `bytes` are the canonical text.
fn as_integer(bytes: &[u8]) -> Option<i64> {
    let is_canonical =
        bytes.len() <= 20 && matches!(bytes, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    str::from_utf8(is_canonical.then_some(bytes)?).ok()?.parse().ok()
}

const fn fits(integer: i64, bits: u32) -> bool {
    matches!(integer >> (bits - 1), 0 | -1)
}

/// Encodes the next block of a list. Redis 6 reads no listpack in its place.
fn ziplist<'a>(elements: &mut impl Iterator<Item = &'a Vec<u8>>) -> Vec<u8> {
    const HEADER_BYTES: usize = 10;
    let mut body = Vec::new();
    let mut last_start = 0;
    let mut count = 0;
    while body.len() < LIST_BLOCK_BYTES
        && let Some(element) = elements.next()
    {
        let previous = body.len() - std::mem::replace(&mut last_start, body.len());
        if previous < 0xfe {
            body.put_u8(previous as u8);
        } else {
            body.put_u8(0xfe);
            body.put_u32_le(previous as u32);
        }
        if let Some(integer) = as_integer(element) {
            let narrow = [(0xfe, 1), (0xc0, 2), (0xf0, 3), (0xd0, 4)]
                .into_iter()
                .find(|(_, bytes)| fits(integer, 8 * bytes));
            let (encoding, bytes) = narrow.unwrap_or((0xe0, 8));
            body.put_u8(encoding);
            body.put_int_le(integer, bytes as usize);
        } else {
            // A ziplist writes the length of a string as RDB does.
            string(&mut body, element);
        }
        count += 1;
    }
    let mut pack = Vec::with_capacity(HEADER_BYTES + body.len() + 1);
    pack.put_u32_le((HEADER_BYTES + body.len() + 1) as u32);
    pack.put_u32_le((HEADER_BYTES + last_start) as u32);
    pack.put_u16_le(count);
    pack.extend_from_slice(&body);
    pack.push(0xff);
    pack
}

/// The maximum number of stream entries per listpack.
const ENTRIES_PER_BLOCK: usize = 100;

#[derive(Default)]
struct Stream {
    entries: Vec<(StreamId, Vec<Vec<u8>>)>,
    last: StreamId,
    added: u64,
    deleted: StreamId,
    groups: Vec<Group>,
}

#[derive(Default)]
struct Group {
    name: Vec<u8>,
    last: StreamId,
    read: Option<u64>,
    /// The pending IDs of each consumer.
    consumers: BTreeMap<Vec<u8>, Vec<StreamId>>,
    /// The delivery time and delivery count of each pending entry.
    pending: BTreeMap<StreamId, (u64, u64)>,
    released: Vec<StreamId>,
}

impl Stream {
    fn add(&mut self, part: Part) {
        match part {
            Part::Entry(id, fields) => self.entries.push((id, fields)),
            Part::Stream { last, added, deleted } => {
                self.last = last;
                self.added = added;
                self.deleted = deleted;
            }
            Part::Group { name, last, read } => {
                self.groups.push(Group { name, last, read, ..Group::default() });
            }
            Part::Consumer { group, name } => {
                if let Some(group) = self.group(&group) {
                    group.consumers.entry(name).or_default();
                }
            }
            Part::Pending { group, consumer, id, given_at, count } => {
                if let Some(group) = self.group(&group) {
                    group.consumers.entry(consumer).or_default().push(id);
                    group.pending.insert(id, (given_at, count));
                }
            }
            Part::Elements(_) | Part::Members(_) | Part::Scores(_) | Part::Fields(_) | Part::EmptyStream => {}
        }
    }

    fn group(&mut self, name: &[u8]) -> Option<&mut Group> {
        self.groups.iter_mut().rfind(|group| group.name == name)
    }

    fn release(&mut self, Released { group, ids, has_unnamed_consumer }: &Released) {
        let Some(group) = self.group(group) else { return };
        group.released.clone_from(ids);
        if let Some(mut own) = group.consumers.remove(&b""[..]).filter(|_| *has_unnamed_consumer) {
            let released: BTreeSet<_> = ids.iter().collect();
            own.retain(|id| !released.contains(id));
            group.consumers.insert(Vec::new(), own);
        }
    }

    fn write(&self, out: &mut Vec<u8>, kind: u8, style: Style) {
        let blocks = self.entries.chunks(ENTRIES_PER_BLOCK);
        length(out, blocks.len() as u64);
        for block in blocks {
            let first = block.first().map_or(StreamId::default(), |(id, _)| *id);
            string(out, &raw(first));
            style.string(out, &listpack(first, block, style));
        }
        length(out, self.entries.len() as u64);
        let first = self.entries.first().map_or(StreamId::default(), |(id, _)| *id);
        for id in [self.last, first, self.deleted] {
            length(out, id.0);
            length(out, id.1);
        }
        length(out, self.added);
        length(out, self.groups.len() as u64);
        for group in &self.groups {
            string(out, &group.name);
            length(out, group.last.0);
            length(out, group.last.1);
            length(out, group.read.unwrap_or(u64::MAX));
            length(out, group.pending.len() as u64);
            for (id, (given_at, count)) in &group.pending {
                out.put_slice(&raw(*id));
                out.put_u64_le(*given_at);
                length(out, *count);
            }
            length(out, group.consumers.len() as u64);
            for (name, pending) in &group.consumers {
                string(out, name);
                let seen = pending.iter().filter_map(|id| group.pending.get(id)).map(|(at, _)| *at).max();
                out.put_u64_le(seen.unwrap_or_default());
                if kind >= 21 {
                    // The active time; -1 means never.
                    out.put_u64_le(seen.unwrap_or(u64::MAX));
                }
                write_ids(out, pending);
            }
            if kind >= 27 {
                write_ids(out, &group.released);
            }
        }
    }
}

fn raw(id: StreamId) -> [u8; 16] {
    (u128::from(id.0) << 64 | u128::from(id.1)).to_be_bytes()
}

/// Encodes stream entries as a listpack. If it is compact, an entry omits its field names if they are those of the first.
fn listpack(first: StreamId, entries: &[(StreamId, Vec<Vec<u8>>)], style: Style) -> Vec<u8> {
    const SAME_FIELDS: u64 = 2;
    let mut pack = Pack { style, elements: Vec::new(), count: 0 };
    let master = entries.first().filter(|_| style.is_compact);
    let names = || master.into_iter().flat_map(|(_, fields)| fields.iter().step_by(2));
    // The master entry: entry count, deleted count, the shared field names with their number, terminator.
    [entries.len() as u64, 0, names().count() as u64].into_iter().for_each(|number| pack.integer(number));
    names().for_each(|name| pack.string(name));
    pack.integer(0);
    for (id, fields) in entries {
        let is_same = style.is_compact && fields.iter().step_by(2).eq(names());
        let before = pack.count;
        let flags = if is_same { SAME_FIELDS } else { 0 };
        [flags, id.0.wrapping_sub(first.0), id.1.wrapping_sub(first.1)]
            .into_iter()
            .for_each(|number| pack.integer(number));
        if is_same {
            fields.iter().skip(1).step_by(2).for_each(|value| pack.string(value));
        } else {
            pack.integer(fields.len() as u64 / 2);
            fields.iter().for_each(|field| pack.string(field));
        }
        pack.integer((pack.count - before) as u64);
    }
    pack.end()
}

struct Pack {
    style: Style,
    elements: Vec<u8>,
    count: usize,
}

impl Pack {
    fn integer(&mut self, integer: u64) {
        let integer = integer.cast_signed();
        let is_compact = self.style.is_compact;
        if is_compact && (0..0x80).contains(&integer) {
            return self.push(&[integer as u8]);
        } else if is_compact && fits(integer, 13) {
            return self.push(&(0xc000 | integer as u16 & 0x1fff).to_be_bytes());
        }
        let narrow = [(0xf1, 2), (0xf2, 3), (0xf3, 4)]
            .into_iter()
            .find(|(_, bytes)| is_compact && fits(integer, 8 * bytes));
        let (encoding, bytes) = narrow.unwrap_or((0xf4, 8));
        let mut element = vec![encoding];
        element.put_int_le(integer, bytes as usize);
        self.push(&element);
    }

    fn string(&mut self, string: &[u8]) {
        if let Some(integer) = as_integer(string).filter(|_| self.style.is_compact) {
            return self.integer(integer.cast_unsigned());
        }
        let mut element = Vec::with_capacity(5 + string.len());
        match string.len() {
            length @ 0..0x40 if self.style.is_compact => element.put_u8(0x80 | length as u8),
            length @ 0..0x1000 if self.style.is_compact => element.put_u16(0xe000 | length as u16),
            length => {
                element.put_u8(0xf0);
                element.put_u32_le(length as u32);
            }
        }
        element.put_slice(string);
        self.push(&element);
    }

    /// Appends an element and its back-length, which has seven bits per byte and is read backwards.
    fn push(&mut self, element: &[u8]) {
        self.elements.extend_from_slice(element);
        let bytes = self.style.dialect.back_length_bytes(element.len()) - 1;
        for at in (0..=bytes).rev() {
            let bits = (element.len() >> (7 * at)) as u8 & 0x7f;
            self.elements.push(bits | if at == bytes { 0 } else { 0x80 });
        }
        self.count += 1;
    }

    fn end(self) -> Vec<u8> {
        let mut pack = Vec::with_capacity(self.elements.len() + 7);
        pack.put_u32_le(self.elements.len() as u32 + 7);
        pack.put_u16_le(u16::try_from(self.count).unwrap_or(u16::MAX));
        pack.extend_from_slice(&self.elements);
        pack.push(0xff);
        pack
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Snapshot, Value},
        *,
    };

    fn bytes(text: &str) -> Vec<u8> {
        text.as_bytes().to_vec()
    }

    #[test]
    fn encoded_values_round_trip() {
        let field = |name, deadline| Field { name: bytes(name), value: bytes("v"), deadline };
        let entry = |millis, name: &str| Part::Entry(StreamId(millis, 3), vec![bytes(name), vec![b'v'; 300]]);
        let group = bytes("g");
        let consumer = bytes("c");
        let edges = [0, 6, 7, 12, 15, 23, 31, 63]
            .into_iter()
            .flat_map(|bits| [-1, 0, 1].map(|step| (1_i128 << bits) + step));
        let mut texts: Vec<_> =
            edges.flat_map(|number| [number, -number]).map(|it| bytes(&it.to_string())).collect();
        texts.extend(["007", "-0", "+1", "1 "].map(bytes));
        texts.extend([63, 64, 253, 254, 4_095, 4_096].map(|length| vec![b'x'; length]));
        let ended = Part::Stream { last: StreamId(9, 0), added: 2, deleted: StreamId(0, 0) };
        for parts in [
            vec![Part::Elements(texts.clone())],
            vec![Part::Members(texts.clone())],
            vec![Part::Entry(StreamId(1, 9), texts.clone()), Part::Entry(StreamId(2, 0), texts), ended],
            vec![Part::Elements(vec![bytes("a"), bytes("12"), Vec::new(), vec![7; 70_000]])],
            vec![Part::Members(vec![bytes("a"), bytes("b")])],
            vec![Part::Scores(vec![(bytes("a"), 1.5), (bytes("b"), f64::INFINITY)])],
            vec![Part::Fields(vec![field("f", None), field("g", None)])],
            vec![Part::Fields(vec![field("f", None), field("g", Some(9)), field("h", Some(7))])],
            vec![
                entry(5, "a"),
                entry(6, "b"),
                Part::Stream { last: StreamId(9, 0), added: 7, deleted: StreamId(3, 0) },
                Part::Group { name: group.clone(), last: StreamId(5, 3), read: None },
                Part::Consumer { group: group.clone(), name: consumer.clone() },
                Part::Pending { group, consumer, id: StreamId(5, 3), given_at: 8, count: 2 },
            ],
        ] {
            for (written, _) in
                [value(parts.clone(), Dialect::Redis), compact_value(parts.clone(), &Extras::default())]
            {
                let (kind, mut rest) = written.split_first().unwrap();
                assert_eq!(
                    Snapshot::within(&mut rest, Dialect::Redis).value(*kind).unwrap(),
                    Value::Parts(parts.clone())
                );
                assert_eq!(rest, b"");
            }
        }
    }
}
