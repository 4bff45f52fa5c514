//! Redis-compatible parsing and formatting of numbers.

/// Parses all of `text` as a decimal integer. Like Redis, rejects a `+` sign, leading zeros and whitespace.
pub fn integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > 19 || (digits[0] == b'0' && (digits.len() > 1 || negative)) {
        return None;
    }
    let mut magnitude = 0_u64;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        // Cannot overflow: 19 digits fit in a `u64`.
        magnitude = magnitude * 10 + u64::from(digit - b'0');
    }
    if negative { 0_i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

/// Encodes `bytes` as lowercase hexadecimal.
pub fn hexadecimal(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(DIGITS[usize::from(digit)])).collect()
}

/// Calls `use_text` with the decimal representation of `value`, without allocating.
pub fn digits<R>(value: i64, use_text: impl FnOnce(&[u8]) -> R) -> R {
    let mut text = [0_u8; 20];
    let mut at = text.len();
    let mut rest = value.unsigned_abs();
    loop {
        at -= 1;
        text[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if value < 0 {
        at -= 1;
        text[at] = b'-';
    }
    use_text(&text[at..])
}

/// Integers of greater magnitude are formatted like any other floating-point number.
const FAR_INTEGER: f64 = (i64::MAX / 2) as f64;
/// Numbers that need more trailing zeros than this use scientific notation.
const MAX_ZEROS: i32 = 7;
/// Numbers with more decimal places than this use scientific notation, unless their magnitude is at least
/// 0.001 and below 10,000.
const MAX_DECIMALS: i32 = 6;

/// Formats a floating-point number with the fewest digits that identify it uniquely.
pub fn decimal(value: f64) -> String {
    if !value.is_finite() || value.abs() <= FAR_INTEGER && value.fract() == 0.0 {
        return value.to_string();
    }
    let text = format!("{value:e}");
    let Some((digits, Ok(exponent))) =
        text.split_once('e').map(|(digits, power)| (digits, power.parse::<i32>()))
    else {
        return text;
    };
    let decimals = digits.split_once('.').map_or(0, |(_, decimals)| decimals.len() as i32);
    let last = exponent - decimals;
    if (0..=MAX_ZEROS).contains(&last) || last < 0 && (last >= -MAX_DECIMALS || exponent.abs() < 4) {
        return value.to_string();
    }
    format!("{digits}e{exponent:+}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected strings are the replies of Redis 7.4.
    #[test]
    fn floats_use_the_shortest_representation() {
        for (value, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (0.1, "0.1"),
            (-2.5e-3, "-0.0025"),
            (1e17, "100000000000000000"),
            (1e19, "1e+19"),
            (12_345_678_901_234_567_890.0, "12345678901234567000"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (1.5e-7, "1.5e-7"),
            (0.001_234_567_89, "0.00123456789"),
            (0.000_123_456_789, "1.23456789e-4"),
            (f64::MAX, "1.7976931348623157e+308"),
            (5e-324, "5e-324"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(decimal(value), expected);
        }
    }

    #[test]
    fn integer_parsing_matches_redis() {
        for (text, expected) in [
            ("0", Some(0)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("99999999999999999999", None),
            ("", None),
            ("-", None),
            ("-0", None),
            ("01", None),
            ("+1", None),
            (" 1", None),
        ] {
            assert_eq!(integer(text.as_bytes()), expected, "{text:?}");
        }
    }
}
