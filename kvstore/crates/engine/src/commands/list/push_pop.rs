//! Commands that add or remove elements at the ends of a list.

use std::ops::Range;

use super::shared::{charge_work, remove_elements, write_elements};
use crate::commands::prelude::*;
use crate::exec::Timeout;
use crate::types::End;

operations! {
    group = "list";

    /// Moves an element from one list to another. Blocks until there is one.
    BLMOVE = writes(437, blmove).named("blmove", 6, Keys::TWO).deny_oom().blocks(Kind::List, Timeout::Last)
        .access_first_and_rest(key::READ_AND_DELETE, key::INSERT);
    /// Pops elements from the first non-empty list. Blocks until there is one.
    BLMPOP = writes(438, blmpop).named("blmpop", -5, Keys::counted(2)).movable_keys()
        .blocks(Kind::List, Timeout::First).access(key::READ_AND_DELETE);
    /// Pops the first element of the first non-empty list. Blocks until there is one.
    BLPOP = writes(439, blpop).named("blpop", -3, Keys::ALL_BUT_LAST).blocks(Kind::List, Timeout::Last)
        .access(key::READ_AND_DELETE).loads(Loads::FIRST);
    /// Pops the last element of the first non-empty list. Blocks until there is one.
    BRPOP = writes(440, brpop).named("brpop", -3, Keys::ALL_BUT_LAST).blocks(Kind::List, Timeout::Last)
        .access(key::READ_AND_DELETE).loads(Loads::LAST);
    /// Moves the last element of a list to the front of another. Blocks until there is one.
    BRPOPLPUSH = writes(441, brpoplpush).named("brpoplpush", 4, Keys::TWO).deny_oom()
        .blocks(Kind::List, Timeout::Last).access_first_and_rest(key::READ_AND_DELETE, key::INSERT);
    /// Moves an element from one list to another and returns it.
    LMOVE = writes(423, lmove).named("lmove", 5, Keys::TWO).deny_oom()
        .access_first_and_rest(key::READ_AND_DELETE, key::INSERT);
    /// Pops elements from the first non-empty list.
    LMPOP = writes(424, lmpop).named("lmpop", -4, Keys::counted(1)).movable_keys()
        .access(key::READ_AND_DELETE);
    /// Removes and returns the first elements of a list.
    LPOP = writes(425, lpop).named("lpop", -2, Keys::ONE).fast().access(key::READ_AND_DELETE)
        .loads_by_operands(|operands| pop_loads(operands, Loads::FIRST));
    /// Prepends elements to a list and returns its length.
    LPUSH = writes(427, lpush).named("lpush", -3, Keys::ONE).deny_oom().fast().access(key::INSERT)
        .loads(Loads::FIRST).light();
    /// Prepends elements to a list if it exists.
    LPUSHX = writes(428, lpushx).named("lpushx", -3, Keys::ONE).deny_oom().fast().access(key::INSERT);
    /// Removes and returns the last elements of a list.
    RPOP = writes(433, rpop).named("rpop", -2, Keys::ONE).fast().access(key::READ_AND_DELETE)
        .loads_by_operands(|operands| pop_loads(operands, Loads::LAST));
    /// Moves the last element of a list to the front of another and returns it.
    RPOPLPUSH = writes(434, rpoplpush).named("rpoplpush", 3, Keys::TWO).deny_oom()
        .access_first_and_rest(key::READ_AND_DELETE, key::INSERT);
    /// Appends elements to a list and returns its length.
    RPUSH = writes(435, rpush).named("rpush", -3, Keys::ONE).deny_oom().fast().access(key::INSERT)
        .loads(Loads::LAST).light();
    /// Appends elements to a list if it exists.
    RPUSHX = writes(436, rpushx).named("rpushx", -3, Keys::ONE).deny_oom().fast().access(key::INSERT);
}

/// Without a count, a pop takes one element from its `edge`.
fn pop_loads(mut operands: Operands<'_>, edge: Loads) -> Loads {
    if operands.nth(1).is_none() { edge } else { Loads::Keys }
}

/// Pushes elements at one end and returns the new length.
fn push_elements<'a>(
    ctx: &mut Context<'_>,
    key: &[u8],
    end: End,
    elements: impl Iterator<Item = &'a [u8]> + Clone,
) -> Outcome<usize> {
    let (work, length) = ctx.update_list(key, |list| (list.push(end, elements), list.view().len()))?;
    charge_work(ctx, work);
    ctx.notify(Classes::LIST, if end == End::Left { "lpush" } else { "rpush" }, key);
    Ok(length)
}

/// Removes elements from an end of a list.
fn pop_range(ctx: &mut Context<'_>, key: &[u8], end: End, positions: Range<usize>) -> Outcome {
    if positions.is_empty() {
        return Ok(());
    }
    remove_elements(ctx, key, &[positions], if end == End::Left { "lpop" } else { "rpop" })
}

fn push(
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
    end: End,
    may_create: bool,
) -> Outcome {
    let key = operands.required()?;
    let is_missing = ctx.list(key)?.is_empty();
    let length = if is_missing && !may_create { 0 } else { push_elements(ctx, key, end, operands)? };
    reply_count(reply, length as u64)
}

fn lpush(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    push(ctx, operands, reply, End::Left, true)
}

fn rpush(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    push(ctx, operands, reply, End::Right, true)
}

fn lpushx(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    push(ctx, operands, reply, End::Left, false)
}

fn rpushx(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    push(ctx, operands, reply, End::Right, false)
}

fn pop(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut, end: End) -> Outcome {
    let key = operands.required()?;
    let count = operands.next();
    if operands.next().is_some() {
        let name = if end == End::Left { "lpop" } else { "rpop" };
        return Err(CommandError::WrongArity(name.into()));
    }
    let Some(count) = count else {
        let list = ctx.list(key)?;
        let positions = end.positions(list.len(), 1);
        write_optional(reply, list.at(positions.start));
        return pop_range(ctx, key, end, positions);
    };
    let count = pop_count(count)?;
    if ctx.list(key)?.is_empty() {
        return reply_null_array(reply);
    }
    pop_several(ctx, key, end, count, reply)
}

fn lpop(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop(ctx, operands, reply, End::Left)
}

fn rpop(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop(ctx, operands, reply, End::Right)
}

fn pop_several(ctx: &mut Context<'_>, key: &[u8], end: End, count: usize, reply: &mut BytesMut) -> Outcome {
    let list = ctx.list(key)?;
    let positions = end.positions(list.len(), count);
    write_elements(ctx, reply, list, positions.clone(), end)?;
    pop_range(ctx, key, end, positions)
}

/// The first key whose list is not empty.
fn first_with_elements<'a>(
    ctx: &Context<'_>,
    keys: impl IntoIterator<Item = &'a [u8]>,
) -> Outcome<Option<&'a [u8]>> {
    for key in keys {
        if !ctx.list(key)?.is_empty() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

fn lmpop(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (keys, end, count) = multi_pop(operands, parse_end)?;
    pop_first(ctx, &keys, end, count, reply)
}

fn pop_first(ctx: &mut Context<'_>, keys: &[&[u8]], end: End, count: usize, reply: &mut BytesMut) -> Outcome {
    let Some(key) = first_with_elements(ctx, keys.iter().copied())? else {
        return reply_null_array(reply);
    };
    write::array(reply, 2);
    write::bulk(reply, key);
    pop_several(ctx, key, end, count, reply)
}

fn blmpop(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let timeout = operands.required()?;
    let (keys, end, count) = multi_pop(operands, parse_end)?;
    check_timeout(ctx, timeout)?;
    pop_first(ctx, &keys, end, count, reply)
}

/// `BLPOP` or `BRPOP`, without blocking.
fn pop_blocking(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut, end: End) -> Outcome {
    let mut keys: Vec<&[u8]> = operands.collect();
    check_timeout(ctx, keys.pop().unwrap_or_default())?;
    let Some(key) = first_with_elements(ctx, keys)? else { return reply_null_array(reply) };
    let list = ctx.list(key)?;
    let positions = end.positions(list.len(), 1);
    write::array(reply, 2);
    write::bulk(reply, key);
    write_optional(reply, list.at(positions.start));
    pop_range(ctx, key, end, positions)
}

fn blpop(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop_blocking(ctx, operands, reply, End::Left)
}

fn brpop(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    pop_blocking(ctx, operands, reply, End::Right)
}

/// Moves an element between two lists, which may be the same.
fn move_element(
    ctx: &mut Context<'_>,
    [source, target]: [&[u8]; 2],
    [from, to]: [End; 2],
    reply: &mut BytesMut,
) -> Outcome {
    let list = ctx.list(source)?;
    let position = from.positions(list.len(), 1).start;
    let element = list.at(position).map(<[u8]>::to_vec);
    write_optional(reply, element.as_deref());
    let Some(element) = element else { return Ok(()) };
    // Push before popping, so that rotating a list of one element keeps the key and its TTL.
    push_elements(ctx, target, to, [&element[..]].into_iter())?;
    let positions = from.positions(ctx.list(source)?.len(), 1);
    pop_range(ctx, source, from, positions)
}

/// Parses the keys and the ends of `LMOVE`.
fn parse_move<'a>(operands: &mut Operands<'a>) -> Outcome<([&'a [u8]; 2], [End; 2])> {
    let keys = [operands.required()?, operands.required()?];
    Ok((keys, [parse_end(operands.required()?)?, parse_end(operands.required()?)?]))
}

fn lmove(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (keys, parse_move) = parse_move(&mut operands)?;
    move_element(ctx, keys, parse_move, reply)
}

fn rpoplpush(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let keys = [operands.required()?, operands.required()?];
    move_element(ctx, keys, [End::Right, End::Left], reply)
}

fn blmove(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (keys, parse_move) = parse_move(&mut operands)?;
    check_timeout(ctx, operands.required()?)?;
    move_element(ctx, keys, parse_move, reply)
}

fn brpoplpush(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let keys = [operands.required()?, operands.required()?];
    check_timeout(ctx, operands.required()?)?;
    move_element(ctx, keys, [End::Right, End::Left], reply)
}

fn parse_end(word: &[u8]) -> Outcome<End> {
    keyword(word, [("LEFT", End::Left), ("RIGHT", End::Right)]).ok_or(CommandError::Syntax)
}
