//! `get`, `put`, `del`, `incr` and `cas`.

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use serde_json::json;

use super::{
    failure::{Exit, Failure},
    options::{ClientOptions, OutputFormat},
    request::call,
    terminal::{print_bytes, print_line},
};
use crate::resp::Value;

fn unexpected(value: &Value) -> Failure {
    Failure::error(format!("unexpected reply: {value:?}"))
}

/// A field of the JSON output.
type Field = (String, serde_json::Value);

/// A key or value as a JSON string, or in Base64 under `<name>_base64` if it is not UTF-8.
fn field(name: &str, bytes: &[u8]) -> Field {
    match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_base64"), BASE64.encode(bytes).into()),
    }
}

/// Prints `line` or `object`, depending on the output format.
fn show(options: &ClientOptions, line: &[u8], object: impl IntoIterator<Item = Field>) {
    match options.output {
        OutputFormat::Table => print_bytes(&[line, b"\n"].concat()),
        OutputFormat::Json => print_line!("{}", object.into_iter().collect::<serde_json::Value>()),
    }
}

pub(super) async fn get(options: &ClientOptions, key: &[u8]) -> Result<Exit, Failure> {
    let (value, exit) = match call(options, &[b"GET", key]).await? {
        Value::Null => (None, Exit::NotFound),
        Value::Bulk(value) => (Some(value), Exit::Ok),
        other => return Err(unexpected(&other)),
    };
    let json = value.as_ref().map_or_else(|| ("value".into(), json!(null)), |value| field("value", value));
    show(options, value.as_deref().unwrap_or(b"(not found)"), [field("key", key), json]);
    Ok(exit)
}

pub(super) async fn put(options: &ClientOptions, key: &[u8], value: &[u8]) -> Result<Exit, Failure> {
    let reply = call(options, &[b"SET", key, value]).await?;
    show(options, reply.to_text().as_bytes(), [field("key", key), ("ok".into(), json!(true))]);
    Ok(Exit::Ok)
}

pub(super) async fn del(options: &ClientOptions, keys: &[OsString]) -> Result<Exit, Failure> {
    let mut args: Vec<&[u8]> = vec![b"DEL"];
    args.extend(keys.iter().map(|key| key.as_bytes()));
    match call(options, &args).await? {
        Value::Integer(removed) => {
            show(options, removed.to_string().as_bytes(), [("removed".into(), json!(removed))]);
            Ok(if removed == 0 { Exit::NotFound } else { Exit::Ok })
        }
        other => Err(unexpected(&other)),
    }
}

pub(super) async fn incr(options: &ClientOptions, key: &[u8], by: i64) -> Result<Exit, Failure> {
    match call(options, &[b"INCRBY", key, by.to_string().as_bytes()]).await? {
        Value::Integer(value) => {
            show(options, value.to_string().as_bytes(), [field("key", key), ("value".into(), json!(value))]);
            Ok(Exit::Ok)
        }
        other => Err(unexpected(&other)),
    }
}

pub(super) async fn cas(
    options: &ClientOptions,
    key: &[u8],
    old: &[u8],
    new: &[u8],
) -> Result<Exit, Failure> {
    match call(options, &[b"CAS", key, old, new]).await? {
        Value::Integer(swapped) => {
            let swapped = swapped == 1;
            let line = if swapped { "swapped" } else { "not swapped: the value differs" };
            show(options, line.as_bytes(), [field("key", key), ("swapped".into(), json!(swapped))]);
            Ok(if swapped { Exit::Ok } else { Exit::NotFound })
        }
        other => Err(unexpected(&other)),
    }
}
