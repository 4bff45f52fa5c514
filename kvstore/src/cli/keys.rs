//! `get`, `put`, `del`, `incr` and `cas`.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
};

use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use clap::Subcommand;
use paxos_server::{
    Exit, Failure,
    internal::{ClientOptions, OutputFormat, print_bytes, print_json},
};
use serde_json::json;

use super::request::call;
use crate::{program::Result, resp::Value};

#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// Print the value of a key
    Get {
        /// The key
        key: OsString,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Set a key to a value
    #[command(visible_alias = "set")]
    Put {
        /// The key
        key: OsString,
        /// The value
        #[arg(allow_hyphen_values = true)]
        value: OsString,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Delete keys
    Del {
        /// The keys
        #[arg(required = true)]
        keys: Vec<OsString>,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Increment an integer
    Incr {
        /// The key
        key: OsString,
        /// The increment, which may be negative
        #[arg(default_value_t = 1, allow_hyphen_values = true)]
        by: i64,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Compare and swap: set a key only if it has the expected value
    Cas {
        /// The key
        key: OsString,
        /// The expected value
        #[arg(allow_hyphen_values = true)]
        old: OsString,
        /// The new value
        #[arg(allow_hyphen_values = true)]
        new: OsString,
        #[command(flatten)]
        client: ClientOptions,
    },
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

pub(super) async fn run(command: &KeyCommand) -> Result {
    use KeyCommand::{Cas, Del, Get, Incr, Put};
    let increment;
    let (client, name, args): (_, &[u8], Vec<&OsStr>) = match command {
        Get { key, client } => (client, b"GET", vec![key]),
        Put { key, value, client } => (client, b"SET", vec![key, value]),
        Del { keys, client } => (client, b"DEL", keys.iter().map(OsString::as_os_str).collect()),
        Incr { key, by, client } => {
            increment = by.to_string();
            (client, b"INCRBY", vec![key, increment.as_ref()])
        }
        Cas { key, old, new, client } => (client, b"CAS", vec![key, old, new]),
    };
    let args: Vec<&[u8]> = [name].into_iter().chain(args.iter().map(|arg| arg.as_bytes())).collect();
    let text = |text: &dyn ToString| text.to_string().into_bytes();
    let (line, result, is_found): (_, Field, _) = match (command, call(client, &args).await?) {
        (Get { .. }, Value::Null) => (text(&"(not found)"), ("value".into(), json!(null)), false),
        (Get { .. }, Value::Bulk(value)) => (value.to_vec(), field("value", &value), true),
        (Put { .. }, reply) => (text(&reply.to_text()), ("ok".into(), json!(true)), true),
        (Del { .. }, Value::Integer(count)) => (text(&count), ("removed".into(), json!(count)), count > 0),
        (Incr { .. }, Value::Integer(value)) => (text(&value), ("value".into(), json!(value)), true),
        (Cas { .. }, Value::Integer(1)) => (text(&"swapped"), ("swapped".into(), json!(true)), true),
        (Cas { .. }, Value::Integer(_)) => {
            (text(&"not swapped: the value differs"), ("swapped".into(), json!(false)), false)
        }
        (_, reply) => return Err(Failure::error(format!("unexpected reply: {reply:?}"))),
    };
    let key = args.get(1).filter(|_| !matches!(command, Del { .. })).map(|key| field("key", key));
    match client.output {
        OutputFormat::Table => print_bytes(&[&line[..], b"\n"].concat()),
        OutputFormat::Json => print_json(&key.into_iter().chain([result]).collect::<serde_json::Value>()),
    }
    Ok(if is_found { Exit::Ok } else { Exit::NotFound })
}
