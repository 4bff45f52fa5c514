//! Runtime error messages, with the source location and the name of the offending variable.

use super::state::{Machine, Running};
use crate::{
    chunk::{Chunk, Count, LocalName, Op},
    fault::Fault,
    thread::Frame,
    value::{TableId, Value},
};

/// Describes an operand by its kind ("local", "field" and so on) and its name in the script.
type Name = (&'static str, String);

fn error_with(m: &mut Machine<'_>, message: &str) -> Fault {
    m.heap.new_string(message.as_bytes()).map_or_else(|fault| fault, Fault::Error)
}

/// The error for an invalid operation. It includes a location only if Lua code attempted the operation.
pub(crate) fn operation_error(m: &mut Machine<'_>, message: &str) -> Fault {
    let prefix = if m.running == Running::Script { location(m, 1) } else { String::new() };
    error_with(m, &(prefix + message))
}

/// An error raised by a native function, located at the Lua code that called it.
pub(crate) fn library_error(m: &mut Machine<'_>, message: &str) -> Fault {
    let prefix = location(m, 1);
    error_with(m, &(prefix + message))
}

/// The `name:line: ` prefix for the function `level` frames above the current native function. Empty if
/// that function is native too.
pub(crate) fn location(m: &Machine<'_>, level: usize) -> String {
    let Some((frame, next)) = caller(m, level) else { return String::new() };
    line_of(m, frame, next).map_or_else(String::new, |(name, line)| format!("{name}:{line}: "))
}

/// The chunk name and current line of the innermost Lua frame.
pub(crate) fn innermost_line(m: &Machine<'_>) -> Option<(String, u32)> {
    line_of(m, m.thread.frames.last()?, m.next)
}

fn line_of(m: &Machine<'_>, frame: &Frame, next: usize) -> Option<(String, u32)> {
    let loaded = m.heap.chunk_at(frame.prototype.chunk);
    let line = loaded.chunk.lines.get(next - 1)?;
    Some((String::from_utf8_lossy(&loaded.chunk.name).into_owned(), *line))
}

/// The Lua frame at stack level `level`, and the index of its next instruction.
fn caller<'m>(m: &'m Machine<'_>, level: usize) -> Option<(&'m Frame, usize)> {
    if m.running == (Running::Native { from_script: false }) {
        // The caller at level 1 is native, and higher levels are not inspected.
        return None;
    }
    let mut at = 1;
    for (depth, frame) in m.thread.frames.iter().rev().enumerate() {
        if at >= level {
            let next = if depth == 0 { m.next } else { frame.next };
            return (at == level).then_some((frame, next));
        }
        // A native caller, or a frame replaced by a tail call, also counts as a level.
        at += 1 + usize::from(frame.from_native) + usize::from(frame.is_tail_call);
    }
    None
}

/// Fails if the table belongs to the read-only library.
#[inline]
pub(crate) fn check_writable(m: &mut Machine<'_>, table: TableId) -> Result<(), Fault> {
    if m.heap.table(table).frozen {
        return Err(operation_error(m, "Attempt to modify a readonly table"));
    }
    Ok(())
}

pub(super) fn order_error(m: &mut Machine<'_>, left: Value, right: Value) -> Fault {
    let left = left.type_name();
    let right = right.type_name();
    let message = if left == right {
        format!("attempt to compare two {left} values")
    } else {
        format!("attempt to compare {left} with {right}")
    };
    operation_error(m, &message)
}

/// The error for indexing `value`. It names the variable only if `value` is the instruction's own
/// operand, `object`, and was not reached through a metatable.
pub(super) fn index_error(m: &mut Machine<'_>, value: Value, object: Value) -> Fault {
    let above = match instruction(m) {
        Some(Op::Field(_) | Op::Method(_)) => 0,
        Some(Op::Index | Op::SetField(_)) => 1,
        Some(Op::SetIndex) => 2,
        Some(Op::SetBelow(distance)) => usize::from(distance) + 2,
        _ => usize::MAX,
    };
    let is_named = m.heap.strings.same(value, object);
    type_error(m, "index", value, if is_named { above } else { usize::MAX })
}

/// The error for an operand of the wrong type. `above` is the number of values that were above it on the
/// stack before the instruction.
pub(super) fn type_error(m: &mut Machine<'_>, what: &str, value: Value, above: usize) -> Fault {
    if let Err(fault) = charge_for_name(m) {
        return fault;
    }
    let name = if m.running == Running::Script { name_of(m, above) } else { None };
    let kind = value.type_name();
    let message = match name {
        Some((origin, name)) => format!("attempt to {what} {origin} '{name}' (a {kind} value)"),
        None => format!("attempt to {what} a {kind} value"),
    };
    operation_error(m, &message)
}

/// Charges for finding a variable name, which may scan the whole chunk.
fn charge_for_name(m: &mut Machine<'_>) -> Result<(), Fault> {
    let Some(frame) = m.thread.frames.last() else { return Ok(()) };
    let chunk = &m.heap.chunk_at(frame.prototype.chunk).chunk;
    m.heap.budget.steps((chunk.code.len() + chunk.locals.len()) / 16)
}

/// The name by which the script called the running native function, and whether it was a method call.
pub(crate) fn called_name(m: &Machine<'_>) -> (String, bool) {
    let called = match instruction(m) {
        Some(Op::Call { arguments, .. } | Op::TailCall { arguments }) if caller(m, 1).is_some() => {
            name_of(m, width(arguments))
        }
        Some(Op::ForEach(_)) => Some(("", "(for generator)".to_owned())),
        _ => None,
    };
    called.map_or_else(|| ("?".to_owned(), false), |(kind, name)| (name, kind == "method"))
}

/// The current instruction.
fn instruction(m: &Machine<'_>) -> Option<Op> {
    let frame = m.thread.frames.last()?;
    m.heap.chunk_at(frame.prototype.chunk).chunk.code.get(m.next.checked_sub(1)?).copied()
}

/// Names an operand of the current instruction by scanning back to the instruction that pushed it.
fn name_of(m: &Machine<'_>, mut above: usize) -> Option<Name> {
    let frame = m.thread.frames.last()?;
    let start = frame.prototype.start as usize;
    let code = &m.heap.chunk_at(frame.prototype.chunk).chunk.code;
    for at in (start..m.next - 1).rev() {
        let (taken, left) = effect(*code.get(at)?);
        if above < left {
            return name_at(m, at, above, frame);
        }
        above = above.checked_sub(left)? + taken;
    }
    None
}

/// Names the result of the instruction `at` that is `above` slots below the top of the stack.
fn name_at(m: &Machine<'_>, at: usize, above: usize, frame: &Frame) -> Option<Name> {
    let chunk = &m.heap.chunk_at(frame.prototype.chunk).chunk;
    if ends_alternatives(chunk, at + 1) {
        return None;
    }
    let (kind, name) = match chunk.code[at] {
        Op::Local(slot) => ("local", local_name(chunk, at, slot)?),
        Op::Captured(place) => ("upvalue", m.heap.capture(frame.prototype, place).name),
        Op::Global(name) => ("global", name),
        Op::Field(name) => ("field", name),
        Op::Method(name) if above == 1 => ("method", name),
        Op::Index => match chunk.code[at.checked_sub(1)?] {
            Op::Constant(key) if chunk.is_string(key) => ("field", key),
            _ => return Some(("field", "?".to_owned())),
        },
        _ => return None,
    };
    Some((kind, String::from_utf8_lossy(chunk.string(name)).into_owned()))
}

/// Builds the error `bad argument #1 to 'name' (why)` for the zero-based position `place`.
pub(crate) fn wrong_argument(m: &mut Machine<'_>, place: usize, why: &str) -> Fault {
    if let Err(fault) = charge_for_name(m) {
        return fault;
    }
    let (name, is_method) = called_name(m);
    let message = match place + 1 - usize::from(is_method) {
        0 => format!("calling '{name}' on bad self ({why})"),
        place => format!("bad argument #{place} to '{name}' ({why})"),
    };
    library_error(m, &message)
}

/// Whether an `and` or `or` expression ends just before `instruction`. If so, its value has no single origin.
fn ends_alternatives(chunk: &Chunk, instruction: usize) -> bool {
    chunk.code[..instruction].iter().enumerate().any(|(at, op)| match op {
        Op::JumpOrDropTrue(distance) | Op::JumpOrDropFalse(distance) => {
            (at + 1).wrapping_add_signed(*distance as isize) == instruction
        }
        _ => false,
    })
}

fn local_name(chunk: &Chunk, at: usize, slot: u16) -> Option<u32> {
    let at = at as u32;
    let is_it = |local: &&LocalName| local.place == slot && (local.from..=local.until).contains(&at);
    chunk.locals.iter().find(is_it).map(|local| local.name)
}

/// The number of values in `count` as seen at compile time: an open part counts as one value.
fn width(count: Count) -> usize {
    count.fixed() + usize::from(count.is_open())
}

/// The number of values that an instruction pops and pushes when it does not jump.
fn effect(op: Op) -> (usize, usize) {
    match op {
        Op::Nil(count) => (0, count.into()),
        Op::Boolean(_)
        | Op::Constant(_)
        | Op::Local(_)
        | Op::Captured(_)
        | Op::Global(_)
        | Op::Closure(_)
        | Op::VarargTable
        | Op::Table { .. }
        | Op::ForPrepare(_)
        | Op::ForNext(_) => (0, 1),
        Op::SetLocal(_)
        | Op::SetCaptured(_)
        | Op::SetGlobal(_)
        | Op::SetBelow(_)
        | Op::AddField(_)
        | Op::JumpIfFalse(_)
        | Op::JumpIfTrue(_)
        | Op::JumpOrDropTrue(_)
        | Op::JumpOrDropFalse(_) => (1, 0),
        Op::Field(_) | Op::Negate | Op::Not | Op::Length => (1, 1),
        Op::Method(_) => (1, 2),
        Op::SetField(_) | Op::AddItem => (2, 0),
        Op::SetIndex => (3, 0),
        Op::AddList { values, .. } => (width(values), 0),
        Op::Index
        | Op::Add
        | Op::Subtract
        | Op::Multiply
        | Op::Divide
        | Op::Modulo
        | Op::Power
        | Op::Equal
        | Op::NotEqual
        | Op::Less
        | Op::LessOrEqual
        | Op::Greater
        | Op::GreaterOrEqual => (2, 1),
        Op::Concat(count) => (count.into(), 1),
        Op::Call { arguments, results } => (width(arguments) + 1, width(results)),
        Op::TailCall { arguments } => (width(arguments) + 1, 0),
        Op::Return(count) => (width(count), 0),
        Op::Vararg(count) => (0, width(count)),
        Op::ForEach(variables) => (0, variables.into()),
        Op::Drop(count) => (count.into(), 0),
        Op::Jump(_) | Op::ForEachEnd { .. } => (0, 0),
    }
}
