//! All strings share one buffer, which is append-only during a run. Taking a substring, or extending the
//! newest string, therefore copies no existing bytes.

use std::hash::{BuildHasher, RandomState};

use super::{
    number,
    value::{FunctionId, TableId, Text, ThreadId, Value},
};

/// The arena that holds all strings.
///
/// A [`Text`] is always in bounds: it originates here, and the arena is truncated only between runs, when
/// none of the script's values remain.
#[derive(Debug)]
pub(super) struct Strings {
    bytes: Vec<u8>,
    /// A per-process hash seed that prevents hash flooding. No observable result depends on it.
    secret: u64,
}

impl Strings {
    pub(super) fn new() -> Self {
        Self { bytes: Vec::new(), secret: RandomState::new().hash_one(0) | 1 }
    }

    /// The size of the arena in bytes.
    pub(super) const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Keeps the first `len` bytes, and releases most of the excess capacity beyond `spare` bytes.
    pub(super) fn truncate(&mut self, len: usize, spare: usize) {
        self.bytes.truncate(len);
        self.bytes.shrink_to(2 * len + spare);
    }

    pub(super) fn get(&self, text: Text) -> &[u8] {
        &self.bytes[text.start as usize..][..text.len()]
    }

    pub(super) fn add(&mut self, bytes: &[u8]) -> Text {
        let start = self.bytes.len() as u32;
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
        let (start, len) = (self.bytes.len(), text.len() * times);
        self.bytes.reserve(len);
        self.bytes.extend_from_within(text.start as usize..text.start as usize + text.len().min(len));
        while self.bytes.len() < start + len {
            let done = self.bytes.len() - start;
            self.bytes.extend_from_within(start..start + done.min(len - done));
        }
        Text { start: start as u32, len: len as u32 }
    }

    /// Appends `more` to `text`, which is copied first unless it is the newest string.
    pub(super) fn join(&mut self, text: Text, more: Text) -> Text {
        let text = self.newest(text);
        self.bytes.extend_from_within(more.start as usize..(more.start + more.len) as usize);
        Text { start: text.start, len: text.len + more.len }
    }

    /// Appends a formatted number to `text`, which is copied first unless it is the newest string.
    pub(super) fn join_number(&mut self, text: Text, number: f64) -> Text {
        let text = self.newest(text);
        number::write(&mut self.bytes, number);
        Text { start: text.start, len: self.bytes.len() as u32 - text.start }
    }

    /// Whether `text` is at the end of the arena and can be extended in place.
    pub(super) const fn is_newest(&self, text: Text) -> bool {
        (text.start + text.len) as usize == self.bytes.len()
    }

    fn newest(&mut self, text: Text) -> Text {
        if self.is_newest(text) {
            return text;
        }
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

/// A folded multiply: mixes `value` by combining the two halves of its 128-bit product with `secret`.
fn fold(value: u64, secret: u64) -> u64 {
    let product = u128::from(value ^ 0x9e37_79b9_7f4a_7c15) * u128::from(secret);
    product as u64 ^ (product >> 64) as u64
}
