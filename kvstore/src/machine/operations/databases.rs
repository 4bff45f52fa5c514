//! Commands on whole databases.

use bytes::BytesMut;

use super::{
    super::{Refused, State, codec::Operands, events::Class, state::DATABASES as COUNT},
    Flags, Keys, Operation, Outcome, not_an_integer, ok, reads,
    scan::STEPS_OF_ALL_SLOTS,
    syntax_error, writes,
};
use crate::resp::{is, number, write};

operations! {
    /// Tells of each database that has keys: `(number keys keys-with-a-deadline average-ttl)*`.
    DATABASES = reads(279, databases).timed();
    /// Removes all keys of all databases.
    FLUSHALL = writes(276, flushall).named("flushall", -1, Keys::NONE).group("server");
    /// Removes all keys of the selected database.
    FLUSHDB = writes(11, flushdb).named("flushdb", -1, Keys::NONE).group("server");
    /// How many bytes a key and its value take.
    MEMORY_USAGE = reads(282, memory_usage);
    /// Moves a key to another database.
    MOVE = writes(277, move_key).named("move", 3, Keys::ONE).group("generic").flags(Flags::FAST);
    /// Swaps two databases.
    SWAPDB = writes(278, swapdb).named("swapdb", 3, Keys::NONE).group("server").flags(Flags::FAST);
}

/// Nothing else than `ASYNC` or `SYNC`, which mean the same here.
fn check_mode(mut operands: Operands<'_>) -> Outcome {
    let mode = operands.next();
    let is_known = mode.is_none_or(|mode| is(mode, "ASYNC") || is(mode, "SYNC"));
    if is_known && operands.next().is_none() { Ok(()) } else { Err(syntax_error()) }
}

fn flushdb(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    check_mode(operands)?;
    state.work(STEPS_OF_ALL_SLOTS);
    state.flush();
    ok(reply)
}

fn flushall(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    check_mode(operands)?;
    state.work(STEPS_OF_ALL_SLOTS * u64::from(COUNT));
    state.databases().for_each(|(_, space)| space.clear());
    state.any_happened();
    ok(reply)
}

/// The database that an operand names.
pub(super) fn database(operand: &[u8]) -> Result<u8, Refused> {
    let number = i32::try_from(number::integer(operand).ok_or_else(not_an_integer)?);
    existing(number.map_err(|_| {
        Refused::new("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?)
}

fn existing(number: i32) -> Result<u8, Refused> {
    let number = u8::try_from(number).ok().filter(|number| *number < COUNT);
    number.ok_or_else(|| Refused::new("ERR DB index is out of range"))
}

fn move_key(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let key = operands.required()?;
    let to = database(operands.required()?)?;
    if to == state.selected() {
        return Err(Refused::new("ERR source and destination objects are the same"));
    }
    let moved = state.space.get(key).cloned();
    let moved = moved.filter(|record| {
        state.in_database(to, |state| {
            let is_free = state.space.get(key).is_none();
            if is_free {
                state.store_copy(record, key, record.deadline());
                state.tell_if_new(key);
            }
            is_free
        })
    });
    if moved.is_some() {
        state.space.remove(key);
        state.happened(Class::Generic, "move_from", key);
        state.in_database(to, |state| state.happened(Class::Generic, "move_to", key));
    }
    write::integer(reply, i64::from(moved.is_some()));
    Ok(())
}

fn memory_usage(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    match state.space.get(operands.required()?) {
        Some(record) => write::count(reply, record.memory_bytes() as u64),
        None => write::null(reply),
    }
    Ok(())
}

fn swapdb(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let number = |operand: &[u8], which: &str| {
        let number = number::integer(operand).and_then(|number| i32::try_from(number).ok());
        number.ok_or_else(|| Refused(format!("ERR invalid {which} DB index")))
    };
    let (one, other) = (number(operands.required()?, "first")?, number(operands.required()?, "second")?);
    let (one, other) = (existing(one)?, existing(other)?);
    state.swap(one, other)?;
    ok(reply)
}

fn databases(state: &State, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let mut used: Vec<_> = state.spaces().filter(|(_, space)| !space.is_empty()).collect();
    used.sort_unstable_by_key(|(number, _)| *number);
    write::array(reply, used.len() * 4);
    for (number, space) in used {
        write::count(reply, number.into());
        write::count(reply, space.len());
        write::count(reply, space.with_deadline());
        write::count(reply, space.average_ttl(state.now()));
    }
    Ok(())
}
