//! Runtime error messages, with the source location and the name of the offending variable.

use super::{Machine, Running};
use crate::{
    budget::Fault,
    chunk::{Chunk, Count, LocalName, Op},
    thread::Frame,
    value::Value,
};

/// Describes an operand by its kind ("local", "field" and so on) and its name in the script.
type Name = (&'static str, String);

impl Machine<'_> {
    fn error_with(&mut self, message: &str) -> Fault {
        match self.heap.new_string(message.as_bytes()) {
            Ok(message) => Fault::Error(message),
            Err(fault) => fault,
        }
    }

    /// The error for an invalid operation. It includes a location only if Lua code attempted the operation.
    pub(crate) fn operation_error(&mut self, message: &str) -> Fault {
        let place = if self.running == Running::Script { self.place(1) } else { String::new() };
        self.error_with(&(place + message))
    }

    /// An error raised by a native function, located at the Lua code that called it.
    pub(crate) fn library_error(&mut self, message: &str) -> Fault {
        let place = self.place(1);
        self.error_with(&(place + message))
    }

    /// The `name:line: ` prefix for the function `level` frames above the current native function. Empty if
    /// that function is native too.
    pub(crate) fn place(&self, level: usize) -> String {
        let Some((frame, next)) = self.caller(level) else { return String::new() };
        self.line_of(frame, next).map_or_else(String::new, |(name, line)| format!("{name}:{line}: "))
    }

    /// The chunk name and current line of the innermost Lua frame.
    pub(crate) fn innermost_line(&self) -> Option<(String, u32)> {
        self.line_of(self.thread.frames.last()?, self.next)
    }

    fn line_of(&self, frame: &Frame, next: usize) -> Option<(String, u32)> {
        let loaded = self.heap.chunk_at(frame.prototype.chunk);
        let line = loaded.chunk.lines.get(next - 1 - loaded.code)?;
        Some((String::from_utf8_lossy(&loaded.chunk.name).into_owned(), *line))
    }

    /// The Lua frame at stack level `level`, and the index of its next instruction.
    fn caller(&self, level: usize) -> Option<(&Frame, usize)> {
        if self.running == (Running::Native { from_script: false }) {
            // The caller at level 1 is native, and higher levels are not inspected.
            return None;
        }
        let mut at = 1;
        for (depth, frame) in self.thread.frames.iter().rev().enumerate() {
            if at >= level {
                let next = if depth == 0 { self.next } else { frame.next };
                return (at == level).then_some((frame, next));
            }
            // A native caller, or a frame replaced by a tail call, also counts as a level.
            at += 1 + usize::from(frame.from_native) + usize::from(frame.is_tail_call);
        }
        None
    }

    pub(super) fn order_error(&mut self, left: Value, right: Value) -> Fault {
        let (left, right) = (left.type_name(), right.type_name());
        self.operation_error(&if left == right {
            format!("attempt to compare two {left} values")
        } else {
            format!("attempt to compare {left} with {right}")
        })
    }

    /// The error for indexing `value`. It names the variable only if `value` is the instruction's own
    /// operand, `object`, and was not reached through a metatable.
    pub(super) fn index_error(&mut self, value: Value, object: Value) -> Fault {
        let above = match self.instruction() {
            Some(Op::Field(_) | Op::Method(_)) => 0,
            Some(Op::Index | Op::SetField(_)) => 1,
            Some(Op::SetIndex) => 2,
            Some(Op::SetBelow(distance)) => usize::from(distance) + 2,
            _ => usize::MAX,
        };
        let is_named = self.heap.strings.same(value, object);
        self.type_error("index", value, if is_named { above } else { usize::MAX })
    }

    /// The error for an operand of the wrong type. `above` is the number of values that were above it on the
    /// stack before the instruction.
    pub(super) fn type_error(&mut self, what: &str, value: Value, above: usize) -> Fault {
        if let Err(fault) = self.charge_for_name() {
            return fault;
        }
        let is_script = self.running == Running::Script;
        let name = if is_script { self.name_of(above) } else { None };
        let name = name.map_or_else(String::new, |(kind, name)| format!("{kind} '{name}' "));
        let kind = value.type_name();
        self.operation_error(&if name.is_empty() {
            format!("attempt to {what} a {kind} value")
        } else {
            format!("attempt to {what} {name}(a {kind} value)")
        })
    }

    /// Charges for finding a variable name, which may scan the whole chunk.
    pub(crate) fn charge_for_name(&mut self) -> Result<(), Fault> {
        let Some(frame) = self.thread.frames.last() else { return Ok(()) };
        let chunk = &self.heap.chunk_at(frame.prototype.chunk).chunk;
        self.heap.budget.steps((chunk.code.len() + chunk.locals.len()) / 16)
    }

    /// The name by which the script called the running native function, and whether it was a method call.
    pub(crate) fn called_name(&self) -> (String, bool) {
        let called = match self.instruction() {
            Some(Op::Call { arguments, .. } | Op::TailCall { arguments }) if self.caller(1).is_some() => {
                self.name_of(width(arguments))
            }
            Some(Op::ForEach(_)) => Some(("", "(for generator)".to_owned())),
            _ => None,
        };
        called.map_or_else(|| ("?".to_owned(), false), |(kind, name)| (name, kind == "method"))
    }

    /// The current instruction.
    fn instruction(&self) -> Option<Op> {
        self.heap.code.get(self.next.checked_sub(1)?).copied()
    }

    /// Names an operand of the current instruction by scanning back to the instruction that pushed it.
    fn name_of(&self, above: usize) -> Option<Name> {
        let frame = self.thread.frames.last()?;
        let start = frame.prototype.start as usize;
        let mut above = above;
        for at in (start..self.next - 1).rev() {
            let (taken, left) = effect(self.heap.code[at]);
            if above < left {
                return self.name_at(at, above, frame);
            }
            above = above.checked_sub(left)? + taken;
        }
        None
    }

    /// Names the result of the instruction `at` that is `above` slots below the top of the stack.
    fn name_at(&self, at: usize, above: usize, frame: &Frame) -> Option<Name> {
        let loaded = self.heap.chunk_at(frame.prototype.chunk);
        let chunk = &loaded.chunk;
        let at = at - loaded.code;
        if ends_alternatives(chunk, at + 1) {
            return None;
        }
        let (kind, name) = match chunk.code[at] {
            Op::Local(slot) => ("local", local_name(chunk, at, slot)?),
            Op::Captured(place) => ("upvalue", self.heap.capture(frame.prototype, place).name),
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

/// The static width of a count, in which the open part counts as one value.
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
