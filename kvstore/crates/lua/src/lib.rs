//! A deterministic Lua 5.1 interpreter, independent of the store.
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
//! This crate is a part of `kvstore`, and exports what that needs. Only the items in this page's example, and the types
//! that `kvstore`'s own API uses, are stable. Any release may change the others.
//!
//! Every replica executes the scripts in the log, so a script must have the same effects everywhere, and must
//! not be able to hang a node, crash it or exhaust its memory. Both properties hold by construction:
//!
//! - Nothing depends on randomness, time or memory addresses. Tables iterate in insertion order, the caller
//!   seeds `math.random`, and `^` and `math.exp` use a single portable implementation.
//! - Every step and every byte is metered: in the compiler, in pattern matching, in `cjson`, and wherever
//!   else a script controls the amount of work. Exceeding the [`Limits`] aborts the run, and `pcall` cannot
//!   catch that.
//! - Scripts cannot observe garbage collection, and its schedule depends only on the script and its inputs.
//! - Recursion that a script controls either uses the heap or is limited to a depth that fits the native
//!   stack.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `script`, `functions`, `interpreter` | scripts, function libraries, and running them |
//! | `lexer`, `compiler`, `chunk` | compiling source text to bytecode |
//! | `machine`, `thread` | executing bytecode: calls, operators, errors, coroutines |
//! | `heap`, `strings`, `table`, `value` | script data, and the garbage collector |
//! | `library`, `options` | the standard library and its per-run state |
//! | `host`, `replies` | the interface to the store, and converting between Lua values and RESP |
//! | `budget`, `memory`, `fault` | step and memory limits, the schedule of collections, and why a run stops |
//!
//! # Why not another interpreter
//!
//! In C Lua, pattern matching and coroutines escape the instruction hook, a deep pattern overflows the native
//! stack, table order can depend on addresses, and `^` uses the platform's `pow`. The Rust interpreters that we
//! evaluated either lack parts of Lua 5.1 that Redis scripts need, or abort on such patterns. Ours meters
//! everything, including its libraries, and has no `unsafe` code.

#![forbid(unsafe_code)]
#![allow(clippy::cast_possible_wrap, reason = "lengths and counts are far below 2^63")]
#![allow(clippy::float_cmp, reason = "numbers of scripts are compared as scripts do it")]

mod budget;
mod chunk;
mod compiler;
mod fault;
mod functions;
mod header;
mod heap;
mod host;
mod interpreter;
mod lexer;
mod library;
mod machine;
mod memory;
mod number;
mod options;
mod replies;
mod script;
pub mod sha1;
mod strings;
mod table;
mod thread;
mod value;

pub use self::{
    budget::Limits,
    fault::Exhausted,
    functions::{Function, FunctionLibrary},
    header::{Flags, NoScript},
    host::Host,
    interpreter::{Interpreter, Invocation},
    library::REDIS_VERSION,
    memory::MemoryGate,
    number::parse_prefix as parse_number,
    options::{Dialect, Version},
    script::Script,
};
