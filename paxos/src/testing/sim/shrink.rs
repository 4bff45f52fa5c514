//! Reduces a failing run to a smaller one that fails in the same way.

use std::string::String;

use super::{
    Random,
    faults::Fault,
    machine::Workload,
    phases::{run, run_unexplained},
    plan::{Mode, Options, Plan},
    report::Failure,
};

/// A minimized failing run.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The failure. Its seed may differ from the original one.
    pub failure: Failure,
    /// The fewest fault classes, nodes, groups, clients and storms found to reproduce the failure.
    pub options: Options,
    /// How many runs the search took.
    pub runs: u64,
}

/// The progress of a search.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress<'a> {
    /// The number of runs so far.
    pub(super) runs: u64,
    /// The options of the smallest failing run so far.
    pub(super) smallest: &'a Options,
    /// The failure of that run.
    pub(super) failure: &'a Failure,
}

/// Searches for the smallest set of faults, nodes, groups, clients and storms that still violates the same
/// oracle as `seed`, using that seed or a slightly higher one. Returns `None` if the seed passes.
///
/// Changing the options changes every random draw, so one passing seed proves little. A fault is considered
/// necessary only if `tries` seeds pass without it. A few hundred are enough for a bug that many seeds find;
/// a rare bug needs more.
pub fn shrink<W: Workload>(seed: u64, options: &Options, workload: &W, tries: u64) -> Option<Shrunk> {
    shrink_with_progress(seed, options, workload, tries, |_| {})
}

/// Like [`shrink`], but calls `on_progress` for every run, since a search may take minutes.
pub(super) fn shrink_with_progress<W: Workload>(
    seed: u64,
    options: &Options,
    workload: &W,
    tries: u64,
    mut on_progress: impl FnMut(Progress<'_>),
) -> Option<Shrunk> {
    let options = Options { trace: None, ..*options };
    let failure = run_unexplained(seed, &options, workload).failure?;
    let mut search = Search {
        workload,
        on_progress: &mut on_progress,
        tries,
        oracle: failure.violation.oracle,
        best: Shrunk { failure, options: drawn(seed, &options), runs: 1 },
    };
    search.fewer_faults();
    search.smaller(|options| &mut options.groups, 1);
    search.smaller(|options| &mut options.nodes, 1);
    search.smaller(|options| &mut options.clients, 1);
    if search.best.options.storms > Some(1) {
        let mut options = search.best.options;
        options.storms = Some(1);
        search.attempt(options);
    }
    // A fault that was necessary with many nodes and clients may be unnecessary with few.
    search.fewer_faults();
    search.earliest_failure();
    let mut best = search.best;
    // Run once more to add the explanation.
    best.runs += 1;
    best.failure = run(best.failure.seed, &best.options, workload).failure.unwrap_or(best.failure);
    Some(best)
}

/// Options that fix everything the seed would draw, and so give the same run.
fn drawn(seed: u64, options: &Options) -> Options {
    let plan = Plan::draw(&mut Random::new(seed), options, Mode::Tolerable);
    Options {
        nodes: Some(plan.nodes),
        groups: Some(plan.groups),
        clients: Some(plan.clients),
        storms: Some(plan.storms),
        faults: plan.faults,
        trace: None,
    }
}

struct Search<'a, W> {
    workload: &'a W,
    on_progress: &'a mut dyn FnMut(Progress<'_>),
    tries: u64,
    oracle: &'static str,
    best: Shrunk,
}

impl<W: Workload> Search<'_, W> {
    fn fails(&mut self, seed: u64, options: &Options) -> Option<Failure> {
        self.best.runs += 1;
        let Shrunk { failure, options: smallest, runs } = &self.best;
        (self.on_progress)(Progress { runs: *runs, smallest, failure });
        let failure = run_unexplained(seed, options, self.workload).failure?;
        // Two panics match only if their messages do. The lines after the first give the context.
        let message = |failure: &Failure| failure.violation.detail.lines().next().map(String::from);
        let same = failure.violation.oracle == self.oracle
            && (self.oracle != "panic" || message(&failure) == message(&self.best.failure));
        same.then_some(failure)
    }

    /// Adopts these options if some seed still fails with them.
    fn attempt(&mut self, options: Options) -> bool {
        let first = self.best.failure.seed;
        let failure = (first..first.saturating_add(self.tries)).find_map(|seed| self.fails(seed, &options));
        let found = failure.is_some();
        if let Some(failure) = failure {
            self.best.failure = failure;
            self.best.options = options;
        }
        found
    }

    /// Tries to remove half of the fault classes, then a quarter, and so on down to single classes.
    fn fewer_faults(&mut self) {
        let mut size = Fault::ALL.len().div_ceil(2);
        loop {
            for part in Fault::ALL.chunks(size) {
                let faults = self.best.options.faults;
                let fewer = part.iter().fold(faults, |set, fault| set.without(*fault));
                if fewer.count() < faults.count() {
                    let mut options = self.best.options;
                    options.faults = fewer;
                    self.attempt(options);
                }
            }
            if size == 1 {
                return;
            }
            size = size.div_ceil(2);
        }
    }

    /// Finds the smallest value of a field, starting at `least`, that still fails.
    fn smaller(&mut self, field: fn(&mut Options) -> &mut Option<usize>, least: usize) {
        let now = field(&mut self.best.options).unwrap_or(least);
        for number in least..now {
            let mut options = self.best.options;
            *field(&mut options) = Some(number);
            if self.attempt(options) {
                return;
            }
        }
    }

    /// Picks the seed that fails earliest, and therefore has the shortest trace.
    fn earliest_failure(&mut self) {
        let options = self.best.options;
        let first = self.best.failure.seed;
        for seed in first..first.saturating_add(self.tries) {
            if let Some(failure) = self.fails(seed, &options)
                && failure.at.is_some_and(|at| self.best.failure.at.is_none_or(|best| at < best))
            {
                self.best.failure = failure;
            }
        }
    }
}
