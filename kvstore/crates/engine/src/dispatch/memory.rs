//! The memory limit, from cluster version 5 on.

use crate::commands::prelude::*;
use crate::store::MemoryLimit;

operations! {
    group = "";

    /// Sets the group's memory limit: `total ceiling credit evictable`. Without operands, removes it.
    LIMIT_MEMORY = writes(700, limit_memory);
}

fn limit_memory(ctx: &mut Context<'_>, operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let numbers: Option<Vec<u64>> = operands.map(integer_in).collect();
    ctx.store_mut().memory = match numbers.ok_or(CommandError::NotAnInteger)?[..] {
        [] => None,
        ref numbers => {
            Some(numbers.try_into().ok().and_then(MemoryLimit::from_numbers).ok_or(CommandError::Malformed)?)
        }
    };
    reply_ok(reply)
}
