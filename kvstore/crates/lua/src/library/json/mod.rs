//! The `cjson` library. Settings last until the end of the run.

mod decode;
mod encode;

use self::{decode::decode, encode::encode};
use super::check;
use crate::{
    fault::Fault,
    machine::{Arguments, Machine, Native, operators, wrong_argument},
    options::{Invalid, Settings},
    value::Value,
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[
    ("decode", decode),
    ("decode_invalid_numbers", decode_invalid_numbers),
    ("decode_max_depth", |m, arguments| set(m, arguments, MAX_DEPTH, |settings| &mut settings.decode_depth)),
    ("encode", encode),
    ("encode_invalid_numbers", encode_invalid_numbers),
    ("encode_keep_buffer", keep_buffer),
    ("encode_max_depth", |m, arguments| set(m, arguments, MAX_DEPTH, |settings| &mut settings.encode_depth)),
    ("encode_number_precision", |m, arguments| {
        set(m, arguments, (1, 14), |settings| &mut settings.precision)
    }),
    ("encode_sparse_array", sparse_array),
    ("new", new),
];

pub(super) const SINCE_REDIS_8: &[(&str, Native)] = &[("decode_array_with_array_mt", mark_arrays)];

pub(super) const CONSTANTS: &[(&str, Value)] = &[("null", Value::Null)];

const MAX_DEPTH: (i64, i64) = (1, i32::MAX as i64);

/// Updates a numeric setting if an argument is given, and returns its current value.
fn set(
    m: &mut Machine<'_>,
    arguments: Arguments,
    (least, most): (i64, i64),
    setting: impl Fn(&mut Settings) -> &mut i64,
) -> Result<usize, Fault> {
    if arguments.count > 0 {
        *setting(&mut m.options.json) = within(m, arguments, 0, (least, most))?;
    }
    let value = *setting(&mut m.options.json);
    m.give_number(value as f64)
}

fn within(
    m: &mut Machine<'_>,
    arguments: Arguments,
    place: usize,
    (least, most): (i64, i64),
) -> Result<i64, Fault> {
    let value = check::integer(m, arguments, place)?;
    if (least..=most).contains(&value) {
        Ok(value)
    } else {
        Err(wrong_argument(m, place, &format!("expected integer between {least} and {most}")))
    }
}

fn sparse_array(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    const ANY: (i64, i64) = (0, i32::MAX as i64);
    if arguments.count > 0 {
        m.options.json.sparse_convert = m.argument(arguments, 0).is_true();
    }
    if arguments.count > 1 {
        m.options.json.sparse_ratio = within(m, arguments, 1, ANY)?;
    }
    if arguments.count > 2 {
        m.options.json.sparse_safe = within(m, arguments, 2, ANY)?;
    }
    let settings = m.options.json;
    m.give_all([
        Value::Boolean(settings.sparse_convert),
        Value::Number(settings.sparse_ratio as f64),
        Value::Number(settings.sparse_safe as f64),
    ])
}

/// The first argument, as the name of an option.
fn option(m: &mut Machine<'_>, arguments: Arguments) -> Result<String, Fault> {
    let option = check::text(m, arguments, 0)?;
    m.message(option)
}

fn invalid_option(m: &mut Machine<'_>, option: &str) -> Fault {
    wrong_argument(m, 0, &format!("invalid option '{option}'"))
}

fn encode_invalid_numbers(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    m.options.json.encode_invalid = match m.argument(arguments, 0) {
        Value::Nil => m.options.json.encode_invalid,
        Value::Boolean(true) => Invalid::Written,
        Value::Boolean(false) => Invalid::Refused,
        _ => match &*option(m, arguments)? {
            "off" => Invalid::Refused,
            "on" => Invalid::Written,
            "null" => Invalid::Null,
            other => return Err(invalid_option(m, other)),
        },
    };
    match m.options.json.encode_invalid {
        Invalid::Null => m.give_string(b"null"),
        invalid => m.give(Value::Boolean(invalid == Invalid::Written)),
    }
}

fn decode_invalid_numbers(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if arguments.count > 0 {
        m.options.json.decode_invalid = m.argument(arguments, 0).is_true();
    }
    m.give(Value::Boolean(m.options.json.decode_invalid))
}

fn mark_arrays(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    if arguments.count > 1 {
        return Err(wrong_argument(m, 1, "found too many arguments"));
    }
    m.options.json.marks_arrays = match m.argument(arguments, 0) {
        Value::Nil => m.options.json.marks_arrays,
        Value::Boolean(yes) => yes,
        _ => match &*option(m, arguments)? {
            "off" => false,
            "on" => true,
            other => return Err(invalid_option(m, other)),
        },
    };
    m.give(Value::Boolean(m.options.json.marks_arrays))
}

/// A no-op for compatibility: the encoder has no persistent buffer.
fn keep_buffer(m: &mut Machine<'_>, arguments: Arguments) -> Result<usize, Fault> {
    let kept = arguments.count == 0 || m.argument(arguments, 0).is_true();
    m.give(Value::Boolean(kept))
}

/// Returns the `cjson` table itself, because a run has only one set of settings.
fn new(m: &mut Machine<'_>, _: Arguments) -> Result<usize, Fault> {
    let name = m.heap.new_string(b"cjson")?;
    let this = operators::index(m, Value::Table(m.globals), name)?;
    m.give(this)
}
