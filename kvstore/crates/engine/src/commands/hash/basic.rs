//! Commands that read and write fields.

use crate::commands::prelude::*;
use crate::types::{Field, Hash, LongDouble};

operations! {
    group = "hash";

    /// Deletes fields.
    HDEL = writes(370, hdel).named("hdel", -3, Keys::ONE).fast().access(key::DELETE).light();
    /// Returns whether a field exists.
    HEXISTS = reads(371, hexists).named("hexists", 3, Keys::ONE).fast().access(key::METADATA);
    /// Returns the value of a field.
    HGET = reads(372, hget).named("hget", 3, Keys::ONE).fast();
    /// Returns all fields and their values.
    HGETALL = reads(373, hgetall).named("hgetall", 2, Keys::ONE);
    /// Increments the integer value of a field.
    HINCRBY = writes(374, hincrby).named("hincrby", 4, Keys::ONE).deny_oom().fast().light();
    /// Increments the floating-point value of a field.
    HINCRBYFLOAT = writes(375, hincrbyfloat).named("hincrbyfloat", 4, Keys::ONE).deny_oom().fast();
    /// Returns all fields.
    HKEYS = reads(376, hkeys).named("hkeys", 2, Keys::ONE);
    /// Returns the number of fields.
    HLEN = reads(377, hlen).named("hlen", 2, Keys::ONE).fast().access(key::METADATA);
    /// Returns the values of fields.
    HMGET = reads(378, hmget).named("hmget", -3, Keys::ONE).fast();
    /// Sets fields. The predecessor of HSET.
    HMSET = writes(379, hmset).named("hmset", -4, Keys::ONE).deny_oom().fast().access(key::UPDATE).light();
    /// Returns random fields.
    HRANDFIELD = reads(380, hrandfield).named("hrandfield", -2, Keys::ONE).loads(Loads::Anywhere);
    /// Iterates over fields and their values.
    HSCAN = reads(381, hscan).named("hscan", -3, Keys::ONE);
    /// Sets fields and returns how many are new.
    HSET = writes(382, hset).named("hset", -4, Keys::ONE).deny_oom().fast().access(key::UPDATE).light();
    /// Sets a field if it does not exist.
    HSETNX = writes(383, hsetnx).named("hsetnx", 4, Keys::ONE).deny_oom().fast().access(key::INSERT).light();
    /// Returns the length of the value of a field.
    HSTRLEN = reads(384, hstrlen).named("hstrlen", 3, Keys::ONE).fast().access(key::METADATA);
    /// Returns all values.
    HVALS = reads(385, hvals).named("hvals", 2, Keys::ONE);
}

/// Sets fields and returns how many are new.
fn set_all(ctx: &mut Context<'_>, mut operands: Operands<'_>, command: &str) -> Outcome<u64> {
    let key = operands.required()?;
    let words = operands.clone().count();
    if words % 2 == 1 {
        return Err(CommandError::WrongArity(command.into()));
    }
    ctx.try_charge(cost::MEMBER_WRITE, words / 2)?;

    let added = ctx.update_hash(key, |hash| {
        let mut added = 0;
        while let (Some(name), Some(value)) = (operands.next(), operands.next()) {
            added += u64::from(hash.insert(Field { name, value, expires_at: None }));
        }
        added
    })?;
    ctx.notify(Classes::HASH, "hset", key);
    Ok(added)
}

fn hset(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let added = set_all(ctx, operands, "hset")?;
    reply_count(reply, added)
}

fn hmset(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    set_all(ctx, operands, "hmset")?;
    reply_ok(reply)
}

/// Sets a field, keeping its TTL.
fn update(ctx: &mut Context<'_>, key: &[u8], name: &[u8], value: &[u8], event: &'static str) -> Outcome {
    ctx.charge(cost::MEMBER_WRITE, 1);

    let expires_at = ctx.hash(key)?.get(name).and_then(|field| field.expires_at);
    ctx.update_hash(key, |hash| hash.insert(Field { name, value, expires_at }))?;
    ctx.notify(Classes::HASH, event, key);
    Ok(())
}

fn hsetnx(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let field = operands.required()?;
    let value = operands.required()?;
    let is_free = ctx.hash(key)?.get(field).is_none();
    if is_free {
        update(ctx, key, field, value, "hset")?;
    }
    reply_integer(reply, is_free)
}

fn hincrby(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let field = operands.required()?;
    let amount = integer(operands.required()?)?;
    let present = ctx.hash(key)?.get(field).map_or(Some(0), |field| number::integer(field.value));
    let present = present.ok_or_else(|| invalid("hash value is not an integer"))?;
    let sum = present.checked_add(amount);
    let sum = sum.ok_or(CommandError::Overflow)?;
    number::digits(sum, |text| update(ctx, key, field, text, "hincrby"))?;
    reply_integer(reply, sum)
}

fn hincrbyfloat(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let field = operands.required()?;
    let amount = LongDouble::parse(operands.required()?);
    let amount = amount.ok_or(CommandError::NotAFloat)?;
    // Adding zero fails only if `amount` is not finite.
    if amount.plus(LongDouble::default()).is_none() {
        return Err(invalid("value is NaN or Infinity"));
    }
    let present = LongDouble::parse(ctx.hash(key)?.get(field).map_or(b"0", |field| field.value));
    let present = present.ok_or_else(|| invalid("hash value is not a float"))?;
    let sum = present.plus(amount);
    let sum = sum.ok_or_else(|| invalid("increment would produce NaN or Infinity"))?.to_string();
    update(ctx, key, field, sum.as_bytes(), "hincrbyfloat")?;
    reply_bulk(reply, sum.as_bytes())
}

fn hdel(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    ctx.try_charge(cost::MEMBER_WRITE, operands.clone().count())?;

    let (removed, is_changed) = ctx.update_hash(key, |hash| {
        (operands.filter(|name| hash.remove(name)).count(), hash.tables.is_changed())
    })?;
    if is_changed {
        // Active expiry will not report the expired fields that this has removed.
        ctx.notify(Classes::HASH, if removed > 0 { "hdel" } else { "hexpired" }, key);
        ctx.notify_if_deleted(key);
    }
    reply_count(reply, removed as u64)
}

fn hget(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let fields = ctx.hash(operands.required()?)?;
    reply_optional(reply, fields.get(operands.required()?).map(|field| field.value))
}

fn hmget(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let fields = ctx.hash(operands.required()?)?;
    ctx.try_charge(cost::MEMBER_LOOKUP, operands.clone().count())?;
    let length = |name| fields.map_field(name, |field| field.value.len()).unwrap_or_default();
    write::array(reply, check_reply_lengths(ctx, operands.clone().map(length))?);
    for name in operands {
        if fields.map_field(name, |field| write::bulk(reply, field.value)).is_none() {
            write::null(reply);
        }
    }
    Ok(())
}

fn hexists(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let fields = ctx.hash(operands.required()?)?;
    reply_integer(reply, fields.contains(operands.required()?))
}

fn hstrlen(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let fields = ctx.hash(operands.required()?)?;
    let length = fields.get(operands.required()?).map_or(0, |field| field.value.len());
    reply_count(reply, length as u64)
}

fn hlen(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_count(reply, ctx.hash(operands.required()?)?.len() as u64)
}

/// Calls `header` with the number of fields, then writes the `strings` of each.
fn write_fields<const N: usize>(
    ctx: &Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    header: impl FnOnce(&mut BytesMut, usize),
    strings: impl Fn(Field<'_>) -> [&[u8]; N],
) -> Outcome {
    let fields = ctx.hash(operands.required()?)?;
    let count = fields.len();
    let lengths = || fields.scan(|field| strings(field).map(<[u8]>::len)).flatten();
    charge_selection(ctx, N * count, fields.bytes(), lengths)?;
    header(reply, count);
    fields.scan(|field| strings(field).map(|string| write::bulk(reply, string))).for_each(drop);
    Ok(())
}

fn hgetall(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write_fields(ctx, operands, reply, write::map, |field| [field.name, field.value])
}

fn hkeys(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write_fields(ctx, operands, reply, write::array, |field| [field.name])
}

fn hvals(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write_fields(ctx, operands, reply, write::array, |field| [field.value])
}

fn hscan(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let scan = MemberScan::from(ctx, operands.required()?)?;
    let Some(record) = ctx.find(key, Kind::Hash)? else {
        return write_page(ctx, reply, 0, [].into_iter());
    };
    let scan = scan.with(ctx, operands, "HSCAN")?;
    let fields = Hash::of(record.tables(ctx.pins()), ctx.clock());
    let mut page = scan.page(ctx);
    let found = fields.walk(scan.position(), |at, field| page.choose(at, field.name, field.value.len()));
    let found = found.collect::<Vec<_>>();
    let values = !scan.without_values;
    let strings = found.iter().flat_map(|field| [Some(field.name), values.then_some(field.value)]);
    write_page(ctx, reply, page.finish()?, strings.flatten())
}

fn hrandfield(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let Some(wanted) = operands.next() else {
        let fields = ctx.hash(key)?;
        let mut chosen = [ctx.random_below(fields.len())];
        fields.locate(&mut chosen);
        return reply_optional(reply, fields.name_at(chosen[0]));
    };
    let wanted = negatable(wanted)?;
    let with_values = operands.next();
    if with_values.is_some_and(|option| !is(option, "WITHVALUES")) || operands.next().is_some() {
        return Err(CommandError::Syntax);
    }
    if with_values.is_some() && wanted.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(invalid("value is out of range"));
    }
    let fields = ctx.hash(key)?;
    if fields.expired() > 0 {
        ctx.charge(cost::HASH_FIELD_SKIP, fields.len());
    }
    let mut chosen = sample_positions(ctx, fields.len(), wanted)?;
    fields.locate(&mut chosen);
    let per_field = 1 + usize::from(with_values.is_some());
    check_selection(ctx, per_field * chosen.len(), fields.bytes(), || {
        let lengths = |at: &usize| fields.map_at(*at, |field| [field.name.len(), field.value.len()]);
        chosen.iter().filter_map(lengths).flat_map(|lengths| lengths.into_iter().take(per_field))
    })?;
    if with_values.is_none() {
        let names: Vec<_> = chosen.into_iter().filter_map(|at| fields.name_at(at)).collect();
        return write_strings(ctx, reply, write::array, names.into_iter());
    }
    let chosen: Vec<_> = chosen.into_iter().filter_map(|at| fields.at(at)).collect();
    let strings = chosen.iter().flat_map(|field| [field.name, field.value]);
    write_strings(ctx, reply, |reply, strings| write::pairs(reply, strings / 2), strings)
}
