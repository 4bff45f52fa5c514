//! Splits collections into parts from which commands can rebuild them.

use std::iter;

use super::{
    super::Record,
    Kind,
    dictionary::Members,
    fields::{self, Fields},
    ranking::Ranking,
    stream::Stream,
};
use crate::rdb::part::{Field, Part, Parts};

impl Record {
    /// The parts of a collection, including hash fields that have expired but are still stored.
    pub(crate) fn parts(&self) -> Parts<'_> {
        let value = self.tables();
        match self.kind() {
            Kind::String => Box::new(iter::empty()),
            Kind::List => Part::of_elements(value.table(0).iter().map(|row| row.value.to_vec())),
            Kind::Set => Part::of_members(Members::of(value).iter().map(|row| row.key.to_vec())),
            Kind::Zset => {
                let scores = Ranking::of(value).iter().map(|(member, score)| (member.to_vec(), score));
                Part::of_scores(scores)
            }
            Kind::Hash => {
                let field = |field: fields::Field<'_>| Field {
                    name: field.name.to_vec(),
                    value: field.value.to_vec(),
                    deadline: field.deadline,
                };
                let fields = Fields::of(value, 0).iter().map(field);
                Part::of_fields(fields)
            }
            Kind::Stream => Box::new(Stream::of(value).parts()),
        }
    }
}
