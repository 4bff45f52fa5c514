//! Configures the change stream, and protects it from clients' writes.

use std::iter;

use crate::commands::prelude::*;
use crate::exec::Operation;
use crate::op::{XACK, XAUTOCLAIM, XCLAIM, XGROUP, XNACK, XREADGROUP};
use crate::spec::{Malformed, Opcode, changes::stream_name};
use crate::store::{ChangeSettings, Store};
use crate::types::changes;

operations! {
    group = "";

    /// Configures the group's change stream: `revision group max-memory max-value patterns`. Does nothing if
    /// the group already has that revision of the settings, or a later one.
    CONFIGURE_CHANGES = writes(701, configure).timed().slow();
}

/// These change consumer groups, but no entries.
const CONSUMER_OPERATIONS: [Opcode; 6] =
    [XACK.code, XAUTOCLAIM.code, XCLAIM.code, XGROUP.code, XNACK.code, XREADGROUP.code];

fn configure(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let mut number = || integer_in::<u64>(operands.required()?).ok_or(CommandError::NotAnInteger);
    let revision = number()?;
    let group = number()?;
    let max_memory = number()?;
    let max_value_bytes = number()?;
    let patterns = str::from_utf8(operands.required()?).map_err(|_| Malformed)?.into();
    let name = stream_name(ctx.store().shards, group as usize).ok_or(Malformed)?;
    let now = ctx.time()?;
    if revision > ctx.store().changes.settings_revision {
        let store = ctx.store_mut();
        store.changes.settings_revision = revision;
        changes::configure(store, ChangeSettings { patterns, max_memory, max_value_bytes }, &name, now);
        ctx.notify_change_stream(name.as_bytes());
    }
    reply_ok(reply)
}

/// Rejects a write command that has `name`, the group's change stream, among its keys.
pub(super) fn protect(name: &[u8], operation: &Operation, operands: &Operands<'_>) -> Outcome {
    let keys = operation.command.keys;
    // The calls of a script are checked one by one.
    let is_exempt = keys.is_none() || operation.is_script() || CONSUMER_OPERATIONS.contains(&operation.code);
    if is_exempt || !operands.clone().any(|operand| operand == name) {
        return Ok(());
    }
    if keys_of(operation, operands).contains(&name) {
        return Err(invalid(
            "the change stream is read-only, except for its consumer groups; to trim or delete it, set \
             change-stream-max-memory or change-stream-keys",
        ));
    }
    Ok(())
}

/// Whether a command changes only the consumer groups of the change stream.
pub(super) fn only_consumes(store: &Store, operation: &Operation, operands: &Operands<'_>) -> bool {
    CONSUMER_OPERATIONS.contains(&operation.code)
        && keys_of(operation, operands).iter().all(|key| store.changes.named(key).is_some())
}

fn keys_of<'a>(operation: &Operation, operands: &Operands<'a>) -> Vec<&'a [u8]> {
    let args: Vec<&[u8]> = iter::once(&b""[..]).chain(operands.clone()).collect();
    let argument = |at: usize| args.get(at).copied().unwrap_or_default();
    operation.command.keys.positions(args.len(), argument).map(argument).collect()
}
