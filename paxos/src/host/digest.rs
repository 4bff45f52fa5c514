//! Takes a state machine's digest: a quick freeze between two runs, then a computation on any thread.

use std::{boxed::Box, string::String, time::Duration};

use super::{store::Cancel, unwind::caught};
use crate::{
    state_machine::{DigestSource, StateMachine},
    types::Time,
    wire::audit::Report,
};

/// A frozen state, ready for its digest to be computed.
pub(crate) struct Frozen {
    /// `Ok(None)` if the machine has no digest.
    source: Result<Option<Source>, String>,
    cost: Duration,
}

struct Source {
    inner: Box<dyn DigestSource>,
    is_stable: bool,
}

impl Frozen {
    pub(super) fn of(machine: &dyn StateMachine, mut clock: impl FnMut() -> Time) -> Self {
        let began = clock();
        let source = caught("digest panicked", || {
            Some(Source { inner: machine.freeze_digest()?, is_stable: machine.digest_is_stable() })
        });
        Self { source, cost: clock().since(began) }
    }

    pub(super) fn compute(self, cancel: &Cancel, clock: impl Fn() -> Time) -> Result<Option<Report>, String> {
        let Some(Source { inner, is_stable }) = self.source? else { return Ok(None) };
        let began = clock();
        let digest = caught("digest panicked", || inner.compute(&|| cancel.is_cancelled()))?;
        let cost = self.cost + clock().since(began);
        Ok(Some(Report { digest: digest.map_err(|error| error.0)?, is_stable, cost }))
    }
}
