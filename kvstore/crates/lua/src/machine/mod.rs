//! The virtual machine.
//!
//! Calls between Lua functions use no native stack. Native functions that call back into the machine
//! (`pcall`, `table.sort`, metamethod dispatch and so on) do, so their nesting depth is limited.

mod coroutine;
mod errors;
mod execute;
mod native;
mod operators;

use bytes::BytesMut;

use self::coroutine::Coroutine;
pub(super) use self::native::{Arguments, Callable, Native};
use super::{
    Host,
    budget::Fault,
    chunk::{Count, Prototype},
    heap::{self, Code, Known},
    options::Options,
    thread::{Frame, Thread},
    value::{FunctionId, TableId, VALUE_BYTES, Value},
};

pub(super) type Heap = heap::Heap<Callable>;

/// Maximum number of Lua frames per thread.
const MAX_CALLS: usize = 20_000;
/// Maximum number of values on a thread's stack.
const MAX_STACK: usize = 1_000_000;
/// Maximum nesting depth of callbacks from native functions.
const MAX_NESTED: usize = 100;

/// The kind of code that is executing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Running {
    Script,
    /// A native function, called either by Lua code or by another native function.
    Native {
        from_script: bool,
    },
}

/// The state of one run of a script.
pub(super) struct Machine<'r> {
    pub(super) heap: &'r mut Heap,
    pub(super) host: &'r mut dyn Host,
    pub(super) thread: Thread,
    /// The running coroutine, or `None` on the main thread.
    coroutine: Option<Coroutine>,
    /// Index of the next instruction.
    next: usize,
    running: Running,
    /// Current nesting depth of callbacks from native functions.
    nested: usize,
    pub(super) globals: TableId,
    pub(super) options: Options,
    /// Reusable buffer for command replies.
    pub(super) reply: BytesMut,
}

impl<'r> Machine<'r> {
    pub(super) fn new(
        heap: &'r mut Heap,
        host: &'r mut dyn Host,
        globals: TableId,
        options: Options,
        thread: Thread,
    ) -> Self {
        Self {
            heap,
            host,
            thread,
            coroutine: None,
            next: 0,
            running: Running::Native { from_script: false },
            nested: 0,
            globals,
            options,
            reply: BytesMut::new(),
        }
    }

    pub(super) fn push(&mut self, value: Value) {
        self.thread.stack.push(value);
    }

    fn pop(&mut self) -> Value {
        self.thread.stack.pop().unwrap_or_default()
    }

    /// Resolves a possibly open count to the actual number of values.
    const fn count(&self, count: Count) -> usize {
        count.fixed() + if count.is_open() { self.thread.open } else { 0 }
    }

    /// Calls a function with arguments and returns its first result.
    pub(super) fn call_value(&mut self, function: Value, arguments: &[Value]) -> Result<Value, Fault> {
        let at = self.thread.stack.len();
        self.push(function);
        self.thread.stack.extend_from_slice(arguments);
        self.call_back(arguments.len())?;
        let first = self.thread.stack.get(at).copied();
        self.thread.stack.truncate(at);
        Ok(first.unwrap_or_default())
    }

    /// Calls a function from native code. The function and its `arguments` are on top of the stack and are
    /// replaced by the results. Returns the number of results.
    pub(super) fn call_back(&mut self, arguments: usize) -> Result<usize, Fault> {
        if self.nested == MAX_NESTED {
            return Err(self.operation_error("C stack overflow"));
        }
        let (next, running) = (self.next, self.running);
        self.nested += 1;
        if self.call(arguments, Count::ALL)? {
            if let Some(frame) = self.thread.frames.last_mut() {
                frame.from_native = true;
            }
            self.execute()?;
        }
        self.nested -= 1;
        (self.next, self.running) = (next, running);
        Ok(self.thread.open)
    }

    /// Runs `call` in protected mode. On an error, `handle` maps the error value before the stack is unwound.
    pub(super) fn protect(
        &mut self,
        call: impl FnOnce(&mut Self) -> Result<usize, Fault>,
        handle: impl FnOnce(&mut Self, Value) -> Result<Value, Fault>,
    ) -> Result<Result<usize, Value>, Fault> {
        let (frames, stack) = (self.thread.frames.len(), self.thread.stack.len());
        let (next, running, nested) = (self.next, self.running, self.nested);
        let error = match call(self) {
            Ok(results) => return Ok(Ok(results)),
            Err(Fault::Error(error)) => handle(self, error)?,
            Err(fault) => return Err(fault),
        };
        self.thread.frames.truncate(frames);
        self.thread.stack.truncate(stack);
        (self.next, self.running, self.nested) = (next, running, nested);
        Ok(Err(error))
    }

    /// Calls the function below the top `arguments` values. For a Lua function, pushes a frame and returns
    /// true. A native function runs to completion and leaves its results on the stack.
    fn call(&mut self, arguments: usize, results: Count) -> Result<bool, Fault> {
        let at = self.thread.stack.len() - arguments - 1;
        let (id, arguments) = match self.thread.stack[at] {
            Value::Function(function) => (function, arguments),
            other => (self.callable(other, at, arguments)?, arguments + 1),
        };
        self.heap.budget.steps(1 + arguments / 8)?;
        let function = self.heap.function(id);
        match function.code {
            Code::Script(prototype) => {
                let base = self.arrange(at, arguments, prototype)?;
                self.thread.frames.push(Frame {
                    prototype,
                    captures: function.captures,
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
                let running = self.running;
                self.running = Running::Native { from_script: running == Running::Script };
                let arguments = Arguments { first: at + 1, count: arguments, captures: function.captures };
                let count = native(self, arguments).map_err(|fault| self.note_yield(fault, at, results))?;
                self.running = running;
                self.leave_results(at, count, results);
                Ok(false)
            }
        }
    }

    /// Inserts the `__call` metamethod of `value` below it on the stack.
    fn callable(&mut self, value: Value, at: usize, arguments: usize) -> Result<FunctionId, Fault> {
        match self.metamethod(value, Known::Call) {
            Value::Function(function) => {
                self.thread.stack.insert(at, Value::Function(function));
                Ok(function)
            }
            _ => Err(self.type_error("call", value, arguments)),
        }
    }

    /// Arranges a call's arguments so that the named parameters are on top of the stack, with any varargs
    /// below them. Returns the index of the first parameter.
    fn arrange(&mut self, at: usize, arguments: usize, prototype: Prototype) -> Result<usize, Fault> {
        let stack = &mut self.thread.stack;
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
        if self.thread.frames.len() >= MAX_CALLS || length > MAX_STACK {
            return Err(self.operation_error("stack overflow"));
        }
        if length > self.thread.charged {
            self.heap.budget.bytes((length - self.thread.charged) * VALUE_BYTES * 2)?;
            self.thread.charged = length;
        }
        Ok(base)
    }

    /// Moves the top `count` values down to `at`, then truncates them or pads them with `nil` to match
    /// `wanted`.
    pub(super) fn leave_results(&mut self, at: usize, count: usize, wanted: Count) {
        let stack = &mut self.thread.stack;
        let from = stack.len() - count;
        if from > at {
            stack.copy_within(from.., at);
            stack.truncate(at + count);
        }
        if wanted.is_open() {
            self.thread.open = count;
        } else {
            stack.resize(at + wanted.fixed(), Value::Nil);
        }
    }
}
