//! Gives the commands of a test a time and a seed, as a [`Machine`](crate::service::Machine) would.

use core::time::Duration;
use std::vec::Vec;

use bytes::Bytes;

use crate::{
    state_machine::{ApplyCommand, Chosen, MachineError, StateMachine},
    typed::context::{Stamp, with_run},
};

/// The time of slot zero: the start of 2020.
const START: Duration = Duration::from_hours(438_288);

/// Applies a run. Each slot is one second after the one before it.
pub(super) fn apply(
    machine: &mut (impl StateMachine + ?Sized),
    chosen: Chosen<'_>,
    replies: &mut Vec<Bytes>,
) -> Result<(), MachineError> {
    let context = |&ApplyCommand { slot, id, .. }: &ApplyCommand| {
        let time = START + Duration::from_secs(slot.0.min(u32::MAX.into()));
        let seed = (slot.0.rotate_left(32) ^ id.sequence).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (id, Stamp { time_ms: time.as_millis() as u64, seed: seed ^ seed >> 32 })
    };
    with_run(chosen.commands.iter().map(context).collect(), || machine.apply(chosen, replies))
}
