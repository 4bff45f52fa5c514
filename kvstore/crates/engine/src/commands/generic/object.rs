//! `OBJECT`.

use crate::commands::prelude::*;
use crate::types::Set;

operations! {
    group = "generic";

    /// Inspects a value: ENCODING, REFCOUNT, IDLETIME, FREQ.
    OBJECT = reads(315, object).named("object", -2, Keys::between(2, 2, 1)).access(key::METADATA)
        .no_touch();
}

const HELP: &[&str] = &[
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return how Redis would store the value.",
    "FREQ <key>",
    "    Return the logarithmic access counter of the key. Requires an LFU maxmemory policy.",
    "IDLETIME <key>",
    "    Return the seconds since the key was last accessed.",
    "REFCOUNT <key>",
    "    Return 1.",
    "HELP",
    "    Prints this help.",
];

/// The help while accesses are not recorded, before cluster version 9. Scripts can see it, so it is replicated behavior.
const HELP_WITHOUT_HISTORY: &[&str] = &[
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
fn encoding(ctx: &Context<'_>, record: &Record) -> &'static str {
    let is_short = record.element_count() <= MAX_PACKED_MEMBERS;
    match record.kind() {
        Kind::String if record.string(ctx.pins()).as_flat().and_then(number::integer).is_some() => "int",
        Kind::String if record.string_len() <= MAX_EMBEDDED_BYTES => "embstr",
        Kind::String => "raw",
        Kind::Stream => "stream",
        Kind::Set if Set::of(record.tables(ctx.pins())).is_intset() => "intset",
        _ if is_short => "listpack",
        Kind::List => "quicklist",
        Kind::Zset => "skiplist",
        Kind::Set | Kind::Hash => "hashtable",
    }
}

fn unknown_idle_time(ctx: &Context<'_>) -> CommandError {
    invalid(if ctx.is_replicated() {
        "idle time is not available in a script or transaction that can write; use EVAL_RO or a single command"
    } else if ctx.access_history().is_none() {
        "An LRU maxmemory policy is not selected, idle time not tracked."
    } else {
        "the idle time of this key is unknown, because this node has no record of its last access"
    })
}

fn object(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let known = [("encoding", 2), ("freq", 2), ("help", 1), ("idletime", 2), ("refcount", 2)];
    let name = subcommand("object", &known, &operands)?;
    let history = ctx.access_history();
    let is_never_idle = history.is_none() && !ctx.behavior().rejects_unknown_idle_time;
    let Some(key) = operands.nth(1) else {
        return reply_help(reply, if is_never_idle { HELP_WITHOUT_HISTORY } else { HELP });
    };
    let Some(record) = ctx.get(key) else { return reply_null(reply) };
    match name {
        "encoding" => write::bulk(reply, encoding(ctx, record).as_bytes()),
        "refcount" => write::integer(reply, 1),
        _ => {
            let (usage, policy) = history.map_or_default(|it| it.usage(ctx.database(), key));
            match (name, policy.is_lfu()) {
                ("idletime", false) if is_never_idle => write::integer(reply, 0),
                ("idletime", false) => {
                    write::count(reply, usage.ok_or_else(|| unknown_idle_time(ctx))?.idle_seconds().into());
                }
                ("idletime", true) => {
                    return Err(invalid("An LFU maxmemory policy is selected, idle time not tracked."));
                }
                (_, true) => write::count(reply, usage.unwrap_or_default().count.into()),
                (_, false) => {
                    return Err(invalid(
                        "An LFU maxmemory policy is not selected, access frequency not tracked.",
                    ));
                }
            }
        }
    }
    Ok(())
}
