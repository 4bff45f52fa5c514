//! The JSON encoder. It keeps an explicit stack, so nesting uses no native stack space.

use crate::{
    fault::Fault,
    heap::Known,
    machine::{Arguments, Machine, library_error, wrong_argument},
    number,
    options::{Dialect, Invalid},
    value::{TableId, Text, Value},
};

/// The memory of a [`Level`], including spare capacity. A table that contains itself needs any number of them.
const LEVEL_BYTES: usize = 48;

/// A partially encoded table and the position within it.
enum Level {
    Array { table: TableId, next: usize, length: usize },
    Object { table: TableId, place: usize, is_first: bool },
}

pub(super) fn encode(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if arguments.count != 1 {
        return Err(wrong_argument(m, 0, "expected 1 argument"));
    }
    let mut out = Vec::new();
    let mut levels = Vec::new();
    let mut value = m.argument(arguments, 0);
    loop {
        let charged = out.len();
        write(m, &mut out, &mut levels, value)?;
        let next = next_value(m, &mut out, &mut levels)?;
        m.heap.budget.steps(1)?;
        m.heap.budget.bytes(out.len() - charged)?;
        match next {
            Some(next) => value = next,
            None => break,
        }
    }
    let text = m.heap.strings.add(&out);
    m.give(Value::String(text))
}

/// Writes a scalar, or the opening bracket of a table.
fn write(m: &mut Machine<'_>, out: &mut Vec<u8>, levels: &mut Vec<Level>, value: Value) -> Result<(), Fault> {
    match value {
        Value::Nil | Value::Null => out.extend_from_slice(b"null"),
        Value::Boolean(yes) => out.extend_from_slice(if yes { b"true" } else { b"false" }),
        Value::Number(number) => write_number(m, out, number)?,
        Value::String(text) => write_string(m, out, text)?,
        Value::Table(table) => {
            if levels.len() as i64 >= m.options.json.encode_depth {
                let depth = levels.len() + 1;
                return Err(library_error(m, &format!("Cannot serialise, excessive nesting ({depth})")));
            }
            m.heap.budget.memory.check(levels.len() * LEVEL_BYTES)?;
            levels.push(if let Some(length) = array_length(m, table)? {
                out.push(b'[');
                Level::Array { table, next: 1, length }
            } else {
                out.push(b'{');
                Level::Object { table, place: 0, is_first: true }
            });
        }
        other => return Err(cannot(m, other, "type not supported")),
    }
    Ok(())
}

/// Closes any finished tables, writes the comma and key before the next value, and returns that value. `None`
/// when the document is complete.
fn next_value(
    m: &mut Machine<'_>,
    out: &mut Vec<u8>,
    levels: &mut Vec<Level>,
) -> Result<Option<Value>, Fault> {
    while let Some(level) = levels.last_mut() {
        match level {
            Level::Array { table, next, length } if *next <= *length => {
                if *next > 1 {
                    out.push(b',');
                }
                *next += 1;
                return Ok(Some(m.heap.get(*table, Value::Number((*next - 1) as f64))));
            }
            Level::Array { .. } => out.push(b']'),
            Level::Object { table, place, is_first } => {
                if let Some((key, value, next)) = m.heap.table(*table).item_from(*place) {
                    m.heap.budget.steps(next.saturating_sub(*place) / 4)?;
                    *place = next;
                    if !std::mem::take(is_first) {
                        out.push(b',');
                    }
                    write_key(m, out, key)?;
                    return Ok(Some(value));
                }
                out.push(b'}');
            }
        }
        levels.pop();
    }
    Ok(None)
}

fn write_key(m: &mut Machine<'_>, out: &mut Vec<u8>, key: Value) -> Result<(), Fault> {
    match key {
        Value::String(text) => write_string(m, out, text)?,
        Value::Number(number) => {
            out.push(b'"');
            write_number(m, out, number)?;
            out.push(b'"');
        }
        other => return Err(cannot(m, other, "table key must be a number or string")),
    }
    out.push(b':');
    Ok(())
}

/// Whether the table's metatable has a true `__is_cjson_array`, itself or through `__index` tables. An
/// `__index` function is not called, because the encoder's state is not among the collector's roots.
fn is_marked_as_array(m: &Machine<'_>, table: TableId) -> bool {
    const MAX_CHAIN: usize = 8;
    let parent = |table: &TableId| match m.metamethod(Value::Table(*table), Known::Index) {
        Value::Table(parent) => Some(parent),
        _ => None,
    };
    let chain = std::iter::successors(m.heap.table(table).metatable, parent).take(MAX_CHAIN);
    let mut marks = chain.map(|table| m.heap.get_known(table, Known::JsonArray));
    marks.find(|mark| !mark.is_nil()).is_some_and(Value::is_true)
}

/// The length of a table if it encodes as an array: it is marked as one, or all keys are positive integers and
/// it is not excessively sparse.
fn array_length(m: &mut Machine<'_>, table: TableId) -> Result<Option<usize>, Fault> {
    if m.options.dialect >= Dialect::Redis8 && is_marked_as_array(m, table) {
        return Ok(Some(m.heap.table(table).length()));
    }
    m.heap.budget.steps(m.heap.table(table).places() / 4)?;
    let mut largest = 0.0_f64;
    let mut items = 0.0;
    for (key, _) in m.heap.table(table).iter() {
        match key {
            Value::Number(number) if number >= 1.0 && number.floor() == number => {
                largest = number.max(largest);
                items += 1.0;
            }
            _ => return Ok(None),
        }
    }
    let settings = &m.options.json;
    let is_sparse = settings.sparse_ratio > 0
        && largest > items * settings.sparse_ratio as f64
        && largest > settings.sparse_safe as f64;
    if is_sparse && !settings.sparse_convert {
        return Err(cannot(m, Value::Table(table), "excessively sparse array"));
    }
    Ok((items > 0.0 && !is_sparse).then_some(largest as usize))
}

fn write_number(m: &mut Machine<'_>, out: &mut Vec<u8>, number: f64) -> Result<(), Fault> {
    m.heap.budget.steps(number::steps(number))?;
    match m.options.json.encode_invalid {
        Invalid::Refused if !number.is_finite() => {
            return Err(cannot(m, Value::Number(number), "must not be NaN or Inf"));
        }
        Invalid::Null if !number.is_finite() => out.extend_from_slice(b"null"),
        _ => number::write_with(out, number, m.options.json.precision as usize),
    }
    Ok(())
}

fn write_string(m: &mut Machine<'_>, out: &mut Vec<u8>, text: Text) -> Result<(), Fault> {
    out.push(b'"');
    for part in m.heap.strings.get(text).chunks(1024) {
        m.heap.budget.steps(part.len() / 8)?;
        m.heap.budget.bytes(part.len())?;
        escape(out, part);
    }
    out.push(b'"');
    Ok(())
}

fn escape(out: &mut Vec<u8>, text: &[u8]) {
    for byte in text {
        let escape = match byte {
            b'"' | b'\\' | b'/' => *byte,
            8 => b'b',
            12 => b'f',
            b'\n' => b'n',
            b'\r' => b'r',
            b'\t' => b't',
            0..32 | 127 => {
                out.extend_from_slice(b"\\u00");
                out.extend([byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]));
                continue;
            }
            _ => {
                out.push(*byte);
                continue;
            }
        };
        out.extend([b'\\', escape]);
    }
}

fn cannot(m: &mut Machine<'_>, value: Value, why: &str) -> Fault {
    library_error(m, &format!("Cannot serialise {}: {why}", value.type_name()))
}
