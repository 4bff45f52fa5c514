//! Commands that inspect, delete, copy and rename keys of any type.

use crate::commands::prelude::*;

operations! {
    group = "generic";

    /// Copies a value and its TTL to another key.
    COPY = writes(309, copy).named("copy", -3, Keys::TWO).deny_oom().slow()
        .access_first_and_rest(key::READ, key::OVERWRITE).amplifying();
    /// Deletes keys.
    DEL = writes(9, del).named("del", -2, Keys::ALL).access(key::REMOVE).loads(Loads::Nothing).light();
    /// Counts the keys that exist.
    EXISTS = reads(131, exists).named("exists", -2, Keys::ALL).fast().access(key::METADATA).no_touch();
    /// Moves a key to another database.
    MOVE = writes(277, move_key).named("move", 3, Keys::ONE).fast();
    /// Renames a key, overwriting the destination.
    RENAME = writes(310, rename).named("rename", 3, Keys::TWO)
        .access_first_and_rest(key::READ_AND_DELETE, key::OVERWRITE);
    /// Renames a key if the destination does not exist.
    RENAMENX = writes(311, renamenx).named("renamenx", 3, Keys::TWO).fast()
        .access_first_and_rest(key::READ_AND_DELETE, key::CREATE);
    /// Returns the revision of a key, or 0 if it does not exist.
    REVISION = reads(136, revision).named("kv.rev", 2, Keys::ONE).fast().no_touch();
    /// Counts the keys that exist, and marks them as used.
    TOUCH = reads(131, exists).named("exists", -2, Keys::ALL).fast().access(key::METADATA).alias("touch");
    /// `TOUCH` with an opcode of its own. The original shares that of `EXISTS`, which marks no keys as used.
    TOUCH_V4 = reads(601, exists).named("", -2, Keys::ALL);
    /// Returns the type of a value.
    TYPE = reads(132, kind).named("type", 2, Keys::ONE).fast().access(key::METADATA).no_touch();
    /// Deletes keys.
    UNLINK = DEL.alias("unlink").fast();
}

fn del(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_count(reply, operands.filter(|key| ctx.delete(key)).count() as u64)
}

fn exists(ctx: &Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let found = operands.filter(|key| ctx.get(key).is_some()).count();
    reply_count(reply, found as u64)
}

fn kind(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let record = ctx.get(operands.required()?);
    write::simple(reply, record.map_or("none", |record| record.kind().name()));
    Ok(())
}

fn revision(ctx: &Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let record = ctx.get(operands.required()?);
    reply_count(reply, record.map_or(0, Record::revision))
}

/// Stores the value and TTL of `record` at `key`. As in Redis, this emits `new` even if the key existed.
fn store_as_new(ctx: &mut Context<'_>, record: &Record, key: &[u8]) {
    ctx.remove(key);
    ctx.copy_value(record, key, record.expires_at());
    ctx.notify_if_new(key);
}

fn copy(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let from = operands.required()?;
    let to = operands.required()?;
    let mut replaces = false;
    let mut target = ctx.database();
    while let Some(option) = operands.next() {
        if is(option, "REPLACE") {
            replaces = true;
        } else if is(option, "DB") {
            target = database_index(operands.next().ok_or(CommandError::Syntax)?)?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    if from == to && target == ctx.database() {
        return Err(invalid("source and destination objects are the same"));
    }
    let record = ctx.get(from).cloned();
    let is_copied = record.is_some_and(|record| {
        ctx.in_database(target, |ctx| {
            let may_write = replaces || ctx.get(to).is_none();
            if may_write {
                // The copy shares its chunks, but snapshots and backups hold both strings in full.
                ctx.charge(cost::STRING_PASS, record.string_len());
                store_as_new(ctx, &record, to);
                // A limit counts shared memory in full. Without one, sharing would let a node hold a state that it
                // cannot load again.
                if ctx.behavior().copy_unshares && ctx.store().memory_limit().is_none() {
                    ctx.keyspace_mut().unshare(&record, to);
                }
                ctx.notify(Classes::GENERIC, "copy_to", to);
            }
            may_write
        })
    });
    reply_integer(reply, is_copied)
}

/// Renames a key. Returns false if the destination exists and may not be replaced.
fn rename_key(ctx: &mut Context<'_>, mut operands: Operands<'_>, replaces: bool) -> Outcome<bool> {
    let from = operands.required()?;
    let to = operands.required()?;
    let is_free = ctx.get(to).is_none();
    if ctx.get(from).is_none() {
        return Err(CommandError::NoSuchKey);
    }
    if from != to
        && (is_free || replaces)
        && let Some(record) = ctx.remove(from)
    {
        store_as_new(ctx, &record, to);
        ctx.notify(Classes::GENERIC, "rename_from", from);
        ctx.notify(Classes::GENERIC, "rename_to", to);
    }
    Ok(is_free || replaces)
}

fn rename(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    rename_key(ctx, operands, true)?;
    reply_ok(reply)
}

fn renamenx(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let is_moved = rename_key(ctx, operands, false)?;
    reply_integer(reply, is_moved)
}

fn move_key(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let to = database_index(operands.required()?)?;
    if to == ctx.database() {
        return Err(invalid("source and destination objects are the same"));
    }
    let moved = ctx.get(key).cloned();
    let moved = moved.filter(|record| {
        ctx.in_database(to, |ctx| {
            let is_free = ctx.get(key).is_none();
            if is_free {
                ctx.copy_value(record, key, record.expires_at());
                ctx.notify_if_new(key);
            }
            is_free
        })
    });
    if moved.is_some() {
        ctx.remove(key);
        ctx.notify(Classes::GENERIC, "move_from", key);
        ctx.in_database(to, |ctx| ctx.notify(Classes::GENERIC, "move_to", key));
    }
    reply_integer(reply, moved.is_some())
}
