//! Splits collections into parts from which commands can rebuild them, for `DUMP` and backups.

use std::iter;

use kvstore_rdb::part::{self, Part, Parts, StreamId};

use super::{
    hash::Hash,
    list::List,
    set::Set,
    stream::{Id, Stream},
    zset::SortedSet,
};
use crate::store::{Kind, Record};

/// The parts of a collection, including hash fields that have expired but are still stored.
pub fn parts(record: &Record) -> Parts<'_> {
    let tables = record.tables();
    match record.kind() {
        Kind::String => Box::new(iter::empty()),
        Kind::List => Part::of_elements(List::of(tables).iter().map(<[u8]>::to_vec)),
        Kind::Set => Part::of_members(Set::of(tables).iter().map(<[u8]>::to_vec)),
        Kind::Zset => {
            Part::of_scores(SortedSet::of(tables).iter().map(|(member, score)| (member.to_vec(), score)))
        }
        Kind::Hash => Part::of_fields(Hash::of(tables, 0).iter().map(|field| part::Field {
            name: field.name.to_vec(),
            value: field.value.to_vec(),
            deadline: field.expires_at,
        })),
        Kind::Stream => Box::new(stream_parts(Stream::of(tables))),
    }
}

impl From<Id> for StreamId {
    fn from(id: Id) -> Self {
        Self(id.millis(), id.number())
    }
}

/// The parts of the stream, in dependency order.
fn stream_parts(stream: Stream<'_>) -> impl Iterator<Item = Part> {
    let empty = (stream.entries().len() == 0).then_some(Part::EmptyStream);
    let entries = stream
        .entries()
        .from(0)
        .map(|entry| Part::Entry(entry.id().into(), entry.fields().1.map(<[u8]>::to_vec).collect()));
    let metadata = stream.metadata();
    let metadata =
        Part::Stream { last: metadata.last.into(), added: metadata.added, deleted: metadata.deleted.into() };
    let groups = stream.groups().flat_map(move |(name, group)| {
        let whole = Part::Group { name: name.to_vec(), last: group.last.into(), read: group.read };
        let consumers = stream
            .consumers(&group)
            .map(move |(consumer, _)| Part::Consumer { group: name.to_vec(), name: consumer.to_vec() });
        let pending = stream.pending(group.owner, Id::MIN, Id::MAX).map(move |row| {
            let delivery = row.delivery();
            Part::Pending {
                group: name.to_vec(),
                consumer: stream.name(delivery.consumer).to_vec(),
                id: row.id().into(),
                given_at: delivery.at,
                count: delivery.count,
            }
        });
        iter::once(whole).chain(consumers).chain(pending)
    });
    empty.into_iter().chain(entries).chain([metadata]).chain(groups)
}
