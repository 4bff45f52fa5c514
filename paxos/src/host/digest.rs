//! Takes a state machine's digest: a quick freeze between two runs, then a computation on any thread.

use std::{boxed::Box, string::String, time::Duration};

use super::store::Cancel;
use crate::{
    recovery::listing::{Listing, Scope},
    state_machine::{Contents, DigestSource, Digests, StateMachine},
    support::{hash::mix, unwind::caught},
    types::{NodeId, Time},
    wire::audit::{Inquiry, Report, Round, Strict},
};

/// A frozen state, ready for its digest to be computed.
pub(crate) struct Frozen {
    /// `Ok(None)` if the machine has no digest.
    source: Result<Option<Source>, String>,
    contents: Result<Option<Box<dyn Contents>>, String>,
    inquiry: Option<(NodeId, Inquiry)>,
    cost: Duration,
}

/// The flag says whether the digest is stable.
type Source = (Box<dyn DigestSource>, bool);

pub(crate) struct Computed {
    pub(super) report: Result<Option<(Report, Digests)>, String>,
    pub(super) inquiry: Option<(NodeId, Inquiry)>,
    /// Empty unless there is an inquiry, or the round is full.
    pub(super) listing: Result<Listing, String>,
}

impl Frozen {
    pub(super) fn of(
        machine: &dyn StateMachine,
        round: Round,
        inquiry: Option<(NodeId, Inquiry)>,
        mut clock: impl FnMut() -> Time,
    ) -> Self {
        let began = clock();
        let source =
            caught("digest panicked", || Some((machine.freeze_digest()?, machine.digest_is_stable())));
        let is_listed = round.is_full() || inquiry.is_some();
        let contents = caught("freeze_contents panicked", || is_listed.then(|| machine.freeze_contents())?);
        Self { source, contents, inquiry, cost: clock().since(began) }
    }

    pub(super) fn compute(
        self,
        round: Round,
        build: u64,
        cancel: &Cancel,
        clock: impl Fn() -> Time,
    ) -> Computed {
        let Self { source, contents, inquiry, cost } = self;
        let cancelled = || cancel.is_cancelled();
        let scope = inquiry.map_or_else(Scope::default, |(_, inquiry)| inquiry.scope);
        let listed_from = clock();
        let listing = contents.and_then(|contents| {
            caught("list panicked", || Listing::of(contents, scope, &cancelled))?.map_err(|error| error.why)
        });
        // An operator's inquiry must not delay the periodic rounds.
        let began = if round.is_full() { listed_from } else { clock() };
        let report = source.and_then(|source| {
            let Some((source, is_stable)) = source else { return Ok(None) };
            let digests =
                caught("digest panicked", || source.compute_all(&cancelled))?.map_err(|error| error.why)?;
            let contents = if round.is_full() { listing.as_ref()?.hash } else { 0 };
            let strict =
                Strict { release: mix(build, digests.scheme), digest: mix(digests.strict, contents) };
            Ok(Some((
                Report {
                    digest: digests.portable,
                    is_stable,
                    cost: cost + clock().since(began),
                    strict,
                    basis: None,
                    rows: digests.rows,
                },
                digests,
            )))
        });
        Computed { report, inquiry, listing }
    }
}
