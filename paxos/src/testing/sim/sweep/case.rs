//! An operation, and the configuration in which it is swept.

use core::{fmt, time::Duration};
use std::{
    format,
    string::{String, ToString},
    vec,
    vec::Vec,
};

use super::operations::{OPERATIONS, Operation};
use crate::{
    core::{Config, Lease},
    testing::sim::{
        FaultSet, Options, Random,
        faults::{MS, SECOND},
        plan::{Mode, Plan},
    },
};

#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(super) operation: &'static Operation,
    has_leases: bool,
    /// Node 3 is a witness.
    has_witness: bool,
}

impl Case {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let variants = |operation| {
            [(false, false), (true, false), (false, true), (true, true)]
                .map(|(has_leases, has_witness)| Self { operation, has_leases, has_witness })
        };
        OPERATIONS.iter().flat_map(variants).filter(|case| !case.has_witness || case.operation.voters == 3)
    }

    /// The cases whose names start with `prefix`, or all of them.
    pub(crate) fn select(prefix: &str) -> Result<Vec<Self>, String> {
        let cases: Vec<_> =
            Self::all().filter(|case| prefix == "all" || case.to_string().starts_with(prefix)).collect();
        if cases.is_empty() {
            let names: Vec<_> = OPERATIONS.iter().map(|operation| operation.name).collect();
            return Err(format!("unknown operation {prefix:?}; known are all, {}", names.join(", ")));
        }
        Ok(cases)
    }

    pub(super) const fn nodes(self) -> usize {
        self.operation.voters + self.operation.spares
    }

    pub(super) fn plan(self) -> Plan {
        // Few heartbeats per timeout keep the runs short.
        let election_timeout = Duration::from_millis(300);
        let config = Config {
            election_timeout,
            lease: self.has_leases.then_some(Lease { duration: election_timeout, max_drift_permille: 50 }),
            snapshots: true,
            // A snapshot trims the whole log, and every entry is a message of its own.
            keep_entries: 0,
            max_laggard_entries: 0,
            max_message_bytes: 1,
            snapshot_chunk_bytes: 400,
            ..Config::default()
        };
        let options =
            Options { faults: FaultSet::NONE, groups: Some(1), clients: Some(0), ..Options::default() };
        Plan {
            nodes: self.operation.voters,
            spares: self.operation.spares,
            witnesses: self.has_witness.into(),
            config,
            client_timeout: 10 * SECOND,
            clock_rates: vec![1_000; self.nodes()],
            tick_lateness: 0,
            sync_mean: MS,
            snapshot_mean: MS,
            store_mean: MS,
            job_mean: 100,
            max_unapplied_bytes: 64 << 20,
            relays: false,
            ..Plan::draw(&mut Random::new(0), &options, Mode::Sweep)
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let leases = if self.has_leases { "+leases" } else { "" };
        let witness = if self.has_witness { "+witness" } else { "" };
        write!(f, "{}{leases}{witness}", self.operation.name)
    }
}
