//! The protocol without a runtime: scenarios, golden traces, model checking, simulation, and formats.
#![cfg(feature = "testing")]

mod golden;
mod model;
mod record;
mod scenarios;
mod sessions;
mod simulation;
