//! A deterministic Lua 5.1 interpreter, independent of the store.
//!
//! Every replica executes the scripts in the log, so a script must have the same effects everywhere, and must
//! not be able to hang a node, crash it or exhaust its memory. Both properties hold by construction:
//!
//! - Nothing depends on randomness, time or memory addresses. Tables iterate in insertion order, the caller
//!   seeds `math.random`, and `^` and `math.exp` use a single portable implementation.
//! - Every step and every byte is metered: in the compiler, in pattern matching, in `cjson`, and wherever
//!   else a script controls the amount of work. Exceeding the [`Limits`] aborts the run, and `pcall` cannot
//!   catch that.
//! - Recursion that a script controls either uses the heap or is limited to a depth that fits the native
//!   stack.
//!
//! A [`Script`] is compiled once. An [`Interpreter`] runs it against a [`Host`], which executes its commands:
//!
//! ```
//! use bytes::BytesMut;
//! use kvstore_lua::{Host, Interpreter, Invocation, Script, Version};
//!
//! struct Echo;
//!
//! impl Host for Echo {
//!     fn call(&mut self, arguments: &[&[u8]], _: Version, reply: &mut BytesMut) -> u64 {
//!         kvstore_resp::write::bulk(reply, &arguments.concat());
//!         1
//!     }
//! }
//!
//! let script = Script::compile(b"return redis.call('GET', KEYS[1]) .. '!'").unwrap();
//! let mut reply = BytesMut::new();
//! let invocation = Invocation { keys: &[b"k"], ..Invocation::default() };
//! Interpreter::new().run(&script, &invocation, &mut Echo, &mut reply).unwrap();
//! assert_eq!(reply, "$5\r\nGETk!\r\n");
//! ```
//!
//! | Module | Responsibility |
//! |---|---|
//! | `lexer`, `compiler`, `chunk` | compiling source text to bytecode |
//! | `machine`, `thread` | executing bytecode: calls, operators, errors, coroutines |
//! | `heap`, `strings`, `table`, `value` | script data, all freed when the run ends |
//! | `library`, `options` | the standard library and its per-run state |
//! | `host`, `replies` | the interface to the store, and converting between Lua values and RESP |
//! | `budget` | step and memory limits |

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]
#![allow(clippy::float_cmp, reason = "numbers of scripts are compared as scripts do it")]

mod budget;
mod chunk;
mod compiler;
mod header;
mod heap;
mod host;
mod lexer;
mod library;
mod machine;
mod number;
mod options;
mod replies;
pub mod sha1;
mod strings;
mod table;
mod thread;
mod value;

use std::sync::Arc;

use bytes::BytesMut;

#[doc(hidden)]
pub use self::number::parse_prefix as parse_number;
use self::{
    budget::{Budget, Fault},
    chunk::Chunk,
    heap::Known,
    library::Globals,
    machine::{Heap, Machine, calls::call_value, execute, innermost_line},
    options::Options,
    thread::Thread,
    value::Value,
};
pub use self::{
    budget::{Exhausted, Limits},
    header::{Flags, NoScript},
    host::Host,
    library::REDIS_VERSION,
    options::Version,
};

/// Maximum size of a script. Compiling takes up to 70 ns and 8 bytes of memory per source byte.
const MAX_SOURCE_BYTES: usize = 16 << 20;

/// A compiled script.
#[derive(Clone, Debug)]
pub struct Script {
    chunk: Arc<Chunk>,
    sha: Arc<str>,
    flags: Flags,
}

impl Script {
    /// Compiles a script, which may start with a shebang line.
    pub fn compile(source: &[u8]) -> Result<Self, NoScript> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(NoScript(format!("ERR a script has at most {MAX_SOURCE_BYTES} bytes")));
        }
        let (flags, body) = header::read(source).map_err(NoScript)?;
        let chunk = compiler::compile(body, b"user_script".to_vec())
            .map_err(|error| NoScript(format!("ERR Error compiling script (new function): {error}")))?;
        Ok(Self { chunk: Arc::new(chunk), sha: sha1::hex(source).into(), flags })
    }

    /// The SHA-1 digest of the source, which clients use to identify the script.
    pub fn sha(&self) -> &str {
        &self.sha
    }

    /// The flags declared in the script's shebang.
    pub fn flags(&self) -> Flags {
        self.flags
    }

    /// Approximate memory use in bytes.
    pub fn size(&self) -> usize {
        self.chunk.size()
    }
}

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
    heap: Heap,
    globals: Globals,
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
        let mut heap = Heap::new();
        let globals = library::build(&mut heap);
        Self { heap, globals, thread: Thread::default() }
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
        let before = reply.len();
        self.heap.budget = Budget::new(invocation.limits);
        let thread = std::mem::take(&mut self.thread);
        let options = Options::new(invocation.seed);
        let mut machine = Machine::new(&mut self.heap, host, self.globals.names, options, thread, execute);
        let outcome = match start(&mut machine, script, invocation, &self.globals) {
            Ok(value) => replies::write_value(&mut machine, reply, value, 0),
            Err(fault) => Err(fault),
        };
        let outcome = match outcome {
            Ok(()) | Err(Fault::Yield(_)) => Ok(()),
            Err(Fault::Error(error)) => {
                write_error(&machine, script, error, reply);
                Ok(())
            }
            Err(Fault::Exhausted(what)) => {
                reply.truncate(before);
                Err(what)
            }
        };
        self.thread = machine.thread.emptied();
        self.heap.clear();
        outcome
    }
}

/// Sets `KEYS` and `ARGV`, runs the script, and returns its result.
fn start(
    m: &mut Machine<'_>,
    script: &Script,
    invocation: &Invocation<'_>,
    globals: &Globals,
) -> Result<Value, Fault> {
    m.heap.replace_with_strings(globals.keys, invocation.keys)?;
    m.heap.replace_with_strings(globals.arguments, invocation.arguments)?;
    let function = m.heap.load(&script.chunk)?;
    call_value(m, Value::Function(function), &[])
}

/// Appends the reply for an uncaught error, including the script's SHA-1 and the line that raised it.
fn write_error(m: &Machine<'_>, script: &Script, error: Value, reply: &mut BytesMut) {
    let text = |value| match value {
        Value::String(text) => Some(String::from_utf8_lossy(m.heap.strings.get(text)).into_owned()),
        _ => None,
    };
    let message = match error {
        Value::Table(table) => text(m.heap.get_known(table, Known::Err)),
        Value::Nil => Some("ERR nil".to_owned()),
        Value::Boolean(yes) => Some(format!("ERR {yes}")),
        Value::Number(number) => Some(format!("ERR {}", number::general(number, 14, false))),
        other => text(other).map(|text| format!("ERR {text}")),
    };
    let message = message.unwrap_or_else(|| format!("ERR the error is a {} value", error.type_name()));
    let place = innermost_line(m).map_or_else(String::new, |(name, line)| format!(", on @{name}:{line}."));
    kvstore_resp::write::error(reply, &format!("{message} script: {}{place}", script.sha));
}
