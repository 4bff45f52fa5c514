//! Parsing floating-point arguments as Redis does.

use kvstore_lua::parse_number;

use crate::spec::{CommandError, Outcome};

/// Parses like C's `strtod`, but rejects trailing bytes, NaN, overflow and underflow.
pub(crate) fn parse(text: &[u8]) -> Option<f64> {
    let (number, length) = parse_number(text)?;
    let mantissa = text.split(|byte| matches!(byte, b'e' | b'E' | b'p' | b'P')).next().unwrap_or_default();
    let is_out_of_range =
        (number == 0.0 || number.is_infinite()) && mantissa.iter().any(|digit| (b'1'..=b'9').contains(digit));
    (length == text.len() && !number.is_nan() && !is_out_of_range).then_some(number)
}

pub(crate) fn required(text: &[u8]) -> Outcome<f64> {
    parse(text).ok_or(CommandError::NotAFloat)
}

/// The part of `text` that `strtod` sees: it skips leading whitespace, stops at a NUL, and reads an empty
/// string as 0.
fn as_c_string(text: &[u8]) -> &[u8] {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() { b"0" } else { text.trim_ascii_start() }
}

/// Parses a sort key of `SORT`.
pub(crate) fn parse_weight(text: &[u8]) -> Option<f64> {
    parse(as_c_string(text))
}

/// Parses a bound of a score range.
pub(crate) fn parse_end(text: &[u8]) -> Option<f64> {
    let text = as_c_string(text);
    parse_number(text)
        .filter(|(number, length)| *length == text.len() && !number.is_nan())
        .map(|(end, _)| end)
}
