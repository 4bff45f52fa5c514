//! The base library: global functions such as `pairs`, `pcall` and `tostring`.

use std::sync::Arc;

use super::check;
use crate::{
    compiler,
    fault::Fault,
    heap::Known,
    machine::{
        Arguments, Callable, Machine, Native, calls, check_writable, library_error, location,
        operation_error, operators, wrong_argument,
    },
    number,
    value::{Text, Value},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("assert", assert),
    ("collectgarbage", collect_garbage),
    ("error", error),
    ("gcinfo", collect_garbage),
    ("getmetatable", get_metatable),
    ("ipairs", ipairs),
    ("load", load),
    ("loadstring", load_string),
    ("next", next),
    ("pairs", pairs),
    ("pcall", protected_call),
    ("rawequal", raw_equal),
    ("rawget", raw_get),
    ("rawset", raw_set),
    ("select", select),
    ("setmetatable", set_metatable),
    ("tonumber", to_number),
    ("tostring", to_string),
    ("type", type_name),
    ("unpack", unpack),
    ("xpcall", protected_call_with_handler),
];

/// Maximum number of values that a call may leave on the stack.
const MAX_RESULTS: usize = 8_000;

fn assert(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if check::any(m, arguments, 0)?.is_true() {
        // `assert` returns its arguments, which are already on the stack.
        return Ok(arguments.count);
    }
    match check::optional_text(m, arguments, 1)? {
        Some(message) => {
            let message = m.message(message)?;
            Err(library_error(m, &message))
        }
        None => Err(library_error(m, "assertion failed!")),
    }
}

/// The `__index` metamethod of the global table: reading an undefined global is an error.
pub(super) fn missing_global(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let name = check::text(m, arguments, 1)?;
    let name = m.message(name)?;
    Err(library_error(m, &format!("Script attempted to access nonexistent global variable '{name}'")))
}

/// Does nothing and returns 0. Collection is automatic, and scripts must not be able to observe it.
fn collect_garbage(m: &mut Machine<'_>, _: Arguments) -> Result<usize, Fault> {
    m.give_number(0.0)
}

fn error(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let level = check::optional_integer(m, arguments, 1, 1)?;
    let value = m.argument(arguments, 0);
    let (Value::String(_) | Value::Number(_)) = value else { return Err(Fault::Error(value)) };
    let message = check::text(m, arguments, 0)?;
    let place = usize::try_from(level).ok().filter(|level| *level > 0).map(|level| location(m, level));
    let Some(place) = place.filter(|place| !place.is_empty()) else { return Err(Fault::Error(value)) };
    let Value::String(place) = m.heap.new_string(place.as_bytes())? else { return Err(Fault::Error(value)) };
    m.heap.budget.bytes(message.len())?;
    Err(Fault::Error(Value::String(m.heap.strings.join(place, message))))
}

fn get_metatable(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let value = check::any(m, arguments, 0)?;
    let shown = m.metamethod(value, Known::Metatable);
    let metatable = m.metatable(value).map_or(Value::Nil, Value::Table);
    m.give(if shown.is_nil() { metatable } else { shown })
}

fn set_metatable(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let metatable = match m.argument(arguments, 1) {
        Value::Nil if arguments.count > 1 => None,
        Value::Table(metatable) => Some(metatable),
        _ => return Err(wrong_argument(m, 1, "nil or table expected")),
    };
    if !m.metamethod(Value::Table(table), Known::Metatable).is_nil() {
        return Err(library_error(m, "cannot change a protected metatable"));
    }
    check_writable(m, table)?;
    m.heap.table_mut(table).metatable = metatable;
    m.give(Value::Table(table))
}

fn ipairs(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let iterator = m.heap.new_native(Callable(next_item), &[])?;
    m.give_all([iterator, Value::Table(table), Value::Number(0.0)])
}

fn next_item(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let place = Value::Number(check::number(m, arguments, 1)? + 1.0);
    let value = m.heap.get(table, place);
    if value.is_nil() {
        return m.give(Value::Nil);
    }
    m.give_all([place, value])
}

fn pairs(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let iterator = m.heap.new_native(Callable(next), &[])?;
    m.give_all([iterator, Value::Table(table), Value::Nil])
}

fn next(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let key = m.argument(arguments, 1);
    m.heap.charge_for_key(key)?;
    let Some(from) = m.heap.table(table).place_after(key, &m.heap.strings) else {
        return Err(operation_error(m, "invalid key to 'next'"));
    };
    let found = m.heap.table(table).item_from(from);
    let end = found.map_or(m.heap.table(table).places(), |(_, _, end)| end);
    m.heap.budget.steps(end.saturating_sub(from) / 4)?;
    let Some((key, value, _)) = found else { return m.give(Value::Nil) };
    m.give_all([key, value])
}

/// `pcall`. A caught command error, which is a table with an `err` field, is returned as its message.
fn protected_call(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    check::any(m, arguments, 0)?;
    let outcome = calls::protect(
        m,
        |m| calls::call_back(m, arguments.count - 1),
        |m, error| {
            let text = if let Value::Table(table) = error {
                m.heap.get_known(table, Known::Err)
            } else {
                Value::Nil
            };
            Ok(if let Value::String(_) = text { text } else { error })
        },
    )?;
    give_outcome(m, arguments.first, outcome)
}

fn protected_call_with_handler(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    check::any(m, arguments, 1)?;
    let function = m.argument(arguments, 0);
    let at = m.thread.stack.len();
    m.push(function);
    let outcome = calls::protect(
        m,
        |m| calls::call_back(m, 0),
        |m, error| match calls::call_value(m, m.argument(arguments, 1), &[error]) {
            Err(Fault::Error(_)) => m.heap.new_string(b"error in error handling"),
            handled => handled,
        },
    )?;
    give_outcome(m, at, outcome)
}

/// Returns `true` followed by the results, which start at `at`, or `false` followed by the error.
fn give_outcome(m: &mut Machine<'_>, at: usize, outcome: Result<usize, Value>) -> Result<usize, Fault> {
    match outcome {
        Ok(results) => {
            m.thread.stack.insert(at, Value::Boolean(true));
            Ok(results + 1)
        }
        Err(error) => m.give_all([Value::Boolean(false), error]),
    }
}

fn raw_equal(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let one = check::any(m, arguments, 0)?;
    let other = check::any(m, arguments, 1)?;
    if let (Value::String(one), Value::String(other)) = (one, other) {
        m.heap.budget.charge_scan(one.len().min(other.len()))?;
    }
    m.give(Value::Boolean(m.heap.strings.same(one, other)))
}

fn raw_get(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let key = check::any(m, arguments, 1)?;
    m.heap.charge_for_key(key)?;
    m.give(m.heap.get(table, key))
}

fn raw_set(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let key = check::any(m, arguments, 1)?;
    let value = check::any(m, arguments, 2)?;
    m.heap.charge_for_key(key)?;
    operators::set_raw(m, table, key, value)?;
    m.give(Value::Table(table))
}

fn select(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let others = arguments.count.saturating_sub(1);
    if let Value::String(text) = m.argument(arguments, 0)
        && m.heap.strings.get(text) == b"#"
    {
        return m.give_number(others as f64);
    }
    let from = check::integer(m, arguments, 0)?;
    let skipped = if from < 0 { others as i64 + from } else { from - 1 };
    match usize::try_from(skipped) {
        // The results are the trailing arguments, which are already on the stack.
        Ok(skipped) => Ok(others.saturating_sub(skipped)),
        Err(_) => Err(wrong_argument(m, 0, "index out of range")),
    }
}

fn to_number(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let base = check::optional_integer(m, arguments, 1, 10)?;
    if base == 10 {
        let value = check::any(m, arguments, 0)?;
        let number = m.as_number(value)?;
        return m.give(number.map_or(Value::Nil, Value::Number));
    }
    let text = check::text(m, arguments, 0)?;
    match u32::try_from(base) {
        Ok(base @ 2..=36) => {
            m.heap.budget.steps(text.len() / 4)?;
            let number = number::parse_in_base(m.heap.strings.get(text), base);
            m.give(number.map_or(Value::Nil, Value::Number))
        }
        _ => Err(wrong_argument(m, 1, "base out of range")),
    }
}

fn to_string(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let value = check::any(m, arguments, 0)?;
    let text = to_display_string(m, value)?;
    m.give(text)
}

/// Converts a value to a string. Tables and functions are identified by creation order instead of by address.
fn to_display_string(m: &mut Machine<'_>, value: Value) -> Result<Value, Fault> {
    let handler = m.metamethod(value, Known::ToString);
    if !handler.is_nil() {
        return calls::call_value(m, handler, &[value]);
    }
    match value {
        Value::String(_) => Ok(value),
        Value::Number(number) => m.number_text(number).map(Value::String),
        Value::Nil => m.heap.new_string(b"nil"),
        Value::Boolean(yes) => m.heap.new_string(if yes { b"true" } else { b"false" }),
        Value::Null | Value::Shared(_) => m.heap.new_string(b"userdata: (nil)"),
        Value::Table(_) | Value::Function(_) | Value::Thread(_) => {
            let kind = value.type_name();
            let text = match m.heap.number_of(value) {
                Some(number) => format!("{kind}: 0x{number:08x}"),
                None => format!("{kind}: builtin"),
            };
            m.heap.new_string(text.as_bytes())
        }
    }
}

fn type_name(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let name = check::any(m, arguments, 0)?.type_name();
    m.give_string(name.as_bytes())
}

fn unpack(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let table = check::table(m, arguments, 0)?;
    let from = check::optional_integer(m, arguments, 1, 1)?;
    let to = match m.argument(arguments, 2) {
        Value::Nil => m.heap.table(table).length() as i64,
        _ => check::integer(m, arguments, 2)?,
    };
    if from > to {
        return Ok(0);
    }
    let count = to.checked_sub(from).and_then(|last| usize::try_from(last).ok()?.checked_add(1));
    let Some(count) = count.filter(|count| count + arguments.count <= MAX_RESULTS) else {
        return Err(library_error(m, "too many results to unpack"));
    };
    m.heap.budget.steps(count / 2)?;
    for place in from..=to {
        m.push(m.heap.get(table, Value::Number(place as f64)));
    }
    Ok(count)
}

fn load_string(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let source = check::text(m, arguments, 0)?;
    let name = check::optional_text(m, arguments, 1)?.unwrap_or(source);
    compile(m, source, name)
}

/// Compiles the concatenation of the strings that a reader function returns, up to `nil` or an empty string.
fn load(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let reader = check::function(m, arguments, 0)?;
    let has_name = !m.argument(arguments, 1).is_nil();
    if has_name {
        check::stored_text(m, arguments, 1)?;
    }
    let mut source = Text::default();
    loop {
        let mut kept = Value::String(source);
        let part = m.keeping(&mut kept, |m| calls::call_value(m, reader, &[]))?;
        if let Value::String(moved) = kept {
            source = moved;
        }
        match part {
            Value::String(part) if part.len() > 0 => {
                m.heap.budget.bytes(source.len() + part.len())?;
                source = m.heap.strings.join(source, part);
            }
            Value::Nil | Value::String(_) => break,
            _ => return Err(library_error(m, "reader function must return a string")),
        }
    }
    let name = if has_name { check::text(m, arguments, 1)? } else { m.heap.strings.add(b"=(load)") };
    compile(m, source, name)
}

/// Pushes the compiled function, or `nil` and an error message.
fn compile(m: &mut Machine<'_>, source: Text, name: Text) -> Result<usize, Fault> {
    // Compiling takes about 20 ns per byte and allocates for each token.
    m.heap.budget.steps(100 + 2 * source.len())?;
    m.heap.budget.bytes(source.len() * 16)?;
    let strings = &m.heap.strings;
    match compiler::compile(strings.get(source), chunk_name(strings.get(name)), m.options.dialect) {
        Ok(chunk) => {
            let function = m.heap.load(&Arc::new(chunk))?;
            m.give(Value::Function(function))
        }
        Err(error) => {
            m.push(Value::Nil);
            m.give_string(error.as_bytes())?;
            Ok(2)
        }
    }
}

/// The chunk name for error messages: the text after a leading `=` or `@`, or else the first line of the
/// source.
fn chunk_name(name: &[u8]) -> Vec<u8> {
    const LONGEST: usize = 59;
    match name {
        [b'=', name @ ..] => return name[..name.len().min(LONGEST)].to_vec(),
        // Keep the end of a long path, which is the most informative part.
        [b'@', path @ ..] if path.len() > 52 => return [b"...", &path[path.len() - 52..]].concat(),
        [b'@', path @ ..] => return path.to_vec(),
        _ => {}
    }
    let line = name.split(|byte| matches!(byte, b'\n' | b'\r')).next().unwrap_or_default();
    let shown = &line[..line.len().min(43)];
    let is_cut = shown.len() < name.len();
    let end: &[u8] = if is_cut { b"...\"]" } else { b"\"]" };
    [b"[string \"", shown, end].concat()
}
