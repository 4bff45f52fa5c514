//! Enforces the memory limit as each log entry is applied, from cluster version 5 on.
//!
//! As in Redis, a command that may add data does not start while the group is full, and one that has started
//! may exceed the limit. Unlike in Redis, that overdraft is bounded, because every replica would run out of
//! memory at the same entry.
//!
//! - A script, a transaction, or a command that creates a value from others (`COPY`, `RESTORE`, `BITOP`, the
//!   `STORE` forms) may exceed the limit by an eighth, plus 16 MiB and twice the size of the request. Beyond
//!   that, it is rolled back and fails with `-OOM`.
//! - The reply to a write, the messages that a script publishes, and the unpacked payload of `RESTORE` can each be
//!   at most a quarter of the limit plus 64 MiB.
//! - With `n` groups, such commands can fill only `1/n` of the free memory in one group at once, because groups
//!   cannot see each other's writes. The rest of that burst is treated as if memory were full. The share is renewed
//!   before the next batch of writes, so one group can still use all memory over time.
//!
//! With a memory limit, only two scripts on a node use more than 2 MiB at a time: one from the log and one
//! read-only script. Others wait when they reach that size.
//!
//! If writes that were already accepted exceed the limit by a sixteenth plus 16 MiB, or exceed their group's share,
//! the replicas evict before each further write. They choose the least recently written of a few keys that the
//! policy may remove, because the access history is not replicated.
//!
//! A `COPY` counts in full, although with a limit it shares memory with its source until the node restarts.

use kvstore_lua::Flags as ScriptFlags;

use super::transaction;
use crate::commands::prelude::*;
use crate::exec::{Allowance, Dispatch, Handler, Operation};
use crate::op;
use crate::spec::{Flags, codec};
use crate::store::{MemoryLimit, Store};
use crate::types::changes;

operations! {
    group = "";

    /// Sets the group's memory limit: `total ceiling credit evictable`. Without operands, removes it.
    LIMIT_MEMORY = writes(700, limit_memory);
}

/// One entry may exceed the limit by `total / OVERDRAFT_DIVISOR + MIN_OVERDRAFT_BYTES`, and by the bytes that
/// it carries.
const OVERDRAFT_DIVISOR: u64 = 8;
const MIN_OVERDRAFT_BYTES: u64 = 16 << 20;

/// An entry counts as carrying twice its size plus this, which covers the overhead of a key.
const KEY_OVERHEAD_BYTES: u64 = 256;

fn limit_memory(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let numbers: Option<Vec<u64>> = operands.map(integer_in).collect();
    ctx.store_mut().memory = match numbers.ok_or(CommandError::NotAnInteger)?[..] {
        [] => None,
        ref numbers => {
            Some(numbers.try_into().ok().and_then(MemoryLimit::from_numbers).ok_or(CommandError::Malformed)?)
        }
    };
    changes::trim(ctx.store_mut());
    reply_ok(reply)
}

/// Executes a log entry of `entry_bytes` in a group that has this `limit`.
pub(super) fn execute_within(
    dispatch: &impl Dispatch,
    mut limit: MemoryLimit,
    ctx: &mut Context<'_>,
    operation: &Operation,
    operands: Operands<'_>,
    entry_bytes: usize,
    reply: &mut BytesMut,
) -> Outcome {
    let mut used = ctx.store().used_memory();
    if limit.is_exceeded_by(used) {
        let is_denied = is_denied_when_full(dispatch, ctx.store(), operation, operands.clone());
        // Whether a script without a shebang adds data is known only once it runs.
        if is_denied || matches!(operation.handler, Handler::Nested(_)) {
            used = make_room(ctx, &mut limit, used);
            ctx.store_mut().memory = Some(limit);
        }
        if is_denied && limit.is_exceeded_by(used) {
            return Err(if operation.code == op::EXEC.code {
                let reason = CommandError::OutOfMemory;
                CommandError::Verbatim(format!("EXECABORT Transaction discarded because of: {reason}"))
            } else {
                CommandError::OutOfMemory
            });
        }
    }
    let carried = 2 * entry_bytes as u64 + KEY_OVERHEAD_BYTES;
    let overdraft = limit.total / OVERDRAFT_DIVISOR + MIN_OVERDRAFT_BYTES + carried;
    let max_bytes = limit.ceiling.min(used.saturating_add_signed(limit.credit)).saturating_add(overdraft);
    ctx.allowance = Allowance {
        was_full: limit.is_exceeded_by(used),
        max_bytes: max_bytes.max(used),
        ..Allowance::default()
    };
    let outcome = if operation.is_amplifying {
        execute_or_roll_back(dispatch, ctx, operation, operands, reply)
    } else {
        dispatch.execute(ctx, operation, operands, reply)
    };
    let after = ctx.store().used_memory();
    ctx.store_mut().memory.iter_mut().for_each(|limit| limit.settle(used, after, carried));
    outcome.map_err(|error| if ctx.allowance.is_overdrawn { overdrawn() } else { error })
}

fn execute_or_roll_back(
    dispatch: &impl Dispatch,
    ctx: &mut Context<'_>,
    operation: &Operation,
    operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    // The undo log covers only keys.
    let functions = ctx.store().functions.clone();
    ctx.atomically(|ctx| {
        ctx.charging_growth(|ctx| dispatch.execute(ctx, operation, operands, reply))?;
        if ctx.allowance.is_overdrawn {
            ctx.store_mut().functions = functions;
            return Err(overdrawn());
        }
        Ok(())
    })
}

fn overdrawn() -> CommandError {
    CommandError::Verbatim(
        "OOM command not allowed when used memory > 'maxmemory': it would exceed the limit by too much, and \
         was rolled back; write less at once, or raise maxmemory"
            .into(),
    )
}

/// Whether Redis would refuse to start this command above the limit.
fn is_denied_when_full(
    dispatch: &impl Dispatch,
    store: &Store,
    operation: &Operation,
    mut operands: Operands<'_>,
) -> bool {
    let is_denied = |nested| {
        codec::decode(nested).is_ok_and(|(code, operands)| {
            dispatch.by_opcode(code).is_some_and(|nested| is_command_denied(store, nested, operands))
        })
    };
    if operation.code == op::EXEC.code {
        transaction::skip_watched(&mut operands);
        operands.any(is_denied)
    } else if operation.code == op::IMPORT_APPLY.code {
        // An importer frees memory with a batch of deletions.
        operands.skip(2).step_by(2).any(is_denied)
    } else {
        is_command_denied(store, operation, operands)
    }
}

fn is_command_denied(store: &Store, operation: &Operation, mut operands: Operands<'_>) -> bool {
    let code = if operation.code == op::EVAL_AS.code { operands.nth(1).and_then(integer_in) } else { None };
    let is_any =
        |operations: &[Operation]| operations.iter().any(|it| it.code == code.unwrap_or(operation.code));
    let first = operands.next().unwrap_or_default();
    let declared = |source: &[u8]| source.starts_with(b"#!").then(|| ScriptFlags::of(source).ok())?;
    let flags = if is_any(&[op::EVAL, op::EVAL_OOM]) {
        declared(first)
    } else if is_any(&[op::EVALSHA, op::EVALSHA_OOM]) {
        store.scripts.source(first).and_then(declared)
    } else if is_any(&[op::FCALL, op::FCALL_OOM]) {
        store.functions.find(first).map(|(library, index)| library.functions()[index].flags())
    } else if is_any(&[op::FUNCTION, op::FUNCTION_IDEMPOTENT]) {
        return is(first, "LOAD") || is(first, "RESTORE");
    } else {
        return operation.command.flags.has(Flags::DENYOOM);
    };
    flags.is_some_and(|flags| !flags.no_writes && !flags.allow_oom)
}

/// Evicts keys while the group is full, and returns the memory that it then uses. The server's evictor knows
/// the access history and starts well below the ceiling, so this happens only if a burst outruns it.
fn make_room(ctx: &mut Context<'_>, limit: &mut MemoryLimit, mut used: u64) -> u64 {
    // Commands that an import has yet to copy from its source assume that the keys still exist.
    while limit.is_exceeded_by(used)
        && ctx.store().import().is_none()
        && let Some((database, record)) = ctx.store().victim(limit.evictable, |end| ctx.random_below(end))
    {
        let key = record.key().to_vec();
        let is_expired = record.is_expired(ctx.clock());
        ctx.in_database(database, |ctx| {
            ctx.keyspace_mut().take(&key);
            if is_expired { ctx.notify_expired(&key) } else { ctx.notify_evicted(&key) }
        });
        let before = std::mem::replace(&mut used, ctx.store().used_memory());
        limit.settle(before, used, 0);
        if let Some(tracker) = ctx.store().tracker.get() {
            tracker.count_evictions((!is_expired).into(), before - used);
        }
    }
    used
}
