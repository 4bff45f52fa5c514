//! Platform-independent parsing and formatting of numbers.

/// Parses a Lua number: decimal, or hexadecimal with a `0x` prefix. Surrounding whitespace is allowed.
pub(super) fn parse(text: &[u8]) -> Option<f64> {
    let text = trim(text);
    parse_prefix(text).and_then(|(number, len)| (len == text.len()).then_some(number))
}

/// Parses the longest numeric prefix of `text`. Returns the number and the length of the prefix.
pub fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let (negative, digits) = without_sign(text);
    let has_word = |word: &[u8]| digits.get(..word.len()).is_some_and(|text| text.eq_ignore_ascii_case(word));
    let (magnitude, len) = if let [b'0', b'x' | b'X', digits @ ..] = digits
        && let Some((number, len)) = hexadecimal(digits)
    {
        (number, len + 2)
    } else if has_word(b"infinity") {
        (f64::INFINITY, 8)
    } else if has_word(b"inf") {
        (f64::INFINITY, 3)
    } else if has_word(b"nan") {
        (f64::NAN, 3)
    } else {
        decimal(digits)?
    };
    Some((if negative { -magnitude } else { magnitude }, len + text.len() - digits.len()))
}

/// Strips an optional sign. Returns whether it was a minus, and the remaining text.
fn without_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [sign @ (b'-' | b'+'), digits @ ..] => (*sign == b'-', digits),
        digits => (false, digits),
    }
}

/// Parses digits with an optional decimal point and an optional `e` exponent.
fn decimal(text: &[u8]) -> Option<(f64, usize)> {
    let whole = digits(text);
    let point = usize::from(text.get(whole) == Some(&b'.'));
    let fraction = if point == 1 { digits(&text[whole + 1..]) } else { 0 };
    if whole + fraction == 0 {
        return None;
    }
    let mut len = whole + point + fraction;
    len += exponent(&text[len..], b'e');
    let number = std::str::from_utf8(&text[..len]).ok()?.parse().ok()?;
    Some((number, len))
}

/// The number of leading digits.
fn digits(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// The length of the leading exponent (`marker`, an optional sign and digits), or 0 if there is none.
fn exponent(text: &[u8], marker: u8) -> usize {
    if text.first().is_none_or(|first| first.to_ascii_lowercase() != marker) {
        return 0;
    }
    let sign = usize::from(matches!(text.get(1), Some(b'+' | b'-')));
    match digits(&text[1 + sign..]) {
        0 => 0,
        digits => 1 + sign + digits,
    }
}

/// Trims whitespace, as defined by C's `isspace`.
pub(super) fn trim(text: &[u8]) -> &[u8] {
    let is_blank = |byte: &u8| matches!(byte, b' ' | 9..=13);
    let from = text.iter().position(|byte| !is_blank(byte)).unwrap_or(text.len());
    let to = text.iter().rposition(|byte| !is_blank(byte)).map_or(from, |last| last + 1);
    &text[from..to]
}

/// Parses hexadecimal digits with an optional point and an optional binary `p` exponent.
fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let mut value = 0.0;
    let mut power = 0_i32;
    let mut has_point = false;
    let mut any = false;
    let mut len = 0;
    for byte in text {
        if let Some(digit) = char::from(*byte).to_digit(16) {
            value = value * 16.0 + f64::from(digit);
            power = power.saturating_sub(if has_point { 4 } else { 0 });
            any = true;
        } else if *byte == b'.' && !has_point {
            has_point = true;
        } else {
            break;
        }
        len += 1;
    }
    let behind = exponent(&text[len..], b'p');
    if behind > 0 {
        let written = std::str::from_utf8(&text[len + 1..len + behind]).ok()?;
        let limit = if written.starts_with('-') { -100_000 } else { 100_000 };
        power = power.saturating_add(written.parse().unwrap_or(limit));
    }
    any.then(|| (libm::ldexp(value, power), len + behind))
}

/// Parses an integer in a base other than 10.
pub(super) fn parse_in_base(text: &[u8], base: u32) -> Option<f64> {
    let text = trim(text);
    let (negative, mut digits) = without_sign(text);
    if let (16, [b'0', b'x' | b'X', rest @ ..]) = (base, digits) {
        digits = rest;
    }
    if digits.is_empty() {
        return None;
    }
    let mut value = 0.0;
    for byte in digits {
        value = value * f64::from(base) + f64::from(char::from(*byte).to_digit(base)?);
    }
    // C parses these as unsigned 64-bit integers, so negative values wrap around.
    Some(if negative { 18_446_744_073_709_551_616.0 - value } else { value })
}

/// Truncates a number to an integer. Out-of-range values become `i64::MIN`, as with a C cast on x86-64.
pub(super) const fn to_integer(number: f64) -> i64 {
    if number >= -9_223_372_036_854_775_808.0 && number < 9_223_372_036_854_775_808.0 {
        number as i64
    } else {
        i64::MIN
    }
}

/// The remainder of floored division.
pub(super) fn modulo(left: f64, right: f64) -> f64 {
    left - (left / right).floor() * right
}

/// Whether a numeric `for` loop runs its body for `counter`.
pub(super) fn is_in_loop(counter: f64, limit: f64, step: f64) -> bool {
    if step > 0.0 { counter <= limit } else { limit <= counter }
}

/// Converts a number in the range of either `i64` or `u64` to its 64-bit representation.
pub(super) const fn to_unsigned(number: f64) -> u64 {
    if number < 9_223_372_036_854_775_808.0 {
        to_integer(number) as u64
    } else if number < 18_446_744_073_709_551_616.0 {
        number as u64
    } else {
        0
    }
}

/// Appends a number in Lua's default format, with up to 14 significant digits.
pub(super) fn write(out: &mut Vec<u8>, number: f64) {
    write_with(out, number, 14);
}

/// Appends a number with up to `digits` significant digits, like C's `%.*g`.
pub(super) fn write_with(out: &mut Vec<u8>, number: f64, digits: usize) {
    // Fast path for integers that fit in `digits` digits. Comparing bits excludes negative zero.
    let integer = number as i64;
    let is_integer = (integer as f64).to_bits() == number.to_bits();
    if is_integer && integer.unsigned_abs() < 10_u64.saturating_pow(digits as u32) {
        return kvstore_resp::number::digits(integer, |digits| out.extend_from_slice(digits));
    }
    out.extend_from_slice(general(number, digits, false).as_bytes());
}

/// Maximum length of a number that [`write`] formats.
pub(super) const MAX_BYTES: usize = 24;

/// The cost of formatting a number.
pub(super) fn steps(number: f64) -> usize {
    if f64::from(number as i32) == number { 1 } else { 16 }
}

/// The C spelling of a non-finite number. All NaNs are formatted the same.
pub(super) fn not_finite(number: f64) -> Option<&'static str> {
    match number {
        f64::INFINITY => Some("inf"),
        f64::NEG_INFINITY => Some("-inf"),
        _ if number.is_nan() => Some("nan"),
        _ => None,
    }
}

/// The bit pattern of a number, with NaN canonicalized.
pub(super) const fn bits(number: f64) -> u64 {
    if number.is_nan() { 0x7ff8_0000_0000_0000 } else { number.to_bits() }
}

/// Formats like C's `%g`. `keep_zeros` corresponds to the `#` flag.
pub(super) fn general(number: f64, digits: usize, keep_zeros: bool) -> String {
    if let Some(text) = not_finite(number) {
        return text.to_owned();
    }
    let digits = digits.max(1);
    let text = scientific(number, digits - 1);
    let exponent = text.rsplit_once('e').and_then(|(_, exponent)| exponent.parse::<i32>().ok()).unwrap_or(0);
    if (-4..digits as i32).contains(&exponent) {
        let text = format!("{number:.*}", (digits as i32 - 1 - exponent) as usize);
        return if keep_zeros { text } else { without_zeros(&text).to_owned() };
    }
    match text.split_once('e') {
        Some((mantissa, exponent)) if !keep_zeros => format!("{}e{exponent}", without_zeros(mantissa)),
        _ => text,
    }
}

/// Formats like C's `%e`.
pub(super) fn scientific(number: f64, decimals: usize) -> String {
    let text = format!("{number:.decimals$e}");
    let Some((mantissa, exponent)) = text.split_once('e') else { return text };
    let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |exponent| ('-', exponent));
    format!("{mantissa}e{sign}{exponent:0>2}")
}

fn without_zeros(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_integer_fast_path_matches_the_general_format() {
        let powers = (0..20).map(|power| 10_f64.powi(power));
        let near = powers.flat_map(|power| [power - 1.0, power, power + 1.0, power * 1.7]);
        for number in near.flat_map(|number| [number, -number]).chain([f64::MAX, 9_007_199_254_740_993.0]) {
            for digits in 0..20 {
                let mut written = Vec::new();
                write_with(&mut written, number, digits);
                assert_eq!(String::from_utf8(written), Ok(general(number, digits, false)), "{digits} digits");
            }
        }
    }
}
