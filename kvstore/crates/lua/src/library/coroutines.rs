//! The `coroutine` library.

use crate::{
    fault::Fault,
    machine::{
        Arguments, Callable, Machine, Native, coroutine, library_error, operation_error, wrong_argument,
    },
    value::{ThreadId, Value},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("create", create),
    ("resume", resume),
    ("running", running),
    ("status", status),
    ("wrap", wrap),
    ("yield", yield_values),
];

fn new_thread(m: &mut Machine<'_>, arguments: Arguments) -> Result<Value, Fault> {
    let function = m.argument(arguments, 0);
    if !m.heap.is_script_function(function) {
        return Err(wrong_argument(m, 0, "Lua function expected"));
    }
    m.heap.new_thread(function).map(Value::Thread)
}

fn create(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let thread = new_thread(m, arguments)?;
    m.give(thread)
}

fn thread(m: &mut Machine<'_>, arguments: Arguments) -> Result<ThreadId, Fault> {
    match m.argument(arguments, 0) {
        Value::Thread(thread) => Ok(thread),
        _ => Err(wrong_argument(m, 0, "coroutine expected")),
    }
}

fn resume(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let thread = thread(m, arguments)?;
    let passed = m.arguments(arguments)[1..].to_vec();
    let (succeeded, values) = match coroutine::resume(m, thread, &passed)? {
        Ok(values) => (true, values),
        Err(error) => (false, vec![error]),
    };
    m.push(Value::Boolean(succeeded));
    m.thread.stack.extend_from_slice(&values);
    Ok(values.len() + 1)
}

/// Returns a function that resumes a new coroutine and propagates its errors.
fn wrap(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let thread = new_thread(m, arguments)?;
    let function = m.heap.new_native(Callable(resume_wrapped), &[thread])?;
    m.give(function)
}

fn resume_wrapped(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let Value::Thread(thread) = m.heap.cell(m.heap.captured(arguments.function, 0)) else { return Ok(0) };
    let passed = m.arguments(arguments).to_vec();
    match coroutine::resume(m, thread, &passed)? {
        Ok(values) => {
            m.thread.stack.extend_from_slice(&values);
            Ok(values.len())
        }
        Err(Value::String(message)) => {
            let message = m.message(message)?;
            Err(library_error(m, &message))
        }
        Err(error) => Err(Fault::Error(error)),
    }
}

fn yield_values(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if coroutine::can_yield(m) {
        return Err(Fault::Yield(arguments.count));
    }
    Err(operation_error(m, "attempt to yield across metamethod/C-call boundary"))
}

fn running(m: &mut Machine<'_>, _: Arguments) -> Result<usize, Fault> {
    let running = coroutine::running_coroutine(m);
    m.give(running.map_or(Value::Nil, Value::Thread))
}

fn status(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let thread = thread(m, arguments)?;
    let status = coroutine::status_name(m, thread);
    m.give_string(status.as_bytes())
}
