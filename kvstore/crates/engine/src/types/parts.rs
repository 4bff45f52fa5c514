//! Splits collections into parts from which commands can rebuild them, for `DUMP` and backups.

use std::iter;

use kvstore_rdb::part::{self, Part, Parts, StreamId};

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
        let (first, pins) = (next.take()?, Pins::bulk());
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

/// The commands that restore what [`parts`] cannot express: a stream's limits for idempotent producers, and the
/// idempotent IDs of its entries.
#[doc(hidden)]
pub fn producer_commands(record: &Record) -> Vec<part::Words> {
    if record.kind() != Kind::Stream {
        return Vec::new();
    }
    let pins = Pins::bulk();
    let stream = Stream::of(record.tables(&pins));
    let Some(settings) = Producers::of(stream).settings() else { return Vec::new() };
    let [seconds, messages] = [settings.seconds, settings.messages].map(|it| it.to_string().into_bytes());
    let limits = vec![
        "XCFGSET".into(),
        record.key().into(),
        "IDMP-DURATION".into(),
        seconds,
        "IDMP-MAXSIZE".into(),
        messages,
    ];
    let records =
        Producers::of(stream).since(Id::MIN).filter(|(_, id)| stream.contains(*id)).map(|(message, id)| {
            vec![
                "XIDMPRECORD".into(),
                record.key().into(),
                message.producer,
                message.name,
                id.to_string().into(),
            ]
        });
    iter::once(limits).chain(records).collect()
}
