//! An operation, and the configuration in which it is swept.

use core::{fmt, iter, time::Duration};
use std::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use super::operations::{OPERATIONS, Operation, Role};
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
    voters: usize,
    /// The node to which the operation is applied.
    pub(super) subject: usize,
    has_leases: bool,
    witness: Option<usize>,
}

impl Case {
    /// Each operation on each node whose role permits it, with a witness in each position and without one.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let sizes =
            OPERATIONS.iter().flat_map(|operation| operation.voters.iter().map(move |it| (operation, *it)));
        let cases = sizes.flat_map(|(operation, voters)| {
            // The leader asks its first peers for their votes first, so those between these two add nothing.
            let positions = (0..voters).filter(move |node| *node < 2 || node + 1 == voters);
            let witnesses = positions.clone().skip(1).filter(move |_| voters >= 3).map(Some);
            let layouts = iter::once(None)
                .chain(witnesses)
                .flat_map(move |witness| positions.clone().map(move |subject| (subject, witness)));
            layouts.flat_map(move |(subject, witness)| {
                [false, true].map(|has_leases| Self { operation, voters, subject, has_leases, witness })
            })
        });
        cases.filter(|case| case.operation.roles.contains(&case.role()))
    }

    /// Whether another case differs only in which of the leader's peers is the witness.
    pub(super) fn is_mirror_image(self) -> bool {
        self.witness == Some(1)
    }

    fn role(self) -> Role {
        match self.subject {
            0 => Role::Leader,
            node if self.witness == Some(node) => Role::Witness,
            _ => Role::Follower,
        }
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
        self.voters + self.operation.spares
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
            nodes: self.voters,
            spares: self.operation.spares,
            witnesses: self.witness.map_or(0..0, |node| node..node + 1),
            config,
            client_timeout: 10 * SECOND,
            // The worst case for the first leader's lease.
            clock_rates: (0..self.nodes()).map(|node| if node == 0 { 950 } else { 1_050 }).collect(),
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
        write!(f, "{}-{}of{}{leases}", self.operation.name, self.subject + 1, self.voters)?;
        self.witness.map_or(Ok(()), |node| write!(f, "+witness{}", node + 1))
    }
}
