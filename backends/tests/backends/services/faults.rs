//! Which failures of a SQLite command become its reply, and which halt the replica.

use std::time::Duration;

use paxos::{Slot, internal::service::MachineExt as _, typed::decode_reply};
use paxos_backends::sql::{self, Error, Options, Outcome};

use super::sql::{ENDLESS, Replica, Shell, Step, TABLE, command, insert, migration, run, sqlite};
use crate::small_disk::SmallDisk;

/// The index lacks the row of `notes`, and `tickets` has used its largest rowid.
pub(super) const AWKWARD_DATA: &str = "
    CREATE TABLE t (k PRIMARY KEY, v);
    CREATE TABLE notes (id INTEGER PRIMARY KEY, body);
    INSERT INTO notes VALUES (1, 'written before the index existed');
    CREATE VIRTUAL TABLE search USING fts5(body, content = notes, content_rowid = id);
    CREATE TRIGGER unindex AFTER DELETE ON notes BEGIN
        INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body);
    END;
    CREATE TABLE tickets (id INTEGER PRIMARY KEY AUTOINCREMENT);
    INSERT INTO tickets VALUES (9223372036854775807)";

/// The root is its own parent, and `stray` is an orphan.
pub(super) const TREE: &str = "
    CREATE TABLE node (id TEXT PRIMARY KEY, parent REFERENCES node DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO node VALUES ('root', 'root'), ('branch', 'root'), ('stray', 'lost')";
pub(super) const TOUCH_ROOT: &str = "UPDATE node SET id = 'root' WHERE id = 'root'";
pub(super) const CHILD_FIRST: &str =
    "INSERT INTO node VALUES ('child', 'lost'); INSERT INTO node VALUES ('lost', 'root')";

#[test]
pub(super) fn an_error_that_follows_from_the_data_fails_only_its_command() {
    let stale = "INSERT INTO search (rowid, body) VALUES (7, 'gone'); SELECT body FROM search('gone')";
    for (sql, expected, explanation) in [
        ("DELETE FROM notes", 267, "rebuild the index"),
        (stale, 267, "rebuild the index"),
        ("INSERT INTO search (search, rank) VALUES ('integrity-check', 1)", 267, "rebuild the index"),
        ("INSERT INTO tickets DEFAULT VALUES", 13, "AUTOINCREMENT"),
        ("DELETE FROM tickets; INSERT INTO tickets VALUES (1), (NULL)", 13, "AUTOINCREMENT"),
    ] {
        let mut replica = Replica::import(AWKWARD_DATA);
        let ignoring = command([insert(8), Step::Try(sql.into()), Step::Try("DELETE FROM t".into())]);
        let batch = [command([insert(1)]), command([insert(9), run(sql)]), ignoring, command([insert(2)])];
        for reply in &replica.try_apply(&batch).unwrap()[1..3] {
            let outcome = decode_reply::<Outcome<Shell>>(reply).unwrap();
            let Err(Error::Sql { code, message }) = outcome else { panic!("{sql}: {outcome:?}") };
            assert!(code == Some(expected) && message.contains(explanation), "{sql}: {code:?} {message}");
        }
        assert!(replica.migrate(1, sql).contains(explanation), "{sql}");
        assert_eq!(replica.ask("SELECT k FROM t; SELECT count(*) FROM notes, tickets"), "1 2 1", "{sql}");
    }
}

#[test]
fn a_write_to_an_rtree_that_is_being_read_fails_only_its_command() {
    let mut replica = Replica::import(
        "CREATE VIRTUAL TABLE z USING rtree(id, low, high); INSERT INTO z VALUES (1, 0, 9), (2, 20, 30)",
    );
    let error =
        replica.call([run("DELETE FROM z WHERE id = (SELECT id FROM z WHERE low <= 5)")]).unwrap_err();
    assert!(error.contains("locked"), "{error}");
    assert_eq!(replica.call([run("DELETE FROM z WHERE id = 1; SELECT id FROM z")]).as_deref(), Ok("2"));
}

#[test]
pub(super) fn a_damaged_full_text_index_halts_the_replica() {
    let mut replica = Replica::import(AWKWARD_DATA);
    replica.call([run("INSERT INTO search (search) VALUES ('rebuild')")]).unwrap();
    let garble = "UPDATE search_data SET block = x'0000ffff' WHERE id > 10";
    let mut replica = replica.reopen_unnoticed(|path| _ = sqlite(path, garble));
    let error = replica.try_apply(&[command([Step::Try("SELECT body FROM search('index')".into())])]);
    let error = error.unwrap_err().text().to_owned();
    assert!(error.contains("code: 267") && error.contains("search"), "{error}");
}

#[test]
pub(super) fn a_full_disk_halts_the_replica_even_if_a_table_has_used_its_largest_rowid() {
    let Some(disk) = SmallDisk::mount(4) else { return };
    sqlite(&disk.path().join("db"), AWKWARD_DATA);
    let mut options = Options::default();
    options.cache_bytes = 64 << 10;
    let mut replica = Replica::new(TABLE);
    (replica.machine, replica.database) = sql::import(disk.path().join("db"), options).unwrap();
    let fill = Step::Try("INSERT INTO t VALUES (1, zeroblob(8000000))".into());
    let error = replica.try_apply(&[command([fill])]).unwrap_err();
    assert!(error.text().contains("disk is full"), "{error}");
}

#[test]
pub(super) fn a_negative_count_of_deferred_violations_fails_its_command_and_hides_no_other() {
    for sql in [TOUCH_ROOT, CHILD_FIRST] {
        let mut replica = Replica::import(TREE);
        let outcomes = replica.batch(&[
            command([run(sql)]),
            command([run("INSERT INTO node VALUES ('orphan', 'nobody')")]),
            command([run(sql), Step::Reject]),
            command([run("INSERT INTO node VALUES ('leaf', 'root')")]),
        ]);
        let violation = || Err("FOREIGN KEY constraint failed".into());
        assert_eq!(outcomes, [violation(), violation(), Err("rejected".into()), Ok(String::new())], "{sql}");
        assert_eq!(replica.ask("SELECT id FROM node ORDER BY id"), "branch leaf root stray");
    }
}

#[test]
fn a_negative_count_is_also_detected_for_a_key_that_a_migration_adds() {
    let mut replica = Replica::new(&TREE.replace("'lost'", "'root'"));
    assert_eq!(replica.call([run(TOUCH_ROOT)]), Err("FOREIGN KEY constraint failed".into()));
}

#[test]
fn a_nul_in_sql_text_fails_the_command_once_execution_reaches_it() {
    let mut options = Options::default();
    options.query_timeout = Duration::from_millis(200);
    let mut replica = Replica::with_options(TABLE, options);
    for step in [
        run("DELETE FROM t\0 WHERE k = 7"),
        Step::Try("\0".into()),
        Step::First("SELECT 'none' WHERE 0\0".into()),
    ] {
        assert!(replica.call([insert(1), step]).unwrap_err().contains("NUL"));
    }
    assert!(replica.migrate(2, "DROP TABLE t;\0").contains("NUL"));
    // Release 0.2.1 gave these replies.
    assert_eq!(replica.call([Step::First("SELECT 'row'\0".into())]).as_deref(), Ok("row"));
    assert_eq!(replica.call([Step::Try("SELECT 'a\0b'".into()), insert(2)]).as_deref(), Ok(""));
    assert!(replica.try_ask("SELECT 1\0").unwrap_err().contains("interrupted"));
    assert_eq!(replica.call([run("SELECT k FROM t")]).as_deref(), Ok("2"));
}

#[test]
pub(super) fn a_command_that_never_ends_halts_the_replica_without_being_applied() {
    let endless_rows = ENDLESS.replace("count(*)", "zeroblob(100000)");
    for (payload, option) in [
        (command([Step::Try(ENDLESS.into())]), "command_timeout"),
        (command([Step::Repeat("UPDATE t SET v = v + 1".into())]), "command_timeout"),
        (migration(1, ENDLESS), "migration_timeout"),
        (command([Step::Try(endless_rows)]), "max_result_bytes"),
    ] {
        let mut options = Options::default();
        match option {
            "command_timeout" => options.command_timeout = Duration::from_millis(50),
            "migration_timeout" => options.migration_timeout = Duration::from_millis(50),
            _ => options.max_result_bytes = 1 << 20,
        }
        let mut replica = Replica::import(TABLE).reopen_with(options, |_| ());
        let error = replica.try_apply(&[payload]).unwrap_err().text().to_owned();
        assert!(error.starts_with("slot 1: ") && error.contains(option), "{error}");
        let mut replica = replica.reopen(|_| ());
        assert_eq!(replica.machine.machine().applied(), Slot::ZERO);
        replica.call([insert(1)]).unwrap();
    }
}
