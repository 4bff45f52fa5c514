//! Which SQL may run on the write connection.

use libsqlite3_sys as sys;

/// Who is issuing statements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Caller {
    #[default]
    Adapter,
    Command,
    Migration,
    /// A migration under the rules of release 0.2.4.
    StrictMigration,
}

/// Built-in functions whose result differs between replicas. Each is overridden with a function that fails.
/// This also catches calls in column defaults, which the authorizer never sees.
pub(super) const FORBIDDEN_FUNCTIONS: [&str; 9] = [
    "random",
    "randomblob",
    "total_changes",
    "load_extension",
    "sqlite_version",
    "sqlite_source_id",
    "sqlite_compileoption_get",
    "sqlite_compileoption_used",
    "fts5_source_id",
];

/// One step of a statement that is being prepared, as `sqlite3_set_authorizer` describes it.
pub(super) struct Action<'a> {
    pub(super) code: i32,
    /// The table or pragma, for most codes.
    pub(super) subject: &'a str,
    /// The column, the pragma's argument, or the table of an index or trigger.
    pub(super) detail: Option<&'a str>,
    pub(super) database: Option<&'a str>,
}

/// Returns the reason why `caller` may not take `action`, or `None` if it is allowed.
pub(super) fn denial_reason(caller: Caller, action: &Action<'_>) -> Option<&'static str> {
    if caller == Caller::Adapter {
        return None;
    }
    let is_migration = caller != Caller::Command;
    let is_lenient = caller == Caller::Migration;
    const RESERVED: &str = "names that start with `paxos_` are reserved";
    match action.code {
        sys::SQLITE_SELECT | sys::SQLITE_FUNCTION | sys::SQLITE_RECURSIVE => None,
        sys::SQLITE_READ if action.subject.eq_ignore_ascii_case("dbstat") => {
            Some("`dbstat` differs between replicas")
        }
        sys::SQLITE_READ | sys::SQLITE_INSERT | sys::SQLITE_UPDATE | sys::SQLITE_DELETE => {
            is_reserved(action.subject).then_some(RESERVED)
        }
        sys::SQLITE_SAVEPOINT if is_lenient => action.detail.is_some_and(is_reserved).then_some(RESERVED),
        sys::SQLITE_TRANSACTION if is_lenient => {
            Some("a migration is one transaction, which only an error rolls back")
        }
        sys::SQLITE_TRANSACTION | sys::SQLITE_SAVEPOINT => {
            Some("the statement already runs in a transaction; return an error to roll back")
        }
        sys::SQLITE_ATTACH | sys::SQLITE_DETACH => Some("attached databases are not replicated"),
        sys::SQLITE_ANALYZE | sys::SQLITE_REINDEX if is_migration => None,
        sys::SQLITE_PRAGMA => match action.subject.to_ascii_lowercase().as_str() {
            // The FTS and R*Tree modules read these.
            "data_version" | "page_size" if action.detail.is_none() => None,
            // `ALTER TABLE` runs `quick_check`. `foreign_keys` has no effect inside a transaction.
            "user_version" | "foreign_keys" | "foreign_key_check" | "quick_check" if is_migration => None,
            "legacy_alter_table"
            | "ignore_check_constraints"
            | "application_id"
            | "integrity_check"
            | "table_info"
            | "table_xinfo"
            | "index_list"
            | "index_info"
            | "foreign_key_list"
                if is_lenient =>
            {
                None
            }
            _ => Some("pragmas are not replicated"),
        },
        _ if !is_migration => Some("a command cannot change the schema; add a migration"),
        _ if action.database == Some("temp") && !is_lenient => Some("temporary objects are not replicated"),
        _ => (is_reserved(action.subject) || action.detail.is_some_and(is_reserved)).then_some(RESERVED),
    }
}

pub(super) fn is_reserved(name: &str) -> bool {
    name.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case("paxos_"))
}

/// Whether `sql` contains the `'localtime'` modifier. SQLite has no hook for the time zone, so only the text
/// can be checked.
pub(super) fn uses_local_time(sql: &str) -> bool {
    const MODIFIER: &[u8] = b"'localtime'";
    sql.as_bytes().windows(MODIFIER.len()).any(|window| window.eq_ignore_ascii_case(MODIFIER))
}
