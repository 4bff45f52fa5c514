//! Enumerates the schedules of a case, breadth first.

use std::{
    collections::BTreeSet,
    string::ToString,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    thread, vec,
    vec::Vec,
};

use super::{
    case::Case,
    run::{Branch, run},
    schedule::{Fault, Schedule},
};
use crate::{
    support::unwind::lock,
    testing::sim::{Random, Violation, Workload},
};

const MAX_FAULTS: usize = 2;

/// One of this many faults is tried where there are too many for all.
fn rarity(schedule: &Schedule, fault: Fault) -> u64 {
    let Some((_, first)) = schedule.faults.first() else { return 1 };
    match (first, fault) {
        _ if schedule.case.nodes() >= 5 => 1_000,
        (Fault::Hold, _) | (_, Fault::Hold) => 50,
        _ if schedule.case.is_mirror_image() => 50,
        _ => 1,
    }
}

pub(crate) struct Search<'a, W> {
    pub(crate) workload: &'a W,
    pub(crate) seed: u64,
    /// About one of this many schedules is run.
    pub(crate) sample: u64,
    pub(crate) threads: usize,
}

#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) passed: u64,
    /// The search ends at the first failure, which has as few faults as possible.
    pub(crate) failure: Option<(Schedule, Violation)>,
}

impl<W: Workload> Search<'_, W> {
    pub(crate) fn replay(&self, schedule: &Schedule, trace: Option<fn(&str)>) -> Outcome {
        let failure = run(schedule, self.seed, self.workload, trace).err().map(|it| (schedule.clone(), it));
        Outcome { passed: failure.is_none().into(), failure }
    }

    pub(crate) fn sweep(&self, case: Case) -> Outcome {
        // Similar cases get different samples.
        let salt = self.seed ^ u64::from(crc32c::crc32c(case.to_string().as_bytes()));
        let mut outcome = Outcome::default();
        let mut random = Random::new(salt);
        let mut tried = BTreeSet::new();
        let mut level = vec![Schedule::new(case)];
        for faults in 0..=MAX_FAULTS {
            // A run without a death reveals the messages at which the next fault can occur.
            let victims = (0..case.nodes()).map(Some).chain((faults < MAX_FAULTS).then_some(None));
            let schedules: Vec<_> = level
                .iter()
                .flat_map(|it| victims.clone().map(|victim| Schedule { victim, ..it.clone() }))
                .collect();
            level.clear();
            for (schedule, result) in self.run_all(&schedules) {
                let branches = match result {
                    Ok(branches) => branches,
                    Err(violation) => {
                        return Outcome { failure: Some((schedule.clone(), violation)), ..outcome };
                    }
                };
                outcome.passed += 1;
                for Branch { message, fault, situation } in branches {
                    // Each of the two faults is sampled.
                    if tried.insert(situation)
                        && random.below(self.sample.isqrt() * rarity(schedule, fault)) == 0
                    {
                        level.push(Schedule {
                            faults: [&schedule.faults[..], &[(message, fault)]].concat(),
                            ..*schedule
                        });
                    }
                }
            }
        }
        outcome
    }

    /// The results in order, at least up to the first failure.
    fn run_all<'s>(
        &self,
        schedules: &'s [Schedule],
    ) -> impl Iterator<Item = (&'s Schedule, Result<Vec<Branch>, Violation>)> {
        let next = AtomicUsize::new(0);
        let has_failed = AtomicBool::new(false);
        let results: Vec<_> = schedules.iter().map(|_| Mutex::new(None)).collect();
        let work = || {
            while !has_failed.load(Relaxed) {
                let index = next.fetch_add(1, Relaxed);
                let Some(schedule) = schedules.get(index) else { return };
                let result = run(schedule, self.seed, self.workload, None);
                has_failed.fetch_or(result.is_err(), Relaxed);
                *lock(&results[index]) = Some(result);
            }
        };
        thread::scope(|scope| (0..self.threads).for_each(|_| _ = scope.spawn(work)));
        schedules.iter().zip(results.into_iter().map_while(|result| lock(&result).take()))
    }
}
