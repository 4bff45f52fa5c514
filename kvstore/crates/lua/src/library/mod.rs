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
mod pattern;
mod redis;
mod search;
mod strings;
mod structs;
mod tables;

pub use self::redis::REDIS_VERSION;
use super::{
    budget::Fault,
    machine::{Callable, Heap, Native},
    value::{TableId, Value},
};

/// A library module: its name, functions and constants.
type Table = (&'static str, &'static [(&'static str, Native)], &'static [(&'static str, Value)]);

const TABLES: [Table; 9] = [
    ("string", strings::FUNCTIONS, &[]),
    ("table", tables::FUNCTIONS, &[]),
    ("math", math::FUNCTIONS, math::CONSTANTS),
    ("coroutine", coroutines::FUNCTIONS, &[]),
    ("bit", bits::FUNCTIONS, &[]),
    ("struct", structs::FUNCTIONS, &[]),
    ("cjson", json::FUNCTIONS, json::CONSTANTS),
    ("cmsgpack", msgpack::FUNCTIONS, &[]),
    ("redis", redis::FUNCTIONS, redis::CONSTANTS),
];

/// The global table, and the `KEYS` and `ARGV` tables that each run fills in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Globals {
    pub(super) names: TableId,
    pub(super) keys: TableId,
    pub(super) arguments: TableId,
}

/// Builds the library in `heap` and freezes it.
pub(super) fn build(heap: &mut Heap) -> Globals {
    match fill_all(heap) {
        Ok(globals) => globals,
        Err(fault) => unreachable!("nothing limits how the library is built: {fault:?}"),
    }
}

fn fill_all(heap: &mut Heap) -> Result<Globals, Fault> {
    let names = fill(heap, base::FUNCTIONS, &[])?;
    for (name, functions, constants) in TABLES {
        let table = fill(heap, functions, constants)?;
        heap.set_named(names, name.as_bytes(), Value::Table(table))?;
        if name == "string" {
            let metatable = fill(heap, &[], &[("__index", Value::Table(table))])?;
            heap.string_metatable = Some(metatable);
        }
        if name == "redis" {
            let version = heap.new_string(REDIS_VERSION.as_bytes())?;
            heap.set_named(table, b"REDIS_VERSION", version)?;
        }
    }
    let version = heap.new_string(b"Lua 5.1")?;
    heap.set_named(names, b"_VERSION", version)?;
    heap.set_named(names, b"_G", Value::Table(names))?;
    let metatable = fill(heap, &[("__index", base::missing_global)], &[])?;
    heap.table_mut(names).metatable = Some(metatable);
    // Each run replaces the contents of these two tables.
    let (keys, arguments) = (heap.new_table(0, 0)?, heap.new_table(0, 0)?);
    heap.set_named(names, b"KEYS", Value::Table(keys))?;
    heap.set_named(names, b"ARGV", Value::Table(arguments))?;
    heap.finish_library();
    Ok(Globals { names, keys, arguments })
}

/// Creates a table of functions and constants.
fn fill(
    heap: &mut Heap,
    functions: &[(&str, Native)],
    constants: &[(&str, Value)],
) -> Result<TableId, Fault> {
    let table = heap.new_table(0, functions.len() + constants.len())?;
    for (name, function) in functions {
        let function = heap.new_native(Callable(*function), &[])?;
        heap.set_named(table, name.as_bytes(), function)?;
    }
    for (name, value) in constants {
        heap.set_named(table, name.as_bytes(), *value)?;
    }
    Ok(table)
}
