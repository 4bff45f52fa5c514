//! What all connections share: the time of the event loop, and memory for their input.

mod commands;
mod input;

pub(super) use self::input::Reservation;
use self::{commands::CommandBudget, input::InputBudget};

#[derive(Debug)]
pub(super) struct Budget {
    pub(super) commands: CommandBudget,
    pub(super) input: InputBudget,
}

impl Budget {
    pub(super) fn new() -> Self {
        Self { commands: CommandBudget::new(), input: InputBudget::new() }
    }
}
