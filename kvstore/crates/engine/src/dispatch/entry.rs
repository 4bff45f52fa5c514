//! Runs a log entry or a query from its encoded form.

use bytes::BytesMut;
use paxos::MachineError;

use super::{dispatcher::Dispatcher, import, memory, registry};
use crate::commands::clock::postpone_new_ttls;
use crate::exec::{Context, Dispatch, EventBuffer, LookupCounters, cost};
use crate::op;
use crate::spec::{ClusterVersion, CommandError, Header, Opcode, codec, finish_reply, invalid};
use crate::store::{Lag, Store};
use crate::types::changes;

/// Applies one log entry and writes its reply to the empty buffer `reply`. Returns the cost units used.
///
/// An entry that only a newer release understands is an error, which halts the replica: skipping it would
/// diverge from the replicas that execute it. An entry that is malformed for every release gets an error
/// reply instead.
#[inline]
pub(crate) fn apply_entry(
    store: &mut Store,
    events: &mut EventBuffer,
    entry: &[u8],
    reply: &mut BytesMut,
) -> Result<u64, MachineError> {
    let Ok((header, code, operands)) = codec::decode_with_header(entry) else {
        if codec::is_newer(entry) {
            let format = entry.first().copied().unwrap_or_default();
            return Err(MachineError::new(format!(
                "a log entry has format {format}; if this node runs an older version, upgrade it"
            )));
        }
        store.advance(None);
        finish_reply(Err(CommandError::Malformed), reply);
        return Ok(0);
    };
    let operation = registry::by_opcode(code).ok_or_else(|| MachineError::new(unknown_opcode(code)))?;
    if store.lag().is_some() {
        infer_step(store, code, header.time);
    }
    store.advance(header.time);
    if let Err(error) = import::admit(store, operation, &operands) {
        finish_reply(Err(error), reply);
        return Ok(0);
    }
    let records_changes = store.changes.stream.is_some();
    if records_changes {
        store.forget_previous();
    }
    let mut ctx = Context::for_write(store, Some(events), header);
    ctx.entry = entry;
    let budget = ctx.budget();
    ctx.charge(cost::COMMAND, 1);
    let outcome = match ctx.store().memory {
        Some(limit) => {
            memory::execute_within(&Dispatcher, limit, &mut ctx, operation, operands, entry.len(), reply)
        }
        None => Dispatcher.execute(&mut ctx, operation, operands, reply),
    };
    if ctx.version() > ClusterVersion::NEWEST {
        return Err(ctx.version().unsupported());
    }
    if records_changes {
        changes::commit(ctx.store_mut());
    }
    finish_reply(outcome, reply);
    Ok(budget - ctx.budget())
}

/// Before cluster version 9, an entry takes a pending step if its timestamp is far enough ahead.
#[cold]
fn infer_step(store: &mut Store, code: Opcode, timestamp: Option<u64>) {
    // A node may propose the older operation just before the version is raised.
    let may_step = store.behavior().infers_steps || code == op::SET_CLOCK_OFFSET.code;
    let Some((lag, timestamp)) = store.lag().zip(timestamp).filter(|_| may_step) else { return };
    if let Some(by) = lag.inferred_step(timestamp.saturating_sub(store.now())) {
        postpone_new_ttls(store, by);
        store.set_lag(Some(Lag { since: store.revision() + 1, ..lag }));
    }
}

/// Answers a query in the empty buffer `reply`. Returns the cost units used. `seed` drives random choices,
/// which need not match between replicas.
#[inline]
pub(crate) fn answer_query(
    store: &Store,
    events: Option<&mut EventBuffer>,
    query: &[u8],
    seed: u64,
    lookups: &LookupCounters,
    reply: &mut BytesMut,
) -> u64 {
    let mut used = 0;
    let outcome =
        codec::decode_with_header(query).map_err(CommandError::from).and_then(|(header, code, operands)| {
            let operation = registry::by_opcode(code).ok_or_else(|| invalid(unknown_opcode(code)))?;
            let header = Header { time: header.time.map(|time| store.before_step(time)), ..header };
            let later = header.time.and_then(|time| store.without_overdue_keys(time).map(Box::new));
            let mut ctx =
                Context::for_query(later.as_deref().unwrap_or(store), header, seed).recording(events);
            let outcome = Dispatcher.execute(&mut ctx, operation, operands, reply);
            lookups.add(&ctx.lookups);
            used = ctx.limits().cost_units - ctx.budget();
            outcome
        });
    finish_reply(outcome, reply);
    used
}

fn unknown_opcode(code: Opcode) -> String {
    format!("unknown operation {code}; if this node runs an older version, upgrade it")
}
