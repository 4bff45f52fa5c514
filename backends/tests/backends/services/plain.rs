//! Compares the adapter, under random batching, with plain SQLite that runs each command in a transaction of
//! its own.

use paxos_backends::sql::sqlx::{Connection, SqliteConnection};
use proptest::{collection::vec, prelude::*, sample::select};

use super::sql::{Replica, command, rows, run};
use crate::support::block_on;

const TABLES: [&str; 3] = ["a", "b", "c"];
const DUMP: &str = "
    SELECT 'a' || quote(id) || quote(up) || quote(note) FROM a ORDER BY id;
    SELECT 'b' || quote(id) || quote(up) || quote(note) FROM b ORDER BY id;
    SELECT 'c' || quote(id) || quote(up) || quote(note) FROM c ORDER BY id;
    SELECT 'search' || rowid FROM search('red OR green') ORDER BY rowid;
    SELECT 'ticket' || id FROM tickets";

fn key() -> impl Strategy<Value = u8> {
    1..5_u8
}

fn note() -> impl Strategy<Value = &'static str> {
    select(&["'red'", "'green'", "'red and green'", "NULL"][..])
}

/// A table that references any table, including itself, and whose rows may be orphans.
fn table(name: &'static str) -> impl Strategy<Value = String> {
    let action = || select(&["NO ACTION", "NO ACTION", "CASCADE", "SET NULL", "RESTRICT"][..]);
    let layout = select(&[("INTEGER", ""), ("INT", ""), ("TEXT", ""), ("INT", "WITHOUT ROWID")][..]);
    let reference = (select(&TABLES[..]), action(), action(), prop::bool::weighted(0.8));
    (layout, reference, vec((key(), key(), note()), 0..5)).prop_map(
        move |((kind, layout), (parent, delete, update, is_deferred), rows)| {
            let timing = if is_deferred { "DEFERRABLE INITIALLY DEFERRED" } else { "" };
            let create = format!(
                "CREATE TABLE {name} (id {kind} PRIMARY KEY, note,
                 up REFERENCES {parent} ON DELETE {delete} ON UPDATE {update} {timing}) {layout};"
            );
            rows.iter().fold(create, |sql, (id, up, note)| {
                format!("{sql} INSERT OR IGNORE INTO {name} VALUES ({id}, {note}, {up});")
            })
        },
    )
}

/// The index misses the initial rows of `a`, and `tickets` has few rowids left.
fn schema() -> impl Strategy<Value = String> {
    (TABLES.map(table), 0..3_i64).prop_map(|(tables, left)| {
        format!(
            "{} CREATE VIRTUAL TABLE search USING fts5(note, content = a, content_rowid = id);
             CREATE TRIGGER added AFTER INSERT ON a BEGIN
                 INSERT INTO search (rowid, note) VALUES (CAST(new.id AS INT), new.note);
             END;
             CREATE TRIGGER removed AFTER DELETE ON a BEGIN
                 INSERT INTO search (search, rowid, note) VALUES ('delete', CAST(old.id AS INT), old.note);
             END;
             CREATE TABLE tickets (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO tickets VALUES ({})",
            tables.concat(),
            i64::MAX - left
        )
    })
}

fn statement() -> impl Strategy<Value = String> {
    let conflict = select(&["", "", "OR IGNORE", "OR REPLACE", "OR FAIL", "OR ROLLBACK"][..]);
    (0..12, select(&TABLES[..]), conflict, key(), key(), note()).prop_map(
        |(kind, table, or, one, other, note)| match kind {
            0..4 => format!("INSERT {or} INTO {table} VALUES ({one}, {note}, {other})"),
            4 => format!("UPDATE {or} {table} SET id = {other} WHERE id = {one}"),
            5 => format!("UPDATE {or} {table} SET id = id WHERE id >= {one}"),
            6 => format!("UPDATE {table} SET up = {other} WHERE id = {one} RETURNING quote(note)"),
            7 | 8 => format!("DELETE FROM {table} WHERE id = {one}"),
            9 => format!("DELETE FROM {table} WHERE up >= {one}"),
            10 => "INSERT INTO tickets DEFAULT VALUES".into(),
            _ => "SELECT quote(note) FROM search('red') ORDER BY rowid".into(),
        },
    )
}

/// Every table gets triggers that do nothing. SQLite counts violations differently in a table with triggers,
/// which the adapter adds, and that shows if the table has orphans.
async fn plain(schema: &str) -> SqliteConnection {
    let mut sql = format!("PRAGMA foreign_keys = OFF; {schema}; PRAGMA foreign_keys = ON;");
    for table in TABLES {
        for event in ["INSERT", "UPDATE", "DELETE"] {
            sql =
                format!("{sql} CREATE TRIGGER {event}_{table} AFTER {event} ON {table} BEGIN SELECT 1; END;");
        }
    }
    let mut connection = SqliteConnection::connect(":memory:").await.unwrap();
    rows(&mut connection, sql).await.unwrap();
    connection
}

async fn in_transaction(plain: &mut SqliteConnection, statements: &[String]) -> Result<String, String> {
    let sql = format!("BEGIN; {}; COMMIT", statements.join("; "));
    let outcome = rows(&mut *plain, sql).await;
    // Fails if the transaction has ended.
    let _ = rows(plain, "ROLLBACK".into()).await;
    outcome.map_err(|error| error.as_database_error().unwrap().message().to_owned())
}

proptest! {
    #![proptest_config(paxos_testkit::search::cases(32))]

    #[test]
    #[ignore = "slow"]
    fn outcomes_and_rows_are_those_of_plain_sqlite_however_commands_are_batched(
        schema in schema(),
        batches in vec(vec(vec(statement(), 1..4), 1..10), 1..6),
    ) {
        let mut plain = block_on(plain(&schema));
        let (mut batched, mut single) = (Replica::import(&schema), Replica::import(&schema));
        #[cfg(feature = "rusqlite")]
        let mut synchronous = Replica::import(&schema);
        for batch in batches {
            let commands: Vec<_> = batch.iter().map(|statements| command([run(&statements.join("; "))])).collect();
            let outcomes = batched.batch(&commands);
            let alone: Vec<_> = commands.chunks(1).flat_map(|command| single.batch(command)).collect();
            prop_assert_eq!((&outcomes, batched.digest()), (&alone, single.digest()));
            #[cfg(feature = "rusqlite")]
            prop_assert_eq!((&super::synchronous::selected(|| synchronous.batch(&commands)), synchronous.digest()), (&alone, single.digest()));
            for (statements, outcome) in batch.iter().zip(outcomes) {
                match (outcome, block_on(in_transaction(&mut plain, statements))) {
                    (Err(ours), Err(theirs)) if ours.contains(&theirs) => {}
                    // An open violation of a deferred key takes precedence over a later error.
                    (Err(ours), Err(_)) if ours.contains("FOREIGN KEY") => {}
                    (ours, theirs) => prop_assert_eq!(ours, theirs, "{:?}", statements),
                }
            }
            prop_assert_eq!(batched.ask(DUMP), block_on(rows(&mut plain, DUMP.into())).unwrap());
        }
    }
}
