//! Lua tables, with deterministic iteration in insertion order.

use super::{
    strings::Strings,
    value::{TableId, Value},
};

/// Up to this many entries are searched linearly, without an index.
const SCANNED: usize = 8;

/// A table: `list` holds the values for the keys 1, 2, ..., and `entries` holds all other keys.
///
/// - The key `list.len() + 1` never has a value in `entries`.
/// - A removed entry remains as a `nil` tombstone until an insertion runs out of capacity, so a script may
///   remove keys while it iterates.
#[derive(Debug, Default)]
pub(super) struct Table {
    list: Vec<Value>,
    entries: Vec<(Value, Value)>,
    /// An open-addressing hash index. Each slot holds a position in `entries` plus one, or 0 if it is free.
    /// Small tables have no index.
    index: Vec<u32>,
    /// Whether `entries` has ever held a numeric key.
    has_numbers: bool,
    pub(super) metatable: Option<TableId>,
    /// Whether the table is read-only for scripts.
    pub(super) frozen: bool,
}

/// The zero-based list index for a key, if the key is a positive 32-bit integer. The memory limit keeps lists
/// too short for any larger key.
fn place(number: f64) -> Option<usize> {
    let index = number as u32;
    (index > 0 && f64::from(index) == number).then(|| index as usize - 1)
}

impl Table {
    pub(super) fn with_capacity(list: usize, entries: usize) -> Self {
        Self { list: Vec::with_capacity(list), entries: Vec::with_capacity(entries), ..Self::default() }
    }

    pub(super) fn from_list(list: Vec<Value>) -> Self {
        Self { list, ..Self::default() }
    }

    /// Makes this table a copy of `original`, reusing its allocations unless they are much too large.
    pub(super) fn reset_to(&mut self, original: &Self) {
        fn refilled<T: Copy>(buffer: &mut Vec<T>, items: &[T]) -> Vec<T> {
            buffer.clear();
            buffer.shrink_to(2 * items.len());
            buffer.extend_from_slice(items);
            std::mem::take(buffer)
        }
        *self = Self {
            list: refilled(&mut self.list, &original.list),
            entries: refilled(&mut self.entries, &original.entries),
            index: refilled(&mut self.index, &original.index),
            ..*original
        };
    }

    /// The number of slots in use, including tombstones.
    pub(super) const fn places(&self) -> usize {
        self.list.len() + self.entries.len()
    }

    /// The values for the keys 1, 2, ...
    pub(super) fn list(&self) -> &[Value] {
        &self.list
    }

    /// All other keys with their values, including tombstones.
    pub(super) fn entries(&self) -> &[(Value, Value)] {
        &self.entries
    }

    /// Calls `update` for every key and value. It must leave each equal to what it was.
    #[inline]
    pub(super) fn update_values(&mut self, mut update: impl FnMut(&mut Value)) {
        self.list.iter_mut().for_each(&mut update);
        for (key, value) in &mut self.entries {
            update(key);
            update(value);
        }
    }

    /// Releases capacity that removals have left, because only the slots in use count as live memory.
    #[inline]
    pub(super) fn release_spare_capacity(&mut self) {
        self.list.shrink_to(2 * self.list.len() + 4);
        self.entries.shrink_to(2 * self.entries.len() + 4);
    }

    /// Whether the keys are exactly `1..=keys`, where `keys` is the number of keys in the table.
    pub(super) fn is_array_of(&self, keys: usize) -> bool {
        self.list.iter().take_while(|value| !value.is_nil()).count() == keys
    }

    pub(super) fn get(&self, key: Value, strings: &Strings) -> Value {
        self.slot(&key, strings).copied().unwrap_or_default()
    }

    /// Where the value of `key` is stored. The slot may hold `nil`.
    #[inline]
    pub(super) fn slot(&self, key: &Value, strings: &Strings) -> Option<&Value> {
        match self.place_in_list(key) {
            Some(place) => self.list.get(place),
            None => self.entries.get(self.find(*key, strings)?).map(|entry| &entry.1),
        }
    }

    /// Like [`slot`](Self::slot), but mutable. Do not write to a slot that holds `nil`: use
    /// [`set`](Self::set).
    #[inline]
    pub(super) fn slot_mut(&mut self, key: &Value, strings: &Strings) -> Option<&mut Value> {
        if let Some(place) = self.place_in_list(key) {
            return self.list.get_mut(place);
        }
        let at = self.find(*key, strings)?;
        self.entries.get_mut(at).map(|entry| &mut entry.1)
    }

    #[inline]
    fn place_in_list(&self, key: &Value) -> Option<usize> {
        let Value::Number(number) = key else { return None };
        place(*number).filter(|place| *place < self.list.len())
    }

    /// Stores a value. `key` must not be nil or NaN.
    pub(super) fn set(&mut self, key: Value, value: Value, strings: &Strings) {
        if let Value::Number(number) = key
            && let Some(place) = place(number)
        {
            if let Some(slot) = self.list.get_mut(place) {
                *slot = value;
                return;
            }
            if place == self.list.len() {
                if !value.is_nil() {
                    self.list.push(value);
                    self.take_followers(strings);
                }
                return;
            }
        }
        if let Some(entry) = self.find(key, strings).and_then(|at| self.entries.get_mut(at)) {
            entry.1 = value;
        } else if !value.is_nil() {
            self.has_numbers |= matches!(key, Value::Number(_));
            self.insert(key, value, strings);
        }
    }

    /// Whether storing a value under `key` only extends the list, with no metamethod or error involved.
    #[inline]
    pub(super) fn is_plain_append(&self, key: f64) -> bool {
        key == f64::from(self.list.len() as u32 + 1)
            && !self.has_numbers
            && !self.frozen
            && self.metatable.is_none()
    }

    /// Requires [`is_plain_append`](Self::is_plain_append).
    #[inline]
    pub(super) fn append(&mut self, value: Value) {
        self.list.push(value);
    }

    /// Makes this table an ordinary list of `values`, reusing its allocation unless it is much too large.
    pub(super) fn reset_to_list(&mut self, values: impl ExactSizeIterator<Item = Value>) {
        let mut list = std::mem::take(&mut self.list);
        list.clear();
        list.shrink_to(2 * values.len() + 16);
        list.extend(values);
        *self = Self::from_list(list);
    }

    /// Stores the items of a table constructor, starting at the zero-based index `first`.
    pub(super) fn set_list(&mut self, first: usize, values: &[Value], strings: &Strings) {
        if first == self.list.len() && !self.has_numbers {
            self.list.extend_from_slice(values);
            return;
        }
        for (place, value) in values.iter().enumerate() {
            self.set(Value::Number((first + place + 1) as f64), *value, strings);
        }
    }

    /// Overwrites a prefix of the list, which must be at least as long as `values`.
    pub(super) fn replace_list(&mut self, values: &[Value]) {
        for (slot, value) in self.list.iter_mut().zip(values) {
            *slot = *value;
        }
    }

    /// Inserts a value at `place`, provided that all items to be shifted are in the list. Returns whether it
    /// did.
    pub(super) fn insert_into_list(&mut self, place: usize, value: Value, strings: &Strings) -> bool {
        let fits = place <= self.list.len() && self.length() == self.list.len();
        if fits {
            self.list.insert(place, value);
            self.take_followers(strings);
        }
        fits
    }

    /// Removes the value at `place`, provided that all items to be shifted are in the list.
    pub(super) fn remove_from_list(&mut self, place: usize) -> Option<Value> {
        (place < self.list.len() && self.length() == self.list.len()).then(|| self.list.remove(place))
    }

    /// The `#` operator: an index that has a value and is followed by `nil`, or 0.
    pub(super) fn length(&self) -> usize {
        if self.list.last().is_none_or(|last| !last.is_nil()) {
            return self.list.len();
        }
        // Invariant: key `above` is nil, and key `below` is non-nil unless `below` is 0.
        let mut below = 0;
        let mut above = self.list.len();
        while above - below > 1 {
            let middle = usize::midpoint(below, above);
            if self.list[middle - 1].is_nil() {
                above = middle;
            } else {
                below = middle;
            }
        }
        below
    }

    /// The iteration position after `key`, for use with [`item_from`](Self::item_from). `None` if `key` is
    /// not in the table.
    pub(super) fn place_after(&self, key: Value, strings: &Strings) -> Option<usize> {
        if key.is_nil() {
            return Some(0);
        }
        if let Some(place) = self.place_in_list(&key) {
            return Some(place + 1);
        }
        self.find(key, strings).map(|at| self.list.len() + at + 1)
    }

    /// The first key and value at or after the position `from`, and the position that follows them.
    pub(super) fn item_from(&self, from: usize) -> Option<(Value, Value, usize)> {
        let listed = self.list.iter().enumerate().skip(from).find(|(_, value)| !value.is_nil());
        if let Some((place, value)) = listed {
            return Some((Value::Number((place + 1) as f64), *value, place + 1));
        }
        let from = from.saturating_sub(self.list.len());
        let (at, (key, value)) =
            self.entries.iter().enumerate().skip(from).find(|(_, entry)| !entry.1.is_nil())?;
        Some((*key, *value, self.list.len() + at + 1))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (Value, Value)> {
        let listed =
            self.list.iter().enumerate().map(|(place, value)| (Value::Number((place + 1) as f64), *value));
        listed.chain(self.entries.iter().copied()).filter(|(_, value)| !value.is_nil())
    }

    /// Moves entries whose keys have become contiguous with the list into the list.
    fn take_followers(&mut self, strings: &Strings) {
        while self.has_numbers {
            let next = Value::Number((self.list.len() + 1) as f64);
            let Some(entry) = self.find(next, strings).and_then(|at| self.entries.get_mut(at)) else {
                return;
            };
            let value = std::mem::take(&mut entry.1);
            if value.is_nil() {
                return;
            }
            self.list.push(value);
        }
    }

    /// The position of `key` in `entries`.
    fn find(&self, key: Value, strings: &Strings) -> Option<usize> {
        if self.index.is_empty() {
            return self.entries.iter().position(|entry| strings.same(entry.0, key));
        }
        let mask = self.index.len() - 1;
        let mut slot = strings.hash(key) as usize & mask;
        // The probe terminates because the index is at most half full.
        while let at @ 1.. = self.index[slot] {
            let at = at as usize - 1;
            if strings.same(self.entries[at].0, key) {
                return Some(at);
            }
            slot = (slot + 1) & mask;
        }
        None
    }

    fn insert(&mut self, key: Value, value: Value, strings: &Strings) {
        let capacity = if self.index.is_empty() { SCANNED } else { self.index.len() / 2 };
        if self.entries.len() >= capacity {
            self.entries.retain(|entry| !entry.1.is_nil());
            self.entries.push((key, value));
            self.build_index(strings);
            return;
        }
        self.entries.push((key, value));
        if !self.index.is_empty() {
            self.point_to(self.entries.len() - 1, strings);
        }
    }

    fn build_index(&mut self, strings: &Strings) {
        self.index.clear();
        if self.entries.len() > SCANNED {
            self.index.resize((self.entries.len() * 3).next_power_of_two(), 0);
            for at in 0..self.entries.len() {
                self.point_to(at, strings);
            }
        }
        self.index.shrink_to(2 * self.index.len());
    }

    fn point_to(&mut self, at: usize, strings: &Strings) {
        let mask = self.index.len() - 1;
        let mut slot = strings.hash(self.entries[at].0) as usize & mask;
        while self.index[slot] != 0 {
            slot = (slot + 1) & mask;
        }
        self.index[slot] = at as u32 + 1;
    }
}
