//! The `string` library, apart from pattern matching and formatting.

use super::{
    check::{self, offset},
    format, search,
};
use crate::{
    fault::Fault,
    machine::{Arguments, Machine, Native, library_error, wrong_argument},
    value::{Text, Value},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("byte", byte),
    ("char", char),
    ("find", search::find),
    ("format", format::format),
    ("gfind", search::global_match),
    ("gmatch", search::global_match),
    ("gsub", search::substitute),
    ("len", len),
    ("lower", lower),
    ("match", search::first_match),
    ("rep", repeat),
    ("reverse", reverse),
    ("sub", sub),
    ("upper", upper),
];

/// Maximum number of values that a function may return.
const MAX_RESULTS: usize = 7_900;

/// The substring between two inclusive positions, interpreted as by [`offset`].
fn part(text: Text, from: i64, to: i64) -> Text {
    let from = offset(from, text.len()).max(0) as usize;
    let to = offset(to, text.len()).saturating_add(1).max(0) as usize;
    text.slice(from, to.max(from))
}

fn byte(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let text = check::text(m, arguments, 0)?;
    let from = check::optional_integer(m, arguments, 1, 1)?;
    let to = check::optional_integer(m, arguments, 2, from)?;
    let part = part(text, from, to);
    if part.len() > MAX_RESULTS {
        return Err(library_error(m, "string slice too long"));
    }
    m.heap.budget.steps(part.len() / 8)?;
    let bytes = m.heap.strings.get(part).iter();
    m.thread.stack.extend(bytes.map(|byte| Value::Number(f64::from(*byte))));
    Ok(part.len())
}

fn char(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let mut bytes = Vec::with_capacity(arguments.count);
    for place in 0..arguments.count {
        match u8::try_from(check::integer(m, arguments, place)?) {
            Ok(byte) => bytes.push(byte),
            Err(_) => return Err(wrong_argument(m, place, "invalid value")),
        }
    }
    m.give_string(&bytes)
}

fn len(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let text = check::text(m, arguments, 0)?;
    m.give_number(text.len() as f64)
}

/// Returns a copy of the first argument with `change` applied to its bytes.
fn map(m: &mut Machine<'_>, arguments: Arguments, change: impl FnOnce(&mut [u8])) -> Result<usize, Fault> {
    let text = check::text(m, arguments, 0)?;
    m.heap.budget.bytes(text.len())?;
    let changed = m.heap.strings.add_changed(text, change);
    m.give(Value::String(changed))
}

fn lower(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    map(m, arguments, <[u8]>::make_ascii_lowercase)
}

fn upper(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    map(m, arguments, <[u8]>::make_ascii_uppercase)
}

fn reverse(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    map(m, arguments, <[u8]>::reverse)
}

fn repeat(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let len = check::stored_text(m, arguments, 0)?.len();
    let times = check::integer(m, arguments, 1)?.max(0) as usize;
    m.collect_if_due(len.saturating_mul(times))?;
    m.heap.budget.bytes(len.saturating_mul(times))?;
    let text = check::text(m, arguments, 0)?;
    let repeated = m.heap.strings.add_repeated(text, times);
    m.give(Value::String(repeated))
}

fn sub(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let text = check::text(m, arguments, 0)?;
    let from = check::integer(m, arguments, 1)?;
    let to = check::optional_integer(m, arguments, 2, -1)?;
    m.give(Value::String(part(text, from, to)))
}
