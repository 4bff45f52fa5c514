//! A context for the commands and queries of a machine that is tested without a [`Machine`](crate::service::Machine), as in
//! the conformance suite.

use core::time::Duration;
use std::{sync::Arc, vec::Vec};

use bytes::Bytes;

use crate::{
    state_machine::{ApplyCommand, Chosen, MachineError, StateMachine},
    typed::context::{QueryClock, Stamp, TOKENS_PER_MILLISECOND, with_query, with_run},
    types::Slot,
};

/// The time of slot zero: the start of 2020.
const START: Duration = Duration::from_hours(438_288);

/// The group seems to have had an outage every this many slots.
const SLOTS_PER_OUTAGE: u64 = 64;

/// Each slot is one second after the one before it.
impl QueryClock for Slot {
    fn read(&self) -> Stamp {
        let millis = |slot: u64| (START + Duration::from_secs(slot.min(u32::MAX.into()))).as_millis() as u64;
        let time_ms = millis(self.0);
        let since_ms = millis(self.0 - self.0 % SLOTS_PER_OUTAGE);
        Stamp {
            time_ms,
            seed: 0,
            token: time_ms * TOKENS_PER_MILLISECOND,
            since_ms,
            downtime_ms: 0,
            version: u32::MAX,
            limits_reads: true,
        }
    }
}

/// Runs `apply` for commands that fill whole slots.
pub(super) fn with_commands<T>(commands: &[ApplyCommand], apply: impl FnOnce() -> T) -> T {
    let mut token = 0;
    let context = |&ApplyCommand { slot, id, .. }: &ApplyCommand| {
        let seed = (slot.0.rotate_left(32) ^ id.sequence).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let stamp = slot.read();
        token = stamp.token.max(token + 1);
        (id, Stamp { seed: seed ^ seed >> 32, token, ..stamp })
    };
    with_run(commands.iter().map(context).collect(), apply)
}

pub(super) fn apply(
    machine: &mut (impl StateMachine + ?Sized),
    chosen: Chosen<'_>,
    replies: &mut Vec<Bytes>,
) -> Result<(), MachineError> {
    with_commands(chosen.commands, || machine.apply(chosen, replies))
}

/// Runs a query at the time of the slot `applied`.
pub(super) fn query<T>(applied: Slot, query: impl FnOnce() -> T) -> T {
    with_query(Arc::new(applied), query)
}
