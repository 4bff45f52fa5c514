//! The state of a run, and the calling convention for native functions, which are written in Rust.

#![allow(clippy::unnecessary_wraps, reason = "`give` and `give_all` produce the result of a native function")]

use bytes::BytesMut;

use crate::{
    chunk::Count,
    fault::Fault,
    heap::{self, Known},
    host::Host,
    number,
    options::Options,
    thread::Thread,
    value::{FunctionId, TableId, Text, ThreadId, Value},
};

pub(crate) type Heap = heap::Heap<Callable>;

/// The location of a call's arguments on the stack, and the function that was called.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arguments {
    pub(crate) first: usize,
    pub(crate) count: usize,
    pub(crate) function: FunctionId,
}

/// A native function pushes its results and returns their count.
pub(crate) type Native = fn(&mut Machine<'_>, Arguments) -> Result<usize, Fault>;

/// A native function as stored in the heap.
#[derive(Clone, Copy)]
pub(crate) struct Callable(pub(crate) Native);

/// The dispatch loop. An instruction can invoke a metamethod or `pcall`, which re-enters the loop. The
/// `calls` module is a layer below `execute`, so it reaches the loop through this function pointer.
type Dispatch = fn(&mut Machine<'_>) -> Result<(), Fault>;

/// The running coroutine, and the depth of native callbacks at which it was resumed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Coroutine {
    pub(super) thread: ThreadId,
    pub(super) nested: usize,
}

/// The kind of code that is executing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Running {
    Script,
    /// A native function, called either by Lua code or by another native function.
    Native {
        from_script: bool,
    },
}

/// The state of one run of a script.
pub(crate) struct Machine<'r> {
    pub(crate) heap: &'r mut Heap,
    pub(crate) host: &'r mut dyn Host,
    pub(crate) thread: Thread,
    pub(super) dispatch: Dispatch,
    /// The running coroutine, or `None` on the main thread.
    pub(super) coroutine: Option<Coroutine>,
    /// Index of the next instruction.
    pub(super) next: usize,
    pub(super) running: Running,
    /// Current nesting depth of callbacks from native functions.
    pub(super) nested: usize,
    /// The value of [`Host::library_call_steps`].
    pub(super) library_call_steps: usize,
    pub(crate) globals: TableId,
    pub(crate) options: Options,
    /// Reusable buffer for command replies.
    pub(crate) reply: BytesMut,
}

impl<'r> Machine<'r> {
    pub(crate) fn new(
        heap: &'r mut Heap,
        host: &'r mut dyn Host,
        globals: TableId,
        options: Options,
        thread: Thread,
        dispatch: Dispatch,
    ) -> Self {
        Self {
            library_call_steps: host.library_call_steps() as usize,
            heap,
            host,
            thread,
            dispatch,
            coroutine: None,
            next: 0,
            running: Running::Native { from_script: false },
            nested: 0,
            globals,
            options,
            reply: BytesMut::new(),
        }
    }

    /// Collects garbage if a collection is due, or would be after allocating `upcoming` bytes. Afterwards,
    /// only values on a stack or in the heap are valid. Any callback may call this too.
    #[inline]
    pub(crate) fn collect_if_due(&mut self, upcoming: usize) -> Result<(), Fault> {
        if self.heap.budget.memory.is_due(upcoming) { self.collect(upcoming) } else { Ok(()) }
    }

    #[cold]
    fn collect(&mut self, upcoming: usize) -> Result<(), Fault> {
        let live = heap::collect(self.heap, &mut self.thread);
        self.heap.budget.memory.collected(live, upcoming)
    }

    /// Runs `callback` while keeping `value` alive and up to date.
    pub(crate) fn keeping<R>(&mut self, value: &mut Value, callback: impl FnOnce(&mut Self) -> R) -> R {
        self.heap.roots.push(*value);
        let result = callback(self);
        *value = self.heap.roots.pop().unwrap_or_default();
        result
    }

    /// Runs `callback` while counting a native function's buffer of `bytes` as live memory.
    pub(crate) fn buffering<R>(&mut self, bytes: usize, callback: impl FnOnce(&mut Self) -> R) -> R {
        self.heap.buffered_bytes += bytes;
        let result = callback(self);
        self.heap.buffered_bytes -= bytes;
        result
    }

    #[inline]
    pub(crate) fn push(&mut self, value: Value) {
        self.thread.stack.push(value);
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Value {
        self.thread.stack.pop().unwrap_or_default()
    }

    /// Resolves a possibly open count to the actual number of values.
    pub(super) const fn count(&self, count: Count) -> usize {
        count.fixed() + if count.is_open() { self.thread.open } else { 0 }
    }

    /// Moves the top `count` values down to `at`, then truncates them or pads them with `nil` to match
    /// `wanted`.
    #[inline]
    pub(super) fn leave_results(&mut self, at: usize, count: usize, wanted: Count) {
        let stack = &mut self.thread.stack;
        let from = stack.len() - count;
        if count == 1 && wanted == Count::ONE {
            stack[at] = stack[from];
            stack.truncate(at + 1);
            return;
        }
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

    /// The argument at `place`, or `nil` if it is absent.
    pub(crate) fn argument(&self, arguments: Arguments, place: usize) -> Value {
        if place < arguments.count { self.thread.stack[arguments.first + place] } else { Value::Nil }
    }

    pub(crate) fn arguments(&self, arguments: Arguments) -> &[Value] {
        &self.thread.stack[arguments.first..arguments.first + arguments.count]
    }

    /// Pushes a single result and returns the result count.
    pub(crate) fn give(&mut self, value: Value) -> Result<usize, Fault> {
        self.push(value);
        Ok(1)
    }

    pub(crate) fn give_all<const N: usize>(&mut self, values: [Value; N]) -> Result<usize, Fault> {
        self.thread.stack.extend(values);
        Ok(N)
    }

    pub(crate) fn give_number(&mut self, number: f64) -> Result<usize, Fault> {
        self.give(Value::Number(number))
    }

    pub(crate) fn give_string(&mut self, bytes: &[u8]) -> Result<usize, Fault> {
        let string = self.heap.new_string(bytes)?;
        self.give(string)
    }

    pub(crate) fn metatable(&self, value: Value) -> Option<TableId> {
        match value {
            Value::Table(table) => self.heap.table(table).metatable,
            Value::String(_) => self.heap.string_metatable,
            _ => None,
        }
    }

    pub(crate) fn metamethod(&self, value: Value, name: Known) -> Value {
        self.metatable(value).map_or(Value::Nil, |metatable| self.heap.get_known(metatable, name))
    }

    /// Coerces a number or a numeric string to a number.
    pub(crate) fn as_number(&mut self, value: Value) -> Result<Option<f64>, Fault> {
        Ok(match value {
            Value::Number(number) => Some(number),
            Value::String(text) => {
                self.heap.budget.steps(text.len() / 4)?;
                number::parse(self.heap.strings.get(text))
            }
            _ => None,
        })
    }

    /// Fails unless there is memory for turning `text` into an error message. That makes up to three copies, in
    /// which each invalid byte takes three.
    pub(crate) fn check_message(&mut self, text: Text) -> Result<(), Fault> {
        self.heap.budget.memory.check(text.len().saturating_mul(9))
    }

    /// `text` for use in an error message.
    pub(crate) fn message(&mut self, text: Text) -> Result<String, Fault> {
        self.check_message(text)?;
        Ok(String::from_utf8_lossy(self.heap.strings.get(text)).into_owned())
    }

    pub(crate) fn number_text(&mut self, number: f64) -> Result<Text, Fault> {
        self.heap.budget.steps(number::steps(number))?;
        self.heap.budget.bytes(number::MAX_BYTES)?;
        Ok(self.heap.strings.join_number(Text::default(), number))
    }
}
