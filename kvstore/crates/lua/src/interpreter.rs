//! One run of a script or function, from its inputs to its reply.

use bytes::BytesMut;

use crate::{
    budget::{Budget, Limits},
    fault::{Exhausted, Fault},
    heap::Known,
    host::Host,
    library::{self, Environment, Globals},
    machine::{Heap, Machine, calls::call_value, execute, innermost_line},
    number,
    options::{Dialect, Options},
    replies,
    script::Script,
    thread::Thread,
    value::Value,
};

/// The inputs to one run of a script.
#[derive(Clone, Copy, Debug, Default)]
pub struct Invocation<'i> {
    /// The contents of `KEYS`.
    pub keys: &'i [&'i [u8]],
    /// The contents of `ARGV`.
    pub arguments: &'i [&'i [u8]],
    /// The seed for `math.random`.
    pub seed: u64,
    /// Resource limits for the run.
    pub limits: Limits,
}

/// Runs scripts one at a time. The library and some buffers are reused between runs, but no script state is.
pub struct Interpreter {
    pub(crate) heap: Heap,
    globals: Globals,
    pub(crate) dialect: Dialect,
    /// The main thread's buffers, kept for reuse between runs.
    thread: Thread,
}

impl Default for Interpreter {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Interpreter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Interpreter").finish_non_exhaustive()
    }
}

impl Interpreter {
    /// Creates an interpreter and builds its library.
    pub fn new() -> Self {
        Self::with_dialect(Dialect::default())
    }

    /// Like [`new`](Self::new), for a given dialect.
    pub fn with_dialect(dialect: Dialect) -> Self {
        Self::for_environment(Environment::Script, dialect)
    }

    pub(crate) fn for_environment(environment: Environment, dialect: Dialect) -> Self {
        let mut heap = Heap::new();
        let globals = library::build(&mut heap, environment, dialect);
        Self { heap, globals, dialect, thread: Thread::default() }
    }

    /// The number of steps that the last run left unused.
    pub fn steps_left(&self) -> u64 {
        self.heap.budget.steps_left()
    }

    /// Runs a script and appends its reply, which may be an error, as RESP3.
    ///
    /// If the script exceeds its limits, nothing is appended, and the caller must roll back the script's
    /// writes.
    pub fn run(
        &mut self,
        script: &Script,
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
        reply: &mut BytesMut,
    ) -> Result<(), Exhausted> {
        self.run_named(script.sha(), invocation, host, reply, |m, _| {
            let function = m.heap.load(&script.chunk)?;
            m.heap.strings.pin_all();
            call_value(m, Value::Function(function), &[])
        })
    }

    /// Calls `start` with the tables of keys and arguments, and appends its result to `reply`. Error messages
    /// identify the script or function as `name`.
    pub(crate) fn run_named(
        &mut self,
        name: &str,
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
        reply: &mut BytesMut,
        start: impl FnOnce(&mut Machine<'_>, [Value; 2]) -> Result<Value, Fault>,
    ) -> Result<(), Exhausted> {
        let before = reply.len();
        self.heap.budget = Budget::new(invocation.limits, host);
        let heap = ClearOnDrop(&mut self.heap);
        let thread = std::mem::take(&mut self.thread);
        let options = Options::new(invocation.seed, self.dialect, invocation.limits.steps);
        let mut machine = Machine::new(heap.0, host, self.globals.names, options, thread, execute);
        let outcome = set_inputs(machine.heap, invocation, &self.globals)
            .and_then(|inputs| start(&mut machine, inputs))
            .and_then(|value| replies::write_value(&mut machine, reply, value, 0));
        let outcome = match outcome {
            Err(Fault::Error(error)) => write_error(&mut machine, name, error, reply),
            other => other,
        };
        let outcome = match outcome {
            Err(Fault::Exhausted(what)) => {
                reply.truncate(before);
                Err(what)
            }
            _ => Ok(()),
        };
        self.thread = machine.thread.emptied();
        outcome
    }
}

/// Clears the heap when a run ends, even if the host unwinds out of it.
struct ClearOnDrop<'h>(&'h mut Heap);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.clear();
    }
}

fn set_inputs(heap: &mut Heap, invocation: &Invocation<'_>, globals: &Globals) -> Result<[Value; 2], Fault> {
    heap.replace_with_strings(globals.keys, invocation.keys)?;
    heap.replace_with_strings(globals.arguments, invocation.arguments)?;
    heap.strings.pin_all();
    Ok([globals.keys, globals.arguments].map(Value::Table))
}

/// The text of an uncaught error, including its error code, such as `ERR`.
pub(crate) fn error_message(heap: &Heap, error: Value) -> String {
    let text = |value| match value {
        Value::String(text) => Some(String::from_utf8_lossy(heap.strings.get(text)).into_owned()),
        _ => None,
    };
    let message = match error {
        Value::Table(table) => text(heap.get_known(table, Known::Err)),
        Value::Nil => Some("ERR nil".to_owned()),
        Value::Boolean(yes) => Some(format!("ERR {yes}")),
        Value::Number(number) => Some(format!("ERR {}", number::general(number, 14, false))),
        other => text(other).map(|text| format!("ERR {text}")),
    };
    message.unwrap_or_else(|| format!("ERR the error is a {} value", error.type_name()))
}

/// Appends the reply for an uncaught error, including the name of the script and the line that raised it.
fn write_error(m: &mut Machine<'_>, script: &str, error: Value, reply: &mut BytesMut) -> Result<(), Fault> {
    let text = if let Value::Table(table) = error { m.heap.get_known(table, Known::Err) } else { error };
    if let Value::String(text) = text {
        m.check_message(text)?;
    }
    let message = error_message(m.heap, error);
    let place = innermost_line(m).map_or_else(String::new, |(name, line)| format!(", on @{name}:{line}."));
    kvstore_resp::write::error(reply, &format!("{message} script: {script}{place}"));
    Ok(())
}
