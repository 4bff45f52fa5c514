//! The library functions that scripts can call, and their argument handling.
//!
//! Every function charges steps and bytes in proportion to its work, so no input can make one run for long.

#![allow(clippy::unnecessary_wraps, reason = "all functions of the library have one type")]

mod base;
mod bits;
mod check;
mod coroutines;
mod format;
mod json;
mod math;
mod msgpack;
mod os;
mod pattern;
mod redis;
mod register;
mod search;
mod strings;
mod structs;
mod tables;

pub use self::redis::REDIS_VERSION;
pub(super) use self::register::{Registered, Registry};
use super::{
    budget::Budget,
    fault::Fault,
    machine::{Callable, Heap, Native},
    options::Dialect,
    value::{TableId, Value},
};

/// A library module: its name, functions and constants.
type Table = (&'static str, &'static [(&'static str, Native)], &'static [(&'static str, Value)]);

const TABLES: [Table; 8] = [
    ("string", strings::FUNCTIONS, &[]),
    ("table", tables::FUNCTIONS, &[]),
    ("math", math::FUNCTIONS, math::CONSTANTS),
    ("coroutine", coroutines::FUNCTIONS, &[]),
    ("bit", bits::FUNCTIONS, &[]),
    ("struct", structs::FUNCTIONS, &[]),
    ("cjson", json::FUNCTIONS, json::CONSTANTS),
    ("cmsgpack", msgpack::FUNCTIONS, &[]),
];

/// The kind of code that a standard library is built for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Environment {
    Script,
    Function,
}

/// The global table, and the `KEYS` and `ARGV` tables that each run fills in. A function called with `FCALL`
/// receives those two tables as arguments instead of as global variables.
#[derive(Clone, Copy, Debug)]
pub(super) struct Globals {
    pub(super) names: TableId,
    pub(super) keys: TableId,
    pub(super) arguments: TableId,
}

/// Builds the library in `heap` and freezes it.
pub(super) fn build(heap: &mut Heap, environment: Environment, dialect: Dialect) -> Globals {
    match fill_all(heap, environment, dialect) {
        Ok(globals) => globals,
        Err(fault) => unreachable!("nothing limits how the library is built: {fault:?}"),
    }
}

fn fill_all(heap: &mut Heap, environment: Environment, dialect: Dialect) -> Result<Globals, Fault> {
    let names = fill(heap, base::FUNCTIONS, &[])?;
    for (name, functions, constants) in TABLES {
        let table = fill(heap, functions, constants)?;
        heap.set_named(names, name.as_bytes(), Value::Table(table))?;
        if name == "string" {
            let metatable = fill(heap, &[], &[("__index", Value::Table(table))])?;
            heap.string_metatable = Some(metatable);
        }
        if name == "cjson" && dialect >= Dialect::Redis8 {
            add_functions(heap, table, json::SINCE_REDIS_8)?;
        }
    }
    if dialect >= Dialect::Redis8 {
        let table = fill(heap, os::FUNCTIONS, &[])?;
        heap.set_named(names, b"os", Value::Table(table))?;
    }
    let mut functions = redis::FUNCTIONS.to_vec();
    if environment == Environment::Function {
        functions.retain(|(name, _)| !redis::ONLY_IN_SCRIPTS.contains(name));
    }
    if dialect >= Dialect::Redis74 {
        functions.push(redis::ACL_CHECK);
    }
    let table = add_redis_table(heap, names, &functions, redis::CONSTANTS)?;
    if dialect >= Dialect::Redis8 {
        add_valkey_names(heap, names, table)?;
    }
    let version = heap.new_string(b"Lua 5.1")?;
    heap.set_named(names, b"_VERSION", version)?;
    heap.set_named(names, b"_G", Value::Table(names))?;
    reject_missing_names(heap, names)?;
    // Each run replaces the contents of these two tables.
    let keys = heap.new_table(0, 0)?;
    let arguments = heap.new_table(0, 0)?;
    if environment != Environment::Function {
        heap.set_named(names, b"KEYS", Value::Table(keys))?;
        heap.set_named(names, b"ARGV", Value::Table(arguments))?;
    }
    heap.finish_library();
    Ok(Globals { names, keys, arguments })
}

/// Builds the global table in which the top level of a function library runs. As in Redis, it has only a
/// small `redis` table. `redis.register_function` adds to `registry`.
pub(super) fn build_for_loading(
    heap: &mut Heap,
    registry: Registry,
    dialect: Dialect,
) -> Result<TableId, Fault> {
    let names = heap.new_table(0, 1)?;
    let levels: Vec<_> =
        redis::CONSTANTS.iter().filter(|(name, _)| !name.starts_with("REPL_")).copied().collect();
    let table = add_redis_table(heap, names, &[("log", redis::log)], &levels)?;
    let register = registry.register_function(heap)?;
    heap.set_named(table, b"register_function", register)?;
    if dialect >= Dialect::Redis8 {
        // Not charged: a library's size and cost must not depend on the dialect in which a replica loaded it.
        let budget = std::mem::replace(&mut heap.budget, Budget::UNLIMITED);
        add_valkey_names(heap, names, table)?;
        heap.budget = budget;
    }
    for table in [names, table] {
        reject_missing_names(heap, table)?;
        heap.table_mut(table).frozen = true;
    }
    Ok(names)
}

fn add_redis_table(
    heap: &mut Heap,
    globals: TableId,
    functions: &[(&str, Native)],
    constants: &[(&str, Value)],
) -> Result<TableId, Fault> {
    let table = fill(heap, functions, constants)?;
    let version = heap.new_string(REDIS_VERSION.as_bytes())?;
    heap.set_named(table, b"REDIS_VERSION", version)?;
    heap.set_named(globals, b"redis", Value::Table(table))?;
    Ok(table)
}

/// Adds Valkey's fields to the `redis` table, and makes `server` another name for it.
fn add_valkey_names(heap: &mut Heap, globals: TableId, table: TableId) -> Result<(), Fault> {
    for (name, text) in redis::VALKEY_STRINGS {
        let text = heap.new_string(text.as_bytes())?;
        heap.set_named(table, name.as_bytes(), text)?;
    }
    heap.set_named(table, b"VALKEY_VERSION_NUM", redis::VALKEY_VERSION_NUM)?;
    heap.set_named(globals, b"server", Value::Table(table))
}

/// Makes it an error to read a name that `table` does not have.
fn reject_missing_names(heap: &mut Heap, table: TableId) -> Result<(), Fault> {
    let metatable = fill(heap, &[("__index", base::missing_global)], &[])?;
    heap.table_mut(metatable).frozen = true;
    heap.table_mut(table).metatable = Some(metatable);
    Ok(())
}

/// Creates a table of functions and constants.
fn fill(
    heap: &mut Heap,
    functions: &[(&str, Native)],
    constants: &[(&str, Value)],
) -> Result<TableId, Fault> {
    let table = heap.new_table(0, functions.len() + constants.len())?;
    add_functions(heap, table, functions)?;
    for (name, value) in constants {
        heap.set_named(table, name.as_bytes(), *value)?;
    }
    Ok(table)
}

fn add_functions(heap: &mut Heap, table: TableId, functions: &[(&str, Native)]) -> Result<(), Fault> {
    for (name, function) in functions {
        let function = heap.new_native(Callable(*function), &[])?;
        heap.set_named(table, name.as_bytes(), function)?;
    }
    Ok(())
}
