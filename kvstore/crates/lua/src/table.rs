//! Tables, which are walked in the order of insertion.

use super::{
    strings::Strings,
    value::{TableId, Value},
};

/// Up to this many entries are looked through one by one.
const SCANNED: usize = 8;

/// A table: a list of the values at 1, 2, ... and entries for all other keys.
///
/// - The key behind the list's end is never among the entries.
/// - A removed entry keeps its place, with no value, until the next new key finds no room: so a loop over a table may
///   remove what it visits.
#[derive(Debug, Default)]
pub(super) struct Table {
    list: Vec<Value>,
    entries: Vec<(Value, Value)>,
    /// Places among the entries, plus one, by the hash of their keys; empty while there are few.
    index: Vec<u32>,
    /// Whether a number was ever a key of an entry.
    has_numbers: bool,
    pub(super) metatable: Option<TableId>,
    /// Whether scripts may not change it.
    pub(super) frozen: bool,
}

/// The place in a list that belongs to a number, if it can be one.
fn place(number: f64) -> Option<usize> {
    let index = number as usize;
    (index > 0 && index as f64 == number).then(|| index - 1)
}

impl Table {
    /// An empty table with room for as many values.
    pub(super) fn with_capacity(list: usize, entries: usize) -> Self {
        Self { list: Vec::with_capacity(list), entries: Vec::with_capacity(entries), ..Self::default() }
    }

    pub(super) fn from_list(list: Vec<Value>) -> Self {
        Self { list, ..Self::default() }
    }

    /// How many places it has, removed ones as well.
    pub(super) const fn places(&self) -> usize {
        self.list.len() + self.entries.len()
    }

    /// The values at 1, 2, ...
    pub(super) fn list(&self) -> &[Value] {
        &self.list
    }

    /// Whether its keys are 1, 2, ... without a gap; `keys` is how many it has.
    pub(super) fn is_array_of(&self, keys: usize) -> bool {
        self.list.iter().take_while(|value| !value.is_nil()).count() == keys
    }

    pub(super) fn get(&self, key: Value, strings: &Strings) -> Value {
        if let Value::Number(number) = key
            && let Some(value) = place(number).and_then(|place| self.list.get(place))
        {
            return *value;
        }
        self.find(key, strings).and_then(|at| self.entries.get(at)).map_or(Value::Nil, |entry| entry.1)
    }

    /// Stores a value; `key` is neither nil nor NaN.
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

    /// Stores the values of a constructor from `first` (from 0) on.
    pub(super) fn set_list(&mut self, first: usize, values: &[Value], strings: &Strings) {
        if first == self.list.len() && !self.has_numbers {
            self.list.extend_from_slice(values);
            return;
        }
        for (place, value) in values.iter().enumerate() {
            self.set(Value::Number((first + place + 1) as f64), *value, strings);
        }
    }

    /// Replaces the first values of the list; there are at least as many.
    pub(super) fn replace_list(&mut self, values: &[Value]) {
        for (slot, value) in self.list.iter_mut().zip(values) {
            *slot = *value;
        }
    }

    /// Puts a value before the one at `place`, if the list holds all that moves.
    pub(super) fn insert_into_list(&mut self, place: usize, value: Value, strings: &Strings) -> bool {
        let fits = place <= self.list.len() && self.length() == self.list.len();
        if fits {
            self.list.insert(place, value);
            self.take_followers(strings);
        }
        fits
    }

    /// Takes out the value at `place`, if the list holds all that moves.
    pub(super) fn remove_from_list(&mut self, place: usize) -> Option<Value> {
        (place < self.list.len() && self.length() == self.list.len()).then(|| self.list.remove(place))
    }

    /// A number with a value behind which there is none, or 0.
    pub(super) fn length(&self) -> usize {
        if self.list.last().is_none_or(|last| !last.is_nil()) {
            return self.list.len();
        }
        // There is a value at `below`, or it is 0, and none at `above`.
        let (mut below, mut above) = (0, self.list.len());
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

    /// The place behind that of `key`, from where [`item_from`](Self::item_from) goes on; `None` for no key of this
    /// table.
    pub(super) fn place_after(&self, key: Value, strings: &Strings) -> Option<usize> {
        match key {
            Value::Nil => return Some(0),
            Value::Number(number) => {
                if let Some(place) = place(number).filter(|place| *place < self.list.len()) {
                    return Some(place + 1);
                }
            }
            _ => {}
        }
        self.find(key, strings).map(|at| self.list.len() + at + 1)
    }

    /// The first key and value from a place on, and the place behind them.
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

    /// All keys and values.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Value, Value)> {
        let listed =
            self.list.iter().enumerate().map(|(place, value)| (Value::Number((place + 1) as f64), *value));
        listed.chain(self.entries.iter().copied()).filter(|(_, value)| !value.is_nil())
    }

    /// Moves entries that now follow the list into it.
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

    /// Where the entry of a key is.
    fn find(&self, key: Value, strings: &Strings) -> Option<usize> {
        if self.index.is_empty() {
            return self.entries.iter().position(|entry| strings.same(entry.0, key));
        }
        let mask = self.index.len() - 1;
        let mut slot = strings.hash(key) as usize & mask;
        // Half of the index is always free, so this ends.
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
        let room = if self.index.is_empty() { SCANNED } else { self.index.len() / 2 };
        if self.entries.len() >= room {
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
