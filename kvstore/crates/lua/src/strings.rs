//! All strings share one buffer, which is append-only between collections. Taking a substring, or extending
//! the newest string, therefore copies no existing bytes.

use std::hash::{BuildHasher, RandomState};

use super::{
    number,
    value::{FunctionId, TableId, Text, ThreadId, Value},
};

/// The spare capacity that the arena may have during a run, regardless of its size.
const SPARE_BYTES: usize = 4 << 20;

/// The arena that holds all strings.
///
/// A [`Text`] is always in bounds: it originates here, a collection updates all live ones, and none remain when
/// the run ends.
#[derive(Debug)]
pub(super) struct Strings {
    bytes: Vec<u8>,
    /// The size of the baseline's strings.
    kept: usize,
    /// The bytes below this offset stay in place until the run ends. `kept <= pinned <= bytes.len()`.
    pinned: usize,
    /// A per-process hash seed that prevents hash flooding. No observable result depends on it.
    secret: u64,
}

impl Strings {
    pub(super) fn new() -> Self {
        Self { bytes: Vec::new(), kept: 0, pinned: 0, secret: RandomState::new().hash_one(0) | 1 }
    }

    /// Adds all strings to the baseline.
    pub(super) const fn keep_all(&mut self) {
        self.kept = self.bytes.len();
        self.pinned = self.bytes.len();
    }

    /// Treats all current strings as live until the run ends, which saves the collector from tracking them.
    pub(super) const fn pin_all(&mut self) {
        self.pinned = self.bytes.len();
    }

    /// Frees everything but the baseline, and releases most of the excess capacity beyond `spare` bytes.
    pub(super) fn clear(&mut self, spare: usize) {
        self.pinned = self.kept;
        self.truncate(self.kept, spare);
    }

    fn truncate(&mut self, len: usize, spare: usize) {
        self.bytes.truncate(len);
        self.bytes.shrink_to(2 * len + spare);
    }

    #[inline]
    fn reserve(&mut self, more: usize) {
        if self.bytes.capacity() - self.bytes.len() < more {
            self.grow(more);
        }
    }

    /// A medium arena grows in few steps, because the allocator keeps the old buffers for a while, whereas unused
    /// capacity is not resident. A large one grows by less than `Vec` would, to bound the address space.
    #[cold]
    fn grow(&mut self, more: usize) {
        let len = self.bytes.len();
        let spare = if len < 1 << 20 { len } else { (3 * len).min(64 << 20).max(len / 2) };
        self.bytes.reserve_exact(more + spare);
    }

    /// Starts a collection.
    pub(super) const fn live_texts(&self) -> LiveTexts {
        LiveTexts { pinned: self.pinned as u32, ranges: Vec::new() }
    }

    /// Moves the live bytes together, keeping their order. Returns the number of live bytes outside the
    /// baseline and, if any have moved, how to update the values. Capacity for `spare` more bytes
    /// is not released.
    pub(super) fn compact(&mut self, mut live: LiveTexts, spare: usize) -> (usize, Option<Relocation>) {
        // Costs depend on `is_newest`. Keeping the last byte prevents an older string from becoming the newest.
        live.add(Text { start: (self.bytes.len() as u32).saturating_sub(1), len: 1 });
        let ranges = live.merged();
        let len = self.pinned + ranges.iter().map(|(start, end)| (end - start) as usize).sum::<usize>();
        if len == self.bytes.len() {
            return (len - self.kept, None);
        }
        let mut to = self.pinned;
        let shift = |(start, end): (u32, u32)| {
            self.bytes.copy_within(start as usize..end as usize, to);
            let distance = start - to as u32;
            to += (end - start) as usize;
            (end, distance)
        };
        let moves = ranges.into_iter().map(shift).collect();
        self.truncate(len, spare + 2 * len + SPARE_BYTES);
        (len - self.kept, Some(Relocation { pinned: self.pinned as u32, moves, last: 0 }))
    }

    pub(super) fn get(&self, text: Text) -> &[u8] {
        &self.bytes[text.start as usize..][..text.len()]
    }

    #[inline]
    pub(super) fn add(&mut self, bytes: &[u8]) -> Text {
        let start = self.bytes.len() as u32;
        self.reserve(bytes.len());
        self.bytes.extend_from_slice(bytes);
        Text { start, len: bytes.len() as u32 }
    }

    /// Adds a copy of `text` and applies `change` to the copy.
    pub(super) fn add_changed(&mut self, text: Text, change: impl FnOnce(&mut [u8])) -> Text {
        let copy = self.join(Text::default(), text);
        change(&mut self.bytes[copy.start as usize..]);
        copy
    }

    /// Adds `times` copies of `text` as one string, without a temporary copy of the result.
    pub(super) fn add_repeated(&mut self, text: Text, times: usize) -> Text {
        let start = self.bytes.len();
        let len = text.len() * times;
        self.reserve(len);
        self.bytes.extend_from_within(text.start as usize..text.start as usize + text.len().min(len));
        while self.bytes.len() < start + len {
            let done = self.bytes.len() - start;
            self.bytes.extend_from_within(start..start + done.min(len - done));
        }
        Text { start: start as u32, len: len as u32 }
    }

    /// Appends `more` to `text`, which is copied first unless it is the newest string.
    #[allow(clippy::inline_always, reason = "a call takes as long as joining short strings")]
    #[inline(always)]
    pub(super) fn join(&mut self, text: Text, more: Text) -> Text {
        let text = self.newest(text, more.len());
        self.bytes.extend_from_within(more.start as usize..(more.start + more.len) as usize);
        Text { start: text.start, len: text.len + more.len }
    }

    /// Appends a formatted number to `text`, which is copied first unless it is the newest string.
    pub(super) fn join_number(&mut self, text: Text, number: f64) -> Text {
        let text = self.newest(text, number::MAX_BYTES);
        number::write(&mut self.bytes, number);
        Text { start: text.start, len: self.bytes.len() as u32 - text.start }
    }

    /// Whether `text` is at the end of the arena and can be extended in place.
    pub(super) const fn is_newest(&self, text: Text) -> bool {
        (text.start + text.len) as usize == self.bytes.len()
    }

    /// `text` or a copy of it at the end of the arena, followed by capacity for `more` bytes.
    #[inline]
    fn newest(&mut self, text: Text, more: usize) -> Text {
        if !self.is_newest(text) {
            return self.copy(text, more);
        }
        self.reserve(more);
        text
    }

    #[inline(never)]
    fn copy(&mut self, text: Text, more: usize) -> Text {
        self.reserve(text.len() + more);
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_within(text.start as usize..(text.start + text.len) as usize);
        Text { start, len: text.len }
    }

    /// Equality as defined by `rawequal`.
    #[inline]
    pub(super) fn same(&self, one: Value, other: Value) -> bool {
        match (one, other) {
            (Value::String(one), Value::String(other)) => {
                one.len == other.len && (one.start == other.start || self.get(one) == self.get(other))
            }
            (Value::Number(one), Value::Number(other)) => one == other,
            (Value::Boolean(one), Value::Boolean(other)) => one == other,
            (Value::Table(one), Value::Table(other)) => one == other,
            (Value::Function(one), Value::Function(other)) => one == other,
            (Value::Thread(one), Value::Thread(other)) => one == other,
            (Value::Nil, Value::Nil) | (Value::Null, Value::Null) => true,
            _ => false,
        }
    }

    /// Hashes a table key.
    pub(super) fn hash(&self, key: Value) -> u64 {
        let number = match key {
            Value::String(text) => return self.hash_bytes(self.get(text)),
            // Adding zero normalizes `-0.0`, which is the same key as `0.0`.
            Value::Number(number) => (number + 0.0).to_bits(),
            Value::Boolean(yes) => u64::from(yes),
            Value::Table(TableId(id)) => u64::from(id) << 3 | 1,
            Value::Function(FunctionId(id)) => u64::from(id) << 3 | 2,
            Value::Thread(ThreadId(id)) => u64::from(id) << 3 | 3,
            Value::Nil | Value::Null | Value::Shared(_) => 4,
        };
        fold(number ^ self.secret, self.secret)
    }

    fn hash_bytes(&self, bytes: &[u8]) -> u64 {
        let (words, rest) = bytes.as_chunks::<8>();
        let mut hash = self.secret ^ bytes.len() as u64;
        for word in words {
            hash = fold(hash ^ u64::from_le_bytes(*word), self.secret);
        }
        let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        fold(hash ^ last, self.secret)
    }
}

/// The parts of the arena that live strings cover. They may overlap, because substrings share their bytes.
pub(super) struct LiveTexts {
    pinned: u32,
    /// Each range's start and end, both above `pinned`.
    ranges: Vec<(u32, u32)>,
}

impl LiveTexts {
    #[inline]
    pub(super) fn add(&mut self, text: Text) {
        let start = text.start.max(self.pinned);
        let end = text.start + text.len;
        match self.ranges.last_mut() {
            _ if start >= end => {}
            Some(last) if (last.0..=last.1).contains(&start) => last.1 = last.1.max(end),
            _ => self.ranges.push((start, end)),
        }
    }

    /// Disjoint ranges in ascending order.
    fn merged(mut self) -> Vec<(u32, u32)> {
        // The stable sort is faster here, because it merges runs that are already sorted.
        self.ranges.sort_by_key(|(start, _)| *start);
        self.ranges.dedup_by(|next, last| {
            let is_adjacent = next.0 <= last.1;
            if is_adjacent {
                last.1 = last.1.max(next.1);
            }
            is_adjacent
        });
        self.ranges
    }
}

/// Where a compaction has moved the live strings.
pub(super) struct Relocation {
    pinned: u32,
    /// The old end of each range in ascending order, and the distance that it has moved down.
    moves: Vec<(u32, u32)>,
    /// The index of the most recently used move. The next string is often in the same range or the next one.
    last: usize,
}

impl Relocation {
    /// `value` must be one that was live in the collection.
    #[inline]
    pub(super) fn update(&mut self, value: &mut Value) {
        if let Value::String(text) = value
            && text.start >= self.pinned
        {
            text.start = if text.len == 0 { 0 } else { text.start - self.distance(text.start) };
        }
    }

    #[inline]
    fn distance(&mut self, start: u32) -> u32 {
        self.last = match self.moves[self.last..] {
            [(end, _), (next_end, _), ..] if (end..next_end).contains(&start) => self.last + 1,
            [(end, _), ..] if start < end && (self.last == 0 || start >= self.moves[self.last - 1].0) => {
                self.last
            }
            _ => self.moves.partition_point(|(end, _)| *end <= start),
        };
        self.moves[self.last].1
    }
}

/// A folded multiply: mixes `value` by combining the two halves of its 128-bit product with `secret`.
fn fold(value: u64, secret: u64) -> u64 {
    let product = u128::from(value ^ 0x9e37_79b9_7f4a_7c15) * u128::from(secret);
    product as u64 ^ (product >> 64) as u64
}
