//! The instruction dispatch loop.

use super::{
    calls::call,
    errors::operation_error,
    fast_path,
    operators::{calculate, concat, equal, index, length, less, less_or_equal, negate, set_index},
    state::{Machine, Running},
};
use crate::{
    chunk::{Count, Op, Prototype, jump},
    fault::Fault,
    heap::{Code, Known},
    number,
    thread::Frame,
    value::{CellId, Value},
};

/// Runs the innermost frame until it returns.
pub(crate) fn execute(m: &mut Machine<'_>) -> Result<(), Fault> {
    m.running = Running::Script;
    let mut frame = innermost_frame(m);
    let mut next = frame.next;
    loop {
        let op = fast_path::run(m, &frame, next)?;
        next = m.next;
        m.collect_if_due(0)?;
        match op {
            Op::Nil(count) => push_nils(m, count),
            Op::Boolean(value) => m.push(Value::Boolean(value)),
            Op::Constant(place) => m.push(constant(m, &frame, place)),
            Op::Local(slot) => m.push(local(m, &frame, slot)),
            Op::SetLocal(slot) => set_local(m, &frame, slot),
            Op::Captured(place) => m.push(m.heap.cell(m.heap.captured(frame.function, place))),
            Op::SetCaptured(place) => {
                let value = m.pop();
                m.heap.set_cell(m.heap.captured(frame.function, place), value);
            }
            Op::Global(name) => {
                let value = index(m, Value::Table(m.globals), constant(m, &frame, name))?;
                m.push(value);
            }
            Op::SetGlobal(name) => {
                let value = m.pop();
                set_index(m, Value::Table(m.globals), constant(m, &frame, name), value)?;
            }
            Op::Field(name) => {
                let table = m.pop();
                let value = index(m, table, constant(m, &frame, name))?;
                m.push(value);
            }
            Op::Index => {
                let key = m.pop();
                let table = m.pop();
                let value = index(m, table, key)?;
                m.push(value);
            }
            Op::SetField(name) => {
                let value = m.pop();
                let table = m.pop();
                set_index(m, table, constant(m, &frame, name), value)?;
            }
            Op::SetIndex => {
                let value = m.pop();
                let key = m.pop();
                let table = m.pop();
                if !m.heap.try_append(table, key, value)? {
                    set_index(m, table, key, value)?;
                }
            }
            Op::SetBelow(distance) => {
                let value = m.pop();
                let key = m.thread.stack.len() - 1 - usize::from(distance);
                set_index(m, m.thread.stack[key - 1], m.thread.stack[key], value)?;
            }
            Op::Method(name) => method(m, constant(m, &frame, name))?,
            Op::Table { list, fields } => {
                let table = m.heap.new_table(usize::from(list), usize::from(fields))?;
                m.push(Value::Table(table));
            }
            Op::AddField(name) => add_field(m, constant(m, &frame, name))?,
            Op::AddItem => {
                let value = m.pop();
                let key = m.pop();
                add_item(m, key, value)?;
            }
            Op::AddList { first, values } => add_list(m, first as usize, values)?,
            Op::Add => calculate(m, Known::Add, |left, right| left + right)?,
            Op::Subtract => calculate(m, Known::Subtract, |left, right| left - right)?,
            Op::Multiply => calculate(m, Known::Multiply, |left, right| left * right)?,
            Op::Divide => calculate(m, Known::Divide, |left, right| left / right)?,
            Op::Modulo => calculate(m, Known::Modulo, number::modulo)?,
            Op::Power => calculate(m, Known::Power, libm::pow)?,
            Op::Negate => negate(m)?,
            Op::Not => {
                let value = m.pop();
                m.push(Value::Boolean(!value.is_true()));
            }
            Op::Length => length(m)?,
            Op::Concat(count) => concat(m, usize::from(count))?,
            Op::Equal | Op::NotEqual => {
                let right = m.pop();
                let left = m.pop();
                let equal = equal(m, left, right)?;
                m.push(Value::Boolean(equal == (op == Op::Equal)));
            }
            Op::Less | Op::Greater => {
                let (left, right) = pop_ordered(m, op == Op::Greater);
                let value = less(m, left, right)?;
                m.push(Value::Boolean(value));
            }
            Op::LessOrEqual | Op::GreaterOrEqual => {
                let (left, right) = pop_ordered(m, op == Op::GreaterOrEqual);
                let value = less_or_equal(m, left, right)?;
                m.push(Value::Boolean(value));
            }
            Op::Jump(distance) => next = jump(next, distance),
            Op::JumpIfFalse(distance) => {
                if !m.pop().is_true() {
                    next = jump(next, distance);
                }
            }
            Op::JumpIfTrue(distance) => {
                if m.pop().is_true() {
                    next = jump(next, distance);
                }
            }
            Op::JumpOrDropTrue(distance) | Op::JumpOrDropFalse(distance) => {
                let keeps = matches!(op, Op::JumpOrDropFalse(_));
                if m.thread.stack.last().is_some_and(|value| value.is_true() == keeps) {
                    next = jump(next, distance);
                } else {
                    m.pop();
                }
            }
            Op::Call { arguments, results } => {
                let arguments = m.count(arguments);
                let caller = m.thread.frames.len() - 1;
                m.thread.frames[caller].next = next;
                if call(m, arguments, results)? {
                    frame = innermost_frame(m);
                    next = frame.next;
                }
            }
            Op::TailCall { arguments } => {
                if tail_call(m, &frame, arguments)? {
                    frame = innermost_frame(m);
                    next = frame.next;
                }
            }
            Op::Return(count) => {
                let count = m.count(count);
                if return_values(m, count) {
                    return Ok(());
                }
                frame = innermost_frame(m);
                next = frame.next;
            }
            Op::Closure(place) => closure(m, &frame, place)?,
            Op::Vararg(wanted) => varargs(m, &frame, wanted)?,
            Op::VarargTable => vararg_table(m, &frame)?,
            Op::ForPrepare(distance) => {
                if !for_prepare(m)? {
                    next = jump(next, distance);
                }
            }
            Op::ForNext(distance) => {
                if for_next(m) {
                    next = jump(next, distance);
                }
            }
            Op::ForEach(variables) => {
                let iterator = m.thread.stack.len() - 3;
                m.thread.stack.extend_from_within(iterator..);
                let caller = m.thread.frames.len() - 1;
                m.thread.frames[caller].next = next;
                if call(m, 2, Count::exactly(variables))? {
                    frame = innermost_frame(m);
                    next = frame.next;
                }
            }
            Op::ForEachEnd { variables, jump: distance } => {
                let first = m.thread.stack.len() - usize::from(variables);
                if m.thread.stack[first].is_nil() {
                    m.thread.stack.truncate(first);
                    next = jump(next, distance);
                } else {
                    m.thread.stack[first - 1] = m.thread.stack[first];
                }
            }
            Op::Drop(count) => {
                let left = m.thread.stack.len() - usize::from(count);
                m.thread.stack.truncate(left);
            }
        }
    }
}

fn innermost_frame(m: &Machine<'_>) -> Frame {
    m.thread.frames[m.thread.frames.len() - 1]
}

fn constant(m: &Machine<'_>, frame: &Frame, place: u32) -> Value {
    m.heap.chunk_at(frame.prototype.chunk).constants[place as usize]
}

fn local(m: &Machine<'_>, frame: &Frame, slot: u16) -> Value {
    match m.thread.stack[frame.base + usize::from(slot)] {
        Value::Shared(cell) => m.heap.cell(cell),
        value => value,
    }
}

fn set_local(m: &mut Machine<'_>, frame: &Frame, slot: u16) {
    let value = m.pop();
    match &mut m.thread.stack[frame.base + usize::from(slot)] {
        Value::Shared(cell) => m.heap.set_cell(*cell, value),
        slot => *slot = value,
    }
}

fn push_nils(m: &mut Machine<'_>, count: u16) {
    let length = m.thread.stack.len() + usize::from(count);
    m.thread.stack.resize(length, Value::Nil);
}

/// Pops two operands, in reverse order if `swapped`.
fn pop_ordered(m: &mut Machine<'_>, swapped: bool) -> (Value, Value) {
    let right = m.pop();
    let left = m.pop();
    if swapped { (right, left) } else { (left, right) }
}

fn method(m: &mut Machine<'_>, name: Value) -> Result<(), Fault> {
    let operand = m.pop();
    let mut object = operand;
    // Only a table can have an `__index` function, which may drop the last reference to it.
    let method = match operand {
        Value::Table(_) => m.keeping(&mut object, |m| index(m, operand, name))?,
        _ => index(m, operand, name)?,
    };
    m.thread.stack.extend([method, object]);
    Ok(())
}

/// Pops a value into the table under construction, which has no metatable yet.
fn add_field(m: &mut Machine<'_>, name: Value) -> Result<(), Fault> {
    let value = m.pop();
    let Some(Value::Table(table)) = m.thread.stack.last() else { return Ok(()) };
    m.heap.charge_for_key(name)?;
    m.heap.set(*table, name, value)
}

/// Stores an entry in the table under construction.
fn add_item(m: &mut Machine<'_>, key: Value, value: Value) -> Result<(), Fault> {
    let table = m.thread.stack.last().copied().unwrap_or_default();
    set_index(m, table, key, value)
}

fn add_list(m: &mut Machine<'_>, first: usize, values: Count) -> Result<(), Fault> {
    let from = m.thread.stack.len() - m.count(values);
    let (below, values) = m.thread.stack.split_at(from);
    if let Some(Value::Table(table)) = below.last() {
        m.heap.budget.steps(values.len() / 4)?;
        m.heap.change(*table, |table, strings| table.set_list(first, values, strings))?;
    }
    m.thread.stack.truncate(from);
    Ok(())
}

/// Returns true if a Lua function has replaced the current frame. A native function runs to completion,
/// and the next instruction returns its results.
fn tail_call(m: &mut Machine<'_>, frame: &Frame, arguments: Count) -> Result<bool, Fault> {
    let arguments = m.count(arguments);
    let caller = m.thread.frames.len() - 1;
    m.thread.frames[caller].next = m.next;
    if !call(m, arguments, Count::ALL)? {
        return Ok(false);
    }
    // Replace the caller's frame and its part of the value stack.
    let mut called = innermost_frame(m);
    let moved = called.results_at - frame.results_at;
    m.thread.stack.drain(frame.results_at..called.results_at);
    called.base -= moved;
    called.results_at = frame.results_at;
    called.results = frame.results;
    called.from_native = frame.from_native;
    called.is_tail_call = true;
    m.thread.frames.truncate(caller);
    m.thread.frames.push(called);
    Ok(true)
}

/// Pops the innermost frame. Returns whether control goes back to native code.
fn return_values(m: &mut Machine<'_>, count: usize) -> bool {
    let Some(frame) = m.thread.frames.pop() else { return true };
    m.leave_results(frame.results_at, count, frame.results);
    frame.from_native
}

fn closure(m: &mut Machine<'_>, frame: &Frame, place: u32) -> Result<(), Fault> {
    let prototype = m.heap.prototype(frame.prototype.chunk, place);
    let mut captures = Vec::with_capacity(usize::from(prototype.captured));
    for place in 0..prototype.captured {
        captures.push(capture(m, frame, prototype, place)?);
    }
    let function = m.heap.new_function(Code::Script(prototype), captures.into())?;
    m.push(Value::Function(function));
    Ok(())
}

/// Returns the cell for an upvalue of a new closure. A local moves into a cell when it is first captured.
fn capture(m: &mut Machine<'_>, frame: &Frame, prototype: Prototype, place: u16) -> Result<CellId, Fault> {
    let capture = m.heap.capture(prototype, place);
    if !capture.is_local {
        return Ok(m.heap.captured(frame.function, capture.place));
    }
    let slot = frame.base + usize::from(capture.place);
    if let Value::Shared(cell) = m.thread.stack[slot] {
        return Ok(cell);
    }
    let cell = m.heap.new_cell(m.thread.stack[slot])?;
    m.thread.stack[slot] = Value::Shared(cell);
    Ok(cell)
}

/// The number of varargs in a frame. They are stored directly below its locals.
const fn vararg_count(frame: &Frame) -> usize {
    frame.base - frame.results_at - 1
}

fn varargs(m: &mut Machine<'_>, frame: &Frame, wanted: Count) -> Result<(), Fault> {
    let from = frame.base - vararg_count(frame);
    let at = m.thread.stack.len();
    let count = if wanted.is_open() { vararg_count(frame) } else { vararg_count(frame).min(wanted.fixed()) };
    m.heap.budget.steps(count / 8)?;
    m.thread.stack.extend_from_within(from..from + count);
    m.leave_results(at, count, wanted);
    Ok(())
}

fn vararg_table(m: &mut Machine<'_>, frame: &Frame) -> Result<(), Fault> {
    let from = frame.base - vararg_count(frame);
    let table = m.heap.new_list(m.thread.stack[from..frame.base].to_vec())?;
    m.heap.set_named(table, b"n", Value::Number(vararg_count(frame) as f64))?;
    m.push(Value::Table(table));
    Ok(())
}

/// Coerces the start, limit and step of a loop to numbers. Pushes the counter if the loop runs at all.
fn for_prepare(m: &mut Machine<'_>) -> Result<bool, Fault> {
    let from = m.thread.stack.len() - 3;
    for (offset, what) in ["initial value", "limit", "step"].into_iter().enumerate() {
        let Some(number) = m.as_number(m.thread.stack[from + offset])? else {
            return Err(operation_error(m, &format!("'for' {what} must be a number")));
        };
        m.thread.stack[from + offset] = Value::Number(number);
    }
    let start = m.thread.stack[from];
    Ok(continue_loop(m, start))
}

fn for_next(m: &mut Machine<'_>) -> bool {
    match m.thread.stack[m.thread.stack.len() - 3..] {
        [Value::Number(counter), _, Value::Number(step)] => continue_loop(m, Value::Number(counter + step)),
        _ => false,
    }
}

/// Pushes the loop counter and returns true if it is within the limit.
fn continue_loop(m: &mut Machine<'_>, counter: Value) -> bool {
    let from = m.thread.stack.len() - 3;
    let within = match (counter, &m.thread.stack[from + 1..]) {
        (Value::Number(counter), [Value::Number(limit), Value::Number(step)]) => {
            number::is_in_loop(counter, *limit, *step)
        }
        _ => false,
    };
    if within {
        m.thread.stack[from] = counter;
        m.push(counter);
    }
    within
}
