//! A database that another SQLite has written. `.ci/full sqlite-versions` has real ones.

use std::path::Path;

use paxos::{Persistent, Slot, StateMachine};
use paxos_backends::{internal::open_replaceable, sql};

use super::sql::{Replica, Shell, TABLE, insert, sqlite};
use crate::support::block_on;

const INDEXED: &str = "CREATE TABLE t (k PRIMARY KEY, v, w AS (v + 1)); INSERT INTO t VALUES (1, 1), (2, 2);
                       CREATE INDEX a ON t (v + 1); CREATE INDEX b ON t (w); CREATE INDEX c ON t (v) WHERE v + 1 > 2";

fn make_indexes_stale(path: &Path) {
    sqlite(path, "PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = replace(sql, '+ 1', '+ 5')");
    assert_ne!(sqlite(path, "PRAGMA integrity_check"), "ok");
}

#[test]
fn stale_indexes_are_rebuilt_after_an_earlier_release_has_committed() {
    let replica = Replica::new(INDEXED).reopen_unnoticed(|path| {
        make_indexes_stale(path);
        sqlite(path, "UPDATE paxos_state SET applied = 1");
    });
    block_on(replica.database.verify()).unwrap();
    assert_eq!(replica.ask("SELECT k FROM t INDEXED BY a WHERE v + 5 = 7"), "2");
}

#[test]
fn a_file_with_stale_indexes_is_imported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    sqlite(&path, INDEXED);
    make_indexes_stale(&path);
    assert_eq!(sql::check::<Shell>(&path).unwrap(), [""; 0]);
    let (_machine, database) = sql::import::<Shell>(path, sql::Options::default()).unwrap();
    block_on(database.verify()).unwrap();
}

#[test]
fn rows_are_unconfirmed_from_the_first_command_of_another_version_and_through_a_restart() {
    let unconfirmed_after =
        |replica: &mut Replica| replica.machine.interpreter().unwrap().unconfirmed_after();
    let mut replica = Replica::import(TABLE);
    replica.call([insert(1)]).unwrap();
    assert_eq!(unconfirmed_after(&mut replica), None);
    // As release 0.2.3 leaves it, with SQLite 3.51.
    let mut replica =
        replica.reopen_unnoticed(|path| _ = sqlite(path, "DELETE FROM paxos_state WHERE rowid > 1"));
    replica.call([insert(2)]).unwrap();
    assert_eq!(unconfirmed_after(&mut replica.reopen(|_| ())), Some(Slot(1)));
}

#[test]
fn earlier_releases_refuse_a_file_once_another_version_has_written_to_it() {
    let format = |path: &Path| sqlite(path, "SELECT format FROM paxos_state LIMIT 1");
    let mut replica = Replica::import(TABLE);
    replica.call([insert(1)]).unwrap();
    let mut replica = replica.reopen_unnoticed(|path| {
        assert_eq!(format(path), "1");
        sqlite(path, "DELETE FROM paxos_state WHERE rowid > 1");
    });
    replica.call([insert(2)]).unwrap();
    replica.reopen_unnoticed(|path| assert_eq!(format(path), "3"));
}

#[test]
fn an_unknown_schema_format_is_damage_and_not_a_later_version() {
    let Replica { machine, database, directory } = Replica::new(TABLE);
    drop((machine, database));
    let path = directory.path().join("db");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[47] = 9;
    std::fs::write(&path, bytes).unwrap();
    let (machine, _) = open_replaceable::<Shell>(&path, sql::Options::default()).unwrap();
    assert!(machine.applied() == Slot::ZERO && directory.path().join("db-damaged").exists());
}

#[test]
fn a_second_damaged_file_does_not_replace_the_first_while_no_peer_has_repaired_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    for byte in 1..=3 {
        std::fs::write(&path, [byte; 8_192]).unwrap();
        open_replaceable::<Shell>(&path, sql::Options::default()).unwrap();
    }
    let kept = ["db-damaged.1", "db-damaged.2", "db-damaged"];
    assert_eq!(kept.map(|name| std::fs::read(directory.path().join(name)).unwrap()[0]), [1, 2, 3]);
}
