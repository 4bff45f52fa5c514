//! `OBJECT`.

use bytes::BytesMut;
use kvstore_resp::{is, number, write};

use crate::{
    commands::common::write_help,
    exec::{Context, operations, reads},
    spec::{CommandError, Keys, Operands, Outcome, key_specs as key},
    store::{Kind, Record},
    types::set::Set,
};

operations! {
    group = "generic";

    /// Inspects a value: ENCODING, REFCOUNT, IDLETIME, FREQ.
    OBJECT = reads(315, object).named("object", -2, Keys::between(2, 2, 1)).access(key::METADATA);
}

const HELP: &[&str] = &[
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return how Redis would store the value.",
    "FREQ <key>",
    "    Return an error: nobody counts how often a key is read.",
    "IDLETIME <key>",
    "    Return 0: nobody notes when a key is read.",
    "REFCOUNT <key>",
    "    Return 1.",
    "HELP",
    "    Prints this help.",
];

/// The longest string for which Redis uses the `embstr` encoding.
const MAX_EMBEDDED_BYTES: usize = 44;

/// The largest collection for which Redis uses the `listpack` encoding.
const MAX_PACKED_MEMBERS: usize = 128;

/// The encoding that Redis would report. For collections, only the number of members is considered.
fn encoding(record: &Record) -> &'static str {
    let is_short = record.element_count() <= MAX_PACKED_MEMBERS;
    match record.kind() {
        Kind::String if number::integer(record.value()).is_some() => "int",
        Kind::String if record.value().len() <= MAX_EMBEDDED_BYTES => "embstr",
        Kind::String => "raw",
        Kind::Stream => "stream",
        Kind::Set if Set::of(record.tables()).is_intset() => "intset",
        _ if is_short => "listpack",
        Kind::List => "quicklist",
        Kind::Zset => "skiplist",
        Kind::Set | Kind::Hash => "hashtable",
    }
}

fn object(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let name = operands.required()?;
    let known = ["encoding", "freq", "help", "idletime", "refcount"];
    let Some(known) = known.into_iter().find(|known| is(name, known)) else {
        let name = String::from_utf8_lossy(name.get(..128).unwrap_or(name));
        return Err(CommandError::invalid(format!("unknown subcommand '{name}'. Try OBJECT HELP.")));
    };
    let key = operands.next();
    if key.is_some() == (known == "help") || operands.next().is_some() {
        return Err(CommandError::WrongArity(format!("object|{known}")));
    }
    let Some(key) = key else {
        write_help(reply, HELP);
        return Ok(());
    };
    let Some(record) = ctx.get(key) else {
        write::null(reply);
        return Ok(());
    };
    match known {
        "encoding" => write::bulk(reply, encoding(record).as_bytes()),
        "refcount" => write::integer(reply, 1),
        "idletime" => write::integer(reply, 0),
        _ => {
            return Err(CommandError::invalid(
                "An LFU maxmemory policy is not selected, access frequency not tracked.",
            ));
        }
    }
    Ok(())
}
