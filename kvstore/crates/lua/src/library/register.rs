//! `redis.register_function`, with which the top level of a function library declares its functions.

use super::redis::refuse;
use crate::{
    fault::Fault,
    header::{Flags, INVALID_NAME, is_valid_name},
    machine::{Arguments, Callable, Heap, Machine},
    value::{TableId, Text, Value},
};

/// The functions registered so far: a table that maps each name to the list
/// `{callback, description, flag...}`. Lua code cannot reach it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Registry(TableId);

/// An entry of a [`Registry`].
#[derive(Debug)]
pub(crate) struct Registered {
    pub(crate) name: String,
    pub(crate) description: Option<Vec<u8>>,
    pub(crate) flags: Flags,
}

impl Registry {
    pub(crate) fn new(heap: &mut Heap) -> Result<Self, Fault> {
        heap.new_table(0, 0).map(Self)
    }

    /// Creates the Lua function that adds to this registry.
    pub(super) fn register_function(self, heap: &mut Heap) -> Result<Value, Fault> {
        heap.new_native(Callable(register), &[Value::Table(self.0)])
    }

    /// Rejects further registrations, and returns the functions in the order of their registration, each with
    /// its callback.
    pub(crate) fn close(self, heap: &mut Heap) -> Vec<(Registered, Value)> {
        heap.table_mut(self.0).frozen = true;
        let bytes = |value: &Value| {
            if let Value::String(text) = value { Some(heap.strings.get(*text)) } else { None }
        };
        let entry = |(name, parts): (Value, Value)| {
            let Value::Table(parts) = parts else { return None };
            let [callback, description, names @ ..] = heap.table(parts).list() else { return None };
            let mut flags = Flags::default();
            names.iter().filter_map(bytes).for_each(|name| _ = flags.set(&lowercase(name)));
            let name = String::from_utf8_lossy(bytes(&name)?).into_owned();
            let description = bytes(description).map(<[u8]>::to_vec);
            Some((Registered { name, description, flags }, *callback))
        };
        heap.table(self.0).iter().filter_map(entry).collect()
    }
}

/// Converts a possible keyword to lowercase. All keywords are short, so a long string is not converted in
/// full.
fn lowercase(word: &[u8]) -> String {
    String::from_utf8_lossy(word.get(..32).unwrap_or(word)).to_ascii_lowercase()
}

/// The arguments of one call.
#[derive(Default)]
struct Declaration {
    name: Option<Text>,
    callback: Option<Value>,
    description: Option<Text>,
    flags: Vec<Value>,
}

fn register(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let registry = match m.heap.cell(m.heap.captured(arguments.function, 0)) {
        Value::Table(registry) if !m.heap.table(registry).frozen => registry,
        _ => {
            return Err(refuse(m, "ERR redis.register_function can only be called on FUNCTION LOAD command"));
        }
    };
    let declaration = match *m.arguments(arguments) {
        [Value::Table(table)] => named_arguments(m, table)?,
        [_] => {
            return Err(refuse(
                m,
                "ERR calling redis.register_function with a single argument is only applicable to Lua table \
                 (representing named arguments).",
            ));
        }
        [name, callback] => Declaration {
            name: Some(string(m, name, "first argument to")?),
            callback: Some(function(m, callback, "second argument to")?),
            ..Declaration::default()
        },
        _ => return Err(refuse(m, "ERR wrong number of arguments to redis.register_function")),
    };
    let Declaration { name, callback, description, flags } = declaration;
    let name =
        name.ok_or_else(|| refuse(m, "ERR redis.register_function must get a function name argument"))?;
    let callback =
        callback.ok_or_else(|| refuse(m, "ERR redis.register_function must get a callback argument"))?;
    // `Registry::close` copies both strings out of the heap.
    m.heap.budget.bytes(name.len() + description.map_or(0, Text::len))?;
    if !is_valid_name(m.heap.strings.get(name)) {
        return Err(refuse(m, INVALID_NAME));
    }
    if !m.heap.get(registry, Value::String(name)).is_nil() {
        return Err(refuse(m, "ERR Function already exists in the library"));
    }
    let parts = [callback, description.map_or(Value::Nil, Value::String)].into_iter().chain(flags);
    let parts = m.heap.new_list(parts.collect())?;
    m.heap.set(registry, Value::String(name), Value::Table(parts))?;
    Ok(0)
}

fn named_arguments(m: &mut Machine<'_>, table: TableId) -> Result<Declaration, Fault> {
    m.heap.budget.steps(m.heap.table(table).places())?;
    let mut found = Declaration::default();
    for (key, value) in m.heap.table(table).iter().collect::<Vec<_>>() {
        let key = match key {
            Value::String(key) => lowercase(m.heap.strings.get(key)),
            Value::Number(_) => String::new(),
            _ => {
                return Err(refuse(
                    m,
                    "ERR named argument key given to redis.register_function is not a string",
                ));
            }
        };
        match &*key {
            "function_name" => found.name = Some(string(m, value, "function_name argument given to")?),
            "description" => found.description = Some(string(m, value, "description argument given to")?),
            "callback" => found.callback = Some(function(m, value, "callback argument given to")?),
            "flags" => found.flags = flag_names(m, value)?,
            _ => return Err(refuse(m, "ERR unknown argument given to redis.register_function")),
        }
    }
    Ok(found)
}

fn flag_names(m: &mut Machine<'_>, value: Value) -> Result<Vec<Value>, Fault> {
    let Value::Table(table) = value else {
        return Err(refuse(
            m,
            "ERR flags argument to redis.register_function must be a table representing function flags",
        ));
    };
    let names: Vec<_> =
        m.heap.table(table).list().iter().copied().take_while(|name| !name.is_nil()).collect();
    m.heap.budget.steps(8 * names.len())?;
    let is_known = |name: &Value| match name {
        Value::String(name) => Flags::default().set(&lowercase(m.heap.strings.get(*name))),
        _ => false,
    };
    if names.iter().all(is_known) { Ok(names) } else { Err(refuse(m, "ERR unknown flag given")) }
}

fn string(m: &mut Machine<'_>, value: Value, role: &str) -> Result<Text, Fault> {
    match value {
        Value::String(text) => Ok(text),
        Value::Number(number) => m.number_text(number),
        _ => Err(refuse(m, &format!("ERR {role} redis.register_function must be a string"))),
    }
}

fn function(m: &mut Machine<'_>, value: Value, role: &str) -> Result<Value, Fault> {
    match value {
        Value::Function(_) => Ok(value),
        _ => Err(refuse(m, &format!("ERR {role} redis.register_function must be a function"))),
    }
}
