//! The `os` library, which has only `clock`, as in Redis.

use crate::{
    fault::Fault,
    machine::{Arguments, Machine, Native},
};

pub(super) const FUNCTIONS: &[(&str, Native)] = &[("clock", clock)];

/// The approximate speed of the interpreter.
const STEPS_PER_SECOND: f64 = 200e6;

/// The CPU time of the run in seconds. It is estimated from the steps, so that all replicas see the same value.
fn clock(m: &mut Machine<'_>, _: Arguments) -> Result<usize, Fault> {
    let steps = m.options.steps - m.heap.budget.steps_left();
    m.give_number(steps as f64 / STEPS_PER_SECOND)
}
