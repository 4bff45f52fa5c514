//! Commands from Redis 8.2 that delete entries and take consumer groups into account.

use super::shared::{References, exact_id};
use crate::commands::prelude::*;
use crate::types::{Id, StreamMut};

operations! {
    group = "stream";

    /// Acknowledges pending entries and deletes them.
    XACKDEL = writes(559, xackdel).named("xackdel", -6, Keys::ONE).fast().access(key::UPDATE_AND_DELETE);
    /// Deletes entries, with control over those that consumer groups still reference.
    XDELEX = writes(560, xdelex).named("xdelex", -5, Keys::ONE).fast().access(key::DELETE);
}

/// The per-ID replies.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// Parses `[KEEPREF | DELREF | ACKED] IDS count id...`, in either order. The IDs are not validated.
fn parse(mut operands: Operands<'_>) -> Outcome<(References, Vec<&[u8]>)> {
    let mut references = None;
    let mut ids = None;
    while let Some(option) = operands.next() {
        if let Some(given) = References::parse(option).filter(|_| references.is_none()) {
            references = Some(given);
        } else if is(option, "IDS")
            && let Some(count) = operands.next()
        {
            let count = at_least(1, count, "Number of IDs must be a positive integer")?;
            if ids.insert(operands.by_ref().take(count).collect::<Vec<_>>()).len() < count {
                return Err(invalid("The `numids` parameter must match the number of arguments"));
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or_else(|| invalid("IDS option is required"))?))
}

fn reply_not_found(reply: &mut BytesMut, count: usize) -> Outcome {
    write::array(reply, count);
    (0..count).for_each(|_| write::integer(reply, NOT_FOUND));
    Ok(())
}

/// Deletes an entry if `references` allows it, and returns the reply for its ID.
fn delete(writer: &mut StreamMut<'_>, id: Id, references: References) -> i64 {
    match references {
        References::Acked if writer.view().is_needed(id) => return STILL_NEEDED,
        References::Delete => writer.acknowledge_in_all_groups(id),
        _ => {}
    }
    if writer.delete_entry(id) { DELETED } else { NOT_FOUND }
}

/// Replies with the result of `each` for every ID of an existing stream.
fn for_each_id(
    ctx: &mut Context<'_>,
    key: &[u8],
    (references, ids): (References, Vec<&[u8]>),
    reply: &mut BytesMut,
    each: impl Fn(&mut StreamMut<'_>, Id, References) -> i64,
) -> Outcome {
    let ids = ids.into_iter().map(|id| exact_id(id, 0)).collect::<Outcome<Vec<_>>>()?;
    let stream = ctx.stream(key)?.unwrap_or_default();
    references.charge(ctx, stream, ids.len())?;
    let before = stream.entries().len();
    write::array(reply, ids.len());
    let after = ctx.update_stream(key, |writer| {
        ids.iter().for_each(|id| write::integer(reply, each(writer, *id, references)));
        writer.view().entries().len()
    })?;
    if after < before {
        ctx.notify(Classes::STREAM, "xdel", key);
    }
    Ok(())
}

fn xdelex(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let stream = ctx.stream(key)?;
    let request = parse(operands)?;
    if stream.is_none() {
        return reply_not_found(reply, request.1.len());
    }
    for_each_id(ctx, key, request, reply, delete)
}

fn xackdel(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let name = operands.required()?;
    let stream = ctx.stream(key)?;
    let request = parse(operands)?;
    let Some(group) = stream.and_then(|stream| stream.group(name)) else {
        return reply_not_found(reply, request.1.len());
    };
    ctx.try_charge(cost::STREAM_PENDING_WRITE, request.1.len())?;
    for_each_id(ctx, key, request, reply, |writer, id, references| {
        if writer.view().delivery(&group, id).is_none() {
            return NOT_FOUND;
        }
        writer.acknowledge(&group, id);
        // A pending entry counts as deleted even if it had already been removed from the stream.
        if delete(writer, id, references) == STILL_NEEDED { STILL_NEEDED } else { DELETED }
    })
}
