//! Splits streams into parts from which commands can rebuild them.

use std::iter;

use super::{Delivery, Id, Stream, fields};
use crate::rdb::part::{Part, StreamId};

impl From<Id> for StreamId {
    fn from(id: Id) -> Self {
        let [millis, number] = id.numbers();
        Self(millis, number)
    }
}

impl<'a> Stream<'a> {
    /// The parts of the stream, in dependency order.
    pub(in crate::machine::values) fn parts(self) -> impl Iterator<Item = Part> + 'a {
        let beginning = self.entries().is_empty().then_some(Part::EmptyStream);
        let entries = self.entries().iter().map(|entry| {
            Part::Entry(Id::of(entry).into(), fields(entry.value).1.map(<[u8]>::to_vec).collect())
        });
        let facts = self.facts();
        let facts =
            Part::Stream { last: facts.last.into(), added: facts.added, deleted: facts.deleted.into() };
        let groups = self.groups().flat_map(move |(name, group)| {
            let whole = Part::Group { name: name.to_vec(), last: group.last.into(), read: group.read };
            let consumers = self
                .consumers(&group)
                .map(move |(consumer, _)| Part::Consumer { group: name.to_vec(), name: consumer.to_vec() });
            let pending = self.pending(group.owner, Id::MIN, Id::MAX).map(move |row| {
                let delivery = Delivery::decode(row.value);
                Part::Pending {
                    group: name.to_vec(),
                    consumer: self.name(delivery.consumer).to_vec(),
                    id: Id::of(row).into(),
                    given_at: delivery.at,
                    count: delivery.count,
                }
            });
            iter::once(whole).chain(consumers).chain(pending)
        });
        beginning.into_iter().chain(entries).chain([facts]).chain(groups)
    }
}
