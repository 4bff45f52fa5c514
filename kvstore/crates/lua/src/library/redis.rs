//! The `redis` library: command execution and reply helpers.

use super::check;
use crate::{
    fault::Fault,
    heap::Known,
    machine::{Arguments, Machine, Native},
    number,
    options::{Dialect, Version},
    replies::{Reader, wrapped},
    sha1,
    value::{Text, Value},
};

/// The Redis version reported to scripts.
pub const REDIS_VERSION: &str = "7.4.0";

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("breakpoint", |m, _| m.give(Value::Boolean(false))),
    ("call", call),
    ("debug", |_, _| Ok(0)),
    ("error_reply", error_reply),
    ("log", log),
    ("pcall", protected_call),
    ("replicate_commands", |m, _| m.give(Value::Boolean(true))),
    ("set_repl", |_, _| Ok(0)),
    ("setresp", set_version),
    ("sha1hex", sha1_hex),
    ("status_reply", status_reply),
];

/// Not available in the legacy dialect.
pub(super) const ACL_CHECK: (&str, Native) = ("acl_check_cmd", acl_check);

/// Not available in function libraries.
pub(super) const ONLY_IN_SCRIPTS: [&str; 3] = ["breakpoint", "debug", "replicate_commands"];

pub(super) const CONSTANTS: &[(&str, Value)] = &[
    ("LOG_DEBUG", Value::Number(0.0)),
    ("LOG_VERBOSE", Value::Number(1.0)),
    ("LOG_NOTICE", Value::Number(2.0)),
    ("LOG_WARNING", Value::Number(3.0)),
    ("REPL_NONE", Value::Number(0.0)),
    ("REPL_AOF", Value::Number(1.0)),
    ("REPL_SLAVE", Value::Number(2.0)),
    ("REPL_REPLICA", Value::Number(2.0)),
    ("REPL_ALL", Value::Number(3.0)),
    ("REDIS_VERSION_NUM", Value::Number(0x0007_0400 as f64)),
];

/// Scripts use these fields to detect Valkey's features, so they name the release whose API this is.
pub(super) const VALKEY_STRINGS: [(&str, &str); 2] = [("SERVER_NAME", "valkey"), ("VALKEY_VERSION", "8.0.0")];
pub(super) const VALKEY_VERSION_NUM: Value = Value::Number(0x0008_0000 as f64);

/// The fixed cost of a call, in addition to the cost of the command.
const CALL_STEPS: usize = 10;

/// Builds an error in the same form as a failed command's error: a table with an `err` field and no location
/// prefix.
pub(super) fn refuse(m: &mut Machine<'_>, text: &str) -> Fault {
    wrapped(m, b"err", text.as_bytes()).map_or_else(|fault| fault, Fault::Error)
}

fn call(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let reply = run_command(m, arguments)?;
    if let Value::Table(table) = reply
        && let Value::String(_) = m.heap.get_known(table, Known::Err)
    {
        return Err(Fault::Error(reply));
    }
    m.give(reply)
}

fn protected_call(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    match run_command(m, arguments) {
        Ok(reply) | Err(Fault::Error(reply)) => m.give(reply),
        Err(fault) => Err(fault),
    }
}

/// The name and arguments of a command.
fn command_words(m: &mut Machine<'_>, arguments: Arguments) -> Result<Vec<Text>, Fault> {
    if arguments.count == 0 {
        return Err(refuse(m, "ERR Please specify at least one argument for this redis lib call"));
    }
    let mut texts = Vec::with_capacity(arguments.count);
    for place in 0..arguments.count {
        texts.push(match m.argument(arguments, place) {
            Value::String(text) => text,
            Value::Number(number) => {
                let digits = argument_digits(number, m.options.dialect);
                m.heap.budget.bytes(digits.len())?;
                m.heap.strings.add(&digits)
            }
            _ => return Err(refuse(m, "ERR Lua redis lib command arguments must be strings or integers")),
        });
    }
    // The host copies the arguments.
    m.heap.budget.bytes(texts.iter().map(|text| text.len()).sum())?;
    Ok(texts)
}

/// Formats a number for a command. All dialects write zero, NaN and small integers alike.
fn argument_digits(number: f64, dialect: Dialect) -> Vec<u8> {
    let is_short_integer = f64::from(number as i32) == number;
    if dialect >= Dialect::Redis8 && number.is_finite() && !is_short_integer {
        return kvstore_resp::number::decimal(number).into_bytes();
    }
    let mut digits = Vec::new();
    number::write_with(&mut digits, number, 17);
    digits
}

fn acl_check(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let texts = command_words(m, arguments)?;
    let texts: Vec<&[u8]> = texts.into_iter().map(|text| m.heap.strings.get(text)).collect();
    let (is_permitted, steps) = m.host.is_permitted(&texts);
    m.heap.budget.steps(usize::try_from(steps).unwrap_or(usize::MAX).saturating_add(CALL_STEPS))?;
    match is_permitted {
        Some(is_permitted) => m.give(Value::Boolean(is_permitted)),
        None => Err(refuse(m, "ERR Invalid command passed to redis.acl_check_cmd()")),
    }
}

fn run_command(m: &mut Machine<'_>, arguments: Arguments) -> Result<Value, Fault> {
    let texts = command_words(m, arguments)?;
    let mut reply = std::mem::take(&mut m.reply);
    reply.clear();
    let texts: Vec<&[u8]> = texts.into_iter().map(|text| m.heap.strings.get(text)).collect();
    let steps = m.host.call(&texts, m.options.version, &mut reply);
    m.heap.budget.steps(usize::try_from(steps).unwrap_or(usize::MAX).saturating_add(CALL_STEPS))?;
    m.collect_if_due(reply.len())?;
    let value = Reader { bytes: &reply }.value(m, 0);
    m.reply = reply;
    value
}

fn error_reply(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let text = match m.arguments(arguments) {
        [Value::String(text)] => *text,
        _ => return give_wrapped(m, b"err", b"ERR wrong number or type of arguments"),
    };
    m.heap.budget.bytes(text.len())?;
    let text = m.heap.strings.get(text);
    let text = text.strip_prefix(b"-").unwrap_or(text);
    // A single-word message has no error code, so it gets `ERR`.
    let has_code = text.contains(&b' ');
    let text = if has_code { text.to_vec() } else { [b"ERR ", text].concat() };
    give_wrapped(m, b"err", &text)
}

fn status_reply(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    match *m.arguments(arguments) {
        [Value::String(text)] => {
            m.heap.budget.bytes(text.len())?;
            let text = m.heap.strings.get(text).to_vec();
            give_wrapped(m, b"ok", &text)
        }
        _ => give_wrapped(m, b"err", b"ERR wrong number or type of arguments"),
    }
}

fn give_wrapped(m: &mut Machine<'_>, name: &[u8], text: &[u8]) -> Result<usize, Fault> {
    let reply = wrapped(m, name, text)?;
    m.give(reply)
}

pub(super) fn log(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if arguments.count < 2 {
        return Err(refuse(m, "ERR redis.log() requires two arguments or more."));
    }
    let Value::Number(level) = m.argument(arguments, 0) else {
        return Err(refuse(m, "ERR First argument must be a number (log level)."));
    };
    if !(0.0..=3.0).contains(&level) {
        return Err(refuse(m, "ERR Invalid debug level."));
    }
    let mut message = Vec::new();
    for place in 1..arguments.count {
        if let Value::String(_) | Value::Number(_) = m.argument(arguments, place) {
            let text = check::text(m, arguments, place)?;
            m.heap.budget.bytes(text.len())?;
            message.extend((place > 1).then_some(b' '));
            message.extend_from_slice(m.heap.strings.get(text));
        }
    }
    m.host.log(level as u8, &message);
    Ok(0)
}

fn set_version(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if arguments.count != 1 {
        return Err(refuse(m, "ERR redis.setresp() requires one argument."));
    }
    m.options.version = match check::integer(m, arguments, 0)? {
        2 => Version::Two,
        3 => Version::Three,
        _ => return Err(refuse(m, "ERR RESP version must be 2 or 3.")),
    };
    Ok(0)
}

fn sha1_hex(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if arguments.count != 1 {
        return Err(refuse(m, "ERR wrong number of arguments"));
    }
    let text = check::text(m, arguments, 0)?;
    // Hashing takes about 3 ns per byte.
    m.heap.budget.steps(text.len() / 8)?;
    let hash = sha1::hex(m.heap.strings.get(text));
    m.give_string(hash.as_bytes())
}
