//! Keys, whatever is stored under them.

use bytes::BytesMut;

use super::{
    super::{Record, Refused, State, codec::Operands, events::Class},
    Flags, Keys, Operation, Outcome,
    databases::database,
    ok, reads, syntax_error, writes,
};
use crate::resp::{is, write};

operations! {
    /// Copies a value to another key, with its deadline: REPLACE if that exists, too.
    COPY = writes(309, copy).named("copy", -3, Keys::TWO).group("generic").stores();
    /// Returns the number of keys.
    DBSIZE = reads(135, dbsize).named("dbsize", 1, Keys::NONE).group("server").flags(Flags::FAST);
    /// Removes keys.
    DEL = writes(9, del).named("del", -2, Keys::ALL).group("generic");
    /// Counts the keys that exist.
    EXISTS = reads(131, exists).named("exists", -2, Keys::ALL).group("generic").flags(Flags::FAST);
    /// Gives a value another key.
    RENAME = writes(310, rename).named("rename", 3, Keys::TWO).group("generic");
    /// Gives a value another key, if that is missing: 1, else 0.
    RENAMENX = writes(311, renamenx).named("renamenx", 3, Keys::TWO).group("generic").flags(Flags::FAST);
    /// Returns the revision of a key, 0 if it is missing.
    REVISION = reads(136, revision).named("kv.rev", 2, Keys::ONE).group("generic").flags(Flags::FAST);
    /// Counts the keys that exist; nothing is noted.
    TOUCH = EXISTS.alias("touch");
    /// Returns the type of a value.
    TYPE = reads(132, kind).named("type", 2, Keys::ONE).group("generic").flags(Flags::FAST);
    /// Removes keys.
    UNLINK = DEL.alias("unlink").flags(Flags::FAST);
}

fn del(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let mut removed = 0;
    for key in operands {
        if state.space.remove(key).is_some() {
            state.happened(Class::Generic, "del", key);
            removed += 1;
        }
    }
    write::count(reply, removed);
    Ok(())
}

fn exists(state: &State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let found = operands.filter(|key| state.space.get(key).is_some()).count();
    write::count(reply, found as u64);
    Ok(())
}

fn kind(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let record = state.space.get(operands.required()?);
    write::simple(reply, record.map_or("none", |record| record.kind().name()));
    Ok(())
}

fn dbsize(state: &State, _: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    write::count(reply, state.space.len());
    Ok(())
}

fn revision(state: &State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let record = state.space.get(operands.required()?);
    write::count(reply, record.map_or(0, Record::revision));
    Ok(())
}

/// Stores a record's value and deadline under a key, which counts as new even if it was there, as in Redis.
fn store_as_new(state: &mut State, record: &Record, key: &[u8]) {
    state.space.remove(key);
    state.store_copy(record, key, record.deadline());
    state.tell_if_new(key);
}

fn copy(state: &mut State, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let (from, to) = (operands.required()?, operands.required()?);
    let (mut replaces, mut target) = (false, state.selected());
    while let Some(option) = operands.next() {
        if is(option, "REPLACE") {
            replaces = true;
        } else if is(option, "DB") {
            target = database(operands.next().ok_or_else(syntax_error)?)?;
        } else {
            return Err(syntax_error());
        }
    }
    if from == to && target == state.selected() {
        return Err(Refused::new("ERR source and destination objects are the same"));
    }
    let record = state.space.get(from).cloned();
    let is_copied = record.is_some_and(|record| {
        state.in_database(target, |state| {
            let may_write = replaces || state.space.get(to).is_none();
            if may_write {
                store_as_new(state, &record, to);
                state.happened(Class::Generic, "copy_to", to);
            }
            may_write
        })
    });
    write::integer(reply, is_copied.into());
    Ok(())
}

/// Whether the value has got the other key: one that is there stays if it may not be replaced.
fn moved(state: &mut State, mut operands: Operands<'_>, replaces: bool) -> Result<bool, Refused> {
    let (from, to) = (operands.required()?, operands.required()?);
    let is_free = state.space.get(to).is_none();
    if state.space.get(from).is_none() {
        return Err(Refused::new("ERR no such key"));
    }
    if from != to
        && (is_free || replaces)
        && let Some(record) = state.space.remove(from)
    {
        store_as_new(state, &record, to);
        state.happened(Class::Generic, "rename_from", from);
        state.happened(Class::Generic, "rename_to", to);
    }
    Ok(is_free || replaces)
}

fn rename(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    moved(state, operands, true)?;
    ok(reply)
}

fn renamenx(state: &mut State, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let is_moved = moved(state, operands, false)?;
    write::integer(reply, is_moved.into());
    Ok(())
}
