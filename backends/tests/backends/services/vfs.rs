//! Which files and locks a SQLite replica needs. `.ci/full` also runs these tests under valgrind.

use std::{
    fs::{self, File},
    io,
    sync::Mutex,
    time::UNIX_EPOCH,
};

use paxos_backends::sql::{
    Options,
    sqlx::{Connection, SqliteConnection},
};

use super::sql::{Replica, Step, TABLE, insert, rows, run, sqlite};
use crate::support::block_on;

const FILL: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 400)
                    INSERT INTO t SELECT i, zeroblob(3000) FROM n";

#[test]
fn temporary_files_are_next_to_the_database() {
    let mut replica = Replica::new(TABLE);
    replica.call([run(FILL)]).unwrap();
    let folder = File::open(replica.path("db-tmp")).unwrap();
    let was_used = || {
        let modified = folder.metadata().unwrap().modified().unwrap();
        folder.set_modified(UNIX_EPOCH).unwrap();
        modified != UNIX_EPOCH
    };
    assert!(was_used() && !was_used());
    replica.call([run("UPDATE t SET v = 1"), Step::Reject]).unwrap_err();
    assert!(was_used(), "the journal of a savepoint");
    for spilling in ["SELECT DISTINCT k || hex(v) AS x FROM t", "SELECT k || hex(v) AS x FROM t GROUP BY 1"] {
        assert_eq!(replica.ask(&format!("SELECT sum(length(x) > 6000) FROM ({spilling})")), "400");
        assert!(was_used(), "{spilling}");
    }
    let mut left: Vec<_> =
        fs::read_dir(replica.path("db-tmp")).unwrap().map(|it| it.unwrap().file_name()).collect();
    left.sort();
    assert_eq!(left, ["checksums", "pending"]);
}

#[test]
fn a_command_has_the_replicated_clock_and_a_query_the_real_one() {
    let mut replica = Replica::new(TABLE).reopen(|_| {});
    assert_eq!(replica.call([Step::SetTime(5000), run("SELECT unixepoch()")]).unwrap(), "5");
    assert_eq!(replica.ask("SELECT date() BETWEEN '2020' AND '2200'"), "1");
}

#[test]
fn checkpoints_open_no_file() {
    let mut options = Options::default();
    options.max_wal_bytes = 3 << 20;
    let mut replica = Replica::with_options(TABLE, options);
    let elsewhere = tempfile::tempdir().unwrap();
    fs::rename(&replica.directory, &elsewhere).unwrap();
    // The second command starts a background checkpoint, the third one completes it, and the fourth resets the WAL.
    for key in 0..4 {
        replica.call([run(&format!("INSERT INTO t VALUES ({key}, zeroblob(1100000))"))]).unwrap();
    }
    fs::rename(&elsewhere, &replica.directory).unwrap();
    assert_eq!(replica.path("db").metadata().unwrap().len() / 1_100_000, 3);
    assert_eq!(replica.ask("SELECT sum(length(v)) FROM t; PRAGMA quick_check"), "4400000 ok");
}

#[test]
#[ignore = "slow"]
fn a_start_waits_for_the_write_lock_of_another_program() {
    let mut replica = Replica::new(TABLE);
    replica.call([insert(1)]).unwrap();
    let mut other = block_on(SqliteConnection::connect(replica.path("db").to_str().unwrap())).unwrap();
    block_on(rows(&mut other, "BEGIN IMMEDIATE".into())).unwrap();
    let other = Mutex::new(Some(other));
    // Only a warning releases the lock.
    let log = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(move || {
        other.lock().unwrap().take();
        io::sink()
    });
    let mut replica = tracing::subscriber::with_default(log.finish(), || replica.reopen(|_| {}));
    replica.call([insert(2)]).unwrap();
    assert_eq!(sqlite(&replica.path("db"), "SELECT k FROM t"), "1 2");
}
