//! Conditional writes from Redis 8 and Valkey 9, and `DIGEST`, whose result `IFDEQ` and `IFDNE` compare with.

use super::options::{self, Comparison, Precondition, SetOptions};
use crate::commands::prelude::*;
use crate::spec::KeyFlags;

operations! {
    group = "string";

    /// Deletes a key, optionally depending on its value or digest.
    DELEX = writes(552, delex).named("delex", -2, Keys::ONE).fast()
        .access_by_options(key::VARIABLE_DELETE, delex_key_flags);
    /// Deletes a key if it has an expected value.
    DELIFEQ = writes(553, delifeq).named("delifeq", 3, Keys::ONE).fast().access(key::REMOVE);
    /// Returns the XXH3 hash of a value.
    DIGEST = reads(554, digest).named("digest", 2, Keys::ONE).fast();
    /// Sets several keys atomically, optionally with a condition and a TTL.
    MSETEX = writes(555, msetex).named("msetex", -4, Keys::counted_pairs(1)).deny_oom().movable_keys().timed()
        .access(key::OVERWRITE);
}

fn digest(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let Some(string) = ctx.string(operands.required()?)? else { return reply_null(reply) };
    reply_bulk(reply, options::digest(ctx, string)?.as_bytes())
}

fn delex(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let (option, argument) = match [(); 3].map(|()| operands.next()) {
        [None, ..] => return reply_integer(reply, ctx.delete(key)),
        [Some(option), Some(argument), None] => (option, argument),
        _ => return Err(CommandError::WrongArity("delex".into())),
    };
    let stored =
        ctx.string(key).map_err(|_| invalid("Key should be of string type if conditions are specified"))?;
    if stored.is_none() {
        return reply_integer(reply, 0);
    }
    let comparison = Comparison::parse(option)
        .ok_or_else(|| invalid("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
    let holds = comparison.holds(ctx, stored, argument)?;
    reply_integer(reply, holds && ctx.delete(key))
}

fn delex_key_flags(args: &mut dyn Iterator<Item = &[u8]>) -> KeyFlags {
    if args.nth(2).and_then(Comparison::parse).is_some() { key::DELETE } else { key::REMOVE }
}

fn delifeq(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let expected = operands.required()?;
    let holds = Comparison::Equal.holds(ctx, ctx.string(key)?, expected)?;
    reply_integer(reply, holds && ctx.delete(key))
}

fn msetex(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let count = integer_in::<i32>(operands.required()?).filter(|count| *count > 0);
    let count = count.ok_or_else(|| invalid("invalid numkeys value"))?;
    let pairs: Option<Vec<_>> = (0..count).map(|_| operands.next().zip(operands.next())).collect();
    let pairs = pairs.ok_or_else(|| invalid("wrong number of key-value pairs"))?;
    let SetOptions { precondition, returns_old, ttl } = SetOptions::parse(ctx, operands)?;
    if returns_old || matches!(precondition, Some(Precondition::Value(..))) {
        return Err(CommandError::Syntax);
    }
    let new_expiry = match ttl {
        TtlOption::Set(unit, amount) => Some(unit.expires_at(ctx, amount, "msetex")?),
        _ => None,
    };
    for (key, _) in &pairs {
        if !precondition.map_or(Ok(true), |precondition| precondition.holds(ctx, key))? {
            return reply_integer(reply, 0);
        }
    }
    for (key, value) in pairs {
        let expires_at =
            if ttl == TtlOption::Keep { ctx.get(key).and_then(Record::expires_at) } else { new_expiry };
        ctx.set_with_expiry(key, value, expires_at);
        // Redis emits these two events in the opposite order from `SET`.
        if new_expiry.is_some() {
            ctx.notify(Classes::GENERIC, "expire", key);
        }
        ctx.notify(Classes::STRING, "set", key);
    }
    reply_integer(reply, 1)
}

#[cfg(test)]
mod tests {
    use crate::{ClusterVersion, testing::Replica};

    const WRONG_TYPE: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

    #[test]
    fn set_compares_the_value_or_its_digest() {
        Replica::new().check(&[
            ("SET k v IFEQ v", "_"),
            ("SET k v IFDEQ f7042be43fb80714", "_"),
            ("SET k v IFNE v", "+OK"),
            ("DIGEST k", "$16 f7042be43fb80714"),
            ("DIGEST missing", "_"),
            ("SET k w IFNE v GET", "$1 v"),
            ("SET k w IFDNE F7042BE43FB80714", "_"),
            ("SET k w IFDEQ F7042BE43FB80714 PX 500", "+OK"),
            ("SET k x IFEQ other IFEQ w KEEPTTL GET", "$1 w"),
            ("PTTL k", ":500"),
            ("SET k y IFDEQ f7 GET", "-ERR must be exactly 16 hexadecimal characters"),
            ("SET k y IFEQ x XX", "-ERR syntax error"),
            ("SET k y IFEQ x IFNE y", "-ERR syntax error"),
            ("SET k y IFEQ", "-ERR syntax error"),
            ("GET k", "$1 x"),
            ("LPUSH l a", ":1"),
            ("SET l a IFNE b", WRONG_TYPE),
            ("SETRANGE long 100000 x", ":100001"),
            ("DIGEST long", "$16 07db6c7632b536fd"),
        ]);
    }

    #[test]
    fn set_has_no_comparisons_before_cluster_version_4() {
        Replica::at(ClusterVersion::V3).check(&[("SET k v IFNE v", "-ERR syntax error")]);
    }

    #[test]
    fn a_key_is_deleted_only_if_the_condition_holds() {
        Replica::new().check(&[
            ("MSET a v b v c v", "+OK"),
            ("DELEX a IFEQ w", ":0"),
            ("DELEX a IFDNE f7042be43fb80714", ":0"),
            ("DELEX a IF v", "-ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
            ("DELEX a IFEQ", "-ERR wrong number of arguments for 'delex' command"),
            ("DELEX a IFNE w", ":1"),
            ("DELEX a IFNE w", ":0"),
            ("DELEX b IFDEQ f7042be43fb80714", ":1"),
            ("DELIFEQ c w", ":0"),
            ("DELIFEQ c v", ":1"),
            ("LPUSH l a", ":1"),
            ("DELIFEQ l a", WRONG_TYPE),
            ("DELEX l IFEQ a", "-ERR Key should be of string type if conditions are specified"),
            ("DELEX l", ":1"),
            ("DBSIZE", ":0"),
        ]);
    }

    #[test]
    fn msetex_sets_all_keys_or_none() {
        Replica::new().check(&[
            ("MSETEX 2 a 1 b 2 PX 500 NX", ":1"),
            ("MSETEX 2 c 3 a 4 NX", ":0"),
            ("MSETEX 2 a 4 c 3 XX", ":0"),
            ("MSETEX 2 a 5 c 6 KEEPTTL", ":1"),
            ("MSETEX 1 b 7", ":1"),
            ("MGET a b c", "*3 $1 5 $1 7 $1 6"),
            ("PTTL a", ":500"),
            ("PTTL b", ":-1"),
            ("MSETEX 0 a 1", "-ERR invalid numkeys value"),
            ("MSETEX 2 a 1 b", "-ERR wrong number of key-value pairs"),
            ("MSETEX 1 a 1 EX 0", "-ERR invalid expire time in 'msetex' command"),
            ("MSETEX 1 a 1 GET", "-ERR syntax error"),
        ]);
    }
}
