//! Runs both on-disk state machines (SQLite and LevelDB) in the simulator, on real files.

use std::path::Path;

use bytes::Bytes;
use paxos::{
    StateMachine,
    testing::{
        database::{Database, InDirectory},
        sim::{Options, Random, Workload, run},
    },
    typed::{encode_command, encode_query},
};
use paxos_testkit::search;

use super::{
    leveldb::Counters,
    sql::{self, TABLE, command, migration},
};

struct OnFiles<M> {
    open: fn(&Path) -> M,
    command: fn(&mut Random, u64) -> Bytes,
    query: Bytes,
}

impl<M: StateMachine> Workload for OnFiles<M> {
    type Machine = M;

    /// Called only to diagnose a failure, so the directory is kept for inspection.
    fn machine(&self) -> M {
        (self.open)(&tempfile::tempdir().unwrap().keep())
    }

    fn database(&self) -> Option<Box<dyn Database<M>>> {
        Some(Box::new(InDirectory::new(self.open)))
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        (self.command)(random, unique)
    }

    fn query(&self, _: &mut Random) -> Bytes {
        self.query.clone()
    }
}

fn passes(workload: &impl Workload) {
    let options = Options { nodes: Some(3), groups: Some(1), clients: Some(2), ..Options::default() };
    for seed in search::seeds(1..4) {
        let report = run(seed, &options, workload);
        if let Some(failure) = report.failure {
            panic!("{failure}");
        }
        assert!(report.answered > 0);
    }
}

#[test]
#[ignore = "slow"]
fn the_sqlite_adapter_passes_in_the_simulator() {
    passes(&OnFiles {
        open: sql::open,
        command: |random, unique| match random.below(5) {
            0 => migration(1, TABLE),
            key => command([
                sql::run(&format!("UPDATE t SET v = (v * 31 + {unique}) % 1000003")),
                sql::run(&format!("INSERT OR IGNORE INTO t VALUES ({key}, 0); SELECT sum(v) FROM t")),
            ]),
        },
        query: encode_query(&"SELECT v FROM t ORDER BY k").unwrap(),
    });
}

#[test]
#[ignore = "slow"]
fn the_leveldb_machine_passes_in_the_simulator() {
    passes(&OnFiles {
        open: Counters::open,
        command: |random, _| encode_command(&(random.below(3) as u8)).unwrap(),
        query: encode_query(&0_u8).unwrap(),
    });
}
