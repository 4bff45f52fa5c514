//! Migrations as schema tools write them.

use bytes::Bytes;

use super::sql::{Replica, TABLE, migration, run};

/// Encodes the migration independently of the adapter, and returns its error.
fn migrate(replica: &mut Replica, seed: u8, script: &str) -> String {
    let body = [&[seed; 32][..], &migration(2, script)].concat();
    let payload = Bytes::from([b"\x82\xf1\x5b", &(body.len() as u64).to_be_bytes()[..], &body].concat());
    String::from_utf8(replica.try_apply(&[payload]).unwrap()[0].to_vec()).unwrap()
}

const FAMILY: &str = "CREATE TABLE parent (id INTEGER PRIMARY KEY); CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE);
                      INSERT INTO parent VALUES (1); INSERT INTO child VALUES (1)";
const REBUILD: &str = "CREATE TABLE new (id INTEGER PRIMARY KEY, note DEFAULT '; COMMIT;'); INSERT INTO new (id) SELECT id FROM parent;
                       DROP TABLE parent; ALTER TABLE new RENAME TO parent;
                       CREATE TRIGGER noted AFTER INSERT ON child BEGIN SELECT 1; SELECT CASE WHEN 1 THEN 2 END; END;";

#[test]
fn the_frames_of_schema_tools_run_unchanged_and_still_fail_in_an_old_log() {
    for (before, after) in [
        ("PRAGMA foreign_keys=OFF;\r\nBEGIN;", "COMMIT;\r\nPRAGMA foreign_keys=ON;"),
        ("\u{feff}-- a comment\n/* ; */ begin immediate transaction;", "end transaction"),
        (
            "PRAGMA defer_foreign_keys=ON; PRAGMA foreign_keys=OFF;",
            "PRAGMA foreign_key_check; PRAGMA defer_foreign_keys=OFF;",
        ),
        (
            "COMMIT TRANSACTION; PRAGMA main.journal_mode = 'WAL'; BEGIN;",
            "COMMIT; VACUUM; PRAGMA optimize; BEGIN -- for the tool",
        ),
        (
            "PRAGMA legacy_alter_table = ON; SAVEPOINT command;",
            "SAVEPOINT b; DELETE FROM child; ROLLBACK TO b; RELEASE command",
        ),
        ("CREATE TEMP TABLE child AS SELECT 7 AS id; CREATE INDEX by_id ON child (id);", ""),
    ] {
        let script = format!("{before}\n{REBUILD}\n{after}");
        let mut replica = Replica::new(FAMILY);
        assert!(replica.migrate(2, &script).contains("is refused"), "{script}");
        assert_eq!(migrate(&mut replica, 0, &script), "", "{script}");
        assert_eq!(
            replica.call([run("SELECT note FROM parent JOIN child USING (id)")]).as_deref(),
            Ok("; COMMIT;"),
            "{script}"
        );
    }
}

#[test]
fn a_failure_names_its_statement_and_rolls_back_the_whole_script() {
    for (statement, why) in [
        ("PRAGMA writable_schema = ON;", "is refused: pragmas"),
        ("ATTACH ':memory:' AS other;", "is refused: attached"),
        ("ROLLBACK;", "is refused: a migration is one transaction"),
        ("RELEASE paxos_command;", "is refused: names"),
        ("DROP TABLE missing;", "fails: no such table"),
        ("BEGIN DROP TABLE t;", "is refused"),
    ] {
        let mut replica = Replica::new(TABLE);
        let error = migrate(
            &mut replica,
            0,
            &format!("BEGIN; INSERT INTO t VALUES (1, 1); COMMIT;\n-- next\n{statement}\nSELECT 1"),
        );
        assert!(error.contains(&format!("line 3 (`{statement}`) {why}")), "{error}");
        assert_eq!(replica.ask("SELECT count(*) FROM t"), "0");
    }
}

#[test]
fn the_random_numbers_of_a_migration_follow_from_its_seed() {
    let values = |seed| {
        let mut replica = Replica::new(TABLE);
        assert_eq!(
            migrate(
                &mut replica,
                seed,
                "INSERT INTO t VALUES (1, hex(randomblob(4))), (2, random()), (3, length(randomblob(0)))"
            ),
            ""
        );
        replica.call([run("SELECT random()")]).unwrap_err();
        replica.ask("SELECT v FROM t")
    };
    assert_eq!(values(0), "2C34CE1D 639513788490492620 1");
    assert_ne!(values(1), values(0));
}
