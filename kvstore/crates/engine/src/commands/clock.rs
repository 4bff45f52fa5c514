//! The operations that report to a group how far its clock is from the date, and when it steps. Clients cannot call them.

use super::prelude::*;
use crate::store::{Import, Store, lag::CLOCK_TOLERANCE_MS};
use crate::types::HashMut;

operations! {
    group = "";

    /// Stores the clock's offset from the date, and advances the clock: `time offset is-step`. With `is-step` 1, the clock
    /// has stepped to reach that offset, and the keys that were written during the lag keep their TTLs. Replies with 0 if
    /// later entries have overtaken this one.
    SET_CLOCK = writes(761, set_clock).slow().loads(Loads::Undeclared);
    /// Stores how far the group's clock is ahead of the date: `milliseconds`.
    SET_CLOCK_LEAD = writes(740, set_clock_lead);
    /// Like `SET_CLOCK_LEAD`, but the number is negative for a clock that is behind.
    SET_CLOCK_OFFSET = writes(760, set_clock_offset).timed();
}

fn set_clock(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let time = integer_in::<u64>(operands.required()?).ok_or(CommandError::NotAnInteger)?;
    let offset = number::integer(operands.required()?).ok_or(CommandError::NotAnInteger)?;
    let is_step = operands.required()? == b"1";
    let store = ctx.store_mut();
    // It may be from before a step, and would then bring the lag back.
    if time.saturating_add(CLOCK_TOLERANCE_MS) < store.now() {
        return reply_integer(reply, false);
    }
    let advance = time.saturating_sub(store.now());
    if let Some(by) =
        store.lag().filter(|_| is_step).map(|lag| lag.step_to(offset, advance)).filter(|by| *by > 0)
    {
        postpone_new_ttls(store, by);
        if let Some(import) = store.import().filter(|import| import.lease_end > 0) {
            store.set_import(Import { lease_end: import.lease_end.saturating_add(by), ..import });
        }
    }
    store.advance_to(Some(time), store.revision());
    store.set_clock_offset(offset);
    reply_integer(reply, true)
}

/// Must precede the advance of the clock.
pub(crate) fn postpone_new_ttls(store: &mut Store, by: u64) {
    let clock = store.clock();
    for (_, keyspace) in store.databases_mut() {
        keyspace.postpone(by, |tables| HashMut { tables, clock }.postpone(by));
    }
}

fn set_clock_lead(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    ctx.store_mut().clock_lead = integer_in(operands.required()?).ok_or(CommandError::NotAnInteger)?;
    reply_ok(reply)
}

fn set_clock_offset(ctx: &mut Context<'_>, mut operands: Operands<'_>, reply: &mut BytesMut) -> Outcome {
    let offset = number::integer(operands.required()?).ok_or(CommandError::NotAnInteger)?;
    ctx.store_mut().set_clock_offset(offset);
    reply_ok(reply)
}
