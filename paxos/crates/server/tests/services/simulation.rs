//! A SQLite service in the simulator.

use bytes::Bytes;
use paxos::testing::{
    database::Database,
    sim::{Options, Random, Workload, run},
};
use paxos_server::testing::SqlWorkload;
use paxos_testkit::search;

use crate::sqlite::Notes;

fn notes() -> SqlWorkload<Notes> {
    SqlWorkload::new(|random, _| random.below(1_000).to_string(), |_| ())
}

fn options() -> Options {
    Options { nodes: Some(3), groups: Some(1), clients: Some(2), ..Options::default() }
}

#[test]
#[ignore = "slow"]
fn its_migrations_and_commands_run() {
    for seed in search::seeds(1..3) {
        let report = run(seed, &options(), &notes());
        assert!(report.failure.is_none() && report.answered > 0, "{:#?}", report.failure);
    }
}

/// The workload, without its migrations.
struct Unmigrated(SqlWorkload<Notes>);

impl Workload for Unmigrated {
    type Machine = <SqlWorkload<Notes> as Workload>::Machine;

    fn machine(&self) -> Self::Machine {
        self.0.machine()
    }

    fn database(&self) -> Option<Box<dyn Database<Self::Machine>>> {
        self.0.database()
    }

    /// Only the activation of the service's version.
    fn setup(&self) -> Vec<Bytes> {
        self.0.setup()[..1].to_vec()
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        self.0.command(random, unique)
    }

    fn query(&self, random: &mut Random) -> Bytes {
        self.0.query(random)
    }
}

#[test]
fn a_run_in_which_every_command_fails_is_a_failure() {
    let failure = run(1, &options(), &Unmigrated(notes())).failure.unwrap();
    assert!(failure.violation.detail.starts_with("every command has failed"), "{failure}");
}
