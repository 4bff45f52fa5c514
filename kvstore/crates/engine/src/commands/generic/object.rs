//! `OBJECT`.

use crate::commands::prelude::*;
use crate::types::Set;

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
        Kind::String if record.string().as_flat().and_then(number::integer).is_some() => "int",
        Kind::String if record.string_len() <= MAX_EMBEDDED_BYTES => "embstr",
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
    let known = [("encoding", 2), ("freq", 2), ("help", 1), ("idletime", 2), ("refcount", 2)];
    let name = subcommand("object", &known, &operands)?;
    let Some(key) = operands.nth(1) else { return reply_help(reply, HELP) };
    let Some(record) = ctx.get(key) else { return reply_null(reply) };
    match name {
        "encoding" => write::bulk(reply, encoding(record).as_bytes()),
        "refcount" => write::integer(reply, 1),
        "idletime" => write::integer(reply, 0),
        _ => {
            return Err(invalid("An LFU maxmemory policy is not selected, access frequency not tracked."));
        }
    }
    Ok(())
}
