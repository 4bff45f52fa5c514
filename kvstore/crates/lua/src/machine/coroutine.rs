//! Resuming and suspending coroutines.

use super::{Machine, Running};
use crate::{
    budget::Fault,
    chunk::Count,
    thread::{Status, Thread},
    value::{ThreadId, Value},
};

/// The running coroutine, and the depth of native callbacks at which it was resumed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Coroutine {
    thread: ThreadId,
    nested: usize,
}

impl Machine<'_> {
    /// Runs a coroutine until it yields, returns or fails. The inner result holds its values or its error.
    pub(crate) fn resume(
        &mut self,
        id: ThreadId,
        arguments: &[Value],
    ) -> Result<Result<Vec<Value>, Value>, Fault> {
        let place = id.0 as usize;
        let status = self.heap.threads[place].status;
        if let Status::Active | Status::Dead = status {
            let what = self.status_name(id);
            return self.heap.new_string(format!("cannot resume {what} coroutine").as_bytes()).map(Err);
        }
        if self.nested == super::MAX_NESTED {
            return Err(self.operation_error("C stack overflow"));
        }
        let resumed = std::mem::replace(
            &mut self.heap.threads[place],
            Thread { status: Status::Active, ..Thread::default() },
        );
        let outer = std::mem::replace(&mut self.thread, resumed);
        let (next, running, nested, coroutine) = (self.next, self.running, self.nested, self.coroutine);
        self.coroutine = Some(Coroutine { thread: id, nested: nested + 1 });
        let outcome = self.resume_with(status, arguments);
        (self.next, self.running, self.nested, self.coroutine) = (next, running, nested, coroutine);
        let mut resumed = std::mem::replace(&mut self.thread, outer);
        let result = match outcome {
            Ok(()) => Ok(resumed.stack.split_off(0)),
            Err(Fault::Yield(count)) => {
                let handed = resumed.stack.len() - count;
                Ok(resumed.stack.split_off(handed))
            }
            Err(Fault::Error(error)) => Err(error),
            Err(fault) => return Err(fault),
        };
        if !matches!(outcome, Err(Fault::Yield(_))) {
            resumed = Thread { status: Status::Dead, ..Thread::default() };
        }
        self.heap.threads[place] = resumed;
        Ok(result)
    }

    fn resume_with(&mut self, status: Status, arguments: &[Value]) -> Result<(), Fault> {
        self.thread.stack.extend_from_slice(arguments);
        if let Status::Waiting { results_at, results } = status {
            self.nested += 1;
            self.leave_results(results_at, arguments.len(), results);
            return self.execute();
        }
        self.call_back(arguments.len()).map(|_| ())
    }

    /// If `fault` is a yield, records where the results of the yielding call go when the coroutine resumes.
    pub(super) fn note_yield(&mut self, fault: Fault, results_at: usize, results: Count) -> Fault {
        if let Fault::Yield(_) = fault {
            self.thread.status = Status::Waiting { results_at, results };
        }
        fault
    }

    /// Whether a coroutine is running, with no native frame between its entry point and this call.
    pub(crate) fn can_yield(&self) -> bool {
        self.coroutine.is_some_and(|coroutine| coroutine.nested == self.nested)
            && self.running == (Running::Native { from_script: true })
    }

    /// The result of `coroutine.status`.
    pub(crate) fn status_name(&self, id: ThreadId) -> &'static str {
        match self.heap.threads[id.0 as usize].status {
            Status::New | Status::Waiting { .. } => "suspended",
            Status::Active if self.running_coroutine() == Some(id) => "running",
            Status::Active => "normal",
            Status::Dead => "dead",
        }
    }

    pub(crate) fn running_coroutine(&self) -> Option<ThreadId> {
        self.coroutine.map(|coroutine| coroutine.thread)
    }
}
