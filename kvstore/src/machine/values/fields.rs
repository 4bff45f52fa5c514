//! Hash fields: dictionary members that can have their own TTL.
//!
//! Each stored value is prefixed with its expiry time, or 0 for none. The hash's second table is an expiry
//! index, keyed by expiry time and field name. Once the group's clock reaches a field's expiry time, the
//! field is invisible, even before the next tick removes it.

use super::{
    super::codec::{put_number, take_number},
    Row, Rows, Tables, Value,
    dictionary::Members,
};

/// Index of the table that holds the expiry index.
const DEADLINES: usize = 1;

/// A field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) struct Field<'a> {
    pub(in crate::machine) name: &'a [u8],
    pub(in crate::machine) value: &'a [u8],
    /// The expiry time in Unix milliseconds on the group's clock. With `None`, the field lives as long as the
    /// hash.
    pub(in crate::machine) deadline: Option<u64>,
}

impl<'a> Field<'a> {
    fn of(row: Row<'a>) -> Self {
        let mut value = row.value;
        let deadline = take_number(&mut value).filter(|deadline| *deadline > 0);
        Self { name: row.key, value, deadline }
    }

    fn is_there(&self, clock: u64) -> bool {
        self.deadline.is_none_or(|deadline| deadline > clock)
    }
}

/// A view of the fields of a hash that are unexpired at a given time.
#[derive(Clone, Copy, Debug)]
pub(in crate::machine) struct Fields<'a> {
    members: Members<'a>,
    deadlines: Rows<'a>,
    clock: u64,
}

impl<'a> Fields<'a> {
    pub(in crate::machine) fn of(hash: Value<'a>, clock: u64) -> Self {
        Self { members: Members::of(hash), deadlines: hash.table(DEADLINES), clock }
    }

    /// The number of fields that have expired but are still stored.
    pub(in crate::machine) fn gone(self) -> usize {
        if self.deadlines.is_empty() {
            return 0;
        }
        let later = self.clock.saturating_add(1).to_be_bytes();
        self.deadlines.find(&later).unwrap_or_else(|at| at)
    }

    pub(in crate::machine) fn len(self) -> usize {
        self.members.len() - self.gone()
    }

    pub(in crate::machine) fn get(self, name: &'a [u8]) -> Option<Field<'a>> {
        let value = self.members.get(name)?;
        Some(Field::of(Row { key: name, value })).filter(|field| field.is_there(self.clock))
    }

    pub(in crate::machine) fn iter(self) -> impl Iterator<Item = Field<'a>> + Clone {
        self.members.iter().map(Field::of).filter(move |field| field.is_there(self.clock))
    }

    /// The fields at the given positions. Scans all fields if any are [`gone`](Self::gone).
    pub(in crate::machine) fn at(self, positions: &[usize]) -> Vec<Field<'a>> {
        if self.gone() == 0 {
            return positions.iter().filter_map(|at| self.members.at(*at).map(Field::of)).collect();
        }
        let there: Vec<_> = self.iter().collect();
        positions.iter().filter_map(|at| there.get(*at).copied()).collect()
    }

    /// Like [`Members::walk`], but skips expired fields.
    pub(in crate::machine) fn walk(self, from: u64) -> impl Iterator<Item = (u64, Field<'a>)> {
        let all = self.members.walk(from).map(|(place, row)| (place, Field::of(row)));
        all.filter(move |(_, field)| field.is_there(self.clock))
    }
}

/// The earliest expiry time of any field in the hash.
pub(in crate::machine) fn next_deadline(hash: Value<'_>) -> Option<u64> {
    hash.table(DEADLINES).at(0).and_then(|row| row.key.first_chunk()).map(|first| u64::from_be_bytes(*first))
}

fn due(deadline: u64, name: &[u8]) -> Vec<u8> {
    [&deadline.to_be_bytes(), name].concat()
}

impl Tables {
    pub(in crate::machine) fn fields(&self, clock: u64) -> Fields<'_> {
        Fields::of(self.value(), clock)
    }

    /// Stores a field. Returns whether it is new, counting an expired field as absent.
    pub(in crate::machine) fn set_field(&mut self, field: Field<'_>, clock: u64) -> bool {
        let Field { name, value, deadline } = field;
        let before = self.stored_field(name);
        let (was_there, old) =
            (before.is_some_and(|old| old.is_there(clock)), before.and_then(|old| old.deadline));
        if let Some(old) = old {
            self[DEADLINES].unset(&due(old, name));
        }
        if let Some(deadline) = deadline {
            self[DEADLINES].set(&due(deadline, name), &[]);
        }
        let mut stored = Vec::with_capacity(value.len() + 1);
        put_number(&mut stored, deadline.unwrap_or_default());
        stored.extend_from_slice(value);
        self.set_member(name, &stored);
        !was_there
    }

    /// Sets or clears the expiry time of a field.
    pub(in crate::machine) fn set_field_deadline(&mut self, name: &[u8], deadline: Option<u64>, clock: u64) {
        if let Some(value) = self.stored_field(name).map(|field| field.value.to_vec()) {
            self.set_field(Field { name, value: &value, deadline }, clock);
        }
    }

    /// Removes a field. Returns whether it existed and had not expired.
    pub(in crate::machine) fn remove_field(&mut self, name: &[u8], clock: u64) -> bool {
        let Some(Field { deadline, .. }) = self.stored_field(name) else {
            return false;
        };
        if let Some(deadline) = deadline {
            self[DEADLINES].unset(&due(deadline, name));
        }
        self.remove_member(name);
        deadline.is_none_or(|deadline| deadline > clock)
    }

    /// Removes up to `most` expired fields, earliest first. Returns the number removed.
    pub(in crate::machine) fn remove_gone_fields(&mut self, clock: u64, most: usize) -> usize {
        let mut removed = 0;
        while removed < most
            && let Some(first) = self[DEADLINES].rows().at(0)
            && let Some((deadline, name)) = first.key.split_first_chunk()
            && u64::from_be_bytes(*deadline) <= clock
        {
            let name = name.to_vec();
            self.remove_field(&name, clock);
            removed += 1;
        }
        removed
    }

    /// Looks up a field, even if it has expired.
    fn stored_field<'a>(&'a self, name: &'a [u8]) -> Option<Field<'a>> {
        self.members().get(name).map(|value| Field::of(Row { key: name, value }))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{super::Kind, *};
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// As the clock advances, fields disappear at their expiry times, whether or not they have been
        /// removed.
        #[test]
        fn fields_are_visible_until_they_expire(
            steps in prop::collection::vec((0..8_u8, 0..200_u16, prop::option::of(1..60_u64)), 0..900)
        ) {
            let mut tables = Tables::new(Kind::Hash);
            let mut model: BTreeMap<Vec<u8>, (u16, Option<u64>)> = BTreeMap::new();
            let mut clock = 1_000;
            for (step, number, ttl) in steps {
                let name = number.to_string().into_bytes();
                match step {
                    0..5 => {
                        let (value, deadline) = (number.to_be_bytes(), ttl.map(|ttl| clock + ttl));
                        let is_new = tables.set_field(Field { name: &name, value: &value, deadline }, clock);
                        prop_assert_eq!(is_new, model.insert(name, (number, deadline)).is_none());
                    }
                    5 => prop_assert_eq!(tables.remove_field(&name, clock), model.remove(&name).is_some()),
                    6 => clock += ttl.unwrap_or_default() / 8,
                    _ => _ = tables.remove_gone_fields(clock, usize::from(number)),
                }
                model.retain(|_, (_, deadline)| deadline.is_none_or(|deadline| deadline > clock));
                let fields = Fields::of(tables.value(), clock);
                prop_assert_eq!(fields.len(), model.len());
            }
            let fields = Fields::of(tables.value(), clock);
            for (name, (number, deadline)) in &model {
                let value = &number.to_be_bytes()[..];
                prop_assert_eq!(fields.get(name), Some(Field { name, value, deadline: *deadline }));
            }
            let mut names: Vec<_> = fields.iter().map(|field| field.name).collect();
            names.sort_unstable();
            prop_assert!(names.into_iter().eq(model.keys()));
            let all: Vec<usize> = (0..model.len()).collect();
            prop_assert!(fields.at(&all).into_iter().eq(fields.iter()));
            tables.remove_gone_fields(clock, usize::MAX);
            prop_assert_eq!(tables.members().len(), model.len());
            let next = model.values().filter_map(|(_, deadline)| *deadline).min();
            prop_assert_eq!(next_deadline(tables.value()), next);
        }
    }
}
