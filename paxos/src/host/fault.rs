//! An error of a state machine, as the host has received it.

use std::string::String;

use crate::state_machine::{FaultKind, MachineError, QueryError};

/// A [`MachineError`] or [`QueryError`] whose markers have been parsed. Only `kind` decides what happens, so `why` may quote
/// anything, and may be logged or sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("state machine failed: {why}")]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) why: String,
}

impl Fault {
    /// A panic, or a failure that the host has found itself.
    pub(crate) const fn ordinary(why: String) -> Self {
        Self { kind: FaultKind::Ordinary, why }
    }

    fn parse(text: String) -> Self {
        let (kind, why) = FaultKind::parse(text);
        Self { kind, why }
    }
}

impl From<MachineError> for Fault {
    fn from(error: MachineError) -> Self {
        Self::parse(error.0)
    }
}

impl From<QueryError> for Fault {
    fn from(error: QueryError) -> Self {
        Self::parse(error.0)
    }
}
