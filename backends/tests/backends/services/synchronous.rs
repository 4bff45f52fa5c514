//! The interface with rusqlite's types. It must pass the tests of the sqlx interface, and give the same replies.

use std::cell::Cell;

use paxos_backends::sql::rusqlite::{self, Connection, OptionalExtension, Row, types::ValueRef};

use super::sql::{Replica, Step, TABLE, command, insert, run};

thread_local! {
    static IS_SELECTED: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn is_selected() -> bool {
    IS_SELECTED.get()
}

/// Makes [`Shell`](super::sql::Shell) use this interface during `test`.
pub(super) fn selected<T>(test: impl FnOnce() -> T) -> T {
    IS_SELECTED.set(true);
    let output = test();
    IS_SELECTED.set(false);
    output
}

fn last_column(row: &Row<'_>) -> rusqlite::Result<String> {
    Ok(match row.get_ref(row.as_ref().column_count() - 1)? {
        ValueRef::Null => String::new(),
        ValueRef::Integer(integer) => integer.to_string(),
        ValueRef::Real(real) => real.to_string(),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => String::from_utf8_lossy(bytes).into(),
    })
}

pub(super) fn rows(db: &Connection<'_>, sql: &str) -> rusqlite::Result<String> {
    let mut rows = Vec::new();
    for statement in sql.split(';') {
        rows.extend(db.prepare(statement)?.query_map([], last_column)?);
    }
    Ok(rows.into_iter().collect::<rusqlite::Result<Vec<_>>>()?.join(" "))
}

pub(super) fn take_step(db: &Connection<'_>, step: Step, reply: &mut String) -> rusqlite::Result<()> {
    match step {
        Step::Run(sql) => *reply = rows(db, &sql)?,
        Step::Try(sql) if sql.contains(';') => _ = db.execute_batch(&sql),
        Step::Try(sql) => _ = rows(db, &sql),
        Step::First(sql) => *reply = db.query_row(&sql, [], last_column).optional()?.unwrap_or_default(),
        Step::Repeat(sql) => loop {
            _ = db.execute(&sql, []);
        },
        _ => unreachable!("not a statement"),
    }
    Ok(())
}

macro_rules! repeat_tests {
    ($($(#[$attribute:meta])* $module:ident::$test:ident,)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $test() {
            selected(super::$module::$test);
        }
    )*};
}

repeat_tests! {
    #[ignore = "slow"]
    sql::the_adapter_passes_the_conformance_suite,
    sql::a_failed_command_rolls_back_alone_however_it_fails,
    sql::a_command_can_handle_a_constraint_violation_and_continue,
    sql::a_damaged_file_halts_the_replica_even_if_the_command_ignores_the_error,
    sql::sql_that_differs_between_replicas_rolls_back_even_if_the_command_ignores_the_error,
    sql::the_clock_shows_the_time_that_the_command_sets,
    sql::virtual_tables_work_and_their_digest_does_not_depend_on_batching,
    sql::the_digest_follows_the_rows_and_never_changes_between_releases,
    sql::a_migration_can_rebuild_tables_and_cached_statements_follow_it,
    sql::a_bad_snapshot_leaves_the_database_alone_and_a_good_one_replaces_it,
    sql::a_query_cannot_write_and_ends_at_its_timeout,
    faults::an_error_that_follows_from_the_data_fails_only_its_command,
    faults::a_damaged_full_text_index_halts_the_replica,
    faults::a_full_disk_halts_the_replica_even_if_a_table_has_used_its_largest_rowid,
    faults::a_negative_count_of_deferred_violations_fails_its_command_and_hides_no_other,
    faults::a_command_that_never_ends_halts_the_replica_without_being_applied,
}

#[test]
fn both_interfaces_give_the_same_replies_and_digests() {
    let statements = [
        "",
        "-- nothing",
        "SELEC",
        "SELECT missing FROM t",
        "SELECT random()",
        "SELECT date('now')",
        "SELECT 'row'\0",
        "SELECT 'none' WHERE 0\0",
        "SELECT 'a\0b'",
        "\0",
        "INSERT INTO t VALUES (2, 'a'), (3, 'b') RETURNING v",
        "INSERT INTO t VALUES (2, 0), (1, 0)",
        "INSERT OR FAIL INTO t VALUES (2, 0), (1, 0)",
        "INSERT OR ROLLBACK INTO t VALUES (1, 0)",
        "INSERT INTO t VALUES (2, 0); INSERT INTO t VALUES (1, 0)",
        "DROP TABLE t",
    ];
    let steps =
        statements.iter().flat_map(|sql| [Step::Run, Step::Try, Step::First].map(|step| step((*sql).into())));
    let mut with_sqlx = Replica::new(TABLE);
    let mut with_rusqlite = Replica::new(TABLE);
    // `query_row` takes only one statement.
    for step in steps.filter(|step| !matches!(step, Step::First(sql) if sql.contains(';'))) {
        let rows = run("SELECT k || v || changes() FROM t");
        let batch = [command([run("DELETE FROM t"), insert(1)]), command([step.clone(), rows])];
        let expected = (with_sqlx.try_apply(&batch).unwrap(), with_sqlx.digest());
        assert_eq!(
            (selected(|| with_rusqlite.try_apply(&batch)).unwrap(), with_rusqlite.digest()),
            expected,
            "{step:?}"
        );
    }
}
