//! Hash fields: dictionary members that can have their own TTL.
//!
//! Each stored value is prefixed with its expiry time, or 0 for none. The hash's second table is an expiry
//! index, keyed by expiry time and field name. Once the group's clock reaches a field's expiry time, the
//! field is invisible, even before the next tick removes it.

use std::ops::Range;

use super::dictionary::{Dictionary, DictionaryMut};
use crate::spec::{put_varint, take_varint};
use crate::store::{Choice, FIELD_EXPIRY_TABLE, Row, Rows, Tables, TablesRef};

/// A field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Field<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) value: &'a [u8],
    /// The expiry time in Unix milliseconds on the group's clock. With `None`, the field lives as long as the
    /// hash.
    pub(crate) expires_at: Option<u64>,
}

impl<'a> Field<'a> {
    fn of(row: Row<'a>) -> Self {
        let mut value = row.value;
        let expires_at = take_varint(&mut value).filter(|expires_at| *expires_at > 0);
        Self { name: row.key, value, expires_at }
    }

    fn is_live(&self, clock: u64) -> bool {
        self.expires_at.is_none_or(|expires_at| expires_at > clock)
    }
}

/// A view of the fields of a hash that are unexpired at a given time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hash<'a> {
    members: Dictionary<'a>,
    expiry_index: Rows<'a>,
    clock: u64,
}

impl<'a> Hash<'a> {
    pub(crate) fn of(hash: TablesRef<'a>, clock: u64) -> Self {
        Self { members: Dictionary::of(hash), expiry_index: hash.table(FIELD_EXPIRY_TABLE), clock }
    }

    /// The number of fields that have expired but are still stored.
    pub(crate) fn expired(self) -> usize {
        if self.expiry_index.is_empty() {
            return 0;
        }
        let later = self.clock.saturating_add(1).to_be_bytes();
        self.expiry_index.find(&later).unwrap_or_else(|at| at)
    }

    pub(crate) fn len(self) -> usize {
        self.members.len() - self.expired()
    }

    pub(crate) fn get(self, name: &'a [u8]) -> Option<Field<'a>> {
        let value = self.members.get(name)?;
        Some(Field::of(Row { key: name, value })).filter(|field| field.is_live(self.clock))
    }

    /// Like [`get`](Self::get), but maps the field, which does not stay in memory.
    pub(crate) fn map_field<T>(self, name: &[u8], map: impl FnOnce(Field<'_>) -> T) -> Option<T> {
        self.members.map_value(name, |value| {
            Some(Field::of(Row { key: name, value })).filter(|field| field.is_live(self.clock)).map(map)
        })?
    }

    pub(crate) fn contains(self, name: &[u8]) -> bool {
        self.map_field(name, |_| ()).is_some()
    }

    /// An upper bound on the total size of the names and values.
    pub(crate) fn bytes(self) -> usize {
        self.members.bytes()
    }

    /// Maps all fields. See [`Rows::scan`].
    pub(crate) fn scan<T>(self, mut map: impl FnMut(Field<'_>) -> T) -> impl Iterator<Item = T> {
        let live = move |row: Row<'_>| Some(Field::of(row)).filter(|it| it.is_live(self.clock)).map(&mut map);
        self.members.scan(live).flatten()
    }

    /// The fields in a range of positions, including expired ones.
    pub(super) fn range(self, positions: Range<usize>) -> impl Iterator<Item = Field<'a>> {
        self.members.range(positions).map(Field::of)
    }

    /// Converts positions below [`len`](Self::len) into positions that also count the
    /// [`expired`](Self::expired) fields. Scans the fields if there are any of those.
    pub(crate) fn locate(self, positions: &mut [usize]) {
        if self.expired() == 0 {
            return;
        }
        let mut ascending: Vec<_> = positions.iter_mut().collect();
        ascending.sort_unstable();
        let stored = self.members.scan(|row| Field::of(row).is_live(self.clock)).enumerate();
        let mut live = stored.filter(|(_, is_live)| *is_live).map(|(at, _)| at).enumerate().peekable();
        for position in ascending {
            while live.next_if(|(at, _)| at < position).is_some() {}
            *position = live.peek().map_or(self.members.len(), |(_, stored)| *stored);
        }
    }

    /// The field at a position from [`locate`](Self::locate).
    pub(crate) fn at(self, position: usize) -> Option<Field<'a>> {
        self.members.at(position).map(Field::of)
    }

    /// Like [`at`](Self::at), but the value does not stay in memory.
    pub(crate) fn name_at(self, position: usize) -> Option<&'a [u8]> {
        self.members.name_at(position)
    }

    /// Like [`at`](Self::at), but maps the field, which does not stay in memory.
    pub(crate) fn map_at<T>(self, position: usize, map: impl FnOnce(Field<'_>) -> T) -> Option<T> {
        self.members.map_at(position, |row| map(Field::of(row)))
    }

    /// Like [`Dictionary::walk`], but skips expired fields.
    pub(crate) fn walk(
        self,
        from: u64,
        mut choose: impl FnMut(u64, Field<'_>) -> Choice<()>,
    ) -> impl Iterator<Item = Field<'a>> {
        let chosen = self.members.walk(from, move |position, row| match Field::of(row) {
            field if field.is_live(self.clock) => choose(position, field),
            _ => Choice::Skip,
        });
        chosen.map(|(row, ())| Field::of(row))
    }
}

fn index_key(expires_at: u64, name: &[u8]) -> Vec<u8> {
    [&expires_at.to_be_bytes(), name].concat()
}

/// Write access to a hash at a given time.
pub(crate) struct HashMut<'a> {
    pub(crate) tables: &'a mut Tables,
    pub(crate) clock: u64,
}

impl HashMut<'_> {
    pub(crate) fn view(&self) -> Hash<'_> {
        Hash::of(self.tables.view(), self.clock)
    }

    /// Stores a field. Returns whether it is new, counting an expired field as absent.
    pub(crate) fn insert(&mut self, field: Field<'_>) -> bool {
        let Field { name, value, expires_at } = field;
        let clock = self.clock;
        let before = self.stored_field(name);
        let was_live = before.is_some_and(|old| old.is_live(clock));
        let old = before.and_then(|old| old.expires_at);
        if let Some(old) = old {
            self.tables[FIELD_EXPIRY_TABLE].unset(&index_key(old, name));
        }
        if let Some(expires_at) = expires_at {
            self.tables[FIELD_EXPIRY_TABLE].set(&index_key(expires_at, name), &[]);
        }
        let mut stored = Vec::with_capacity(value.len() + 1);
        put_varint(&mut stored, expires_at.unwrap_or_default());
        stored.extend_from_slice(value);
        DictionaryMut(self.tables).insert(name, &stored);
        !was_live
    }

    /// Sets or clears the expiry time of a field.
    pub(crate) fn set_expiry(&mut self, name: &[u8], expires_at: Option<u64>) {
        if let Some(value) = self.stored_field(name).map(|field| field.value.to_vec()) {
            self.insert(Field { name, value: &value, expires_at });
        }
    }

    /// Removes a field. Returns whether it existed and had not expired.
    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let Some(Field { expires_at, .. }) = self.stored_field(name) else {
            return false;
        };
        if let Some(expires_at) = expires_at {
            self.tables[FIELD_EXPIRY_TABLE].unset(&index_key(expires_at, name));
        }
        DictionaryMut(self.tables).remove(name);
        expires_at.is_none_or(|expires_at| expires_at > self.clock)
    }

    /// Removes up to `max` expired fields, earliest first. Returns the number removed.
    pub(crate) fn remove_expired(&mut self, max: usize) -> usize {
        let mut removed = 0;
        while removed < max
            && let Some(first) = self.tables.view().table(FIELD_EXPIRY_TABLE).at(0)
            && let Some((expires_at, name)) = first.key.split_first_chunk()
            && u64::from_be_bytes(*expires_at) <= self.clock
        {
            let name = name.to_vec();
            self.remove(&name);
            removed += 1;
        }
        removed
    }

    /// Makes the live fields that have a TTL expire `by` milliseconds later.
    pub(crate) fn postpone(&mut self, by: u64) {
        let split = |row: Row<'_>| {
            row.key.split_first_chunk().map(|(at, name)| (u64::from_be_bytes(*at), name.to_vec()))
        };
        let index = self.tables.view().table(FIELD_EXPIRY_TABLE);
        let fields: Vec<_> =
            index.scan(0..index.len(), split).flatten().filter(|(at, _)| *at > self.clock).collect();
        for (expires_at, name) in fields {
            self.set_expiry(&name, Some(expires_at.saturating_add(by)));
        }
    }

    /// Looks up a field, even if it has expired.
    fn stored_field<'a>(&'a self, name: &'a [u8]) -> Option<Field<'a>> {
        Dictionary::of(self.tables.view()).get(name).map(|value| Field::of(Row { key: name, value }))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::Kind;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(64))]

        /// As the clock advances, fields disappear at their expiry times, whether or not they have been
        /// removed.
        #[test]
        #[ignore = "slow"]
        fn fields_are_visible_until_they_expire(
            steps in prop::collection::vec((0..8_u8, 0..200_u16, prop::option::of(1..60_u64)), 0..900)
        ) {
            let mut tables = Tables::new(Kind::Hash);
            let mut model: BTreeMap<Vec<u8>, (u16, Option<u64>)> = BTreeMap::new();
            let mut clock = 1_000;
            for (step, number, ttl) in steps {
                let name = number.to_string().into_bytes();
                let mut hash = HashMut { tables: &mut tables, clock };
                match step {
                    0..5 => {
                        let (value, expires_at) = (number.to_be_bytes(), ttl.map(|ttl| clock + ttl));
                        let is_new = hash.insert(Field { name: &name, value: &value, expires_at });
                        prop_assert_eq!(is_new, model.insert(name, (number, expires_at)).is_none());
                    }
                    5 => prop_assert_eq!(hash.remove(&name), model.remove(&name).is_some()),
                    6 => clock += ttl.unwrap_or_default() / 8,
                    _ => _ = hash.remove_expired(usize::from(number)),
                }
                model.retain(|_, (_, expires_at)| expires_at.is_none_or(|expires_at| expires_at > clock));
                let fields = Hash::of(tables.view(), clock);
                prop_assert_eq!(fields.len(), model.len());
            }
            let fields = Hash::of(tables.view(), clock);
            for (name, (number, expires_at)) in &model {
                let value = &number.to_be_bytes()[..];
                prop_assert_eq!(fields.get(name), Some(Field { name, value, expires_at: *expires_at }));
            }
            let mut names: Vec<_> = fields.scan(|field| field.name.to_vec()).collect();
            let mut twice_backwards: Vec<usize> = (0..2 * model.len()).rev().map(|at| at / 2).collect();
            fields.locate(&mut twice_backwards);
            let located = twice_backwards.iter().rev().filter_map(|at| fields.name_at(*at));
            prop_assert!(located.eq(names.iter().flat_map(|name| [name, name])));
            names.sort_unstable();
            prop_assert!(names.iter().eq(model.keys()));
            HashMut { tables: &mut tables, clock }.remove_expired( usize::MAX);
            prop_assert_eq!(Dictionary::of(tables.view()).len(), model.len());
            let next = model.values().filter_map(|(_, expires_at)| *expires_at).min();
            let first = tables.view().table(FIELD_EXPIRY_TABLE).at(0);
            let first = first.and_then(|row| row.key.first_chunk().copied());
            prop_assert_eq!(first.map(u64::from_be_bytes), next);
        }
    }
}
