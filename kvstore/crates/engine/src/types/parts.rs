//! Splits collections into parts from which commands can rebuild them, for `DUMP` and backups.

use std::iter;

use kvstore_rdb::{
    extras::{self, Extras, Message, Released},
    part::{self, Part, Parts, StreamId},
};

use super::{
    hash::Hash,
    list::List,
    producers::Producers,
    set::Set,
    stream::{Entry, Group, Id, Pending, Stream},
    zset::SortedSet,
};
use crate::store::{Kind, Pins, Record};

/// How many pending entries of a consumer group are read at once.
const PENDING_BATCH: usize = 1_024;

/// The parts of a collection, including hash fields that have expired but are still stored.
///
/// A value on disk is read leaf by leaf, without adding it to the cache. See
/// [`catch_disk_errors`](crate::catch_disk_errors) for failures.
pub fn parts(record: &Record) -> Parts<'_> {
    match record.kind() {
        Kind::String => Box::new(iter::empty()),
        Kind::List => Part::of_elements(
            record.read_leaves(|tables, rows| List::of(tables).range(rows).map(<[u8]>::to_vec).collect()),
        ),
        Kind::Set => Part::of_members(
            record.read_leaves(|tables, rows| Set::of(tables).range(rows).map(<[u8]>::to_vec).collect()),
        ),
        Kind::Zset => Part::of_scores(record.read_leaves(|tables, rows| {
            SortedSet::of(tables).range(rows).map(|(member, score)| (member.to_vec(), score)).collect()
        })),
        Kind::Hash => Part::of_fields(record.read_leaves(|tables, rows| {
            let fields = Hash::of(tables, 0).range(rows).map(|field| part::Field {
                name: field.name.to_vec(),
                value: field.value.to_vec(),
                deadline: field.expires_at,
            });
            fields.collect()
        })),
        Kind::Stream => Box::new(stream_parts(record)),
    }
}

impl From<Id> for StreamId {
    fn from(id: Id) -> Self {
        Self(id.millis(), id.number())
    }
}

/// The parts of the stream, in dependency order.
fn stream_parts(record: &Record) -> impl Iterator<Item = Part> {
    let empty = (record.element_count() == 0).then_some(Part::EmptyStream);
    let entries = record.read_leaves(|tables, rows| {
        let part =
            |entry: Entry<'_>| Part::Entry(entry.id().into(), entry.fields().1.map(<[u8]>::to_vec).collect());
        Stream::of(tables).entries().scan(rows, part).collect()
    });
    let pins = Pins::bulk();
    let stream = Stream::of(record.tables(&pins));
    let metadata = stream.metadata();
    let metadata =
        Part::Stream { last: metadata.last.into(), added: metadata.added, deleted: metadata.deleted.into() };
    let groups = stream.groups().map(|(name, group)| {
        let whole = Part::Group { name: name.to_vec(), last: group.last.into(), read: group.read };
        let consumers = stream
            .consumers(&group)
            .map(|(consumer, _)| Part::Consumer { group: name.to_vec(), name: consumer.to_vec() });
        iter::once(whole).chain(consumers.collect::<Vec<_>>()).chain(pending_parts(
            record,
            name.to_vec(),
            group,
        ))
    });
    empty.into_iter().chain(entries).chain([metadata]).chain(groups.collect::<Vec<_>>().into_iter().flatten())
}

fn pending_parts(record: &Record, name: Vec<u8>, group: Group) -> impl Iterator<Item = Part> {
    let mut next = Some(Id::MIN);
    let batches = iter::from_fn(move || {
        let first = next.take()?;
        let pins = Pins::bulk();
        let stream = Stream::of(record.tables(&pins));
        let mut pending = stream.pending(group.owner, first, Id::MAX);
        let batch = pending.by_ref().take(PENDING_BATCH).map(|row| {
            let delivery = row.delivery();
            Part::Pending {
                group: name.clone(),
                consumer: stream.name(delivery.consumer).to_vec(),
                id: row.id().into(),
                given_at: delivery.at,
                count: delivery.count,
            }
        });
        let batch: Vec<_> = batch.collect();
        next = pending.next().map(Pending::id);
        Some(batch)
    });
    batches.flatten()
}

/// The state of a stream that [`parts`] cannot express.
pub fn extras(record: &Record) -> Extras {
    let mut extras = Extras::default();
    if record.kind() != Kind::Stream {
        return extras;
    }
    let pins = Pins::bulk();
    let stream = Stream::of(record.tables(&pins));
    let mut refer_to = |id: Id| {
        if !stream.contains(id) {
            extras.dangling.insert(id.into());
        }
        StreamId::from(id)
    };
    for (name, group) in stream.groups() {
        let mut ranked = Vec::new();
        for pending in stream.pending(group.owner, Id::MIN, Id::MAX) {
            let id = refer_to(pending.id());
            if pending.delivery().is_released() {
                ranked.push((pending.delivery().rank, id));
            }
        }
        if !ranked.is_empty() {
            ranked.sort_unstable();
            extras.released.push(Released {
                group: name.into(),
                ids: ranked.into_iter().map(|(_, id)| id).collect(),
                has_unnamed_consumer: stream.consumer(&group, b"").is_some(),
            });
        }
    }
    let settings = Producers::of(stream).settings().unwrap_or_default();
    let messages = Producers::of(stream).since(Id::MIN);
    let producers = extras::Producers {
        seconds: settings.seconds,
        max_messages: settings.messages,
        messages: messages
            .map(|(it, id)| Message { producer: it.producer, name: it.name, id: refer_to(id) })
            .collect(),
    };
    extras.producers = Some(producers).filter(|it| *it != extras::Producers::UNUSED);
    extras
}
