//! The `cmsgpack` library.

use super::check;
use crate::{
    fault::Fault,
    machine::{Arguments, Machine, Native, called_name, library_error, operators},
    number,
    value::{TableId, Text, Value},
};

pub(super) const FUNCTIONS: &[(&str, Native)] =
    &[("pack", pack), ("unpack", unpack), ("unpack_limit", unpack_limit), ("unpack_one", unpack_one)];

/// Tables nested deeper than this are encoded as nil.
const MAX_WRITTEN_DEPTH: usize = 16;
/// Input nested deeper than this is rejected.
const MAX_READ_DEPTH: usize = 1_000;

fn pack(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if arguments.count == 0 {
        let (name, _) = called_name(m);
        let why = format!("bad argument #0 to '{name}' (MessagePack pack needs input.)");
        return Err(library_error(m, &why));
    }
    let mut out = Vec::new();
    for place in 0..arguments.count {
        write(m, &mut out, m.argument(arguments, place), 0)?;
    }
    let text = m.heap.strings.add(&out);
    m.give(Value::String(text))
}

fn write(m: &mut Machine<'_>, out: &mut Vec<u8>, value: Value, depth: usize) -> Result<(), Fault> {
    m.heap.budget.steps(1)?;
    let written = out.len();
    match value {
        Value::Boolean(yes) => out.push(if yes { 0xc3 } else { 0xc2 }),
        Value::Number(number) => write_number(out, number),
        Value::String(text) => {
            write_length(out, text.len(), 0xa0, 31, [Some(0xd9), Some(0xda), Some(0xdb)]);
            m.heap.budget.bytes(text.len())?;
            out.extend_from_slice(m.heap.strings.get(text));
            return Ok(());
        }
        Value::Table(table) if depth < MAX_WRITTEN_DEPTH => write_table(m, out, table, depth)?,
        _ => out.push(0xc0),
    }
    if let Value::Table(_) = value {
        return Ok(());
    }
    m.heap.budget.bytes(out.len() - written)
}

/// Encodes a table as an array if its keys are exactly `1..=n`, and otherwise as a map.
fn write_table(m: &mut Machine<'_>, out: &mut Vec<u8>, table: TableId, depth: usize) -> Result<(), Fault> {
    m.heap.budget.steps(m.heap.table(table).places() / 4)?;
    m.heap.budget.bytes(5)?;
    let length = m.heap.table(table).iter().count();
    let is_array = m.heap.table(table).is_array_of(length);
    if is_array {
        write_length(out, length, 0x90, 15, [None, Some(0xdc), Some(0xdd)]);
    } else {
        write_length(out, length, 0x80, 15, [None, Some(0xde), Some(0xdf)]);
    }
    let mut place = 0;
    while let Some((key, value, next)) = m.heap.table(table).item_from(place) {
        m.heap.budget.steps(next.saturating_sub(place) / 4)?;
        place = next;
        if !is_array {
            write(m, out, key, depth + 1)?;
        }
        write(m, out, value, depth + 1)?;
    }
    Ok(())
}

/// Writes a length in the shortest encoding: in the low bits of the marker byte `first` if `length <= most`,
/// and otherwise as an 8-, 16- or 32-bit integer after the matching marker from `others`.
fn write_length(out: &mut Vec<u8>, length: usize, first: u8, most: usize, others: [Option<u8>; 3]) {
    match others {
        _ if length <= most => out.push(first | length as u8),
        [Some(other), ..] if length <= 0xff => out.extend([other, length as u8]),
        [_, Some(other), _] if length <= 0xffff => {
            out.push(other);
            out.extend((length as u16).to_be_bytes());
        }
        [.., other] => {
            out.push(other.unwrap_or(0xc0));
            out.extend((length as u32).to_be_bytes());
        }
    }
}

/// Writes an integer in the shortest encoding, and any other number as an `f32` if that is lossless.
fn write_number(out: &mut Vec<u8>, number: f64) {
    let is_integer = number.floor() == number && number.abs() < 9_223_372_036_854_775_808.0;
    if !is_integer && number != i64::MIN as f64 {
        let short = number as f32;
        if f64::from(short) == number {
            out.push(0xca);
            out.extend(short.to_be_bytes());
        } else {
            out.push(0xcb);
            out.extend(number::bits(number).to_be_bytes());
        }
        return;
    }
    let integer = number as i64;
    let bytes = integer.to_be_bytes();
    let (kind, length) = match integer {
        -32..=127 => return out.push(integer as u8),
        128..=0xff => (0xcc, 1),
        0x100..=0xffff => (0xcd, 2),
        0x1_0000..=0xffff_ffff => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..-32 => (0xd0, 1),
        -0x8000..-0x80 => (0xd1, 2),
        -0x8000_0000..-0x8000 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    out.push(kind);
    out.extend_from_slice(&bytes[8 - length..]);
}

fn unpack(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let text = check::text(m, arguments, 0)?;
    read_values(m, text, 0, usize::MAX).map(|(values, _)| values)
}

fn unpack_one(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let offset = check::optional_integer(m, arguments, 1, 0)?;
    unpack_some(m, arguments, 1, offset)
}

fn unpack_limit(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let limit = check::integer(m, arguments, 1)?;
    let offset = check::optional_integer(m, arguments, 2, 0)?;
    unpack_some(m, arguments, limit, offset)
}

/// Pushes the offset at which to resume (-1 at the end of the input), followed by the decoded values.
fn unpack_some(m: &mut Machine<'_>, arguments: Arguments, limit: i64, offset: i64) -> Result<usize, Fault> {
    let text = check::text(m, arguments, 0)?;
    let (Ok(wanted), Ok(from)) = (usize::try_from(limit), usize::try_from(offset)) else {
        let why = format!("Invalid request to unpack with offset of {offset} and limit of {}.", text.len());
        return Err(library_error(m, &why));
    };
    if from > text.len() {
        let why = format!("Start offset {offset} greater than input length {}.", text.len());
        return Err(library_error(m, &why));
    }
    if wanted == 0 {
        return read_values(m, text, from, usize::MAX).map(|(values, _)| values);
    }
    let at = m.thread.stack.len();
    m.push(Value::Nil);
    let (values, end) = read_values(m, text, from, wanted)?;
    m.thread.stack[at] = Value::Number(if end == text.len() { -1.0 } else { end as f64 });
    Ok(values + 1)
}

/// Decodes and pushes up to `most` values. Returns their count and the offset after them.
fn read_values(m: &mut Machine<'_>, text: Text, from: usize, most: usize) -> Result<(usize, usize), Fault> {
    const MAX_RESULTS: usize = 7_900;
    let mut reader = Reader { text, at: from };
    let mut count = 0;
    while count < most && reader.at < text.len() {
        if count == MAX_RESULTS {
            return Err(library_error(m, "too many results to unpack"));
        }
        let value = reader.value(m)?;
        m.push(value);
        count += 1;
    }
    Ok((count, reader.at))
}

/// A partially decoded table: the number of values still to come, and any key that awaits its value.
struct Level {
    table: TableId,
    missing: usize,
    /// The number of array items so far; `None` for a map.
    items: Option<usize>,
    key: Option<Value>,
}

/// A complete scalar, or the header of an array or map.
enum Item {
    Value(Value),
    Array(usize),
    Map(usize),
}

struct Reader {
    text: Text,
    at: usize,
}

impl Reader {
    /// Decodes one value, including everything nested in it.
    fn value(&mut self, m: &mut Machine<'_>) -> Result<Value, Fault> {
        let mut levels: Vec<Level> = Vec::new();
        loop {
            m.heap.budget.steps(1)?;
            let (length, items) = match self.item(m)? {
                Item::Value(value) => match store(m, &mut levels, value)? {
                    Some(complete) => return Ok(complete),
                    None => continue,
                },
                Item::Array(length) => (length, Some(0)),
                Item::Map(length) => (length * 2, None),
            };
            let table = m.heap.new_table(0, 0)?;
            if length > 0 {
                if levels.len() == MAX_READ_DEPTH {
                    return Err(library_error(m, "too many nested tables"));
                }
                levels.push(Level { table, missing: length, items, key: None });
            } else if let Some(complete) = store(m, &mut levels, Value::Table(table))? {
                return Ok(complete);
            }
        }
    }

    fn item(&mut self, m: &mut Machine<'_>) -> Result<Item, Fault> {
        let first = self.unsigned(m, 1)? as u8;
        let number = |number| Ok(Item::Value(Value::Number(number)));
        match first {
            0..=0x7f => number(f64::from(first)),
            0xe0.. => number(f64::from(first as i8)),
            0x80..=0x8f => Ok(Item::Map(usize::from(first & 15))),
            0x90..=0x9f => Ok(Item::Array(usize::from(first & 15))),
            0xa0..=0xbf => self.string(m, usize::from(first & 31)),
            0xc0 => Ok(Item::Value(Value::Nil)),
            0xc2 | 0xc3 => Ok(Item::Value(Value::Boolean(first == 0xc3))),
            0xca => number(f64::from(f32::from_bits(self.unsigned(m, 4)? as u32))),
            0xcb => number(f64::from_bits(self.unsigned(m, 8)?)),
            0xcc..=0xce => number(self.unsigned(m, 1 << (first - 0xcc))? as f64),
            // Scripts see even a `uint 64` as signed.
            0xcf => number(self.unsigned(m, 8)? as i64 as f64),
            0xd0..=0xd3 => {
                let bytes = 1 << (first - 0xd0);
                let unused = 64 - 8 * bytes as u32;
                number(((self.unsigned(m, bytes)? << unused) as i64 >> unused) as f64)
            }
            0xd9..=0xdb => {
                let length = self.unsigned(m, 1 << (first - 0xd9))? as usize;
                self.string(m, length)
            }
            0xdc | 0xdd => Ok(Item::Array(self.unsigned(m, 2 << (first - 0xdc))? as usize)),
            0xde | 0xdf => Ok(Item::Map(self.unsigned(m, 2 << (first - 0xde))? as usize)),
            _ => Err(library_error(m, "Bad data format in input.")),
        }
    }

    /// Reads a big-endian unsigned integer.
    fn unsigned(&mut self, m: &mut Machine<'_>, bytes: usize) -> Result<u64, Fault> {
        let text = self.take(m, bytes)?;
        Ok(m.heap.strings.get(text).iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// Returns a slice of the input, without copying.
    fn string(&mut self, m: &mut Machine<'_>, length: usize) -> Result<Item, Fault> {
        self.take(m, length).map(|text| Item::Value(Value::String(text)))
    }

    fn take(&mut self, m: &mut Machine<'_>, length: usize) -> Result<Text, Fault> {
        if self.text.len() - self.at < length {
            return Err(library_error(m, "Missing bytes in input."));
        }
        self.at += length;
        Ok(self.text.slice(self.at - length, self.at))
    }
}

/// Stores a value in its parent table. If that completes the table, stores the table in its own parent, and
/// so on. Returns the top-level value once it is complete.
fn store(m: &mut Machine<'_>, levels: &mut Vec<Level>, mut value: Value) -> Result<Option<Value>, Fault> {
    while let Some(level) = levels.last_mut() {
        level.missing -= 1;
        let table = level.table;
        match (&mut level.items, level.key.take()) {
            (Some(items), _) => {
                *items += 1;
                let place = Value::Number(*items as f64);
                m.heap.set(table, place, value)?;
            }
            (None, None) => level.key = Some(value),
            (None, Some(key)) => operators::set_raw(m, table, key, value)?,
        }
        if level.missing > 0 {
            return Ok(None);
        }
        levels.pop();
        value = Value::Table(table);
    }
    Ok(Some(value))
}
