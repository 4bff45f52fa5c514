//! Converts command replies to Lua values, and a script's result to its reply. The bytes are RESP3 in both
//! directions.

use bytes::{BufMut, BytesMut};
use kvstore_resp::{number::integer, write};

use crate::{
    fault::Fault,
    heap::Known,
    machine::{Machine, operators},
    number,
    options::Version,
    value::{TableId, Text, VALUE_BYTES, Value},
};

/// Maximum nesting depth of a reply.
const MAX_DEPTH: usize = 64;

/// Decodes a command's reply into a Lua value.
pub(super) struct Reader<'r> {
    pub(super) bytes: &'r [u8],
}

impl<'r> Reader<'r> {
    fn line(&mut self) -> &'r [u8] {
        let end = self.bytes.windows(2).position(|pair| pair == b"\r\n").unwrap_or(self.bytes.len());
        let line = &self.bytes[..end];
        self.bytes = self.bytes.get(end + 2..).unwrap_or_default();
        line
    }

    /// Decodes one reply according to the RESP version that the script has selected.
    pub(super) fn value(&mut self, m: &mut Machine<'_>, depth: usize) -> Result<Value, Fault> {
        m.heap.budget.steps(1)?;
        let is_three = m.options.version == Version::Three;
        let null = if is_three { Value::Nil } else { Value::Boolean(false) };
        let Some((&kind, text)) = self.line().split_first() else { return Ok(null) };
        match kind {
            b'+' => wrapped(m, b"ok", text),
            b'-' => wrapped(m, b"err", text),
            b':' => Ok(Value::Number(integer(text).unwrap_or(0) as f64)),
            b'#' if is_three => Ok(Value::Boolean(text == b"t")),
            b'#' => Ok(Value::Number(f64::from(u8::from(text == b"t")))),
            b',' if is_three => {
                let number = Value::Number(number::parse(text).unwrap_or(0.0));
                single(m, b"double", number)
            }
            b'(' if is_three => wrapped(m, b"big_number", text),
            b',' | b'(' => m.heap.new_string(text),
            b'$' | b'=' | b'*' | b'~' | b'%' | b'>' | write::PAIRS | write::LISTS => {
                match integer(text).and_then(|len| usize::try_from(len).ok()) {
                    Some(len) if matches!(kind, b'$' | b'=') => self.string(m, kind, len),
                    Some(len) if depth < MAX_DEPTH => self.several(m, kind, len, depth),
                    _ => Ok(null),
                }
            }
            _ => Ok(null),
        }
    }

    fn string(&mut self, m: &mut Machine<'_>, kind: u8, len: usize) -> Result<Value, Fault> {
        let text = &self.bytes[..len.min(self.bytes.len())];
        self.bytes = self.bytes.get(len + 2..).unwrap_or_default();
        if kind == b'$' {
            return m.heap.new_string(text);
        }
        // A verbatim string is a three-byte format, a colon and the text.
        let format = text.get(..3).unwrap_or_default();
        let text = text.get(4..).unwrap_or_default();
        let string = m.heap.new_string(text)?;
        if m.options.version == Version::Two {
            return Ok(string);
        }
        let format = m.heap.new_string(format)?;
        let parts = m.heap.new_table(0, 2)?;
        m.heap.set_named(parts, b"format", format)?;
        m.heap.set_named(parts, b"string", string)?;
        single(m, b"verbatim_string", Value::Table(parts))
    }

    /// An empty list with capacity for `len` values.
    fn list(&self, m: &mut Machine<'_>, len: usize) -> Result<Vec<Value>, Fault> {
        // Every value takes at least one byte, which bounds the allocation.
        let len = len.min(self.bytes.len());
        m.heap.budget.memory.check(len * VALUE_BYTES)?;
        Ok(Vec::with_capacity(len))
    }

    fn several(&mut self, m: &mut Machine<'_>, kind: u8, len: usize, depth: usize) -> Result<Value, Fault> {
        let has_kinds = m.options.version == Version::Three;
        if kind == write::PAIRS && has_kinds || kind == write::LISTS && !has_kinds {
            let mut list = self.list(m, len)?;
            for _ in 0..len {
                list.push(self.several(m, b'*', 2, depth + 1)?);
            }
            return m.heap.new_list(list).map(Value::Table);
        }
        let kind = if kind == write::LISTS { b'%' } else { kind };
        let values = if matches!(kind, b'%' | write::PAIRS) { len.saturating_mul(2) } else { len };
        if !has_kinds || matches!(kind, b'*' | b'>') {
            let mut list = self.list(m, values)?;
            for _ in 0..values {
                list.push(self.value(m, depth + 1)?);
            }
            return m.heap.new_list(list).map(Value::Table);
        }
        let table = m.heap.new_table(0, 0)?;
        for _ in 0..len {
            let key = self.value(m, depth + 1)?;
            let value = if kind == b'%' { self.value(m, depth + 1)? } else { Value::Boolean(true) };
            operators::set_raw(m, table, key, value)?;
        }
        single(m, if kind == b'%' { b"map" } else { b"set" }, Value::Table(table))
    }
}

/// Creates the table `{name = text}`.
pub(super) fn wrapped(m: &mut Machine<'_>, name: &[u8], text: &[u8]) -> Result<Value, Fault> {
    let text = m.heap.new_string(text)?;
    single(m, name, text)
}

fn single(m: &mut Machine<'_>, name: &[u8], value: Value) -> Result<Value, Fault> {
    let table = m.heap.new_table(0, 1)?;
    m.heap.set_named(table, name, value)?;
    Ok(Value::Table(table))
}

/// Appends a Lua value as a RESP3 reply.
pub(super) fn write_value(
    m: &mut Machine<'_>,
    out: &mut BytesMut,
    value: Value,
    depth: usize,
) -> Result<(), Fault> {
    m.heap.budget.steps(1)?;
    m.heap.budget.bytes(24)?;
    match value {
        Value::String(text) => {
            m.heap.budget.bytes(text.len())?;
            write::bulk(out, m.heap.strings.get(text));
        }
        Value::Number(number) => write::integer(out, number::to_integer(number)),
        Value::Boolean(yes) if m.options.version == Version::Three => {
            out.put_slice(if yes { b"#t\r\n" } else { b"#f\r\n" });
        }
        Value::Boolean(true) => write::integer(out, 1),
        Value::Table(_) if depth == MAX_DEPTH => write::error(out, "ERR reached lua stack limit"),
        Value::Table(table) => write_table(m, out, table, depth)?,
        _ => write::null(out),
    }
    Ok(())
}

/// Special fields such as `err` or `map` select the reply type. A table with none of them is an array.
fn write_table(m: &mut Machine<'_>, out: &mut BytesMut, table: TableId, depth: usize) -> Result<(), Fault> {
    const KINDS: [Known; 7] =
        [Known::Err, Known::Ok, Known::Double, Known::Map, Known::Set, Known::BigNumber, Known::Verbatim];
    for kind in KINDS {
        match (kind, m.heap.get_known(table, kind)) {
            (Known::Err, Value::String(text)) => return write_line(m, out, b'-', text),
            (Known::Ok, Value::String(text)) => return write_line(m, out, b'+', text),
            (Known::BigNumber, Value::String(text)) => return write_line(m, out, b'(', text),
            (Known::Double, Value::Number(number)) => {
                out.put_u8(b',');
                out.put_slice(number::general(number, 17, false).as_bytes());
                out.put_slice(b"\r\n");
                return Ok(());
            }
            (Known::Map | Known::Set, Value::Table(members)) => {
                return write_members(m, out, members, kind == Known::Map, depth);
            }
            (Known::Verbatim, Value::Table(parts)) => {
                let text = m.heap.get_known(parts, Known::String);
                let format = m.heap.get_known(parts, Known::Format);
                if let (Value::String(text), Value::String(format)) = (text, format) {
                    return write_verbatim(m, out, text, format);
                }
            }
            _ => {}
        }
    }
    write_array(m, out, table, depth)
}

/// Writes the list items up to the first `nil`.
fn write_array(m: &mut Machine<'_>, out: &mut BytesMut, table: TableId, depth: usize) -> Result<(), Fault> {
    let list = m.heap.table(table).list();
    let length = list.iter().position(|value| value.is_nil()).unwrap_or(list.len());
    m.heap.budget.steps(length / 4)?;
    write::array(out, length);
    for place in 0..length {
        let value = m.heap.table(table).list()[place];
        write_value(m, out, value, depth + 1)?;
    }
    Ok(())
}

/// Writes a table's keys as a set, or its keys and values as a map.
fn write_members(
    m: &mut Machine<'_>,
    out: &mut BytesMut,
    members: TableId,
    is_map: bool,
    depth: usize,
) -> Result<(), Fault> {
    m.heap.budget.steps(m.heap.table(members).places() / 4)?;
    let length = m.heap.table(members).iter().count();
    if is_map {
        write::map(out, length);
    } else {
        out.put_slice(format!("~{length}\r\n").as_bytes());
    }
    let mut place = 0;
    while let Some((key, value, next)) = m.heap.table(members).item_from(place) {
        place = next;
        write_value(m, out, key, depth + 1)?;
        if is_map {
            write_value(m, out, value, depth + 1)?;
        }
    }
    Ok(())
}

/// Writes a single-line reply, replacing line breaks with spaces.
fn write_line(m: &mut Machine<'_>, out: &mut BytesMut, kind: u8, text: Text) -> Result<(), Fault> {
    m.heap.budget.bytes(text.len())?;
    out.put_u8(kind);
    let bytes = m.heap.strings.get(text).iter();
    out.extend(bytes.map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    out.put_slice(b"\r\n");
    Ok(())
}

fn write_verbatim(m: &mut Machine<'_>, out: &mut BytesMut, text: Text, format: Text) -> Result<(), Fault> {
    m.heap.budget.bytes(text.len())?;
    // The format must be exactly three bytes long.
    let mut padded = [b' '; 3];
    for (slot, byte) in padded.iter_mut().zip(m.heap.strings.get(format)) {
        *slot = *byte;
    }
    out.put_slice(format!("={}\r\n", text.len() + 4).as_bytes());
    out.put_slice(&padded);
    out.put_u8(b':');
    out.put_slice(m.heap.strings.get(text));
    out.put_slice(b"\r\n");
    Ok(())
}
