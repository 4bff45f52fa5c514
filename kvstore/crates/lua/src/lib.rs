//! An interpreter of Lua 5.1 that gives the same on every machine. It knows nothing of the store.
//!
//! Every replica runs the scripts of the log, so a script's effects must not depend on where it runs, and no script may
//! hang, crash or fill a node. Both hold by construction:
//!
//! - Nothing is random, timed or ordered by addresses: tables are walked in the order of insertion, `math.random` has
//!   the seed that the caller gives, `^` and `math.exp` have one portable source.
//! - Every step and every byte is counted, in the compiler, in patterns, in `cjson` and wherever else a script decides
//!   how much there is to do. When the [`Limits`] are reached the run ends, and `pcall` does not catch that.
//! - What a script can nest as it likes takes entries of lists, or is limited to a depth that fits the thread's stack.
//!
//! A [`Script`] is compiled once; an [`Interpreter`] runs it for a [`Host`], which executes the commands:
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
//! | module | what it holds |
//! |---|---|
//! | `lexer`, `compiler`, `chunk` | from the text to instructions |
//! | `machine`, `thread` | the instructions' execution: calls, operators, errors, coroutines |
//! | `heap`, `strings`, `table`, `value` | what scripts work on; all of it ends with the run |
//! | `library`, `options` | the functions that scripts can call, and what they remember |
//! | `replies` | between values and the protocol |
//! | `budget` | steps and bytes |

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]
#![allow(clippy::float_cmp, reason = "numbers of scripts are compared as scripts do it")]

mod budget;
mod chunk;
mod compiler;
mod header;
mod heap;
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
    machine::{Heap, Machine},
    options::Options,
    thread::Thread,
    value::Value,
};
pub use self::{
    budget::{Exhausted, Limits},
    header::Flags,
    library::REDIS_VERSION,
    options::Version,
};

/// What executes the commands of a script.
pub trait Host {
    /// Executes `redis.call`: the command's name and operands. Appends the reply, also an error, in version 3 of the
    /// protocol. Commands whose replies have another *shape* in version 2 use the one of `version`; kinds of values
    /// are translated for the script.
    ///
    /// Returns how many steps the command took; they count against the script's.
    fn call(&mut self, arguments: &[&[u8]], version: Version, reply: &mut BytesMut) -> u64;

    /// Takes a line for the log; `level` is 0 for debugging to 3 for warnings.
    fn log(&mut self, level: u8, message: &[u8]) {
        let _ = (level, message);
    }
}

/// A text is no script. The error is the reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NoScript(String);

/// How long a script's text may be: a byte takes up to 70 ns and 8 bytes when it is compiled.
const MAX_SOURCE_BYTES: usize = 1 << 20;

/// A compiled script.
#[derive(Clone, Debug)]
pub struct Script {
    chunk: Arc<Chunk>,
    sha: Arc<str>,
    flags: Flags,
}

impl Script {
    /// Compiles a source text.
    pub fn compile(source: &[u8]) -> Result<Self, NoScript> {
        if source.len() > MAX_SOURCE_BYTES {
            return Err(NoScript(format!("ERR a script has at most {MAX_SOURCE_BYTES} bytes")));
        }
        let (flags, body) = header::read(source).map_err(NoScript)?;
        let chunk = compiler::compile(body, b"user_script".to_vec())
            .map_err(|error| NoScript(format!("ERR Error compiling script (new function): {error}")))?;
        Ok(Self { chunk: Arc::new(chunk), sha: sha1::hex(source).into(), flags })
    }

    /// The SHA-1 of its text, by which clients name it.
    pub fn sha(&self) -> &str {
        &self.sha
    }

    /// What it says about itself.
    pub fn flags(&self) -> Flags {
        self.flags
    }

    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        self.chunk.size()
    }
}

/// What a script is run with.
#[derive(Clone, Copy, Debug, Default)]
pub struct Invocation<'i> {
    /// `KEYS`.
    pub keys: &'i [&'i [u8]],
    /// `ARGV`.
    pub arguments: &'i [&'i [u8]],
    /// What `math.random` begins with.
    pub seed: u64,
    /// What the run may use.
    pub limits: Limits,
}

/// Runs scripts, one after the other. It keeps the library and some memory from run to run, and nothing of a script.
pub struct Interpreter {
    heap: Heap,
    globals: Globals,
    /// The main thread's memory between two runs.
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
    /// An interpreter with its library.
    pub fn new() -> Self {
        let mut heap = Heap::new();
        let globals = library::build(&mut heap);
        Self { heap, globals, thread: Thread::default() }
    }

    /// How many steps the last run has left.
    pub fn steps_left(&self) -> u64 {
        self.heap.budget.steps_left()
    }

    /// Runs a script and appends its reply, also an error, in version 3 of the protocol.
    ///
    /// If the script exhausts its limits nothing is appended, and the caller takes back what its commands have changed.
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
        let mut machine =
            Machine::new(&mut self.heap, host, self.globals.names, Options::new(invocation.seed), thread);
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

/// Runs a script up to its result.
fn start(
    m: &mut Machine<'_>,
    script: &Script,
    invocation: &Invocation<'_>,
    globals: &Globals,
) -> Result<Value, Fault> {
    m.heap.replace_with_strings(globals.keys, invocation.keys)?;
    m.heap.replace_with_strings(globals.arguments, invocation.arguments)?;
    let function = m.heap.load(&script.chunk)?;
    m.call_value(Value::Function(function), &[])
}

/// Appends an error that nothing has caught, with the script and the line where it was raised.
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
    let place = m.innermost_line().map_or_else(String::new, |(name, line)| format!(", on @{name}:{line}."));
    kvstore_resp::write::error(reply, &format!("{message} script: {}{place}", script.sha));
}
