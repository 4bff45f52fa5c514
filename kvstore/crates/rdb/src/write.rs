//! RDB encoding of values. Each type uses its simplest encoding, which all later Redis versions can read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;

use super::{
    extras::{Extras, Message, Producers, Released},
    packs::Dialect,
    part::{Field, Part, StreamId},
};

/// Redis rejects RDB versions newer than its own: 9 in Redis 5 and 6, 10 in Redis 7.0, 12 in Redis 7.4,
/// 14 in Redis 8.8.
const PLAIN: u16 = 9;
const STREAMS_WITH_COUNTS: u16 = 10;
const FIELDS_WITH_TTLS: u16 = 12;
const STREAMS_WITH_EXTRAS: u16 = 14;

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
                members.iter().for_each(|member| string(&mut out, member));
            }
            Part::Scores(scores) => {
                kind = 5;
                count += scores.len();
                for (member, score) in scores {
                    string(&mut out, &member);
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
        write_fields(&mut out, &fields, earliest);
    }
    if !extras.released.is_empty() || extras.producers.is_some() {
        let mut whole = vec![27];
        extras.released.iter().for_each(|released| stream.release(released));
        stream.write(&mut whole, 27, dialect);
        write_producers(&mut whole, extras.producers.as_ref().unwrap_or(&Producers::UNUSED));
        return (whole, STREAMS_WITH_EXTRAS);
    }
    let mut whole = vec![kind];
    if kind == 19 {
        stream.write(&mut whole, kind, dialect);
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

fn write_fields(out: &mut Vec<u8>, fields: &[Field], earliest: Option<u64>) {
    if let Some(earliest) = earliest {
        out.put_u64_le(earliest);
    }
    for Field { name, value, deadline } in fields {
        if let Some(earliest) = earliest {
            length(out, deadline.map_or(0, |deadline| deadline - earliest + 1));
        }
        string(out, name);
        string(out, value);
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

    fn write(&self, out: &mut Vec<u8>, kind: u8, dialect: Dialect) {
        let blocks = self.entries.chunks(ENTRIES_PER_BLOCK);
        length(out, blocks.len() as u64);
        for block in blocks {
            let first = block.first().map_or(StreamId::default(), |(id, _)| *id);
            string(out, &raw(first));
            string(out, &listpack(first, block, dialect));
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

/// Encodes stream entries as a listpack. Every entry carries its own field names.
fn listpack(first: StreamId, entries: &[(StreamId, Vec<Vec<u8>>)], dialect: Dialect) -> Vec<u8> {
    let mut pack = Pack { dialect, elements: Vec::new(), count: 0 };
    // The master entry: entry count, deleted count, number of shared field names, terminator.
    [entries.len() as u64, 0, 0, 0].into_iter().for_each(|number| pack.integer(number));
    for (id, fields) in entries {
        let ahead = [0, id.0.wrapping_sub(first.0), id.1.wrapping_sub(first.1), fields.len() as u64 / 2];
        ahead.into_iter().for_each(|number| pack.integer(number));
        fields.iter().for_each(|field| pack.string(field));
        pack.integer(fields.len() as u64 + 4);
    }
    pack.end()
}

struct Pack {
    dialect: Dialect,
    elements: Vec<u8>,
    count: usize,
}

impl Pack {
    fn integer(&mut self, integer: u64) {
        let mut element = vec![0xf4];
        element.put_u64_le(integer);
        self.push(&element);
    }

    fn string(&mut self, string: &[u8]) {
        let mut element = vec![0xf0];
        element.put_u32_le(string.len() as u32);
        element.put_slice(string);
        self.push(&element);
    }

    /// Appends an element and its back-length, which has seven bits per byte and is read backwards.
    fn push(&mut self, element: &[u8]) {
        self.elements.extend_from_slice(element);
        let bytes = self.dialect.back_length_bytes(element.len()) - 1;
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
        for parts in [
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
            let (written, _) = value(parts.clone(), Dialect::Redis);
            let (kind, mut rest) = written.split_first().unwrap();
            assert_eq!(
                Snapshot::within(&mut rest, Dialect::Redis).value(*kind).unwrap(),
                Value::Parts(parts)
            );
            assert_eq!(rest, b"");
        }
    }
}
