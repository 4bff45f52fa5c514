//! Set members and hash fields: the rows of a collection's first table, looked up by name.
//!
//! A small dictionary keeps insertion order and is searched linearly. A large one prefixes each name with its
//! hash and is sorted by it, so a scan cursor stays valid across writes. The encoding depends only on the
//! content, so a replica restored from a snapshot behaves like the others.

use std::{borrow::Cow, collections::BTreeSet, ops::Range};

use crate::store::{Choice, Row, Rows, Table, Tables, TablesRef, key_hash};

/// Maximum number of members in the small encoding.
const MAX_SMALL_MEMBERS: usize = 128;

/// Maximum total size of the members and their values in the small encoding.
const MAX_SMALL_BYTES: usize = 16 << 10;

/// The size of the hash prefix in the large encoding.
const HASH_BYTES: usize = 8;

/// The number of hash bits in a scan cursor. Clients that use doubles for all numbers can represent 53 bits
/// exactly.
const POSITION_BITS: u32 = 53;

/// Index of the table that holds the members.
const MEMBERS: usize = 0;

/// A read-only view of the members. The key of each returned row is the member's name.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Dictionary<'a> {
    rows: Rows<'a>,
    is_small: bool,
}

impl<'a> Dictionary<'a> {
    pub(super) fn of(value: TablesRef<'a>) -> Self {
        let rows = value.table(MEMBERS);
        // Hash prefixes cannot affect this test: a large dictionary exceeds a limit even without them.
        Self { rows, is_small: rows.len() <= MAX_SMALL_MEMBERS && rows.bytes() <= MAX_SMALL_BYTES }
    }

    pub(super) const fn len(self) -> usize {
        self.rows.len()
    }

    /// The total size of the members and their values.
    pub(super) fn bytes(self) -> usize {
        self.rows.bytes()
    }

    /// The row key for a member.
    fn key(self, name: &[u8]) -> Cow<'_, [u8]> {
        if self.is_small { name.into() } else { hashed(key_hash(name), name).into() }
    }

    /// The position of the row with `key`, or its insertion point.
    fn find(self, key: &[u8]) -> Result<usize, usize> {
        if self.is_small {
            self.rows.iter().position(|row| row.key == key).ok_or(self.len())
        } else {
            self.rows.find(key)
        }
    }

    /// The value of a member, if it exists.
    pub(super) fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        if self.is_small {
            self.rows.iter().find(|row| row.key == name).map(|row| row.value)
        } else {
            self.rows.get(&self.key(name))
        }
    }

    /// Like [`get`](Self::get), but maps the value, which does not stay in memory.
    pub(super) fn map_value<T>(self, name: &[u8], map: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if self.is_small {
            self.get(name).map(map)
        } else {
            self.rows.map_keyed(&self.key(name), |row| map(row.value))
        }
    }

    pub(super) fn contains(self, name: &[u8]) -> bool {
        self.map_value(name, |_| ()).is_some()
    }

    const fn hash_bytes(self) -> usize {
        if self.is_small { 0 } else { HASH_BYTES }
    }

    /// The member at a position.
    pub(super) fn at(self, position: usize) -> Option<Row<'a>> {
        self.rows.at(position).map(|row| without_hash(row, self.hash_bytes()))
    }

    pub(super) fn name_at(self, position: usize) -> Option<&'a [u8]> {
        self.rows.key_at(position)?.get(self.hash_bytes()..)
    }

    /// See [`Rows::map_at`].
    pub(super) fn map_at<T>(self, position: usize, map: impl FnOnce(Row<'_>) -> T) -> Option<T> {
        self.rows.map_at(position, |row| map(without_hash(row, self.hash_bytes())))
    }

    /// Maps all members. See [`Rows::scan`].
    pub(super) fn scan<T>(self, mut map: impl FnMut(Row<'_>) -> T) -> impl Iterator<Item = T> {
        let hash_bytes = self.hash_bytes();
        self.rows.scan(0..self.len(), move |row| map(without_hash(row, hash_bytes)))
    }

    /// The members that `choose` takes. See [`Rows::select`].
    pub(super) fn select<T>(
        self,
        mut choose: impl FnMut(Row<'_>) -> Choice<T>,
    ) -> impl Iterator<Item = (Row<'a>, T)> {
        self.walk(0, move |_, row| choose(row))
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Row<'a>> + Clone {
        let hash_bytes = self.hash_bytes();
        self.rows.iter().map(move |row| without_hash(row, hash_bytes))
    }

    pub(super) fn range(self, positions: Range<usize>) -> impl Iterator<Item = Row<'a>> {
        let hash_bytes = self.hash_bytes();
        self.rows.range(positions).map(move |row| without_hash(row, hash_bytes))
    }

    /// Like [`select`](Self::select), but starts at the cursor `from`, and passes each member's scan
    /// position. A small dictionary ignores the cursor and reports every member at position 0.
    pub(super) fn walk<T>(
        self,
        from: u64,
        mut choose: impl FnMut(u64, Row<'_>) -> Choice<T>,
    ) -> impl Iterator<Item = (Row<'a>, T)> {
        let hash_bytes = self.hash_bytes();
        let unused_bits = u64::BITS - POSITION_BITS;
        let first = (from << unused_bits).to_be_bytes();
        let start =
            if self.is_small || from == 0 { 0 } else { self.rows.find(&first).unwrap_or_else(|at| at) };
        let chosen = self.rows.select(start..self.len(), move |row| {
            let hash = row.key.first_chunk().filter(|_| hash_bytes > 0);
            let cursor = hash.map_or(0, |hash| u64::from_be_bytes(*hash) >> unused_bits);
            choose(cursor, without_hash(row, hash_bytes))
        });
        chosen.map(move |(row, value)| (without_hash(row, hash_bytes), value))
    }

    /// Whether the content calls for the small encoding.
    fn should_be_small(self) -> bool {
        self.len() <= MAX_SMALL_MEMBERS && fits_small_bytes(self.iter())
    }
}

fn fits_small_bytes<'a>(mut members: impl Iterator<Item = Row<'a>>) -> bool {
    let left = members.try_fold(MAX_SMALL_BYTES, |left, row| left.checked_sub(row.bytes()));
    left.is_some()
}

fn hashed(hash: u64, name: &[u8]) -> Vec<u8> {
    [&hash.to_be_bytes(), name].concat()
}

fn without_hash(row: Row<'_>, hash_bytes: usize) -> Row<'_> {
    Row { key: row.key.get(hash_bytes..).unwrap_or_default(), value: row.value }
}

/// Builds a table from distinct members.
pub(super) fn build_table(members: &[Row<'_>]) -> Table {
    if members.len() <= MAX_SMALL_MEMBERS && fits_small_bytes(members.iter().copied()) {
        return Table::of_rows(members.iter().copied());
    }
    let mut keyed: Vec<_> =
        members.iter().map(|row| (hashed(key_hash(row.key), row.key), row.value)).collect();
    keyed.sort_unstable();
    Table::of_rows(keyed.iter().map(|(key, value)| Row { key, value }))
}

/// Write access to the members.
pub(super) struct DictionaryMut<'a>(pub(super) &'a mut Tables);

impl DictionaryMut<'_> {
    pub(super) fn view(&self) -> Dictionary<'_> {
        Dictionary::of(self.0.view())
    }

    /// Sets the value of a member. Returns whether the member is new.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8]) -> bool {
        let members = self.view();
        let key = members.key(name);
        let was_small = members.is_small;
        let is_new = match was_small.then(|| members.find(&key)) {
            None => self.0[MEMBERS].set(&key, value),
            Some(Ok(at)) => {
                self.0[MEMBERS].replace(at, &key, value);
                false
            }
            Some(Err(at)) => {
                self.0[MEMBERS].insert(at, &key, value);
                true
            }
        };
        self.reencode(was_small);
        is_new
    }

    /// Removes a member and returns whether it existed. If it did not, the tables are not marked as changed.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let members = self.view();
        let found = members.find(&members.key(name));
        let was_small = members.is_small;
        if let Ok(at) = found {
            self.0[MEMBERS].remove(at..at + 1);
            self.reencode(was_small);
        }
        found.is_ok()
    }

    /// Removes the members at the given positions.
    pub(super) fn remove_at(&mut self, positions: &BTreeSet<usize>) {
        /// Removing one row takes as long as writing this many rows in a bulk rebuild.
        const COPIES_PER_REMOVAL: usize = 16;
        let members = self.view();
        let was_small = members.is_small;
        if positions.len() * COPIES_PER_REMOVAL < members.len() {
            positions.iter().rev().for_each(|at| self.0[MEMBERS].remove(*at..at + 1));
        } else {
            self.0.remove_all(MEMBERS, positions.iter().map(|at| *at..at + 1));
        }
        self.reencode(was_small);
    }

    /// Switches encoding if the content requires it.
    fn reencode(&mut self, was_small: bool) {
        let members = Dictionary { rows: self.0.view().table(MEMBERS), is_small: was_small };
        if members.should_be_small() != was_small {
            let all: Vec<_> = members.iter().collect();
            let reencoded = build_table(&all);
            self.0[MEMBERS] = reencoded;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::Kind;
    use proptest::prelude::*;

    type Model = BTreeMap<Vec<u8>, Vec<u8>>;

    /// Includes one member with an empty name.
    fn member(number: u16) -> Vec<u8> {
        if number == 20 { Vec::new() } else { number.to_string().into_bytes() }
    }

    fn content(members: Dictionary<'_>) -> Model {
        members.iter().map(|row| (row.key.to_vec(), row.value.to_vec())).collect()
    }

    /// The members returned by a full scan with the given page size and no concurrent writes.
    fn scanned(members: Dictionary<'_>, page: usize) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        let mut from = 0;
        loop {
            let rest: Vec<_> = members
                .walk(from, |cursor, _| Choice::Take(cursor))
                .map(|(row, cursor)| (cursor, row))
                .collect();
            let Some(end) = rest.iter().skip(page).find(|(cursor, _)| *cursor > rest[page - 1].0) else {
                found.extend(rest.into_iter().map(|(_, row)| row.key.to_vec()));
                return found;
            };
            found.extend(
                rest.iter().take_while(|(cursor, _)| *cursor < end.0).map(|(_, row)| row.key.to_vec()),
            );
            from = end.0;
        }
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(64))]

        /// After any sequence of writes, the members match a model map, snapshots are unchanged, and the
        /// encoding is independent of history.
        #[test]
        #[ignore = "slow"]
        fn members_are_a_map(
            steps in prop::collection::vec((0..8_u8, 0..200_u16, 0..300_usize, 1..60_u16), 0..60)
        ) {
            let (mut tables, mut model) = (Tables::new(Kind::Hash), Model::new());
            let mut frozen = Vec::new();
            for (step, first, bytes, count) in steps {
                for name in first..first + count {
                    let (name, value) = (member(name), vec![b'v'; bytes / 8]);
                    let mut members = DictionaryMut(&mut tables);
                    match step {
                        0..5 => {
                            let is_new = members.insert(&name, &value);
                            prop_assert_eq!(is_new, model.insert(name, value).is_none());
                        }
                        5 => {}
                        _ => prop_assert_eq!(members.remove(&name), model.remove(&name).is_some()),
                    }
                }
                if step == 5 {
                    frozen.push((tables.clone(), model.clone()));
                    let some: BTreeSet<usize> =
                        (0..model.len()).filter(|at| at % usize::from(count) == 0).collect();
                    for row in some.iter().filter_map(|at| Dictionary::of(tables.view()).at(*at)) {
                        model.remove(row.key);
                    }
                    DictionaryMut(&mut tables).remove_at(&some);
                }
                let members = Dictionary::of(tables.view());
                prop_assert_eq!(members.is_small, members.should_be_small());
            }
            frozen.push((tables, model));
            for (tables, model) in frozen {
                let members = Dictionary::of(tables.view());
                prop_assert_eq!(&content(members), &model);
                for name in 0..260_u16 {
                    let name = member(name);
                    prop_assert_eq!(members.get(&name), model.get(&name).map(Vec::as_slice));
                    prop_assert_eq!(members.contains(&name), model.contains_key(&name));
                }
                let rows: Vec<_> = members.iter().collect();
                let mut rebuilt = Tables::new(Kind::Hash);
                rebuilt[MEMBERS] = build_table(&rows);
                prop_assert_eq!(rebuilt.sums(), tables.sums());
                let mut all = scanned(members, 7);
                all.sort_unstable();
                prop_assert!(all.iter().eq(model.keys()));
            }
        }
    }
}
