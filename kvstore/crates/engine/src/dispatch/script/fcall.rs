//! `FCALL`. As with `EVAL`, the log carries the call rather than its effects.

use super::{grant::Grant, run::Run};
use crate::commands::prelude::*;
use crate::exec::{Dispatch, reads_nested, writes_nested};
use crate::spec::Opcode;

operations! {
    group = "scripting";

    /// Calls a function.
    FCALL = writes_nested(561, fcall::<561>).script("fcall");
    /// Like FCALL, while memory or disk is full.
    FCALL_OOM = writes_nested(563, fcall::<563>).script("");
    /// Calls a function that has the no-writes flag.
    FCALL_RO = reads_nested(562, fcall::<562>).script("fcall_ro");
}

fn fcall<const CODE: Opcode>(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    run(dispatch, ctx, CODE, None, operands, reply)
}

/// Runs the member of the `FCALL` family that has the opcode `code`.
pub(super) fn run(
    dispatch: &dyn Dispatch,
    ctx: &mut Context<'_>,
    code: Opcode,
    grant: Option<&Grant<'_>>,
    mut operands: Operands<'_>,
    reply: &mut BytesMut,
) -> Outcome {
    let found = ctx.store().functions.find(operands.required()?);
    let (library, index) = found.ok_or_else(|| invalid("Function not found"))?;
    let key_count =
        number::integer(operands.required()?).ok_or_else(|| invalid("Bad number of keys provided"))?;
    let run = Run::new(dispatch, grant, key_count, operands)?;
    let flags = library.functions()[index].flags();
    if code == FCALL_RO.code && !flags.no_writes {
        return Err(invalid("Can not execute a script with write flag using *_ro command."));
    }
    // Unlike a script, a function that may add data is rejected before it starts.
    if code == FCALL_OOM.code && !flags.no_writes && !flags.allow_oom {
        return Err(CommandError::OutOfMemory);
    }
    let dialect = ctx.behavior().script_dialect;
    run.execute(ctx, flags, false, reply, |invocation, host, reply| {
        library.call_as(dialect, index, invocation, host, reply)
    })
}
