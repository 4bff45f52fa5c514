//! The protocol and placement on virtual time: scenarios, golden traces, model checking, simulation, and formats.

mod golden;
mod model;
mod placement;
mod record;
mod scenarios;
mod sessions;
mod simulation;
mod spec;
