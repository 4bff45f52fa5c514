//! The `struct` library: packs numbers and strings in C's binary layout.

use super::check;
use crate::{
    fault::Fault,
    machine::{Arguments, Machine, Native, library_error, wrong_argument},
    number,
    value::{Text, Value},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("pack", pack), ("size", size), ("unpack", unpack)];

/// Maximum size of an integer, in bytes.
const MAX_INTEGER: usize = 32;
/// The alignment selected by `!` without a number.
const MAX_ALIGNMENT: usize = 8;

/// A field described by a format option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Item {
    Integer {
        bytes: usize,
        signed: bool,
    },
    Float,
    Double,
    /// A fixed-length string. A length of 0 means the whole string when packing, and the previously read
    /// number when unpacking.
    Bytes(usize),
    /// A zero-terminated string.
    Text,
    Padding,
}

impl Item {
    /// The size in bytes, or 0 if it depends on the data.
    const fn size(self) -> usize {
        match self {
            Self::Float => 4,
            Self::Double => 8,
            Self::Padding => 1,
            Self::Bytes(bytes) | Self::Integer { bytes, .. } => bytes,
            Self::Text => 0,
        }
    }
}

/// A parser for format strings.
struct Format {
    text: Text,
    at: usize,
    little: bool,
    alignment: usize,
}

impl Format {
    const fn new(text: Text) -> Self {
        Self { text, at: 0, little: true, alignment: 1 }
    }

    /// Returns the next item and the padding that precedes it, given the current offset `written`.
    fn next(&mut self, m: &mut Machine<'_>, written: usize) -> Result<Option<(Item, usize)>, Fault> {
        while self.at < self.text.len() {
            m.heap.budget.steps(1)?;
            let option = m.heap.strings.get(self.text)[self.at];
            self.at += 1;
            let item = match option {
                b'b' | b'B' => integer(1, option == b'b'),
                b'h' | b'H' => integer(2, option == b'h'),
                b'l' | b'L' | b'T' => integer(8, option == b'l'),
                b'i' | b'I' => {
                    let bytes = self.number(m)?.unwrap_or(4);
                    if bytes > MAX_INTEGER {
                        let why = format!("integral size {bytes} is larger than limit of {MAX_INTEGER}");
                        return Err(library_error(m, &why));
                    }
                    integer(bytes, option == b'i')
                }
                b'f' => Item::Float,
                b'd' => Item::Double,
                b'x' => Item::Padding,
                b's' => Item::Text,
                b'c' => Item::Bytes(self.number(m)?.unwrap_or(1)),
                b' ' => continue,
                b'<' | b'>' => {
                    self.little = option == b'<';
                    continue;
                }
                b'!' => {
                    self.alignment = self.number(m)?.unwrap_or(MAX_ALIGNMENT);
                    if !self.alignment.is_power_of_two() {
                        let why = format!("alignment {} is not a power of 2", self.alignment);
                        return Err(library_error(m, &why));
                    }
                    continue;
                }
                other => {
                    let option = char::from(other);
                    return Err(wrong_argument(m, 0, &format!("invalid format option '{option}'")));
                }
            };
            return Ok(Some((item, self.padding(item, written))));
        }
        Ok(None)
    }

    /// Parses an optional decimal number.
    fn number(&mut self, m: &mut Machine<'_>) -> Result<Option<usize>, Fault> {
        let mut number = None;
        while let Some(digit @ b'0'..=b'9') = m.heap.strings.get(self.text).get(self.at) {
            let value = number.unwrap_or(0) * 10 + usize::from(digit - b'0');
            if value > i32::MAX as usize {
                return Err(library_error(m, "integral size overflow"));
            }
            number = Some(value);
            self.at += 1;
        }
        Ok(number)
    }

    /// The number of padding bytes needed to align `item`.
    fn padding(&self, item: Item, written: usize) -> usize {
        let size = if let Item::Bytes(_) = item { 1 } else { item.size() };
        let alignment = size.min(self.alignment);
        if alignment > 1 { (alignment - (written & (alignment - 1))) & (alignment - 1) } else { 0 }
    }

    /// Converts between little-endian and the selected byte order.
    fn ordered(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if !self.little {
            bytes.reverse();
        }
        bytes
    }
}

const fn integer(bytes: usize, signed: bool) -> Item {
    Item::Integer { bytes, signed }
}

fn size(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let mut format = Format::new(check::text(m, arguments, 0)?);
    let mut size = 0;
    while let Some((item, padding)) = format.next(m, size)? {
        match item {
            Item::Bytes(0) => return Err(wrong_argument(m, 0, "option 'c0' has no fixed size")),
            Item::Text => return Err(wrong_argument(m, 0, "option 's' has no fixed size")),
            _ => size += padding + item.size(),
        }
    }
    m.give_number(size as f64)
}

fn pack(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let mut format = Format::new(check::text(m, arguments, 0)?);
    let mut out = Vec::new();
    let mut place = 1;
    while let Some((item, padding)) = format.next(m, out.len())? {
        let written = out.len();
        out.resize(written + padding, 0);
        match item {
            Item::Integer { bytes, .. } => {
                let number = number::to_unsigned(check::number(m, arguments, place)?);
                // Integers wider than 8 bytes are zero-extended.
                let mut integer = number.to_le_bytes().to_vec();
                integer.resize(bytes, 0);
                out.extend(format.ordered(integer));
            }
            Item::Float => {
                let number = check::number(m, arguments, place)? as f32;
                let bits = if number.is_nan() { 0x7fc0_0000 } else { number.to_bits() };
                out.extend(format.ordered(bits.to_le_bytes().to_vec()));
            }
            Item::Double => {
                let number = check::number(m, arguments, place)?;
                out.extend(format.ordered(number::bits(number).to_le_bytes().to_vec()));
            }
            Item::Padding => out.push(0),
            Item::Bytes(_) | Item::Text => {
                let text = check::text(m, arguments, place)?;
                let wanted = if let Item::Bytes(bytes @ 1..) = item { bytes } else { text.len() };
                if wanted > text.len() {
                    return Err(wrong_argument(m, place + 1, "string too short"));
                }
                m.heap.budget.bytes(wanted)?;
                out.extend_from_slice(m.heap.strings.get(text.slice(0, wanted)));
                out.extend((item == Item::Text).then_some(0));
            }
        }
        place += usize::from(item != Item::Padding);
        m.heap.budget.bytes(MAX_INTEGER)?;
    }
    let text = m.heap.strings.add(&out);
    m.give(Value::String(text))
}

fn unpack(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let mut format = Format::new(check::text(m, arguments, 0)?);
    let data = check::text(m, arguments, 1)?;
    let place = check::optional_integer(m, arguments, 2, 1)?;
    if place == 0 {
        return Err(wrong_argument(m, 2, "offset must be 1 or greater"));
    }
    let mut at = usize::try_from(place - 1).unwrap_or(usize::MAX / 2);
    let from = m.thread.stack.len();
    while let Some((item, padding)) = format.next(m, at)? {
        at += padding;
        let size = if item == Item::Bytes(0) { stated_size(m, from)? } else { item.size() };
        if at > data.len() || data.len() - at < size {
            return Err(wrong_argument(m, 1, "data string too short"));
        }
        let mut part = data.slice(at, at + size);
        at += size;
        let value = match item {
            Item::Padding => continue,
            Item::Bytes(_) => Value::String(part),
            Item::Text => {
                let rest = m.heap.strings.get(data.slice(at, data.len()));
                let Some(length) = rest.iter().position(|byte| *byte == 0) else {
                    return Err(library_error(m, "unfinished string in data"));
                };
                m.heap.budget.charge_scan(length)?;
                part = data.slice(at, at + length);
                at += length + 1;
                Value::String(part)
            }
            Item::Integer { signed, .. } => Value::Number(read_integer(m, &format, part, signed)),
            Item::Float => Value::Number(f64::from(f32::from_bits(read_bits(m, &format, part) as u32))),
            Item::Double => Value::Number(f64::from_bits(read_bits(m, &format, part))),
        };
        m.push(value);
        if m.thread.stack.len() - from > 7_900 {
            return Err(library_error(m, "too many results to unpack"));
        }
    }
    m.push(Value::Number((at + 1) as f64));
    Ok(m.thread.stack.len() - from)
}

/// Pops the previously unpacked value, which gives the length of a `c0` field.
fn stated_size(m: &mut Machine<'_>, from: usize) -> Result<usize, Fault> {
    match m.thread.stack.last() {
        Some(Value::Number(number)) if m.thread.stack.len() > from => {
            let size = *number as usize;
            m.thread.stack.pop();
            Ok(size)
        }
        _ => Err(library_error(m, "format 'c0' needs a previous size")),
    }
}

/// The low 64 bits of a field.
fn read_bits(m: &Machine<'_>, format: &Format, part: Text) -> u64 {
    let bytes = format.ordered(m.heap.strings.get(part).to_vec());
    bytes.iter().take(8).rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte))
}

fn read_integer(m: &Machine<'_>, format: &Format, part: Text, signed: bool) -> f64 {
    let bits = read_bits(m, format, part);
    let unused = 64 - 8 * part.len().min(8) as u32;
    match unused {
        _ if !signed => bits as f64,
        64 => 0.0,
        unused => ((bits << unused) as i64 >> unused) as f64,
    }
}
