//! Executes compiled scripts.
//!
//! Calls between functions of scripts take no room on the thread's own stack. Functions of the library that call back
//! (`pcall`, `table.sort`, metamethods, ...) do, so they nest only up to a limit.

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

/// What the machine works on.
pub(super) type Heap = heap::Heap<Callable>;

/// How many functions of scripts may be under way in a thread.
const MAX_CALLS: usize = 20_000;
/// How many values a thread may keep.
const MAX_STACK: usize = 1_000_000;
/// How many functions of the library may have called back.
const MAX_NESTED: usize = 100;

/// Whose code runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Running {
    Script,
    /// A function of the library that a script called, or that another such function called.
    Native {
        from_script: bool,
    },
}

/// One run of a script.
pub(super) struct Machine<'r> {
    pub(super) heap: &'r mut Heap,
    pub(super) host: &'r mut dyn Host,
    pub(super) thread: Thread,
    /// The coroutine that runs, if it is not the script itself.
    coroutine: Option<Coroutine>,
    /// The next instruction.
    next: usize,
    running: Running,
    /// How many functions of the library have called back.
    nested: usize,
    pub(super) globals: TableId,
    pub(super) options: Options,
    /// Memory for the replies of commands.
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

    /// How many values an instruction takes.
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

    /// Calls the function that lies below so many arguments, from the library. Its results take their place; returns
    /// how many they are.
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

    /// Runs `call` so that an error in it goes no further: `handle` makes the results of it, while the calls that led
    /// to it are still there.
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

    /// Calls the function that lies below so many arguments. Returns whether it is one of a script, which has begun
    /// then; one of the library is done, and its results are there.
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

    /// What `__call` of a value says, put below it.
    fn callable(&mut self, value: Value, at: usize, arguments: usize) -> Result<FunctionId, Fault> {
        match self.metamethod(value, Known::Call) {
            Value::Function(function) => {
                self.thread.stack.insert(at, Value::Function(function));
                Ok(function)
            }
            _ => Err(self.type_error("call", value, arguments)),
        }
    }

    /// Has the parameters of a function lie at the top of the stack, and below them the arguments that have no name.
    /// Returns where they begin.
    fn arrange(&mut self, at: usize, arguments: usize, prototype: Prototype) -> Result<usize, Fault> {
        let stack = &mut self.thread.stack;
        let parameters = usize::from(prototype.parameters);
        let mut base = at + 1;
        if arguments < parameters {
            stack.resize(base + parameters, Value::Nil);
        } else if prototype.takes_rest {
            stack[base..].rotate_left(parameters);
            base += arguments - parameters;
        } else {
            stack.truncate(base + parameters);
        }
        let length = stack.len();
        if self.thread.frames.len() >= MAX_CALLS || length > MAX_STACK {
            return Err(self.operation_error("stack overflow"));
        }
        if length > self.thread.paid {
            self.heap.budget.bytes((length - self.thread.paid) * VALUE_BYTES * 2)?;
            self.thread.paid = length;
        }
        Ok(base)
    }

    /// Moves the last `count` values to where a function was, and makes them as many as wanted.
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
