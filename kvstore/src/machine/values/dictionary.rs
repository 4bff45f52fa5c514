//! Set members and hash fields: the rows of a collection's first table, looked up by name.
//!
//! A small dictionary keeps insertion order and is searched linearly. A large one prefixes each name with its
//! hash and is sorted by it, so a scan cursor stays valid across writes. The encoding depends only on the
//! content, so a replica restored from a snapshot behaves like the others.

use std::{borrow::Cow, collections::BTreeSet};

use super::{super::digest::key_hash, Kind, Row, Rows, Table, Tables, Value};

/// Maximum number of members in the small encoding.
const FEW: usize = 128;
/// Maximum total size of the members and their values in the small encoding.
const FEW_BYTES: usize = 16 << 10;

/// The size of the hash prefix in the large encoding.
const HASH_BYTES: usize = 8;

/// The number of hash bits in a scan cursor. Clients that use doubles for all numbers can represent 53
/// exactly.
const PLACE_BITS: u32 = 53;

/// Index of the table that holds the members.
const MEMBERS: usize = 0;

/// A read-only view of the members. The key of each returned row is the member's name.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::machine) struct Members<'a> {
    rows: Rows<'a>,
    are_few: bool,
}

impl<'a> Members<'a> {
    pub(in crate::machine) fn of(value: Value<'a>) -> Self {
        let rows = value.table(MEMBERS);
        // Hash prefixes cannot affect this test: a large dictionary exceeds a limit even without them.
        Self { rows, are_few: rows.len() <= FEW && rows.bytes() <= FEW_BYTES }
    }

    pub(in crate::machine) const fn len(self) -> usize {
        self.rows.len()
    }

    /// The total size of the members and their values.
    pub(in crate::machine) fn bytes(self) -> usize {
        self.rows.bytes()
    }

    /// The row key for a member.
    fn key(self, name: &[u8]) -> Cow<'_, [u8]> {
        if self.are_few { name.into() } else { hashed(key_hash(name), name).into() }
    }

    /// The position of the row with `key`, or its insertion point.
    fn find(self, key: &[u8]) -> Result<usize, usize> {
        if self.are_few {
            self.rows.iter().position(|row| row.key == key).ok_or(self.len())
        } else {
            self.rows.find(key)
        }
    }

    /// The value of a member, if it exists.
    pub(in crate::machine) fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        if self.are_few {
            self.rows.iter().find(|row| row.key == name).map(|row| row.value)
        } else {
            self.rows.get(&self.key(name))
        }
    }

    pub(in crate::machine) fn contains(self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    const fn hash_bytes(self) -> usize {
        if self.are_few { 0 } else { HASH_BYTES }
    }

    /// The member at a position.
    pub(in crate::machine) fn at(self, position: usize) -> Option<Row<'a>> {
        self.rows.at(position).map(|row| without_hash(row, self.hash_bytes()))
    }

    pub(in crate::machine) fn iter(self) -> impl Iterator<Item = Row<'a>> + Clone {
        let hash_bytes = self.hash_bytes();
        self.rows.iter().map(move |row| without_hash(row, hash_bytes))
    }

    /// Iterates from the cursor `from`, yielding each member with its scan position. A small dictionary
    /// ignores the cursor and reports every member at position 0.
    pub(in crate::machine) fn walk(self, from: u64) -> impl Iterator<Item = (u64, Row<'a>)> {
        let (hash_bytes, unused_bits) = (self.hash_bytes(), u64::BITS - PLACE_BITS);
        let first = (from << unused_bits).to_be_bytes();
        let position = if self.are_few { 0 } else { self.rows.find(&first).unwrap_or_else(|at| at) };
        self.rows.from(position).map(move |row| {
            let hash = row.key.first_chunk().filter(|_| hash_bytes > 0);
            let place = hash.map_or(0, |hash| u64::from_be_bytes(*hash) >> unused_bits);
            (place, without_hash(row, hash_bytes))
        })
    }

    /// Whether the content calls for the small encoding.
    fn should_be_few(self) -> bool {
        self.len() <= FEW && are_few_bytes(self.iter())
    }
}

fn are_few_bytes<'a>(mut members: impl Iterator<Item = Row<'a>>) -> bool {
    let left = members.try_fold(FEW_BYTES, |left, row| left.checked_sub(row.bytes()));
    left.is_some()
}

fn hashed(hash: u64, name: &[u8]) -> Vec<u8> {
    [&hash.to_be_bytes(), name].concat()
}

fn without_hash(row: Row<'_>, hash_bytes: usize) -> Row<'_> {
    Row { key: row.key.get(hash_bytes..).unwrap_or_default(), value: row.value }
}

/// Builds a table from distinct members.
fn table(members: &[Row<'_>]) -> Table {
    if members.len() <= FEW && are_few_bytes(members.iter().copied()) {
        return Table::of_rows(members.iter().copied());
    }
    let mut keyed: Vec<_> =
        members.iter().map(|row| (hashed(key_hash(row.key), row.key), row.value)).collect();
    keyed.sort_unstable();
    Table::of_rows(keyed.iter().map(|(key, value)| Row { key, value }))
}

impl Tables {
    /// Builds a collection from distinct members.
    pub(in crate::machine) fn of_members(kind: Kind, members: &[Row<'_>]) -> Self {
        let mut tables = Self::new(kind);
        tables[MEMBERS] = table(members);
        tables
    }

    pub(in crate::machine) fn members(&self) -> Members<'_> {
        Members::of(self.value())
    }

    /// Sets the value of a member. Returns whether the member is new.
    pub(in crate::machine) fn set_member(&mut self, name: &[u8], value: &[u8]) -> bool {
        let members = self.members();
        let (key, were_few) = (members.key(name), members.are_few);
        let is_new = match were_few.then(|| members.find(&key)) {
            None => self[MEMBERS].set(&key, value),
            Some(Ok(at)) => {
                self[MEMBERS].replace(at, &key, value);
                false
            }
            Some(Err(at)) => {
                self[MEMBERS].insert(at, &key, value);
                true
            }
        };
        self.settle(were_few);
        is_new
    }

    /// Removes a member and returns whether it existed. If it did not, the tables are not marked as changed.
    pub(in crate::machine) fn remove_member(&mut self, name: &[u8]) -> bool {
        let members = self.members();
        let (found, were_few) = (members.find(&members.key(name)), members.are_few);
        if let Ok(at) = found {
            self[MEMBERS].remove(at..at + 1);
            self.settle(were_few);
        }
        found.is_ok()
    }

    /// Removes the members at the given positions.
    pub(in crate::machine) fn remove_members(&mut self, positions: &BTreeSet<usize>) {
        /// Removing one row takes as long as writing this many in a bulk rebuild.
        const ROWS_WRITTEN_MEANWHILE: usize = 16;
        let members = self.members();
        let were_few = members.are_few;
        if positions.len() * ROWS_WRITTEN_MEANWHILE < members.len() {
            positions.iter().rev().for_each(|at| self[MEMBERS].remove(*at..at + 1));
            return self.settle(were_few);
        }
        let rest = members.iter().enumerate().filter(|(at, _)| !positions.contains(at));
        let rest: Vec<_> = rest.map(|(_, row)| row).collect();
        let rest = table(&rest);
        self[MEMBERS] = rest;
    }

    /// Switches encoding if the content requires it.
    fn settle(&mut self, were_few: bool) {
        let members = Members { rows: self.value().table(MEMBERS), are_few: were_few };
        if members.should_be_few() != were_few {
            let all: Vec<_> = members.iter().collect();
            let settled = table(&all);
            self[MEMBERS] = settled;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use proptest::prelude::*;

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    /// Includes one member with an empty name.
    fn member(number: u16) -> Vec<u8> {
        if number == 20 { Vec::new() } else { number.to_string().into_bytes() }
    }

    fn content(members: Members<'_>) -> Model {
        members.iter().map(|row| (row.key.to_vec(), row.value.to_vec())).collect()
    }

    /// The members returned by a full scan with the given page size and no concurrent writes.
    fn scanned(members: Members<'_>, page: usize) -> Vec<Vec<u8>> {
        let (mut found, mut from) = (Vec::new(), 0);
        loop {
            let rest: Vec<_> = members.walk(from).collect();
            let Some(end) = rest.iter().skip(page).find(|(place, _)| *place > rest[page - 1].0) else {
                found.extend(rest.into_iter().map(|(_, row)| row.key.to_vec()));
                return found;
            };
            found
                .extend(rest.iter().take_while(|(place, _)| *place < end.0).map(|(_, row)| row.key.to_vec()));
            from = end.0;
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// After any sequence of writes, the members match a model map, snapshots are unchanged, and the
        /// encoding is independent of history.
        #[test]
        fn members_are_a_map(
            steps in prop::collection::vec((0..8_u8, 0..200_u16, 0..300_usize, 1..60_u16), 0..60)
        ) {
            let (mut tables, mut model) = (Tables::new(Kind::Hash), Model::new());
            let mut frozen = Vec::new();
            for (step, first, bytes, count) in steps {
                for name in first..first + count {
                    let (name, value) = (member(name), vec![b'v'; bytes / 8]);
                    match step {
                        0..5 => {
                            let is_new = tables.set_member(&name, &value);
                            prop_assert_eq!(is_new, model.insert(name, value).is_none());
                        }
                        5 => {}
                        _ => prop_assert_eq!(tables.remove_member(&name), model.remove(&name).is_some()),
                    }
                }
                if step == 5 {
                    frozen.push((tables.clone(), model.clone()));
                    let some: BTreeSet<usize> =
                        (0..model.len()).filter(|at| at % usize::from(count) == 0).collect();
                    for row in some.iter().filter_map(|at| frozen[frozen.len() - 1].0.members().at(*at)) {
                        model.remove(row.key);
                    }
                    tables.remove_members(&some);
                }
                prop_assert_eq!(tables.members().are_few, tables.members().should_be_few());
            }
            frozen.push((tables, model));
            for (tables, model) in frozen {
                let members = tables.members();
                prop_assert_eq!(&content(members), &model);
                for name in 0..260_u16 {
                    let name = member(name);
                    prop_assert_eq!(members.get(&name), model.get(&name).map(Vec::as_slice));
                    prop_assert_eq!(members.contains(&name), model.contains_key(&name));
                }
                let rows: Vec<_> = members.iter().collect();
                let rebuilt = Tables::of_members(Kind::Hash, &rows);
                prop_assert_eq!(rebuilt.sums(), tables.sums());
                let mut all = scanned(members, 7);
                all.sort_unstable();
                prop_assert!(all.iter().eq(model.keys()));
            }
        }
    }
}
