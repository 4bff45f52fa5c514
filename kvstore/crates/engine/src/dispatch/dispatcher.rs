//! The one path by which operations run, whether they come from the log, a query, a transaction or a script.

use std::iter;

use bytes::BytesMut;

use super::{memory, registry};
use crate::exec::{Context, Dispatch, EventBuffer, Handler, LookupCounters, Operation, cost};
use crate::spec::{
    ClusterVersion, CommandError, Keys, Opcode, Operands, Outcome, codec, finish_reply, invalid,
};
use crate::store::Store;

pub(crate) struct Dispatcher;

impl Dispatch for Dispatcher {
    fn by_opcode(&self, code: Opcode) -> Option<&'static Operation> {
        registry::by_opcode(code)
    }

    fn by_name(&self, name: &[u8]) -> Option<&'static Operation> {
        registry::named(name)
    }

    #[inline]
    fn execute(
        &self,
        ctx: &mut Context<'_>,
        operation: &Operation,
        operands: Operands<'_>,
        reply: &mut BytesMut,
    ) -> Outcome {
        if operation.is_write() && ctx.is_read_only() {
            return Err(CommandError::WriteInQuery);
        }
        // Servers never propose an operation that is too new. If one did, every replica would reject it.
        if operation.since > ctx.version() {
            return Err(CommandError::NotEnabled { required: operation.since, current: ctx.version() });
        }
        ctx.release_pins();
        let accessed = (ctx.accesses().is_some() && operation.touches_keys).then(|| operands.clone());
        let outcome = match operation.handler {
            Handler::Read(run) => ctx.lookups.count_during(|| run(ctx, operands, reply)),
            Handler::Write(run) => run(ctx, operands, reply),
            Handler::Nested(run) if operation.is_write() => run(self, ctx, operands, reply),
            Handler::Nested(run) => ctx.read_only(|ctx| run(self, ctx, operands, reply)),
        };
        if let Some(operands) = accessed {
            record_accesses(ctx, operation, operands);
        }
        outcome
    }
}

#[inline(never)]
fn record_accesses(ctx: &Context<'_>, operation: &Operation, operands: Operands<'_>) {
    let (keys, record) = (operation.command.keys, |key| ctx.record_access(key, operation.is_write()));
    if keys == Keys::ONE {
        operands.take(1).for_each(record);
    } else if !keys.is_none() {
        let args: Vec<&[u8]> = iter::once(&b""[..]).chain(operands).collect();
        let argument = |at: usize| args.get(at).copied().unwrap_or_default();
        keys.positions(args.len(), argument).map(argument).for_each(record);
    }
}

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
) -> Result<u64, String> {
    let Ok((header, code, operands)) = codec::decode_with_header(entry) else {
        if codec::is_newer(entry) {
            let format = entry.first().copied().unwrap_or_default();
            return Err(format!(
                "a log entry has format {format}; this node runs an older version: upgrade it"
            ));
        }
        store.advance(None);
        finish_reply(Err(CommandError::Malformed), reply);
        return Ok(0);
    };
    let operation = registry::by_opcode(code).ok_or_else(|| unknown_opcode(code))?;
    store.advance(header.time);
    if let Err(error) = super::import::admit(store, operation) {
        finish_reply(Err(error), reply);
        return Ok(0);
    }
    let mut ctx = Context::for_write(store, Some(events), header);
    let budget = ctx.budget();
    ctx.charge(cost::COMMAND, 1);
    let outcome = match ctx.store().memory {
        Some(limit) => memory::execute_within(limit, &mut ctx, operation, operands, entry.len(), reply),
        None => Dispatcher.execute(&mut ctx, operation, operands, reply),
    };
    if ctx.version() > ClusterVersion::NEWEST {
        return Err(ctx.version().unsupported());
    }
    finish_reply(outcome, reply);
    Ok(budget - ctx.budget())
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
            let mut ctx = Context::for_query(store, header, seed).recording(events);
            let outcome = Dispatcher.execute(&mut ctx, operation, operands, reply);
            lookups.add(&ctx.lookups);
            used = ctx.limits().cost_units - ctx.budget();
            outcome
        });
    finish_reply(outcome, reply);
    used
}

fn unknown_opcode(code: Opcode) -> String {
    format!("unknown operation {code}; this node runs an older version: upgrade it")
}
