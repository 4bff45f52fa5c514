//! Resuming and suspending coroutines.

use super::{
    calls::{MAX_NESTED, call_back},
    errors::operation_error,
    state::{Coroutine, Machine, Running},
};
use crate::{
    fault::Fault,
    thread::{Status, Thread},
    value::{ThreadId, Value},
};

/// Runs a coroutine until it yields, returns or fails. The inner result holds its values or its error.
pub(crate) fn resume(
    m: &mut Machine<'_>,
    id: ThreadId,
    arguments: &[Value],
) -> Result<Result<Vec<Value>, Value>, Fault> {
    let status = m.heap.thread(id).status;
    if let Status::Active | Status::Dead = status {
        let what = status_name(m, id);
        return m.heap.new_string(format!("cannot resume {what} coroutine").as_bytes()).map(Err);
    }
    if m.nested == MAX_NESTED {
        return Err(operation_error(m, "C stack overflow"));
    }
    std::mem::swap(&mut m.thread, m.heap.thread_mut(id));
    m.heap.thread_mut(id).status = Status::Active;
    let next = m.next;
    let running = m.running;
    let nested = m.nested;
    let coroutine = m.coroutine;
    m.coroutine = Some(Coroutine { thread: id, nested: nested + 1 });
    let outcome = resume_with(m, status, arguments);
    m.next = next;
    m.running = running;
    m.nested = nested;
    m.coroutine = coroutine;
    std::mem::swap(&mut m.thread, m.heap.thread_mut(id));
    let resumed = m.heap.thread_mut(id);
    let result = match outcome {
        Ok(()) => Ok(resumed.stack.split_off(0)),
        Err(Fault::Yield(count)) => {
            let first = resumed.stack.len() - count;
            Ok(resumed.stack.split_off(first))
        }
        Err(Fault::Error(error)) => Err(error),
        Err(fault) => return Err(fault),
    };
    if !matches!(outcome, Err(Fault::Yield(_))) {
        *resumed = Thread { status: Status::Dead, ..Thread::default() };
    }
    let uncharged = resumed.trim();
    m.heap.budget.memory.add(uncharged)?;
    Ok(result)
}

fn resume_with(m: &mut Machine<'_>, status: Status, arguments: &[Value]) -> Result<(), Fault> {
    m.thread.stack.extend_from_slice(arguments);
    if let Status::Waiting { results_at, results } = status {
        m.nested += 1;
        m.leave_results(results_at, arguments.len(), results);
        return (m.dispatch)(m);
    }
    call_back(m, arguments.len()).map(|_| ())
}

/// Whether a coroutine is running, with no native frame between its entry point and this call.
pub(crate) fn can_yield(m: &Machine<'_>) -> bool {
    m.coroutine.is_some_and(|coroutine| coroutine.nested == m.nested)
        && m.running == (Running::Native { from_script: true })
}

/// The result of `coroutine.status`.
pub(crate) fn status_name(m: &Machine<'_>, id: ThreadId) -> &'static str {
    match m.heap.thread(id).status {
        Status::New | Status::Waiting { .. } => "suspended",
        Status::Active if running_coroutine(m) == Some(id) => "running",
        Status::Active => "normal",
        Status::Dead => "dead",
    }
}

pub(crate) fn running_coroutine(m: &Machine<'_>) -> Option<ThreadId> {
    m.coroutine.map(|coroutine| coroutine.thread)
}
