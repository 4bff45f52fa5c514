//! Integers of any width at any bit offset of a string.

use std::ops::Range;

use crate::store::{StringBuf, StringRef};

/// The type and position of an integer within a string.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitField {
    pub(crate) is_signed: bool,
    /// The width: up to 64 if signed, and otherwise up to 63.
    pub(crate) bits: u32,
    /// The offset of the first bit.
    pub(crate) offset: usize,
}

impl BitField {
    /// The minimum length of a string that contains the whole field.
    pub(crate) const fn end(self) -> usize {
        (self.offset + self.bits as usize).div_ceil(8)
    }

    /// The bytes that hold the field.
    pub(crate) const fn bytes(self) -> Range<usize> {
        self.offset / 8..self.end()
    }

    /// The bytes around the field as one integer, and the field's shift within it.
    fn window(self, value: StringRef<'_>) -> (u128, u32) {
        let bytes = value.read(self.bytes());
        let byte = |at: usize| bytes.get(at).copied().unwrap_or_default();
        let window = (0..WINDOW_BYTES).fold(0, |sum, at| (sum << 8) | u128::from(byte(at)));
        (window, WINDOW_BYTES as u32 * 8 - self.bits - (self.offset % 8) as u32)
    }

    /// Wraps `number` to the range of the field.
    pub(crate) const fn wrap(self, number: i128) -> i128 {
        let unused = u128::BITS - self.bits;
        if self.is_signed {
            number << unused >> unused
        } else {
            ((number as u128) << unused >> unused) as i128
        }
    }

    pub(crate) fn get(self, value: StringRef<'_>) -> i128 {
        let (window, shift) = self.window(value);
        self.wrap((window >> shift) as i128)
    }

    /// Stores a number that is in range.
    pub(crate) fn set(self, value: &mut StringBuf, number: i128) {
        let (window, shift) = self.window(value.view());
        let mask = ((1_u128 << self.bits) - 1) << shift;
        let window = (window & !mask) | (((number as u128) << shift) & mask);
        let bytes = window.to_be_bytes();
        value.write(self.offset / 8, &bytes[bytes.len() - WINDOW_BYTES..][..self.bytes().len()]);
    }

    /// Clamps `number` to the range of the field.
    pub(crate) fn saturate(self, number: i128) -> i128 {
        let (min, max) = if self.is_signed {
            (-(1 << (self.bits - 1)), (1 << (self.bits - 1)) - 1)
        } else {
            (0, (1 << self.bits) - 1)
        };
        number.clamp(min, max)
    }
}

/// A field spans at most this many bytes.
const WINDOW_BYTES: usize = 9;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        /// Holds for any width and offset.
        #[test]
        fn setting_a_field_leaves_the_other_bits_unchanged(
            before in prop::collection::vec(any::<u8>(), 20),
            (is_signed, bits) in prop_oneof![(Just(true), 1..=64_u32), (Just(false), 1..=63_u32)],
            offset in 0..90_usize,
            number: i64,
        ) {
            let mut value = StringBuf::Flat(before.clone());
            let field = BitField { is_signed, bits, offset };
            let number = field.wrap(number.into());
            field.set(&mut value, number);
            prop_assert_eq!(field.get(value.view()), number);
            let value = value.view().read_all();
            prop_assert_eq!(field.saturate(number), number);
            let bit = |value: &[u8], at: usize| (value[at / 8] >> (7 - at % 8)) & 1;
            for at in (0..160).filter(|at| !(offset..offset + bits as usize).contains(at)) {
                prop_assert_eq!(bit(&value, at), bit(&before, at));
            }
        }
    }
}
