//! Keys as bytes that sort like their values. Stored data depends on this encoding.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;

/// The key of a [`Table`](super::Table): an integer, `bool`, `String`, `Vec<u8>`, `Bytes`, `[u8; N]`, `SystemTime`, `()`, or a tuple of up
/// to four keys. For a type of your own, forward to one of those.
pub trait Key: Sized {
    /// Appends bytes that sort like the key, and with which no other key's begin.
    fn encode(&self, to: &mut Vec<u8>);

    /// Removes those bytes from the start of `from`.
    fn decode(from: &mut &[u8]) -> Option<Self>;
}

/// A key whose encoding begins with that of a `P`, for [`View::with_prefix`](super::View::with_prefix).
pub trait StartsWith<P: Key>: Key {}

/// A borrowed form of the key `K`: `&K`, `&str` for a `String`, `&[u8]` for a `Vec<u8>` or `Bytes`, or a tuple of such forms. Integers,
/// `bool` and `SystemTime` also stand for themselves.
pub trait AsKey<K> {
    /// Appends what [`Key::encode`] appends for the key that this stands for.
    fn encode_key(&self, to: &mut Vec<u8>);
}

impl<K: Key> AsKey<K> for &K {
    fn encode_key(&self, to: &mut Vec<u8>) {
        self.encode(to);
    }
}

macro_rules! borrowed_bytes {
    ($($key:ty: $borrowed:ty),*) => {$(
        impl AsKey<$key> for &$borrowed {
            fn encode_key(&self, to: &mut Vec<u8>) {
                encode_bytes(self.as_ref(), to);
            }
        }
    )*};
}

borrowed_bytes!(String: str, Vec<u8>: [u8], Bytes: [u8]);

macro_rules! by_value {
    ($($key:ty)*) => {$(
        impl AsKey<$key> for $key {
            fn encode_key(&self, to: &mut Vec<u8>) {
                self.encode(to);
            }
        }
    )*};
}

by_value!(u8 u16 u32 u64 u128 i8 i16 i32 i64 i128 bool SystemTime);

impl<const N: usize> Key for [u8; N] {
    fn encode(&self, to: &mut Vec<u8>) {
        to.extend_from_slice(self);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        from.split_off(..N)?.try_into().ok()
    }
}

macro_rules! integers {
    ($($type:ty)*) => {$(
        /// Flipping the sign bit puts negative numbers first.
        impl Key for $type {
            fn encode(&self, to: &mut Vec<u8>) {
                (self ^ Self::MIN).to_be_bytes().encode(to);
            }

            fn decode(from: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(Key::decode(from)?) ^ Self::MIN)
            }
        }
    )*};
}

integers!(u8 u16 u32 u64 u128 i8 i16 i32 i64 i128);

impl Key for bool {
    fn encode(&self, to: &mut Vec<u8>) {
        to.push((*self).into());
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Some(u8::decode(from)? > 0)
    }
}

/// A zero ends the bytes, so 0 and 1 are written as 1, 1 and 1, 2.
fn encode_bytes(bytes: &[u8], to: &mut Vec<u8>) {
    to.reserve(bytes.len() + 1);
    for &byte in bytes {
        if byte < 2 { to.extend([1, byte + 1]) } else { to.push(byte) }
    }
    to.push(0);
}

impl Key for Vec<u8> {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_bytes(self, to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let mut bytes = Self::with_capacity(from.len());
        loop {
            match u8::decode(from)? {
                0 => return Some(bytes),
                1 => bytes.push(u8::decode(from)?.checked_sub(1)?),
                byte => bytes.push(byte),
            }
        }
    }
}

/// Stored like a `Vec<u8>`.
impl Key for Bytes {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_bytes(self, to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Vec::decode(from).map(Self::from)
    }
}

impl Key for String {
    fn encode(&self, to: &mut Vec<u8>) {
        encode_bytes(self.as_bytes(), to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Key::decode(from)?).ok()
    }
}

impl Key for SystemTime {
    fn encode(&self, to: &mut Vec<u8>) {
        let nanos = |since: Duration| since.as_nanos().cast_signed();
        self.duration_since(UNIX_EPOCH).map_or_else(|before| -nanos(before.duration()), nanos).encode(to);
    }

    fn decode(from: &mut &[u8]) -> Option<Self> {
        let nanos = i128::decode(from)?;
        let distance = Duration::from_nanos_u128(nanos.unsigned_abs().min(Duration::MAX.as_nanos()));
        if nanos < 0 { UNIX_EPOCH.checked_sub(distance) } else { UNIX_EPOCH.checked_add(distance) }
    }
}

impl Key for () {
    fn encode(&self, _: &mut Vec<u8>) {}

    fn decode(_: &mut &[u8]) -> Option<Self> {
        Some(())
    }
}

macro_rules! tuple {
    ($($type:ident $borrowed:ident $index:tt)*) => {
        impl<$($type: Key),*> Key for ($($type,)*) {
            fn encode(&self, to: &mut Vec<u8>) {
                $(self.$index.encode(to);)*
            }

            fn decode(from: &mut &[u8]) -> Option<Self> {
                Some(($($type::decode(from)?,)*))
            }
        }

        impl<$($type: Key),*> StartsWith<A> for ($($type,)*) {}

        impl<$($type, $borrowed: AsKey<$type>),*> AsKey<($($type,)*)> for ($($borrowed,)*) {
            fn encode_key(&self, to: &mut Vec<u8>) {
                $(self.$index.encode_key(to);)*
            }
        }
    };
}

tuple!(A W 0 B X 1);
tuple!(A W 0 B X 1 C Y 2);
tuple!(A W 0 B X 1 C Y 2 D Z 3);

impl<A: Key, B: Key, C: Key> StartsWith<(A, B)> for (A, B, C) {}
impl<A: Key, B: Key, C: Key, D: Key> StartsWith<(A, B)> for (A, B, C, D) {}
impl<A: Key, B: Key, C: Key, D: Key> StartsWith<(A, B, C)> for (A, B, C, D) {}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn keys_round_trip_and_sort_like_their_bytes(pair in [(vec(0..4_u8, 0..3), -2..2_i16, "[\0aä]{0,2}", any::<SystemTime>()), (vec(0..4_u8, 0..3), -2..2_i16, "[\0aä]{0,2}", any::<SystemTime>())]) {
            let bytes = pair.each_ref().map(|key| {
                let mut bytes = Vec::new();
                key.encode(&mut bytes);
                bytes
            });
            assert_eq!(bytes[0].cmp(&bytes[1]), pair[0].cmp(&pair[1]));
            let (list, number, text, time) = &pair[0];
            let mut borrowed = Vec::new();
            AsKey::<(Bytes, i16, String, SystemTime)>::encode_key(&(&list[..], *number, &text[..], time), &mut borrowed);
            assert_eq!(borrowed, bytes[0]);
            assert_eq!(Key::decode(&mut &*bytes[0]), Some(pair[0].clone()));
        }
    }
}
