//! The encoding of message fields, which are concatenated in a frame. Integers are little-endian, and counts,
//! lengths and tags precede their data. Complex, rarely sent types use CBOR.

use alloc::{format, string::String, vec::Vec};
use core::time::Duration;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{Envelope, INLINE_BYTES, Prefix, WireError, writer::FrameWriter};
use crate::{
    core::{DurableState, HeartbeatState, IncarnationState, LogHash, Reported, TransferRejection},
    peers::Echo,
    types::{
        Accepted, Ballot, Change, ChangeRejection, ClusterId, Entry, EntryKind, GroupId, Incarnation,
        Membership, NodeId, Slot, StorageId,
    },
};

/// A type that can be encoded as part of a message.
pub(super) trait Field: Sized {
    /// The bytes to reserve in the frame's buffer. This is only a hint; the buffer grows as needed.
    fn size_hint(&self) -> usize;

    /// Appends the encoded field.
    fn put(&self, to: &mut FrameWriter);

    /// Decodes the field from the front of the reader. `None` means that the frame is truncated, unless
    /// another error was recorded in the reader.
    fn take(from: &mut FrameReader<'_>) -> Option<Self>;
}

/// The unread part of a frame.
pub(super) struct FrameReader<'a> {
    frame: &'a Bytes,
    rest: &'a [u8],
    /// The name of the message, for errors.
    pub(super) message: &'static str,
    error: Option<WireError>,
}

impl<'a> FrameReader<'a> {
    /// Creates a reader over `rest`, which must be a subslice of `frame`.
    pub(super) const fn new(frame: &'a Bytes, rest: &'a [u8]) -> Self {
        Self { frame, rest, message: "unknown", error: None }
    }

    /// Decodes all remaining bytes as one field.
    #[inline]
    pub(super) fn take_all<T: Field>(mut self) -> Result<T, WireError> {
        match T::take(&mut self) {
            Some(field) if self.rest.is_empty() => Ok(field),
            Some(_) => Err(self.malformed("trailing bytes after the message")),
            None => Err(self.why()),
        }
    }

    /// The reason why decoding failed.
    #[cold]
    fn why(mut self) -> WireError {
        let error = self.error.take();
        error.unwrap_or_else(|| self.malformed("unexpected end of frame"))
    }

    /// Records a decoding error and returns `None`.
    #[cold]
    pub(super) fn fail<T>(&mut self, error: WireError) -> Option<T> {
        self.error = Some(error);
        None
    }

    /// Records a `Malformed` error and returns `None`.
    #[cold]
    pub(super) fn refuse<T>(&mut self, detail: impl Into<String>) -> Option<T> {
        let error = self.malformed(detail);
        self.fail(error)
    }

    fn malformed(&self, detail: impl Into<String>) -> WireError {
        WireError::Malformed { message: self.message, detail: detail.into() }
    }
}

macro_rules! integers {
    ($($name:ty)*) => {$(
        impl Field for $name {
            #[inline]
            fn size_hint(&self) -> usize {
                size_of::<Self>()
            }

            #[inline]
            fn put(&self, to: &mut FrameWriter) {
                to.buffer.extend_from_slice(&self.to_le_bytes());
            }

            #[inline]
            fn take(from: &mut FrameReader<'_>) -> Option<Self> {
                let (bytes, rest) = from.rest.split_first_chunk()?;
                from.rest = rest;
                Some(Self::from_le_bytes(*bytes))
            }
        }
    )*};
}

integers! { u8 u32 u64 }

/// Encodes a struct as its fields, in the order listed here.
macro_rules! structs {
    ($($name:ident { $($field:tt),* })*) => {$(
        impl Field for $name {
            #[inline]
            fn size_hint(&self) -> usize {
                0 $(+ self.$field.size_hint())*
            }

            #[inline]
            fn put(&self, to: &mut FrameWriter) {
                $(self.$field.put(to);)*
            }

            #[inline]
            fn take(from: &mut FrameReader<'_>) -> Option<Self> {
                Some(Self { $($field: Field::take(from)?),* })
            }
        }
    )*};
}

structs! {
    ClusterId { 0 }
    NodeId { 0 }
    StorageId { 0 }
    GroupId { 0 }
    Incarnation { 0 }
    Slot { 0 }
    Ballot { round, node }
    Entry { kind, payload }
    Accepted { ballot, entry }
    Reported { first, last, entries, damaged }
    LogHash { slot, hash }
    DurableState { slot, promised }
    IncarnationState { incarnation, began, holds }
    HeartbeatState { round, received, accepted, chosen, ready, leased, checkpoint, life }
    Echo { incarnation, sent_micros, held_micros }
    Prefix { cluster, from, storage, group }
    Envelope { cluster, from, storage, group, message }
}

impl Field for bool {
    #[inline]
    fn size_hint(&self) -> usize {
        1
    }

    #[inline]
    fn put(&self, to: &mut FrameWriter) {
        u8::from(*self).put(to);
    }

    #[inline]
    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        match u8::take(from)? {
            0 => Some(false),
            1 => Some(true),
            _ => from.refuse("a flag is neither 0 nor 1"),
        }
    }
}

impl Field for EntryKind {
    #[inline]
    fn size_hint(&self) -> usize {
        1
    }

    #[inline]
    fn put(&self, to: &mut FrameWriter) {
        (*self as u8).put(to);
    }

    #[inline]
    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let kind = u8::take(from)?;
        Self::from_byte(kind).or_else(|| from.refuse("unknown entry kind"))
    }
}

/// Encoded as nanoseconds, saturating at about 584 years.
impl Field for Duration {
    #[inline]
    fn size_hint(&self) -> usize {
        8
    }

    #[inline]
    fn put(&self, to: &mut FrameWriter) {
        u64::try_from(self.as_nanos()).unwrap_or(u64::MAX).put(to);
    }

    #[inline]
    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        u64::take(from).map(Self::from_nanos)
    }
}

/// Encoded as a presence flag, followed by the value if there is one.
impl<T: Field> Field for Option<T> {
    #[inline]
    fn size_hint(&self) -> usize {
        1 + self.as_ref().map_or(0, T::size_hint)
    }

    #[inline]
    fn put(&self, to: &mut FrameWriter) {
        self.is_some().put(to);
        if let Some(field) = self {
            field.put(to);
        }
    }

    #[inline]
    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        if bool::take(from)? { T::take(from).map(Some) } else { Some(None) }
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    #[inline]
    fn size_hint(&self) -> usize {
        self.0.size_hint() + self.1.size_hint()
    }

    #[inline]
    fn put(&self, to: &mut FrameWriter) {
        self.0.put(to);
        self.1.put(to);
    }

    #[inline]
    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        Some((A::take(from)?, B::take(from)?))
    }
}

/// Encoded as a `u32` count followed by the items. A count that overflows `u32` implies an oversized frame,
/// which is rejected.
impl<T: Field> Field for Vec<T> {
    #[inline]
    fn size_hint(&self) -> usize {
        4 + self.iter().map(T::size_hint).sum::<usize>()
    }

    #[inline]
    fn put(&self, to: &mut FrameWriter) {
        (self.len() as u32).put(to);
        for item in self {
            item.put(to);
        }
    }

    #[inline]
    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let count = u32::take(from)? as usize;
        // The count is untrusted, so preallocate no more than the remaining bytes.
        let mut items = Self::with_capacity(count.min(1 + from.rest.len() / size_of::<T>()));
        for _ in 0..count {
            items.push(T::take(from)?);
        }
        Some(items)
    }
}

/// Encoded as a `u32` length followed by the bytes, and decoded as a slice of the frame. A length that
/// overflows `u32` implies an oversized frame, which is rejected.
impl Field for Bytes {
    #[inline]
    fn size_hint(&self) -> usize {
        4 + if self.len() <= INLINE_BYTES { self.len() } else { 0 }
    }

    #[inline]
    fn put(&self, to: &mut FrameWriter) {
        (self.len() as u32).put(to);
        to.value(self);
    }

    #[inline]
    fn take(from: &mut FrameReader<'_>) -> Option<Self> {
        let length = u32::take(from)? as usize;
        let Some((value, rest)) = from.rest.split_at_checked(length) else {
            return from.refuse("a value exceeds the frame");
        };
        from.rest = rest;
        Some(from.frame.slice_ref(value))
    }
}

macro_rules! in_cbor {
    ($($name:ty),*) => {$(
        impl Field for $name {
            fn size_hint(&self) -> usize {
                0
            }

            fn put(&self, to: &mut FrameWriter) {
                put_cbor(self, to);
            }

            fn take(from: &mut FrameReader<'_>) -> Option<Self> {
                take_cbor(from)
            }
        }
    )*};
}

in_cbor! { Change, Membership, Result<Membership, ChangeRejection>, TransferRejection }

fn put_cbor(field: &impl Serialize, to: &mut FrameWriter) {
    ciborium::into_writer(field, &mut to.buffer).expect("plain data can be encoded into memory");
}

fn take_cbor<T: DeserializeOwned>(from: &mut FrameReader<'_>) -> Option<T> {
    // Holds one field name at a time.
    let mut scratch = [0; 128];
    match ciborium::de::from_reader_with_buffer(&mut from.rest, &mut scratch) {
        Ok(field) => Some(field),
        Err(error) => from.refuse(format!("invalid CBOR: {error}")),
    }
}
