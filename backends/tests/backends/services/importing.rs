//! What an existing SQLite file brings along: orphans, a WAL, functions, free pages and other readers.

use std::{
    fs, io,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use paxos::{
    ApplyCommand, Ballot, Chosen, ProposalId, Slot, StateMachine,
    internal::service::MachineExt as _,
    typed::{Dispatcher, decode_reply, encode_query},
};
use paxos_backends::sql::{
    self, Extensions, Options, SqlMachine, SqlService, Value,
    sqlx::{self, ConnectOptions, Connection, SqliteConnection, sqlite::SqliteConnectOptions},
};

use super::sql::{Replica, Shell, Step, TABLE, command, insert, like_shell, rows, run, sqlite};
use crate::support::block_on;

const ORPHANS: &str = "
    CREATE TABLE parent (id INTEGER PRIMARY KEY, code TEXT COLLATE NOCASE, UNIQUE (id, code));
    CREATE TABLE child (up TEXT REFERENCES parent);
    CREATE TABLE pair (id, code, PRIMARY KEY (id, code), FOREIGN KEY (id, code) REFERENCES parent (id, code)) WITHOUT ROWID;
    CREATE TABLE dangling (up REFERENCES dropped);
    CREATE TABLE mismatched (code REFERENCES parent (code));
    INSERT INTO parent VALUES (1, 'a'); INSERT INTO child VALUES (1), (7), (NULL);
    INSERT INTO pair VALUES (1, 'A'), (2, 'b'); INSERT INTO dangling VALUES (3)";

/// Encodes a migration with a time independently of the adapter. Logs store this encoding.
fn timed_migration(version: u32, unix_ms: i64, script: &str) -> Bytes {
    let body = [&unix_ms.to_be_bytes()[..], &version.to_be_bytes(), script.as_bytes()].concat();
    [b"\x82\xf0\x5b", &(body.len() as u64).to_be_bytes()[..], &body].concat().into()
}

fn bare(slot: u64, payload: Bytes) -> ApplyCommand {
    ApplyCommand { slot: Slot(slot), ballot: Ballot::ZERO, id: ProposalId::default(), payload }
}

fn connect(path: &std::path::Path) -> SqliteConnection {
    block_on(SqliteConnectOptions::new().filename(path).create_if_missing(true).connect()).unwrap()
}

#[test]
fn a_migration_fails_only_for_the_orphans_that_it_adds() {
    let mut replica = Replica::import(ORPHANS);
    for (script, table) in [
        ("INSERT INTO child VALUES (7)", "child"),
        ("UPDATE child SET up = 8 WHERE up = 7", "child"),
        ("UPDATE parent SET code = 'z'", "pair"),
        ("DELETE FROM parent", "child"),
        ("INSERT INTO dangling VALUES (4)", "dangling"),
        ("CREATE TABLE other (code REFERENCES parent (code))", "other"),
    ] {
        assert_eq!(replica.migrate(1, script), format!("FOREIGN KEY constraint failed in table {table}."));
    }
    let rebuild =
        "CREATE TABLE new (up INTEGER REFERENCES parent); INSERT INTO new SELECT up FROM child ORDER BY 1;
                   DROP TABLE child; ALTER TABLE parent RENAME TO owner";
    assert_eq!(replica.migrate(1, rebuild), "");
    assert_eq!(replica.migrate(2, "DELETE FROM new WHERE up = 7"), "");
    assert!(replica.migrate(3, "INSERT INTO new VALUES (7)").contains("FOREIGN KEY"));
}

#[cfg(unix)]
#[test]
#[ignore = "needs tools"]
fn orphans_that_release_0_2_1_imported_fail_its_migrations_but_not_timed_ones() {
    let released = super::orders::released("orphan");
    let (machine, _) = sql::open::<Shell>(released.path(1).join("orders.db"), Options::default()).unwrap();
    let mut machine = machine.into_machine();
    let slot = machine.applied().0;
    let commands =
        [bare(slot + 1, super::sql::migration(1, TABLE)), bare(slot + 2, timed_migration(1, 0, TABLE))];
    let mut replies = Vec::new();
    machine.apply(Chosen { upto: Slot(slot + 2), commands: &commands }, &mut replies).unwrap();
    assert_eq!(replies, ["FOREIGN KEY constraint failed in table orders.", ""]);
}

#[test]
fn a_timed_migration_reads_its_time_and_halts_a_release_that_does_not_know_it() {
    let mut replica = Replica::new(TABLE);
    let script = "INSERT INTO t VALUES (1, CURRENT_TIMESTAMP)";
    assert!(replica.migrate(2, script).contains("current time"));
    let timed = timed_migration(2, 1_700_000_000_000, script);
    assert_eq!(replica.try_apply(&[timed.clone(), timed_migration(2, 0, script)]).unwrap(), ["", ""]);
    assert_eq!(replica.ask("SELECT v FROM t"), "2023-11-14 22:13:20");
    // Release 0.2.1 gives it to its dispatcher.
    let old = Dispatcher::<SqlMachine<Shell>>::new().apply(&bare(1, timed), |_| unreachable!());
    assert!(old.unwrap_err().text().contains("cannot read"));
}

#[test]
fn a_check_reports_what_will_not_work_and_leaves_the_file_alone() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    sqlite(
        &path,
        &format!(
            "PRAGMA foreign_keys = OFF; {ORPHANS}; {};
             CREATE TABLE token (id DEFAULT (randomblob (8)), at DEFAULT CURRENT_TIMESTAMP);
             CREATE TABLE paxos_notes (a); CREATE VIEW slugs AS SELECT slug(k), date(k, 'localtime') FROM t",
            super::faults::AWKWARD_DATA
        ),
    );
    let before = fs::read(&path).unwrap();
    let warnings = sql::check::<Shell>(&path).unwrap();
    for expected in [
        "child: 1 rows violate a foreign key",
        "mismatched: statements fail: foreign key mismatch",
        "dangling: statements fail: no such table",
        "token: a command that reaches randomblob()",
        "paxos_notes: names that start",
        "slugs: statements fail: no such function: slug",
        "slugs: 'localtime' gives other results",
        "search: the index does not match",
        "tickets: it holds the largest rowid",
    ] {
        assert!(warnings.iter().any(|warning| warning.starts_with(expected)), "{expected}: {warnings:#?}");
    }
    assert_eq!(warnings.iter().filter(|it| it.starts_with("token:")).count(), 1, "{warnings:#?}");
    assert!(!warnings.iter().any(|it| it.starts_with("t:") || it.starts_with("notes:")), "{warnings:#?}");
    assert_eq!(fs::read(&path).unwrap(), before);
}

#[test]
fn local_time_in_a_schema_prevents_an_import_and_fails_a_migration() {
    for definition in [
        "CREATE TABLE dated (at DEFAULT (datetime('now', 'localtime')))",
        "CREATE TRIGGER dated AFTER INSERT ON t BEGIN UPDATE t SET k = datetime('now', 'LocalTime'); END",
        "CREATE VIEW dated AS SELECT date('now', 'localtime')",
    ] {
        let directory = tempfile::tempdir().unwrap();
        let [source, path] = ["source", "node/db"].map(|name| directory.path().join(name));
        sqlite(&source, &format!("{TABLE}; {definition}"));
        let before = fs::read(&source).unwrap();
        let copied = sql::import_from::<Shell>(&source, &path, Options::default());
        for error in [copied.err(), sql::import::<Shell>(&source, Options::default()).err()] {
            assert!(error.unwrap().to_string().contains("dated: 'localtime' gives other results"));
        }
        assert!(!path.exists() && fs::read(&source).unwrap() == before);
        assert!(Replica::new(TABLE).migrate(2, definition).contains("'localtime' differs"));
    }
    let directory = tempfile::tempdir().unwrap();
    let harmless = directory.path().join("db");
    sqlite(&harmless, "CREATE TABLE settings (localtime, zone DEFAULT 'localtime')");
    assert_eq!(sql::check::<Shell>(&harmless).unwrap(), [""; 0]);
}

#[test]
fn importing_from_a_source_includes_its_wal_and_overwrites_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let [live, source, path] = ["live", "source", "node/db"].map(|name| directory.path().join(name));
    let mut service = connect(&live);
    block_on(rows(
        &mut service,
        format!("PRAGMA journal_mode = WAL; {TABLE}; INSERT INTO t VALUES (1, 'in the WAL')"),
    ))
    .unwrap();
    // The files of a service that was killed.
    fs::copy(&live, &source).unwrap();
    fs::copy(live.with_file_name("live-wal"), source.with_file_name("source-wal")).unwrap();
    let before = fs::read(&source).unwrap();

    drop(sql::import_from::<Shell>(&source, &path, Options::default()).unwrap());
    assert_eq!((sqlite(&path, "SELECT v FROM t"), fs::read(&source).unwrap()), ("in the WAL".into(), before));
    let again = sql::import_from::<Shell>(&source, &path, Options::default());
    assert_eq!(again.unwrap_err().kind(), io::ErrorKind::AlreadyExists);
}

/// [`Shell`] with functions and a collation.
struct Extended;

impl SqlService for Extended {
    like_shell!();

    fn extend(extensions: &mut Extensions) {
        extensions
            .collation("by_length", |left, right| left.len().cmp(&right.len()))
            .function("same", 1, |arguments| Ok(arguments[0].clone()))
            .function("crash", 0, |_| panic!("as requested"))
            .function("slug", 1, |arguments| match arguments {
                [Value::Text(text)] => Ok(Value::Text(text.replace(' ', "-"))),
                _ => Err("slug needs text".into()),
            });
    }
}

#[test]
fn functions_and_collations_work_in_commands_queries_indexes_and_copies() {
    let directory = tempfile::tempdir().unwrap();
    let (machine, database) = sql::open::<Extended>(directory.path().join("db"), Options::default()).unwrap();
    let mut machine = machine.into_machine();
    let commands = [
        bare(
            1,
            super::sql::migration(
                1,
                "CREATE TABLE t (k COLLATE by_length UNIQUE); CREATE INDEX slugs ON t (slug(k))",
            ),
        ),
        bare(1, command([run("INSERT INTO t VALUES ('a long one'), ('z z')")])),
        bare(1, command([run("INSERT INTO t VALUES (7)")])),
    ];
    let mut replies = Vec::new();
    machine.apply(Chosen { upto: Slot(1), commands: &commands }, &mut replies).unwrap();
    assert_eq!(
        decode_reply::<sql::Outcome<Extended>>(&replies[2]).unwrap().unwrap_err().to_string(),
        "slug needs text"
    );

    let mut snapshot = Vec::new();
    machine.snapshot().unwrap().write_to(&mut snapshot).unwrap();
    machine.restore(Slot(1), &mut &*snapshot).unwrap();
    block_on(database.vacuum()).unwrap();
    let ask = |sql| decode_reply::<String>(&machine.query(encode_query(&sql).unwrap())).unwrap();
    assert_eq!(ask("SELECT slug(k) FROM t ORDER BY k"), "z-z a-long-one");
    let values = "SELECT quote(same(column1)) FROM (VALUES (NULL), (1), (1.5), (''), (x''), (x'00ff'))";
    assert_eq!(ask(values), "NULL 1 1.5 '' X'' X'00FF'");

    let backup = directory.path().join("backup");
    block_on(database.backup(&backup)).unwrap();
    assert_eq!(sql::check::<Extended>(&backup).unwrap(), [""; 0]);
    assert!(sql::check::<Shell>(&backup).unwrap().concat().contains("t: statements fail"));

    let crash = [bare(2, command([Step::Try("SELECT crash()".into())]))];
    let error = machine.apply(Chosen { upto: Slot(2), commands: &crash }, &mut replies).unwrap_err();
    assert!(error.text().contains("panicked"), "{error}");
}

#[test]
fn a_vacuum_shrinks_the_file_and_keeps_rowids_digest_and_slot() {
    let mut replica = Replica::new("CREATE TABLE t (k, v); CREATE VIRTUAL TABLE docs USING fts5(body)");
    let fill = "INSERT INTO t VALUES (1, zeroblob(3000000)), (2, 'x'); INSERT INTO docs VALUES ('word')";
    replica.call([run(fill), run("DELETE FROM t WHERE k = 1")]).unwrap();
    let mut replica = replica.reopen(|_| ());
    replica.call([run("INSERT INTO docs VALUES ('word')")]).unwrap();
    let digest = replica.digest();
    let size = |replica: &Replica| replica.path("db").metadata().unwrap().len();
    assert!(size(&replica) > 3_000_000);
    block_on(replica.database.vacuum()).unwrap();
    assert!(size(&replica) < 100_000);
    let steps = [insert(3), run("INSERT INTO docs VALUES ('word'); DELETE FROM t WHERE k = 3")];
    replica.call(steps).unwrap();
    let replica = replica.reopen(|_| ());
    assert_eq!(replica.ask("SELECT rowid FROM t; SELECT count(*) FROM docs('word')"), "2 3");
    assert_eq!((replica.digest(), replica.machine.machine().applied()), (digest, Slot(4)));
    drop(replica.machine);
    assert!(block_on(replica.database.vacuum()).unwrap_err().to_string().contains("stopped"));
}

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_reader_in_another_program_delays_one_batch_and_not_every_one() {
    let mut options = Options::default();
    options.max_wal_bytes = 1 << 20;
    let mut replica = Replica::with_options(TABLE, options);
    let mut reader = connect(&replica.path("db"));
    block_on(rows(&mut reader, "BEGIN; SELECT count(*) FROM t".into())).unwrap();
    let log = Log::default();
    let writer = log.clone();
    let _log = tracing::subscriber::set_default(
        tracing_subscriber::fmt().with_writer(move || writer.clone()).finish(),
    );
    for key in 0..20 {
        replica.call([run(&format!("INSERT INTO t VALUES ({key}, zeroblob(200000))"))]).unwrap();
    }
    assert_eq!(String::from_utf8_lossy(&log.0.lock().unwrap()).matches("a long read").count(), 1);
    block_on(reader.close()).unwrap();
}
