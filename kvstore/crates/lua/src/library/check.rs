//! Argument access and validation, with the error messages of the reference Lua implementation.
//! Argument positions are zero-based here and one-based in error messages.

use crate::{
    fault::Fault,
    machine::{Arguments, Machine, wrong_argument},
    number,
    value::{TableId, Text, Value},
};

/// Converts a one-based position, which counts from the end if negative, to a zero-based offset.
pub(super) const fn offset(place: i64, length: usize) -> i64 {
    if place < 0 { place.saturating_add(length as i64) } else { place.saturating_sub(1) }
}

fn wrong_type(m: &mut Machine<'_>, arguments: Arguments, place: usize, expected: &str) -> Fault {
    let got = if place < arguments.count { m.argument(arguments, place).type_name() } else { "no value" };
    wrong_argument(m, place, &format!("{expected} expected, got {got}"))
}

/// A required argument of any type.
pub(super) fn any(m: &mut Machine<'_>, arguments: Arguments, place: usize) -> Result<Value, Fault> {
    if place < arguments.count {
        Ok(m.argument(arguments, place))
    } else {
        Err(wrong_argument(m, place, "value expected"))
    }
}

pub(super) fn table(m: &mut Machine<'_>, arguments: Arguments, place: usize) -> Result<TableId, Fault> {
    match m.argument(arguments, place) {
        Value::Table(table) => Ok(table),
        _ => Err(wrong_type(m, arguments, place, "table")),
    }
}

pub(super) fn function(m: &mut Machine<'_>, arguments: Arguments, place: usize) -> Result<Value, Fault> {
    match m.argument(arguments, place) {
        function @ Value::Function(_) => Ok(function),
        _ => Err(wrong_type(m, arguments, place, "function")),
    }
}

/// A string argument. A number is coerced to a string.
#[inline]
pub(super) fn text(m: &mut Machine<'_>, arguments: Arguments, place: usize) -> Result<Text, Fault> {
    match m.argument(arguments, place) {
        Value::String(text) => Ok(text),
        Value::Number(number) => m.number_text(number),
        _ => Err(wrong_type(m, arguments, place, "string")),
    }
}

/// Like [`text`], for a function that reads the argument again after a collection. A number is replaced by its
/// string, so that the conversion is charged once.
pub(super) fn stored_text(m: &mut Machine<'_>, arguments: Arguments, place: usize) -> Result<Text, Fault> {
    let text = text(m, arguments, place)?;
    m.thread.stack[arguments.first + place] = Value::String(text);
    Ok(text)
}

pub(super) fn optional_text(
    m: &mut Machine<'_>,
    arguments: Arguments,
    place: usize,
) -> Result<Option<Text>, Fault> {
    if m.argument(arguments, place).is_nil() { Ok(None) } else { text(m, arguments, place).map(Some) }
}

#[inline]
pub(super) fn number(m: &mut Machine<'_>, arguments: Arguments, place: usize) -> Result<f64, Fault> {
    match m.as_number(m.argument(arguments, place))? {
        Some(number) => Ok(number),
        None => Err(wrong_type(m, arguments, place, "number")),
    }
}

pub(super) fn integer(m: &mut Machine<'_>, arguments: Arguments, place: usize) -> Result<i64, Fault> {
    number(m, arguments, place).map(number::to_integer)
}

pub(super) fn optional_integer(
    m: &mut Machine<'_>,
    arguments: Arguments,
    place: usize,
    otherwise: i64,
) -> Result<i64, Fault> {
    if m.argument(arguments, place).is_nil() { Ok(otherwise) } else { integer(m, arguments, place) }
}
