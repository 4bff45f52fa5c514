//! What all connections share: the time of the event loop, and memory for their input and their pipelines.

mod commands;
mod input;
mod window;

use self::{commands::CommandBudget, input::InputBudget, window::WindowBudget};
pub(super) use self::{
    input::{Reservation, UNRESERVED_BYTES},
    window::{BASE_COMMANDS, Window},
};

#[derive(Debug)]
pub(super) struct Budget {
    pub(super) commands: CommandBudget,
    pub(super) input: InputBudget,
    pub(super) windows: WindowBudget,
}

impl Budget {
    pub(super) fn new() -> Self {
        Self { commands: CommandBudget::new(), input: InputBudget::new(), windows: WindowBudget::new() }
    }
}
