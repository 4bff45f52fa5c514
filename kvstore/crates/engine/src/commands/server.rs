//! Commands on whole databases.

use super::prelude::*;
use crate::spec::DATABASES;
use crate::types::changes::Change;

operations! {
    group = "server";

    /// Returns the number of keys.
    DBSIZE = reads(135, dbsize).named("dbsize", 1, Keys::NONE).fast();
    /// Deletes all keys of all databases.
    FLUSHALL = writes(276, flushall).named("flushall", -1, Keys::NONE);
    /// Deletes all keys of the selected database.
    FLUSHDB = writes(11, flushdb).named("flushdb", -1, Keys::NONE);
    /// Swaps two databases.
    SWAPDB = writes(278, swapdb).named("swapdb", 3, Keys::NONE).fast();
}

fn dbsize(ctx: &Context<'_>, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    reply_count(reply, ctx.keyspace().len())
}

/// Accepts `ASYNC` or `SYNC`, which are equivalent here.
fn check_mode(mut operands: Operands<'_>) -> Outcome {
    let mode = operands.next();
    let is_known = mode.is_none_or(|mode| is(mode, "ASYNC") || is(mode, "SYNC"));
    if is_known && operands.next().is_none() { Ok(()) } else { Err(CommandError::Syntax) }
}

fn flushdb(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    check_mode(operands)?;
    ctx.charge(cost::SLOT_SWEEP, 1);
    ctx.keyspace_mut().clear();
    ctx.notify_reset(Change { event: "flushdb", database: Some(ctx.database()), ..Change::default() });
    reply_ok(reply)
}

fn flushall(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    check_mode(operands)?;
    ctx.charge(cost::SLOT_SWEEP, DATABASES.into());
    ctx.store_mut().clear();
    ctx.notify_reset(Change { event: "flushall", ..Change::default() });
    reply_ok(reply)
}

fn swapdb(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let number = |operand: &[u8], which: &str| {
        let number = integer_in::<i32>(operand);
        number.ok_or_else(|| invalid(format!("invalid {which} DB index")))
    };
    let one = number(operands.required()?, "first")?;
    let other = number(operands.required()?, "second")?;
    let one = existing_database(one)?;
    let other = existing_database(other)?;
    ctx.store_mut().swap(one, other)?;
    let other = other.to_string();
    ctx.notify_reset(Change {
        event: "swapdb",
        database: Some(one),
        key: None,
        value: Some(other.as_bytes()),
    });
    reply_ok(reply)
}
