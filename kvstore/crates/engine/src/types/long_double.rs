//! The arithmetic of `INCRBYFLOAT`. Redis uses a `long double`, which has a 64-bit mantissa on x86.
//!
//! It is emulated with integers, so that every replica gets the same digits on any platform.

/// The number of decimal places that are printed.
const DECIMALS: usize = 17;

const ONE: u128 = 10_u128.pow(DECIMALS as u32);

/// The longest number that Redis parses.
const MAX_TEXT_BYTES: usize = 5_119;

/// `mantissa * 2^exponent`. The mantissa's highest bit is set, unless the number is 0.
///
/// Magnitudes of 2^128 (about 3.4e38) or more count as infinite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LongDouble {
    negative: bool,
    mantissa: u64,
    exponent: i32,
}

impl LongDouble {
    pub(crate) const MAX: Self = Self { negative: false, mantissa: u64::MAX, exponent: 64 };
    const INFINITE: Self = Self { negative: false, mantissa: 1 << 63, exponent: i32::MAX };

    /// Parses like C's `strtold`, but rejects trailing bytes.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (negative, digits) = match text {
            _ if text.len() > MAX_TEXT_BYTES => return None,
            [sign @ (b'-' | b'+'), digits @ ..] => (*sign == b'-', digits),
            digits => (false, digits),
        };
        let magnitude = match digits {
            [b'0', b'x' | b'X', digits @ ..] => hexadecimal(digits)?,
            _ if digits.eq_ignore_ascii_case(b"inf") || digits.eq_ignore_ascii_case(b"infinity") => {
                Self::INFINITE
            }
            digits => decimal(digits)?,
        };
        Some(Self { negative, ..magnitude })
    }

    /// Rounds `mantissa * 2^exponent` to nearest, ties to even. `lost` says that nonzero low bits were
    /// dropped.
    fn rounded(mantissa: u128, exponent: i32, lost: bool) -> Self {
        if mantissa == 0 {
            return Self::default();
        }
        let bits = mantissa.bit_width();
        if bits <= 64 {
            let up = 64 - bits;
            return Self {
                negative: false,
                mantissa: (mantissa as u64) << up,
                exponent: exponent - up as i32,
            };
        }
        let down = bits - 64;
        let whole = mantissa >> down;
        let rest = mantissa & ((1 << down) - 1);
        let half = 1_u128 << (down - 1);
        let is_up = rest > half || rest == half && (lost || whole & 1 == 1);
        let exponent = exponent + down as i32;
        match (whole as u64).checked_add(u64::from(is_up)) {
            Some(mantissa) => Self { negative: false, mantissa, exponent },
            None => Self { negative: false, mantissa: 1 << 63, exponent: exponent + 1 },
        }
    }

    pub(crate) const fn negated(self) -> Self {
        Self { negative: !self.negative, ..self }
    }

    /// An integer that has the order of the number.
    pub(crate) fn rank(self) -> i128 {
        let exponent = i128::from(self.exponent) - i128::from(i32::MIN);
        let magnitude = if self.mantissa == 0 { 0 } else { exponent << 64 | i128::from(self.mantissa) };
        if self.negative { -magnitude } else { magnitude }
    }

    pub(crate) const fn is_finite(self) -> bool {
        self.exponent <= 64
    }

    /// The number times 1,000, rounded up. If the true result does not fit in 64 bits, the returned value is
    /// inexact but does not fit either.
    pub(crate) fn thousandths(self) -> i128 {
        let magnitude = i128::from(self.mantissa) * 1_000;
        let thousandths = if self.negative { -magnitude } else { magnitude };
        match self.exponent {
            0.. => thousandths,
            // A right shift rounds down, so negate before and after it to round up.
            exponent => -(-thousandths >> exponent.unsigned_abs().min(127)),
        }
    }

    /// The sum, or `None` if it is not finite.
    pub(crate) fn plus(self, other: Self) -> Option<Self> {
        if !self.is_finite() || !other.is_finite() {
            return None;
        }
        if self.mantissa == 0 || other.mantissa == 0 {
            return Some(if self.mantissa == 0 { other } else { self });
        }
        let (large, small) = if self.exponent >= other.exponent { (self, other) } else { (other, self) };
        // With 62 guard bits, the bits that are shifted out matter only as a sticky bit.
        const SPARE: i32 = 62;
        let gap = (large.exponent - small.exponent).min(127);
        let whole = i128::from(small.mantissa) << SPARE;
        let shifted = whole >> gap;
        let shifted = shifted | i128::from(shifted << gap != whole);
        let signed = |magnitude: i128, number: Self| if number.negative { -magnitude } else { magnitude };
        let sum = signed(i128::from(large.mantissa) << SPARE, large) + signed(shifted, small);
        let magnitude = Self::rounded(sum.unsigned_abs(), large.exponent - SPARE, false);
        magnitude.is_finite().then_some(Self { negative: sum < 0, ..magnitude })
    }
}

/// Parses digits with an optional decimal point and an optional `e` exponent.
fn decimal(text: &[u8]) -> Option<LongDouble> {
    let (digits, exponent) = with_exponent(text, b'e')?;
    let mut mantissa = 0_u128;
    let mut power = exponent;
    let mut lost = false;
    let mut has_point = false;
    let mut any = false;
    for byte in digits {
        match byte {
            b'0'..=b'9' if mantissa < u128::MAX / 16 => {
                mantissa = mantissa * 10 + u128::from(byte - b'0');
                power -= i32::from(has_point);
                any = true;
            }
            b'0'..=b'9' => {
                lost |= *byte != b'0';
                power += i32::from(!has_point);
            }
            b'.' if !has_point => has_point = true,
            _ => return None,
        }
    }
    if !any {
        return None;
    }
    if mantissa == 0 {
        return Some(LongDouble::default());
    }
    // `strtold` reports these as out of range.
    if !(-4_951..=4_932).contains(&(mantissa.ilog10() as i32 + power)) {
        return None;
    }
    // 10^power is 5^power * 2^power, and the second factor goes into the exponent.
    if power >= 0 {
        let fives = 5_u128.checked_pow(power.unsigned_abs());
        let product = fives.and_then(|fives| mantissa.checked_mul(fives));
        return Some(
            product.map_or(LongDouble::INFINITE, |mantissa| LongDouble::rounded(mantissa, power, lost)),
        );
    }
    // 5^27 has 63 bits, which leaves 65 for the quotient. Later decimal places are never printed.
    const MAX_FIVES: i32 = 27;
    while power < -MAX_FIVES {
        lost |= !mantissa.is_multiple_of(10);
        mantissa /= 10;
        power += 1;
        if mantissa == 0 {
            return Some(LongDouble::default());
        }
    }
    let fives = 5_u128.pow(power.unsigned_abs());
    let up = mantissa.leading_zeros();
    let shifted = mantissa << up;
    Some(LongDouble::rounded(shifted / fives, power - up as i32, lost || !shifted.is_multiple_of(fives)))
}

/// Parses hexadecimal digits with an optional point and an optional `p` exponent.
fn hexadecimal(text: &[u8]) -> Option<LongDouble> {
    let (digits, exponent) = with_exponent(text, b'p')?;
    let mut mantissa = 0_u128;
    let mut power = exponent;
    let mut lost = false;
    let mut has_point = false;
    let mut any = false;
    for byte in digits {
        match char::from(*byte).to_digit(16) {
            Some(digit) if mantissa < u128::MAX / 32 => {
                mantissa = mantissa * 16 + u128::from(digit);
                power -= if has_point { 4 } else { 0 };
                any = true;
            }
            Some(digit) => {
                lost |= digit != 0;
                power += if has_point { 0 } else { 4 };
            }
            None if *byte == b'.' && !has_point => has_point = true,
            None => return None,
        }
    }
    any.then(|| LongDouble::rounded(mantissa, power, lost))
}

/// Splits `text` at `letter` into the digits and the exponent, which defaults to 0.
fn with_exponent(text: &[u8], letter: u8) -> Option<(&[u8], i32)> {
    let Some(at) = text.iter().position(|byte| byte.eq_ignore_ascii_case(&letter)) else {
        return Some((text, 0));
    };
    let digits = &text[..at];
    let exponent = &text[at + 1..];
    let (negative, magnitude) = match exponent {
        [sign @ (b'-' | b'+'), magnitude @ ..] => (*sign == b'-', magnitude),
        magnitude => (false, magnitude),
    };
    if magnitude.is_empty() || !magnitude.iter().all(u8::is_ascii_digit) {
        return None;
    }
    // The cap is far beyond any finite number, and prevents overflow.
    let magnitude =
        magnitude.iter().fold(0, |sum: i32, byte| (sum * 10 + i32::from(byte - b'0')).min(1_000_000));
    Some((digits, if negative { -magnitude } else { magnitude }))
}

/// Prints up to 17 decimal places, without trailing zeros. The number must be finite.
impl std::fmt::Display for LongDouble {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mantissa = u128::from(self.mantissa);
        let fraction_bits = self.exponent.min(0).unsigned_abs();
        let (whole, rest) = match fraction_bits {
            0 => (mantissa << self.exponent.clamp(0, 64), 0),
            1..64 => (mantissa >> fraction_bits, mantissa & ((1 << fraction_bits) - 1)),
            _ => (0, mantissa),
        };
        // The factors have at most 64 and 57 bits, so the product fits.
        let fraction = if fraction_bits < 128 { shift_rounded(rest * ONE, fraction_bits) } else { 0 };
        let (whole, fraction) = if fraction == ONE { (whole + 1, 0) } else { (whole, fraction) };
        if self.negative && (whole, fraction) != (0, 0) {
            f.write_str("-")?;
        }
        let digits = format!("{fraction:0DECIMALS$}");
        match digits.trim_end_matches('0') {
            "" => write!(f, "{whole}"),
            digits => write!(f, "{whole}.{digits}"),
        }
    }
}

/// Divides by `2^power`, rounding to nearest, ties to even.
const fn shift_rounded(number: u128, power: u32) -> u128 {
    if power == 0 {
        return number;
    }
    let whole = number >> power;
    let rest = number & ((1 << power) - 1);
    let half = 1 << (power - 1);
    if rest > half || rest == half && whole & 1 == 1 { whole + 1 } else { whole }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sum(one: &str, other: &str) -> Option<String> {
        let one = LongDouble::parse(one.as_bytes())?;
        let other = LongDouble::parse(other.as_bytes())?;
        one.plus(other).map(|sum| sum.to_string())
    }

    /// The expected values are Redis' replies.
    #[test]
    fn sums_have_the_digits_that_redis_gives_them() {
        for (one, other, expected) in [
            ("10.50", "0.1", "10.6"),
            ("0.1", "0.2", "0.3"),
            ("5.0e3", "2.0e2", "5200"),
            ("3", "1.000000000000000005", "4.00000000000000001"),
            ("123456789.123456789", "0.000000001", "123456789.12345678999554366"),
            ("0", "1e38", "99999999999999999999312600448599326720"),
            ("1", "-1.1", "-0.1"),
            ("-0.5", "0.5", "0"),
            ("0", "-1e-30", "0"),
            ("0x10", "0x1.8p1", "19"),
            (".5", "5.", "5.5"),
            ("9223372036854775807", "1", "9223372036854775808"),
            ("17179869184", "1.5", "17179869185.5"),
        ] {
            assert_eq!(sum(one, other).as_deref(), Some(expected), "{one} + {other}");
        }
    }

    #[test]
    fn invalid_and_infinite_numbers_are_distinguished() {
        for text in
            ["", " 1", "1 ", "abc", "1e", "e5", ".", "0x", "nan", "1e5000", "1e-5000", "1..2", "--1", "1\0"]
        {
            assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text:?}");
        }
        for text in ["inf", "-Infinity", "1e39", "340282366920938463463374607431768211456"] {
            let number = LongDouble::parse(text.as_bytes()).unwrap();
            assert_eq!(number.plus(LongDouble::default()), None, "{text}");
        }
        let largest = "340282366920938463444927863358058659840";
        assert_eq!(sum(largest, "0").as_deref(), Some(largest));
        assert_eq!(sum(largest, largest), None);
    }

    proptest! {
        #![proptest_config(paxos_testkit::search::cases(256))]

        #[test]
        fn parsing_arbitrary_text_never_panics(text in "[-+0-9.exp]{0,45}", other in "-?[0-9]{1,30}\\.[0-9]{0,30}") {
            let _ = sum(&text, &other);
        }

        /// Integers involve no rounding.
        #[test]
        fn integers_are_added_as_integers(one in -(1_i64 << 62)..1 << 62, other in -(1_i64 << 62)..1 << 62) {
            prop_assert_eq!(sum(&one.to_string(), &other.to_string()), Some((one + other).to_string()));
        }
    }
}
