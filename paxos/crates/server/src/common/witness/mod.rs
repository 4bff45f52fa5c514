//! `serve --witness`: a node without state machines, which is the same for every program.

mod lifecycle;
mod status;

pub use self::lifecycle::{Witness, WitnessConfig};
