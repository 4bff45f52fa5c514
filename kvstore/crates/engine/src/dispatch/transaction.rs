//! `MULTI`/`EXEC`: commands that execute atomically, provided that no watched key has changed.
//!
//! The operands are the number of watched keys, then the database, name and [`Watch`] of each, and then the
//! commands, each encoded as in the log. The reply is an array of the commands' replies, or a null if a
//! watched key has changed. As in Redis, a command's error rolls nothing back. A transaction that exceeds its
//! limits is rolled back as a whole, at the same point on every replica.

use std::collections::BTreeMap;

use crate::commands::prelude::*;
use crate::exec::{Dispatch, Operation, reads_nested, writes_nested};
use crate::spec::{Limits, Watch, codec, finish_reply, normalize_nulls};
use crate::store::key_hash;

operations! {
    group = "";

    /// Executes a transaction: `watched (database key watch)* command*`.
    EXEC = writes_nested(260, exec).deny_oom().timed();
    /// Executes a transaction whose commands only read.
    EXEC_READ = reads_nested(261, exec).timed();
}

/// Each command counts as this many bytes in addition to its operands, stored strings and reply.
const COMMAND_BYTES: usize = 64;

struct Queued<'a> {
    operation: &'static Operation,
    database: u8,
    operands: Operands<'a>,
}

fn exec(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    if !are_unchanged(ctx, &mut operands)? {
        return reply_null(reply);
    }
    let commands = operands.map(|command| decode(dispatch, command)).collect::<Result<Vec<_>, _>>()?;
    write::array(reply, commands.len());
    let Limits { transaction_bytes, reply_bytes, .. } = ctx.limits();
    let mut touched = 0;
    // The undo log covers only keys.
    let functions = ctx.store().functions.clone();
    let outcome = ctx.atomically(|ctx| {
        for Queued { operation, database, operands } in commands {
            let mut own = reply.split_off(reply.len());
            let touched_before = touched;
            ctx.in_database(database, |ctx| {
                touched += touched_bytes(ctx, operands.clone());
                ctx.charge(cost::COMMAND, 1);
                let outcome = ctx.charging_growth(|ctx| dispatch.execute(ctx, operation, operands, &mut own));
                finish_reply(outcome, &mut own);
            });
            if !ctx.is_read_only() {
                normalize_nulls(&mut own);
            }
            touched += own.len();
            reply.unsplit(own);
            ctx.charge(cost::TRANSACTION_BYTES, touched - touched_before);
            if transaction_bytes.is_some_and(|max| touched > max) || reply.len() > reply_bytes {
                return Err(too_large(&match transaction_bytes {
                    Some(max) => format!("touches more than {max} bytes, or answers more than {reply_bytes}"),
                    None => format!("has a reply of more than {reply_bytes} bytes"),
                }));
            }
            if ctx.budget() == 0 {
                return Err(too_large("takes too long"));
            }
        }
        Ok(())
    });
    if outcome.is_err() && !ctx.is_read_only() {
        ctx.store_mut().functions = functions;
    }
    outcome
}

/// Consumes the watched keys and checks that none has changed.
fn are_unchanged(ctx: &Context<'_>, operands: &mut Operands<'_>) -> Outcome<bool> {
    let store = ctx.store();
    // By database and key hash, so that one pass over a database's removals checks all its keys.
    let mut missing = BTreeMap::<u8, BTreeMap<u64, u64>>::new();
    for _ in 0..integer(operands.required()?)? {
        let database =
            u8::try_from(integer(operands.required()?)?).map_err(|_| CommandError::NotAnInteger)?;
        let key = operands.required()?;
        let watch = operands.required()?;
        let keyspace = store.database(database);
        let current = store.get(database, key).map(Record::revision);
        let is_unchanged = match Watch::parse(watch).filter(|_| store.behavior().remembers_removals) {
            Some(Watch::Present(since)) => {
                current.is_some_and(|written| written <= since) && keyspace.removals.swapped <= since
            }
            Some(Watch::Missing(since)) => {
                let earliest = missing.entry(database).or_default().entry(key_hash(key)).or_insert(since);
                *earliest = since.min(*earliest);
                // A key that has expired may still be stored.
                current.is_none() && keyspace.stored(key).is_none_or(|record| record.revision() <= since)
            }
            Some(Watch::Revision(_)) | None => u64::try_from(integer(watch)?) == Ok(current.unwrap_or(0)),
        };
        if !is_unchanged {
            return Ok(false);
        }
    }
    Ok(!missing.iter().any(|(database, keys)| store.database(*database).removals.may_include(keys)))
}

/// Consumes the watched keys without checking them.
pub(super) fn skip_watched(operands: &mut Operands<'_>) {
    let watched = operands.next().and_then(integer_in::<usize>).unwrap_or_default();
    operands.take(watched.saturating_mul(3)).for_each(drop);
}

fn decode<'a>(dispatch: &dyn Dispatch, command: &'a [u8]) -> Outcome<Queued<'a>> {
    let (header, code, operands) = codec::decode_with_header(command)?;
    if [EXEC.code, EXEC_READ.code].contains(&code) {
        return Err(invalid("a transaction cannot be part of another one"));
    }
    let operation = dispatch.by_opcode(code).ok_or_else(|| invalid("unknown operation in a transaction"))?;
    Ok(Queued { operation, database: header.database, operands })
}

/// The size of a command's operands, and of the strings stored under those that are keys.
fn touched_bytes(ctx: &Context<'_>, operands: Operands<'_>) -> usize {
    let bytes = |operand: &[u8]| {
        operand.len() + ctx.get(operand).map_or(0, |record| ctx.touched_string_bytes(record))
    };
    COMMAND_BYTES + operands.map(bytes).sum::<usize>()
}

fn too_large(reason: &str) -> CommandError {
    invalid(format!("the transaction {reason}; nothing of it has happened, divide it"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        op::{GEOPOS, GET, SETRANGE},
        testing::{context, encoded, execute, new_store, store_before_v4},
    };

    #[test]
    fn a_null_array_becomes_a_null_only_in_a_transaction_that_is_logged() {
        let geopos = encoded(GEOPOS, &["k", "a"]);
        for (operation, expected) in [(EXEC_READ, "*1\r\n^1\r\n*-1\r\n"), (EXEC, "*1\r\n*1\r\n_\r\n")] {
            assert_eq!(
                execute(&mut context(&mut new_store()), operation, &[&b"0"[..], &geopos]).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn a_transaction_whose_reply_is_too_large_is_rolled_back() {
        let mut store = store_before_v4();
        let grow = encoded(SETRANGE, &["k", "15000000", "x"]);
        let get = encoded(GET, &["k"]);
        let operands = [&b"0"[..], &grow, &get, &get, &get, &get, &get];
        let error = execute(&mut context(&mut store), EXEC, &operands).unwrap_err().to_string();
        assert!(error.contains("nothing of it has happened"), "{error}");
        assert_eq!(store.totals().keys, 0);
    }
}
