//! The end of a group on this node.

use std::{
    format,
    string::{String, ToString},
};

use crate::{
    state_machine::{FaultKind, MachineError},
    types::Quarantine,
};

/// Why a group ends.
#[derive(Debug)]
pub(crate) enum End {
    /// The group was stopped on request.
    Stopped(String),
    /// The group cannot continue, but its replica can still report the outcome of open proposals.
    Halted(String),
    /// Likewise, and a restart would end the same way.
    Stuck(String),
    /// Likewise, for this cause of a quarantine.
    Quarantined(String),
    /// The replica violated an invariant and must not be called again.
    Broken(String),
}

impl End {
    pub(crate) fn reason(&self) -> String {
        match self {
            Self::Stopped(why) | Self::Halted(why) | Self::Stuck(why) | Self::Broken(why) => why.clone(),
            Self::Quarantined(cause) => format!("{cause}; {}", Quarantine::ADVICE),
        }
    }

    pub(super) fn of_failure(error: &MachineError) -> Self {
        if error.kind == FaultKind::Outdated {
            Self::Stuck(error.to_string())
        } else {
            Self::Halted(error.to_string())
        }
    }
}
