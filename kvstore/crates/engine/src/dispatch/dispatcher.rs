//! The one path by which operations run, whether they come from the log, a query, a transaction or a script.

use std::iter;

use bytes::BytesMut;

use super::{changes, registry};
use crate::exec::{Context, Dispatch, Handler, Operation};
use crate::spec::{CommandError, Keys, Opcode, Operands, Outcome};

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
        if let Some(stream) = ctx.store().changes.stream.as_ref().filter(|_| operation.is_write()) {
            changes::protect(stream.record.key(), operation, &operands)?;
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
    let keys = operation.command.keys;
    let record = |key| ctx.record_access(key, operation.is_write());
    if keys == Keys::ONE {
        operands.take(1).for_each(record);
    } else if !keys.is_none() {
        let args: Vec<&[u8]> = iter::once(&b""[..]).chain(operands).collect();
        let argument = |at: usize| args.get(at).copied().unwrap_or_default();
        keys.positions(args.len(), argument).map(argument).for_each(record);
    }
}
