//! Numbers as text, the same on every machine.

/// Reads a number as the language writes it: decimal, or hexadecimal behind `0x`, with blanks around it.
pub(super) fn parse(text: &[u8]) -> Option<f64> {
    let text = trim(text);
    parse_prefix(text).and_then(|(number, len)| (len == text.len()).then_some(number))
}

/// Reads the longest beginning of a text that is a number; returns its length, too.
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

/// Whether a text begins with a minus, and what is behind a sign.
fn without_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [sign @ (b'-' | b'+'), digits @ ..] => (*sign == b'-', digits),
        digits => (false, digits),
    }
}

/// Digits, perhaps a point among them, perhaps `e` and a power of ten.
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

/// How many digits a text begins with.
fn digits(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// How long the exponent is that a text begins with: a letter, perhaps a sign, digits.
fn exponent(text: &[u8], letter: u8) -> usize {
    if text.first().is_none_or(|first| first.to_ascii_lowercase() != letter) {
        return 0;
    }
    let sign = usize::from(matches!(text.get(1), Some(b'+' | b'-')));
    match digits(&text[1 + sign..]) {
        0 => 0,
        digits => 1 + sign + digits,
    }
}

/// Without the blanks around it; what C takes for such.
pub(super) fn trim(text: &[u8]) -> &[u8] {
    let is_blank = |byte: &u8| matches!(byte, b' ' | 9..=13);
    let from = text.iter().position(|byte| !is_blank(byte)).unwrap_or(text.len());
    let to = text.iter().rposition(|byte| !is_blank(byte)).map_or(from, |last| last + 1);
    &text[from..to]
}

/// Hexadecimal digits, perhaps a point among them, perhaps `p` and a power of two.
fn hexadecimal(text: &[u8]) -> Option<(f64, usize)> {
    let (mut value, mut power, mut has_point, mut any, mut len) = (0.0, 0_i32, false, false, 0);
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

/// Reads an integer in another base than ten.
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
    // C reads these as 64 bits without sign.
    Some(if negative { 18_446_744_073_709_551_616.0 - value } else { value })
}

/// The integer that a number becomes where one is needed: without its fraction, and the smallest one if it does not fit,
/// as C on common processors has it.
pub(super) const fn to_integer(number: f64) -> i64 {
    if number >= -9_223_372_036_854_775_808.0 && number < 9_223_372_036_854_775_808.0 {
        number as i64
    } else {
        i64::MIN
    }
}

/// What is left of a division that rounds down.
pub(super) fn modulo(left: f64, right: f64) -> f64 {
    left - (left / right).floor() * right
}

/// The 64 bits of an integer that may be negative or have no sign.
pub(super) const fn to_unsigned(number: f64) -> u64 {
    if number < 9_223_372_036_854_775_808.0 {
        to_integer(number) as u64
    } else if number < 18_446_744_073_709_551_616.0 {
        number as u64
    } else {
        0
    }
}

/// Appends a number as scripts see it: up to 14 significant digits.
pub(super) fn write(out: &mut Vec<u8>, number: f64) {
    write_with(out, number, 14);
}

/// Appends a number with up to that many significant digits, as C writes `%.14g`.
pub(super) fn write_with(out: &mut Vec<u8>, number: f64, digits: usize) {
    // Most numbers are integers with no more digits than that. Minus zero is none.
    let integer = number as i64;
    let is_integer = (integer as f64).to_bits() == number.to_bits();
    if is_integer && integer.unsigned_abs() < 10_u64.saturating_pow(digits as u32) {
        return kvstore_resp::number::digits(integer, |digits| out.extend_from_slice(digits));
    }
    out.extend_from_slice(general(number, digits, false).as_bytes());
}

/// What writing a number costs.
pub(super) fn steps(number: f64) -> usize {
    if f64::from(number as i32) == number { 1 } else { 16 }
}

/// What is not finite, as C writes it. There is one NaN.
pub(super) fn not_finite(number: f64) -> Option<&'static str> {
    match number {
        f64::INFINITY => Some("inf"),
        f64::NEG_INFINITY => Some("-inf"),
        _ if number.is_nan() => Some("nan"),
        _ => None,
    }
}

/// The bits of a number. There is one NaN.
pub(super) const fn bits(number: f64) -> u64 {
    if number.is_nan() { 0x7ff8_0000_0000_0000 } else { number.to_bits() }
}

/// As C writes `%g`; `keep_zeros` is its flag `#`.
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

/// As C writes `%e`.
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
    fn integers_have_the_digits_that_c_writes() {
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
