//! Strings live in one text that only grows while a script runs, so a part of a string costs nothing, and neither does
//! appending to the newest one.

use std::hash::{BuildHasher, RandomState};

use super::{
    number,
    value::{FunctionId, TableId, Text, ThreadId, Value},
};

/// The text that all strings are ranges of.
///
/// A [`Text`] always lies within it: only this type makes them, and the text is cut back only between two runs, when
/// no value of the script is left.
#[derive(Debug)]
pub(super) struct Strings {
    bytes: Vec<u8>,
    /// Differs in each process, so that nobody can choose keys that collide. No result depends on it.
    secret: u64,
}

impl Strings {
    pub(super) fn new() -> Self {
        Self { bytes: Vec::new(), secret: RandomState::new().hash_one(0) | 1 }
    }

    /// How long the whole text is.
    pub(super) const fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Forgets all but the first `len` bytes, and most of the memory after a large run.
    pub(super) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
        self.bytes.shrink_to(1 << 20);
    }

    pub(super) fn get(&self, text: Text) -> &[u8] {
        &self.bytes[text.start as usize..][..text.len()]
    }

    pub(super) fn add(&mut self, bytes: &[u8]) -> Text {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(bytes);
        Text { start, len: bytes.len() as u32 }
    }

    /// Adds a copy of `text` with some bytes changed.
    pub(super) fn add_changed(&mut self, text: Text, change: impl FnOnce(&mut [u8])) -> Text {
        let copy = self.join(Text::default(), text);
        change(&mut self.bytes[copy.start as usize..]);
        copy
    }

    /// Appends `more` to `text`, which is copied unless it is the newest.
    pub(super) fn join(&mut self, text: Text, more: Text) -> Text {
        let text = self.newest(text);
        self.bytes.extend_from_within(more.start as usize..(more.start + more.len) as usize);
        Text { start: text.start, len: text.len + more.len }
    }

    /// Appends a number's digits to `text`, which is copied unless it is the newest.
    pub(super) fn join_number(&mut self, text: Text, number: f64) -> Text {
        let text = self.newest(text);
        number::write(&mut self.bytes, number);
        Text { start: text.start, len: self.bytes.len() as u32 - text.start }
    }

    /// Whether something can be appended to `text` without copying it.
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

    /// Whether two values are the same one, as `rawequal` has it.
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

    /// Where a table looks for this key.
    pub(super) fn hash(&self, key: Value) -> u64 {
        let number = match key {
            Value::String(text) => return self.hash_bytes(self.get(text)),
            // Zero and minus zero are the same key.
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
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        fold(hash ^ u64::from_le_bytes(last), self.secret)
    }
}

/// Mixes the bits of `value`: both halves of its product with the secret.
fn fold(value: u64, secret: u64) -> u64 {
    let product = u128::from(value ^ 0x9e37_79b9_7f4a_7c15) * u128::from(secret);
    product as u64 ^ (product >> 64) as u64
}
