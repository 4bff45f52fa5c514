//! Placement on whole nodes, with the production agent, driver and protocol on virtual time.

mod cluster;
mod oracle;
mod parts;
mod random;
mod scale;
mod scenarios;

use paxos::GroupId;

/// Runs a test on virtual time.
fn simulate(seed: u64, test: impl AsyncFnOnce()) {
    #[cfg(paxos_planted)]
    paxos::planted::plant_by_environment();
    fastrand::seed(seed);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(test());
}

fn groups(count: u32) -> impl Iterator<Item = GroupId> {
    (1..=count).map(GroupId)
}
