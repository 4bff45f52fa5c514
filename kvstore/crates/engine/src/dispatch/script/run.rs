//! What `EVAL` and `FCALL` have in common: their arguments, limits and rollback.

use kvstore_lua::{Exhausted, Flags, Host, Invocation, Limits, MemoryGate};

use super::{caller::Caller, grant::Grant};
use crate::commands::prelude::*;
use crate::exec::Dispatch;

/// With a memory limit, a process runs one large script of each kind at a time, however many groups and
/// clients it has. Log entries have their own gate, so that they do not wait for a queue of reads.
static WRITE_GATE: MemoryGate = MemoryGate::new();
static READ_GATE: MemoryGate = MemoryGate::new();

/// One call of a script or function.
pub(super) struct Run<'a> {
    dispatch: &'a dyn Dispatch,
    /// The user's permissions, if they are restricted.
    grant: Option<&'a Grant<'a>>,
    /// The keys, followed by the other arguments.
    operands: Vec<&'a [u8]>,
    key_count: usize,
}

impl<'a> Run<'a> {
    /// The first `key_count` of `operands` are keys.
    pub(super) fn new(
        dispatch: &'a dyn Dispatch,
        grant: Option<&'a Grant<'a>>,
        key_count: i64,
        operands: Operands<'a>,
    ) -> Outcome<Self> {
        let key_count =
            usize::try_from(key_count).map_err(|_| invalid("Number of keys can't be negative"))?;
        let operands: Vec<_> = operands.collect();
        if key_count > operands.len() {
            return Err(invalid("Number of keys can't be greater than number of args"));
        }
        Ok(Self { dispatch, grant, operands, key_count })
    }

    /// Calls `interpret`, which runs the script or function and returns its outcome and the number of unused
    /// steps. `flags` are those that the script or function declares.
    pub(super) fn execute(
        &self,
        ctx: &mut Context<'_>,
        flags: Flags,
        is_out_of_memory: bool,
        reply: &mut BytesMut,
        interpret: impl FnOnce(&Invocation<'_>, &mut dyn Host, &mut BytesMut) -> (Result<(), Exhausted>, u64),
    ) -> Outcome {
        let (keys, arguments) = self.operands.split_at(self.key_count);
        let is_out_of_memory = is_out_of_memory || ctx.allowance.was_full;
        let gate = if ctx.is_read_only() { &READ_GATE } else { &WRITE_GATE };
        let work = |ctx: &mut Context<'_>| {
            let limits = ctx.limits().script;
            let reply_bytes = ctx.limits().reply_bytes;
            let affordable = ctx.budget() * cost::SCRIPT_STEPS.items_per_unit(ctx.version());
            let limits = Limits { steps: limits.steps.min(affordable), ..limits };
            let invocation = Invocation { keys, arguments, seed: ctx.store().revision(), limits };
            let is_reply_limited = ctx.behavior().limits_script_replies;
            let mut caller =
                Caller::new(self.dispatch, ctx, keys, self.grant, gate, is_out_of_memory && !flags.allow_oom);
            let (mut outcome, steps_left) = interpret(&invocation, &mut caller, reply);
            if is_reply_limited && reply.len() > reply_bytes || caller.has_passed_too_much() {
                outcome = Err(Exhausted::Bytes);
            }
            caller.finish(limits.steps - steps_left);
            outcome.map_err(|exhausted| CommandError::Verbatim(exhausted.to_string()))
        };
        // Only exhausting a limit rolls the script back. Other errors are replies and keep earlier writes, as
        // in Redis.
        if flags.no_writes { ctx.read_only(work) } else { ctx.atomically(|ctx| work(ctx)) }
    }
}
