//! Commands from Redis 8 that read or write fields and also change their TTL or delete them.

use super::expire::{COUNT_ERROR, charge_rewrites, expires_at, names};
use crate::commands::prelude::*;
use crate::types::Field;

operations! {
    group = "hash";

    /// Returns the values of fields and deletes the fields.
    HGETDEL = writes(556, hgetdel).named("hgetdel", -5, Keys::ONE).fast().access(key::READ_AND_DELETE);
    /// Returns the values of fields and changes their TTL.
    HGETEX = writes(557, hgetex).named("hgetex", -5, Keys::ONE).fast().timed();
    /// Sets fields, optionally with a condition and a TTL.
    HSETEX = writes(558, hsetex).named("hsetex", -6, Keys::ONE).deny_oom().fast().timed().access(key::UPDATE);
}

/// What a command does to the TTL of its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldTtl {
    Keep,
    Clear,
    /// Sets this expiry time, which is in the future.
    ExpireAt(u64),
    /// Deletes the fields, because the given expiry time has passed.
    Delete,
}

/// How the arguments of `HGETEX` and `HSETEX` differ.
struct Syntax {
    command: &'static str,
    /// The TTL option that has no argument.
    ttl_keyword: (&'static str, FieldTtl),
    /// Whether each field has a value, and `FNX` and `FXX` are allowed.
    has_values: bool,
}

const GET: Syntax =
    Syntax { command: "hgetex", ttl_keyword: ("PERSIST", FieldTtl::Clear), has_values: false };
const SET: Syntax = Syntax { command: "hsetex", ttl_keyword: ("KEEPTTL", FieldTtl::Keep), has_values: true };

/// The arguments after the key, which may come in any order.
#[derive(Debug, Default)]
struct Request<'a> {
    /// The field names, or alternating names and values.
    fields: Vec<&'a [u8]>,
    ttl: Option<FieldTtl>,
    /// Whether all fields must exist (`FXX`) or none may (`FNX`).
    must_exist: Option<bool>,
    /// Whether the key must exist (`XX`) or must not (`NX`).
    key_must_exist: Option<bool>,
}

impl<'a> Request<'a> {
    fn parse(ctx: &Context<'_>, syntax: &Syntax, mut operands: Operands<'a>) -> Outcome<Self> {
        let mut found = Self::default();
        let (ttl_keyword, keyword_ttl) = syntax.ttl_keyword;
        while let Some(option) = operands.next() {
            let unit = TimeUnit::parse(option);
            if is(option, "FIELDS") {
                found.parse_fields(syntax, &mut operands)?;
            } else if (unit.is_some() || is(option, ttl_keyword)) && found.ttl.is_some() {
                return Err(invalid(format!(
                    "Only one of EX, PX, EXAT, PXAT or {ttl_keyword} arguments can be specified"
                )));
            } else if let Some(unit) = unit {
                let amount = operands.next().ok_or_else(|| invalid("missing expire time"))?;
                let time = expires_at(ctx, unit, amount, syntax.command)?;
                found.ttl =
                    Some(if ctx.has_passed(time) { FieldTtl::Delete } else { FieldTtl::ExpireAt(time) });
            } else if is(option, ttl_keyword) {
                found.ttl = Some(keyword_ttl);
            } else if syntax.has_values && (is(option, "FXX") || is(option, "FNX")) {
                if found.must_exist.replace(is(option, "FXX")).is_some() {
                    return Err(invalid("Only one of FXX or FNX arguments can be specified"));
                }
            } else if let Some(must_exist) = keyword(option, [("XX", true), ("NX", false)])
                && syntax.has_values
                && ctx.behavior().has_redis_8_options
            {
                if found.key_must_exist.replace(must_exist) == Some(!must_exist) {
                    return Err(CommandError::Syntax);
                }
            } else {
                let option = String::from_utf8_lossy(option.get(..128).unwrap_or(option));
                return Err(invalid(format!("unknown argument: {option}")));
            }
        }
        if found.fields.is_empty() {
            return Err(invalid("missing FIELDS argument"));
        }
        Ok(found)
    }

    fn parse_fields(&mut self, syntax: &Syntax, operands: &mut Operands<'a>) -> Outcome {
        if !self.fields.is_empty() {
            return Err(invalid("FIELDS keyword specified multiple times"));
        }
        let count = operands.next().ok_or_else(|| CommandError::WrongArity(syntax.command.into()))?;
        let count = integer_in::<i32>(count).filter(|count| *count > 0);
        let count = count.ok_or_else(|| invalid("invalid number of fields"))? as usize;
        let words = if syntax.has_values { 2 * count } else { count };
        self.fields.extend(operands.by_ref().take(words));
        if self.fields.len() < words { Err(invalid("wrong number of arguments")) } else { Ok(()) }
    }
}

fn hgetdel(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    ctx.find(key, Kind::Hash)?;
    let names: Vec<_> = names(operands, COUNT_ERROR)?.collect();
    get_and_change(ctx, key, &names, FieldTtl::Delete, reply)
}

fn hgetex(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    ctx.find(key, Kind::Hash)?;
    let request = Request::parse(ctx, &GET, operands)?;
    get_and_change(ctx, key, &request.fields, request.ttl.unwrap_or(FieldTtl::Keep), reply)
}

fn get_and_change(
    ctx: &mut Context<'_>,
    key: &[u8],
    names: &[&[u8]],
    ttl: FieldTtl,
    reply: &mut BytesMut,
) -> Outcome {
    charge_rewrites(ctx, key, names.iter().copied())?;
    let fields = ctx.hash(key)?;
    let length = |name: &&[u8]| fields.map_field(name, |field| field.value.len()).unwrap_or_default();
    check_reply_lengths(ctx, names.iter().map(length))?;
    write::array(reply, names.len());
    let is_affected = |field: Field<'_>| match ttl {
        FieldTtl::Keep => false,
        FieldTtl::Clear => field.expires_at.is_some(),
        FieldTtl::ExpireAt(_) | FieldTtl::Delete => true,
    };
    // A command that changes nothing must not abort transactions that watch the key.
    if !names.iter().any(|name| fields.map_field(name, is_affected) == Some(true)) {
        names.iter().for_each(|name| write_optional(reply, fields.get(name).map(|field| field.value)));
        return Ok(());
    }
    let (new_expiry, event) = match ttl {
        FieldTtl::ExpireAt(time) => (Some(time), "hexpire"),
        FieldTtl::Delete => (None, "hdel"),
        FieldTtl::Clear | FieldTtl::Keep => (None, "hpersist"),
    };
    ctx.update_hash(key, |hash| {
        for name in names {
            let value = hash.view().get(name).map(|field| field.value);
            write_optional(reply, value);
            match value {
                None => {}
                Some(_) if ttl == FieldTtl::Delete => _ = hash.remove(name),
                Some(_) => hash.set_expiry(name, new_expiry),
            }
        }
    })?;
    ctx.notify(Classes::HASH, event, key);
    ctx.notify_if_deleted(key);
    Ok(())
}

fn hsetex(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let Request { fields, ttl, must_exist, key_must_exist } = Request::parse(ctx, &SET, operands)?;
    let pairs = fields.as_chunks::<2>().0;
    let ttl = ttl.unwrap_or(FieldTtl::Clear);
    let stored = ctx.hash(key)?;
    ctx.try_charge(cost::MEMBER_WRITE, pairs.len())?;
    if key_must_exist.is_some_and(|wanted| ctx.get(key).is_some() != wanted)
        || must_exist.is_some_and(|wanted| pairs.iter().any(|[name, _]| stored.contains(name) != wanted))
    {
        return reply_integer(reply, 0);
    }
    ctx.update_hash(key, |hash| {
        for [name, value] in pairs {
            let expires_at = match ttl {
                FieldTtl::Keep => hash.view().get(name).and_then(|field| field.expires_at),
                FieldTtl::ExpireAt(time) => Some(time),
                FieldTtl::Clear | FieldTtl::Delete => None,
            };
            hash.insert(Field { name, value, expires_at });
        }
    })?;
    ctx.notify(Classes::HASH, "hset", key);
    match ttl {
        FieldTtl::ExpireAt(_) => ctx.notify(Classes::HASH, "hexpire", key),
        FieldTtl::Delete => {
            ctx.update_hash(key, |hash| pairs.iter().for_each(|[name, _]| _ = hash.remove(name)))?;
            ctx.notify(Classes::HASH, "hdel", key);
            ctx.notify_if_deleted(key);
        }
        FieldTtl::Keep | FieldTtl::Clear => {}
    }
    reply_integer(reply, 1)
}
