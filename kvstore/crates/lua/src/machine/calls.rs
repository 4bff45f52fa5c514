//! Function calls.
//!
//! Calls between Lua functions use no native stack. Native functions that call back into the machine
//! (`pcall`, `table.sort`, metamethod dispatch and so on) do, so their nesting depth is limited.

use super::{
    errors::{operation_error, type_error},
    state::{Arguments, Callable, Machine, Running},
};
use crate::{
    chunk::{Count, Prototype},
    fault::Fault,
    heap::{Code, Known},
    thread::{Frame, SLOT_BYTES, Status},
    value::{FunctionId, Value},
};

/// Maximum number of Lua frames per thread.
const MAX_CALLS: usize = 20_000;
/// Maximum number of values on a thread's stack.
const MAX_STACK: usize = 1_000_000;
/// Maximum nesting depth of callbacks from native functions.
pub(super) const MAX_NESTED: usize = 100;

/// Calls a function with arguments and returns its first result.
pub(crate) fn call_value(m: &mut Machine<'_>, function: Value, arguments: &[Value]) -> Result<Value, Fault> {
    let at = m.thread.stack.len();
    m.push(function);
    m.thread.stack.extend_from_slice(arguments);
    call_back(m, arguments.len())?;
    let first = m.thread.stack.get(at).copied();
    m.thread.stack.truncate(at);
    Ok(first.unwrap_or_default())
}

/// Calls a function from native code. The function and its `arguments` are on top of the stack and are
/// replaced by the results. Returns the number of results.
pub(crate) fn call_back(m: &mut Machine<'_>, arguments: usize) -> Result<usize, Fault> {
    if m.nested == MAX_NESTED {
        return Err(operation_error(m, "C stack overflow"));
    }
    let next = m.next;
    let running = m.running;
    m.nested += 1;
    if call(m, arguments, Count::ALL)? {
        if let Some(frame) = m.thread.frames.last_mut() {
            frame.from_native = true;
        }
        (m.dispatch)(m)?;
    }
    m.nested -= 1;
    m.next = next;
    m.running = running;
    Ok(m.thread.open)
}

/// Runs `call` in protected mode. On an error, `handle` maps the error value before the stack is unwound.
pub(crate) fn protect(
    m: &mut Machine<'_>,
    call: impl FnOnce(&mut Machine<'_>) -> Result<usize, Fault>,
    handle: impl FnOnce(&mut Machine<'_>, Value) -> Result<Value, Fault>,
) -> Result<Result<usize, Value>, Fault> {
    let frames = m.thread.frames.len();
    let stack = m.thread.stack.len();
    let next = m.next;
    let running = m.running;
    let nested = m.nested;
    let error = match call(m) {
        Ok(results) => return Ok(Ok(results)),
        Err(Fault::Error(error)) => handle(m, error)?,
        Err(fault) => return Err(fault),
    };
    m.thread.frames.truncate(frames);
    m.thread.stack.truncate(stack);
    m.next = next;
    m.running = running;
    m.nested = nested;
    Ok(Err(error))
}

/// Calls the function below the top `arguments` values. For a Lua function, pushes a frame and returns
/// true. A native function runs to completion and leaves its results on the stack.
#[inline]
pub(super) fn call(m: &mut Machine<'_>, arguments: usize, results: Count) -> Result<bool, Fault> {
    let at = m.thread.stack.len() - arguments - 1;
    let (id, arguments) = match m.thread.stack[at] {
        Value::Function(function) => (function, arguments),
        other => (callable(m, other, at, arguments)?, arguments + 1),
    };
    m.heap.budget.steps(1 + arguments / 8)?;
    match m.heap.code(id) {
        Code::Script(prototype) => {
            let base = arrange(m, at, arguments, prototype)?;
            m.thread.frames.push(Frame {
                prototype,
                function: id,
                next: prototype.start as usize,
                base,
                results_at: at,
                results,
                from_native: false,
                is_tail_call: false,
            });
            Ok(true)
        }
        Code::Native(Callable(native)) => {
            m.heap.budget.steps(m.library_call_steps)?;
            let running = m.running;
            m.running = Running::Native { from_script: running == Running::Script };
            let arguments = Arguments { first: at + 1, count: arguments, function: id };
            let count = native(m, arguments).map_err(|fault| note_yield(m, fault, at, results))?;
            m.running = running;
            m.leave_results(at, count, results);
            Ok(false)
        }
    }
}

/// Inserts the `__call` metamethod of `value` into the stack, below `value`.
fn callable(m: &mut Machine<'_>, value: Value, at: usize, arguments: usize) -> Result<FunctionId, Fault> {
    match m.metamethod(value, Known::Call) {
        Value::Function(function) => {
            m.thread.stack.insert(at, Value::Function(function));
            Ok(function)
        }
        _ => Err(type_error(m, "call", value, arguments)),
    }
}

/// Arranges a call's arguments so that the named parameters are on top of the stack, with any varargs
/// below them. Returns the index of the first parameter.
fn arrange(m: &mut Machine<'_>, at: usize, arguments: usize, prototype: Prototype) -> Result<usize, Fault> {
    let stack = &mut m.thread.stack;
    let parameters = usize::from(prototype.parameters);
    let mut base = at + 1;
    if arguments < parameters {
        stack.resize(base + parameters, Value::Nil);
    } else if prototype.is_vararg {
        stack[base..].rotate_left(parameters);
        base += arguments - parameters;
    } else {
        stack.truncate(base + parameters);
    }
    let length = stack.len();
    if m.thread.frames.len() >= MAX_CALLS || length > MAX_STACK {
        return Err(operation_error(m, "stack overflow"));
    }
    if length > m.thread.charged {
        m.heap.budget.bytes((length - m.thread.charged) * SLOT_BYTES)?;
        m.thread.charged = length;
    }
    Ok(base)
}

/// If `fault` is a yield, records where the results of the yielding call go when the coroutine resumes.
fn note_yield(m: &mut Machine<'_>, fault: Fault, results_at: usize, results: Count) -> Fault {
    if let Fault::Yield(_) = fault {
        m.thread.status = Status::Waiting { results_at, results };
    }
    fault
}
