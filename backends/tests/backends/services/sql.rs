//! The SQLite adapter, driven as a state machine without a node.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::mpsc,
    time::Duration,
};

use bytes::Bytes;
use paxos::{
    ApplyCommand, Ballot, Chosen, MachineError, ProposalId, Slot, StateMachine,
    internal::service::MachineExt as _,
    service::Machine,
    sessions::{self, Answer},
    testing::{database::InDirectory, state_machine::check_database},
    typed::{decode_reply, encode_command, encode_query},
};
use paxos_backends::sql::{
    self, Database, Error, Options, Outcome, SqlMachine, SqlService, Transaction,
    sqlx::{self, AssertSqlSafe, Connection, Row, SqliteConnection},
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::{small_disk::SmallDisk, support::block_on};

/// Runs any SQL. Replies and answers are the last column of the rows, as text.
pub(super) struct Shell;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    Run(String),
    /// Runs a statement and ignores its error.
    Try(String),
    /// Runs a statement up to its first row.
    First(String),
    /// Runs a statement again and again, and ignores its errors.
    Repeat(String),
    SetTime(i64),
    Reject,
    /// Increments [`EXECUTIONS`].
    Count,
}

static EXECUTIONS: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);

pub(super) fn run(sql: &str) -> Step {
    Step::Run(sql.into())
}

pub(super) async fn rows(executor: impl sqlx::SqliteExecutor<'_>, sql: String) -> sqlx::Result<String> {
    let rows = sqlx::query(AssertSqlSafe(sql)).fetch_all(executor).await?;
    let last = |row: &sqlx::sqlite::SqliteRow| row.try_get_unchecked::<String, _>(row.len() - 1);
    Ok(rows.iter().map(last).collect::<sqlx::Result<Vec<_>>>()?.join(" "))
}

impl SqlService for Shell {
    type Command = Vec<Step>;
    type Reply = String;
    type Rejection = String;
    type Query = String;
    type Answer = String;

    const MIGRATIONS: &[&str] =
        &["CREATE TABLE IF NOT EXISTS t (k PRIMARY KEY, v)", "CREATE INDEX by_v ON t (v)"];

    async fn apply(transaction: &mut Transaction, steps: Vec<Step>) -> Outcome<Self> {
        let mut reply = String::new();
        for step in steps {
            match step {
                #[cfg(feature = "rusqlite")]
                Step::Run(_) | Step::Try(_) | Step::First(_) | Step::Repeat(_)
                    if super::synchronous::is_selected() =>
                {
                    super::synchronous::take_step(&transaction.rusqlite(), step, &mut reply)?;
                }
                Step::Run(sql) => reply = rows(&mut *transaction, sql).await?,
                Step::Try(sql) => _ = rows(&mut *transaction, sql).await,
                Step::First(sql) => {
                    let first = sqlx::query_scalar(AssertSqlSafe(sql)).fetch_optional(&mut *transaction);
                    reply = first.await?.unwrap_or_default();
                }
                Step::Repeat(sql) => loop {
                    _ = rows(&mut *transaction, sql.clone()).await;
                },
                Step::SetTime(unix_ms) => transaction.set_time(unix_ms),
                Step::Count => _ = EXECUTIONS.fetch_add(1, std::sync::atomic::Ordering::Relaxed),
                Step::Reject => return Err(Error::Rejected("rejected".into())),
            }
        }
        Ok(reply)
    }

    async fn query(connection: &mut SqliteConnection, sql: String) -> sqlx::Result<String> {
        #[cfg(feature = "rusqlite")]
        if super::synchronous::is_selected() {
            return sql::rusqlite::read(connection, |db| super::synchronous::rows(db, &sql)).await;
        }
        rows(connection, sql).await
    }
}

/// The required items of a service that has the commands and queries of [`Shell`].
macro_rules! like_shell {
    () => {
        type Command = Vec<super::sql::Step>;
        type Reply = String;
        type Rejection = String;
        type Query = String;
        type Answer = String;

        async fn apply(transaction: &mut sql::Transaction, steps: Self::Command) -> sql::Outcome<Self> {
            Shell::apply(transaction, steps).await
        }

        async fn query(connection: &mut sqlx::SqliteConnection, sql: String) -> sqlx::Result<String> {
            Shell::query(connection, sql).await
        }
    };
}

pub(super) use like_shell;

pub(super) fn command(steps: impl Into<Vec<Step>>) -> Bytes {
    encode_command(&steps.into()).unwrap()
}

/// Encodes a migration independently of the adapter. Logs store this encoding, so it must not change.
pub(super) fn migration(version: u32, script: &str) -> Bytes {
    [b"\xffmigrate", &version.to_be_bytes()[..], script.as_bytes()].concat().into()
}

/// Runs `sql` as another program would.
pub(super) async fn outside(path: &Path, sql: &str) -> sqlx::Result<String> {
    let options = sqlx::sqlite::SqliteConnectOptions::new().filename(path).create_if_missing(true);
    let mut connection = SqliteConnection::connect_with(&options).await?;
    let result = rows(&mut connection, sql.into()).await;
    connection.close().await?;
    result
}

/// The same, for tests without a runtime.
pub(super) fn sqlite(path: &Path, sql: &str) -> String {
    block_on(outside(path, sql)).unwrap()
}

/// The machine without its sessions.
pub(super) fn open(directory: &Path) -> Box<dyn StateMachine> {
    sql::open::<Shell>(directory.join("db"), Options::default()).unwrap().0.into_machine()
}

pub(super) struct Replica {
    pub(super) machine: Machine<SqlMachine<Shell>>,
    pub(super) database: Database<Shell>,
    pub(super) directory: TempDir,
}

impl Replica {
    pub(super) fn new(schema: &str) -> Self {
        Self::with_options(schema, Options::default())
    }

    pub(super) fn with_options(schema: &str, options: Options) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (machine, database) = sql::open(directory.path().join("db"), options).unwrap();
        let mut replica = Self { machine, database, directory };
        assert_eq!(replica.migrate(1, schema), "");
        replica
    }

    /// Imports the database that `sql` creates, with foreign keys off.
    pub(super) fn import(sql: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("db");
        sqlite(&path, &format!("PRAGMA foreign_keys = OFF; {sql}"));
        let (machine, database) = sql::import(path, Options::default()).unwrap();
        Self { machine, database, directory }
    }

    /// Closes the database, lets `change` modify the file, and opens it again.
    pub(super) fn reopen(self, change: impl FnOnce(&Path)) -> Self {
        self.reopen_with(Options::default(), change)
    }

    /// The same for a change that the checksums miss, such as one from before they existed.
    pub(super) fn reopen_unnoticed(self, change: impl FnOnce(&Path)) -> Self {
        self.reopen(|path| {
            change(path);
            fs::remove_file(path.with_file_name("db-tmp/checksums")).unwrap();
        })
    }

    pub(super) fn reopen_with(self, options: Options, change: impl FnOnce(&Path)) -> Self {
        let path = self.path("db");
        drop(self.machine);
        change(&path);
        let (machine, database) = sql::open(path, options).unwrap();
        Self { machine, database, directory: self.directory }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Applies the payloads in one `apply` call, each at its own slot.
    pub(super) fn try_apply(&mut self, payloads: &[Bytes]) -> Result<Vec<Bytes>, MachineError> {
        let command = |(slot, payload): (u64, &Bytes)| ApplyCommand {
            slot: Slot(slot),
            ballot: Ballot::ZERO,
            id: ProposalId::default(),
            payload: sessions::Command::Bare(payload.clone()).encode(),
        };
        let first = self.machine.machine().applied().0 + 1;
        let commands: Vec<_> = (first..).zip(payloads).map(command).collect();
        let mut replies = Vec::new();
        self.machine
            .apply(Chosen { upto: commands.last().unwrap().slot, commands: &commands }, &mut replies)?;
        let inner = |reply| match Answer::decode(reply) {
            Some(Answer::Reply(reply)) => reply,
            other => panic!("{other:?}"),
        };
        Ok(replies.iter().map(inner).collect())
    }

    pub(super) fn batch(&mut self, commands: &[Bytes]) -> Vec<Result<String, String>> {
        let outcome =
            |reply: &Bytes| decode_reply::<Outcome<Shell>>(reply).unwrap().map_err(|error| error.to_string());
        self.try_apply(commands).unwrap().iter().map(outcome).collect()
    }

    pub(super) fn call(&mut self, steps: impl Into<Vec<Step>>) -> Result<String, String> {
        self.batch(&[command(steps)]).remove(0)
    }

    /// Returns the error text, which is empty on success.
    pub(super) fn migrate(&mut self, version: u32, script: &str) -> String {
        String::from_utf8(self.try_apply(&[migration(version, script)]).unwrap()[0].to_vec()).unwrap()
    }

    pub(super) fn try_ask(&self, sql: &str) -> Result<String, String> {
        let answer =
            self.machine.try_query(encode_query(&sql).unwrap()).map_err(|error| error.text().to_owned())?;
        Ok(decode_reply(&answer).unwrap())
    }

    pub(super) fn ask(&self, sql: &str) -> String {
        self.try_ask(sql).unwrap()
    }

    pub(super) fn digest(&self) -> u64 {
        self.machine.machine().digest().unwrap()
    }

    pub(super) fn snapshot(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.machine.snapshot().unwrap().write_to(&mut bytes).unwrap();
        bytes
    }
}

pub(super) const TABLE: &str = "CREATE TABLE t (k PRIMARY KEY, v)";
pub(super) const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

pub(super) fn insert(key: u32) -> Step {
    Step::Run(format!("INSERT INTO t VALUES ({key}, 'x')"))
}

#[test]
pub(super) fn the_adapter_passes_the_conformance_suite() {
    let mut commands = vec![migration(1, TABLE)];
    for key in 0..24 {
        commands.push(match key % 4 {
            0 => command([insert(key), Step::Reject]),
            1 => command([insert(key), run("SELECT count(*) FROM t")]),
            2 => command([insert(key), run("INSERT OR ROLLBACK INTO t (k) VALUES (1)")]),
            _ => command([run("UPDATE t SET v = v || changes() || last_insert_rowid() RETURNING v")]),
        });
    }
    commands.push(migration(2, "CREATE INDEX by_v ON t (v)"));
    let queries =
        ["SELECT name FROM sqlite_schema", "SELECT k || v FROM t"].map(|sql| encode_query(&sql).unwrap());
    check_database(|| InDirectory::new(open), &commands, &queries).unwrap();
}

#[test]
pub(super) fn a_failed_command_rolls_back_alone_however_it_fails() {
    let schema = "CREATE TABLE t (k PRIMARY KEY, v);
        CREATE TABLE child (k REFERENCES t DEFERRABLE INITIALLY DEFERRED);
        CREATE TRIGGER no_13 BEFORE INSERT ON t WHEN new.k = 13 BEGIN SELECT RAISE(ROLLBACK, 'unlucky'); END";
    let mut reference = Replica::new(schema);
    reference.call([insert(1), insert(2)]).unwrap();
    for (steps, error) in [
        (vec![Step::Reject], "rejected"),
        (vec![insert(1)], "UNIQUE constraint failed"),
        (vec![run("SELEC")], "syntax error"),
        (vec![run("INSERT INTO child VALUES (7)")], "FOREIGN KEY constraint failed"),
        (vec![run("INSERT OR FAIL INTO t VALUES (8, 0), (1, 0)")], "UNIQUE constraint failed"),
        (vec![run("INSERT OR ROLLBACK INTO t VALUES (1, 0)")], "UNIQUE constraint failed"),
        (
            vec![
                Step::Try("INSERT INTO t VALUES (13, 0)".into()),
                Step::Try("INSERT INTO t VALUES (8, 0)".into()),
            ],
            "unlucky",
        ),
    ] {
        let mut replica = Replica::new(schema);
        let failing: Vec<_> = [insert(9)].into_iter().chain(steps).collect();
        let outcomes = replica.batch(&[command([insert(1)]), command(failing), command([insert(2)])]);
        assert!(outcomes[0].is_ok() && outcomes[2].is_ok(), "{outcomes:?}");
        assert!(outcomes[1].as_ref().is_err_and(|why| why.contains(error)), "{error}: {outcomes:?}");
        assert_eq!(
            (replica.ask("SELECT k FROM t"), replica.digest()),
            ("1 2".into(), reference.digest()),
            "{error}"
        );
    }
}

#[test]
fn a_command_that_rolls_back_the_transaction_repeats_only_the_slots_since_the_previous_one() {
    let mut replica = Replica::new(TABLE);
    let conflicting = |index: u32| format!("INSERT OR ROLLBACK INTO t VALUES ({}, 0)", index / 2);
    let commands: Vec<_> = (0..100).map(|index| command([Step::Count, run(&conflicting(index))])).collect();
    let outcomes = replica.batch(&commands);
    assert!(outcomes.iter().map(Result::is_ok).eq([true, false].repeat(50)), "{outcomes:?}");
    assert_eq!(EXECUTIONS.load(std::sync::atomic::Ordering::Relaxed), 150);
}

#[test]
pub(super) fn a_command_can_handle_a_constraint_violation_and_continue() {
    let mut replica = Replica::new(TABLE);
    let mut reference = Replica::new(TABLE);
    replica.call([insert(1), Step::Try("INSERT INTO t VALUES (5, 0), (1, 0)".into()), insert(2)]).unwrap();
    reference.call([insert(1), insert(2)]).unwrap();
    assert_eq!((replica.ask("SELECT k FROM t"), replica.digest()), ("1 2".into(), reference.digest()));
}

#[test]
pub(super) fn a_damaged_file_halts_the_replica_even_if_the_command_ignores_the_error() {
    let mut replica = Replica::new(TABLE);
    replica.call([insert(1)]).unwrap();
    let page: usize = replica.ask("SELECT rootpage FROM sqlite_schema WHERE name = 't'").parse().unwrap();
    let path = replica.path("db");
    drop(replica.machine);
    let mut bytes = fs::read(&path).unwrap();
    bytes[(page - 1) * 4096..][..4096].fill(0xee);
    fs::write(&path, bytes).unwrap();
    replica.machine = sql::open(&path, Options::default()).unwrap().0;
    let error = replica.try_apply(&[command([Step::Try("SELECT v FROM t".into())])]).unwrap_err();
    assert!(error.text().contains("checksum") && error.text().contains(path.to_str().unwrap()), "{error}");
    assert_eq!(replica.machine.machine().applied(), Slot(2));
}

#[test]
fn a_failed_command_ends_only_after_sqlx_has_reset_its_statement() {
    use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

    /// sqlx's thread is in the caller's span for as long as it works on a statement.
    struct SlowWorker(mpsc::Sender<()>);

    impl<S: tracing::Subscriber> Layer<S> for SlowWorker {
        fn on_exit(&self, _: &tracing::Id, _: Context<'_, S>) {
            if std::thread::current().name().is_some_and(|name| name.starts_with("sqlx")) {
                std::thread::sleep(Duration::from_millis(50));
                _ = self.0.send(());
            }
        }
    }

    for step in [Step::Run, Step::First] {
        let mut replica = Replica::new(TABLE);
        let (done, is_done) = mpsc::channel();
        let _subscriber =
            tracing::subscriber::set_default(tracing_subscriber::registry().with(SlowWorker(done)));
        let _span = tracing::error_span!("command").entered();
        let error = replica.call([step("INSERT INTO t VALUES (1, 1), (1, 2)".into())]).unwrap_err();
        assert!(error.contains("UNIQUE"), "{error}");
        assert_eq!(is_done.try_recv(), Ok(()));
    }
}

#[test]
pub(super) fn sql_that_differs_between_replicas_rolls_back_even_if_the_command_ignores_the_error() {
    let mut replica = Replica::new(
        "CREATE TABLE t (k PRIMARY KEY, v);
         CREATE TABLE stamped (at DEFAULT CURRENT_TIMESTAMP); CREATE TABLE drawn (id DEFAULT (randomblob(8)))",
    );
    for (sql, error) in [
        ("SELECT RANDOM()", "random()"),
        ("INSERT INTO drawn DEFAULT VALUES", "randomblob()"),
        ("SELECT sqlite_version()", "version"),
        ("SELECT total_changes()", "total_changes()"),
        ("INSERT INTO stamped DEFAULT VALUES", "set_time"),
        ("SELECT unixepoch()", "set_time"),
        ("SELECT date('n' || 'ow')", "set_time"),
        ("SELECT datetime(0, 'unixepoch', 'LocalTime')", "'localtime'"),
        ("SELECT count(*) FROM dbstat", "dbstat"),
        ("COMMIT", "already runs in a transaction"),
        ("RELEASE command", "already runs in a transaction"),
        ("ATTACH ':memory:' AS other", "attached"),
        ("PRAGMA case_sensitive_like = ON", "pragmas"),
        ("SELECT * FROM pragma_page_count", "pragmas"),
        ("CREATE TEMP TABLE scratch (a)", "add a migration"),
        ("DROP TRIGGER paxos_insert_t", "add a migration"),
        ("SELECT applied FROM paxos_state", "reserved"),
        ("DELETE FROM paxos_migrations", "reserved"),
    ] {
        // The second time, the statement may come from the cache.
        for _ in 0..2 {
            let outcome = replica.call([insert(1), Step::Try(sql.into())]);
            assert!(outcome.as_ref().is_err_and(|why| why.contains(error)), "{sql}: {outcome:?}");
        }
    }
    assert_eq!(replica.ask("SELECT count(*) FROM t, stamped"), "0");
    assert_eq!(replica.ask("SELECT length(date('now')) + length(randomblob(2))"), "12", "queries are free");
}

#[test]
pub(super) fn the_clock_shows_the_time_that_the_command_sets() {
    let mut replica = Replica::new("CREATE TABLE stamped (at DEFAULT CURRENT_TIMESTAMP)");
    let stamp = || run("INSERT INTO stamped DEFAULT VALUES RETURNING at");
    let outcomes = replica.batch(&[command([Step::SetTime(1_700_000_000_000), stamp()]), command([stamp()])]);
    assert_eq!(outcomes[0].as_deref(), Ok("2023-11-14 22:13:20"));
    assert!(outcomes[1].is_err(), "the time leaked into the next command");
}

#[test]
pub(super) fn virtual_tables_work_and_their_digest_does_not_depend_on_batching() {
    let schema =
        "CREATE VIRTUAL TABLE docs USING fts5(body); CREATE VIRTUAL TABLE boxes USING rtree(id, low, high)";
    let step = |n| {
        let fill = format!("INSERT INTO docs SELECT value FROM json_each('[\"word{n}\", \"common\"]')");
        command([Step::Run(fill), Step::Run(format!("INSERT INTO boxes VALUES ({n}, 0, {n})"))])
    };
    let commands: Vec<_> = (0..20).map(step).collect();
    let mut together = Replica::new(schema);
    let mut apart = Replica::new(schema);
    assert_eq!(together.batch(&commands), vec![Ok(String::new()); 20]);
    // Reopen the database, so that a fresh connection must load the virtual table modules inside a command.
    let path = apart.path("db");
    drop(apart.machine);
    apart.machine = sql::open(path, Options::default()).unwrap().0;
    commands.chunks(1).for_each(|command| assert_eq!(apart.batch(command), [Ok(String::new())]));
    assert_eq!(
        (together.digest(), together.ask("SELECT count(*) FROM docs('common')")),
        (apart.digest(), "20".into())
    );
}

#[test]
pub(super) fn the_digest_follows_the_rows_and_never_changes_between_releases() {
    let wide: Vec<_> = (0..250).map(|column| format!("c{column}")).collect();
    let schema = format!(
        "CREATE TABLE t (k PRIMARY KEY, v) WITHOUT ROWID; CREATE TABLE \"it's \"\"wide\"\"\" ({})",
        wide.join(",")
    );
    let digest = |sql: &str| {
        let mut replica = Replica::new(&schema);
        replica.call([run(sql)]).unwrap();
        replica.digest()
    };
    let values = ["NULL", "1", "1.5", "'1'", "x'31'", "''", "x''"];
    let mut digests = values.map(|value| digest(&format!("INSERT INTO t VALUES (1, {value})"))).to_vec();
    assert_eq!(
        digests[1],
        digest("INSERT INTO t VALUES (2, 0), (1, 7); UPDATE t SET v = 1; DELETE FROM t WHERE k = 2")
    );
    digests.extend(
        [1, 2].map(|value| digest(&format!("INSERT INTO \"it's \"\"wide\"\"\" (c249) VALUES ({value})"))),
    );
    assert_eq!(digests.iter().collect::<std::collections::BTreeSet<_>>().len(), digests.len());
    assert_eq!(digests.iter().fold(0_u64, |all, one| all.rotate_left(1) ^ one), 2_545_638_048_551_097_616);
}

#[test]
fn a_migration_runs_once_in_order_and_a_failed_one_changes_nothing() {
    let mut replica = Replica::new(TABLE);
    replica.call([insert(1)]).unwrap();
    let before = (replica.digest(), replica.ask("SELECT sql FROM sqlite_schema WHERE sql NOT NULL"));
    assert_eq!(replica.migrate(1, TABLE), "");
    for (version, script, error) in [
        (1, "CREATE TABLE other (a)", "differs"),
        (3, "CREATE TABLE other (a)", "next migration is number 2"),
        (2, "DROP TABLE t; SELEC", "syntax error"),
        (2, "UPDATE t SET v = random()", "random()"),
        (2, "INSERT OR ROLLBACK INTO t VALUES (1, 1)", "UNIQUE"),
        (2, "CREATE TEMP TABLE scratch (a)", "temporary"),
        (2, "CREATE TABLE temp.scratch (a)", "temporary"),
        (2, "DROP TABLE paxos_state", "reserved"),
        (2, "CREATE TABLE child (k REFERENCES t); INSERT INTO child VALUES (7)", "FOREIGN KEY"),
    ] {
        let reason = replica.migrate(version, script);
        assert!(reason.contains(error), "{script}: {reason}");
        assert_eq!(
            (replica.digest(), replica.ask("SELECT sql FROM sqlite_schema WHERE sql NOT NULL")),
            before
        );
    }
}

#[test]
pub(super) fn a_migration_can_rebuild_tables_and_cached_statements_follow_it() {
    let mut replica = Replica::new(
        "CREATE TABLE t (k PRIMARY KEY, v); CREATE TABLE child (k REFERENCES t ON DELETE CASCADE)",
    );
    replica.call([insert(1), run("INSERT INTO child VALUES (1)")]).unwrap();
    let last_column = "SELECT * FROM t";
    assert_eq!((replica.ask(last_column), replica.call([run(last_column)])), ("x".into(), Ok("x".into())));
    let script = "CREATE TABLE new (k PRIMARY KEY, v); INSERT INTO new SELECT * FROM t; DROP TABLE t;
        ALTER TABLE new RENAME TO t; ALTER TABLE t DROP COLUMN v; ALTER TABLE t ADD a DEFAULT 5 CHECK (a > 0);
        ALTER TABLE t ADD b DEFAULT 'new'; ANALYZE; PRAGMA user_version = 2";
    assert_eq!(replica.migrate(2, script), "");
    assert_eq!(
        (replica.ask(last_column), replica.call([run(last_column)])),
        ("new".into(), Ok("new".into()))
    );
    assert_eq!(replica.ask("SELECT k FROM child"), "1", "dropping the old table must not cascade");
    let before = replica.digest();
    replica.call([run("UPDATE t SET b = 'changed'")]).unwrap();
    assert_ne!(replica.digest(), before, "the digest must cover the new column");
    assert_eq!(replica.call([run("DELETE FROM t"), run("SELECT count(*) FROM child")]).as_deref(), Ok("0"));
}

#[test]
pub(super) fn a_bad_snapshot_leaves_the_database_alone_and_a_good_one_replaces_it() {
    let mut source = Replica::new(TABLE);
    source.call([insert(1), insert(2), run("DELETE FROM t WHERE k = 1")]).unwrap();
    let snapshot = source.snapshot();
    let mut garbled = snapshot.clone();
    garbled[snapshot.len() - 4 * 4096..].fill(7);
    for (upto, bytes) in [(2, &snapshot[..snapshot.len() - 1]), (2, &garbled[..]), (3, &snapshot[..])] {
        let mut target = Replica::new("CREATE TABLE old (a)");
        target.machine.restore(Slot(upto), &mut &*bytes).unwrap_err();
        assert_eq!(target.ask("SELECT count(*) FROM old"), "0");
    }
    let mut target = Replica::new("CREATE TABLE old (a)");
    target.ask("SELECT count(*) FROM old");
    target.machine.restore(Slot(2), &mut &*snapshot).unwrap();
    assert_eq!((target.ask("SELECT rowid FROM t"), target.digest()), ("2".into(), source.digest()));
    for replica in [source, target] {
        let left = fs::read_dir(replica.path("db-tmp")).unwrap().map(|it| it.unwrap().file_name());
        assert_eq!(Vec::from_iter(left.collect::<std::collections::BTreeSet<_>>()), ["checksums", "pending"]);
    }
}

#[test]
#[ignore = "needs tools"]
fn the_temporary_directory_may_be_a_mount_point() {
    let mut source = Replica::new(TABLE);
    let mut target = Replica::new(TABLE);
    fs::remove_dir_all(target.path("db-tmp")).unwrap();
    let directory = tempfile::Builder::new().prefix("db-tmp").rand_bytes(0).tempdir_in(&target.directory);
    let Some(_disk) = SmallDisk::mount_at(directory.unwrap(), 8) else { return };
    let leftovers = ["db-tmp/7", "db-partial"].map(|name| target.path(name));
    target = target.reopen(|_| leftovers.iter().for_each(|file| fs::write(file, "left").unwrap()));
    assert!(!leftovers.iter().any(|file| file.exists()));
    source.call([insert(1)]).unwrap();
    target.machine.restore(Slot(2), &mut &*source.snapshot()).unwrap();
    assert_eq!((target.ask("SELECT k FROM t"), target.digest()), ("1".into(), source.digest()));
    drop(target.machine);
}

#[test]
pub(super) fn a_query_cannot_write_and_ends_at_its_timeout() {
    let mut options = Options::default();
    options.query_timeout = Duration::from_millis(50);
    let replica = Replica::with_options(TABLE, options);
    assert!(replica.try_ask("INSERT INTO t VALUES (1, 1)").unwrap_err().contains("read_only"));
    assert!(replica.try_ask(ENDLESS).unwrap_err().contains("interrupted"));
    assert_eq!(replica.ask("SELECT count(*) FROM t"), "0");
}

#[test]
fn the_query_timeout_may_be_unlimited() {
    let mut options = Options::default();
    options.query_timeout = Duration::MAX;
    assert_eq!(Replica::with_options(TABLE, options).ask("SELECT count(*) FROM t"), "0");
}

#[tokio::test]
async fn a_long_query_is_interrupted_before_the_wal_outgrows_its_limit() {
    let mut options = Options::default();
    (options.max_wal_bytes, options.query_timeout) = (1 << 20, Duration::from_hours(1));
    let mut replica = Replica::with_options(TABLE, options);
    let database = replica.database.clone();
    let (started, has_started) = mpsc::channel();
    let scan = tokio::spawn(async move {
        let scan = database.read(async move |connection| {
            started.send(()).unwrap();
            rows(connection, ENDLESS.into()).await
        });
        scan.await
    });
    tokio::task::yield_now().await;
    has_started.recv().unwrap();
    for key in 0..40 {
        replica.call([Step::Run(format!("INSERT INTO t VALUES ({key}, zeroblob(200000))"))]).unwrap();
    }
    assert!(fs::metadata(replica.path("db-wal")).unwrap().len() < 3 << 20);
    assert!(scan.await.unwrap().unwrap_err().to_string().contains("interrupted"));
}

#[test]
#[ignore = "slow"]
fn the_wal_is_checkpointed_and_reused_under_constant_writes() {
    let mut replica = Replica::new(TABLE);
    for key in 0..100 {
        replica.call([Step::Run(format!("REPLACE INTO t VALUES ({key}, zeroblob(1000000))"))]).unwrap();
    }
    let size = |name| fs::metadata(replica.path(name)).unwrap().len();
    assert!(size("db-wal") < 35 << 20 && size("db") > 60 << 20, "{} {}", size("db-wal"), size("db"));
    let path = replica.path("db");
    drop(replica.machine);
    replica.machine = sql::open(path, Options::default()).unwrap().0;
    assert_eq!(replica.ask("SELECT sum(length(v)) FROM t; PRAGMA integrity_check"), "100000000 ok");
}

#[tokio::test]
async fn an_existing_file_is_untouched_until_it_is_imported_and_read_only_afterwards() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("db");
    assert_eq!(
        sql::import::<Shell>(&path, Options::default()).unwrap_err().kind(),
        std::io::ErrorKind::NotFound
    );
    outside(&path, "CREATE TABLE t (k, v); INSERT INTO t VALUES (1, 1)").await.unwrap();
    let before = fs::read(&path).unwrap();
    let error = sql::open::<Shell>(&path, Options::default()).unwrap_err();
    assert!(error.to_string().contains("`sql::import`"), "{error}");
    assert_eq!(fs::read(&path).unwrap(), before);

    let (machine, _) = sql::import::<Shell>(&path, Options::default()).unwrap();
    assert_ne!(machine.machine().digest(), Some(0), "the digest must cover the existing rows");
    let error = sql::open::<Shell>(&path, Options::default()).unwrap_err();
    assert!(error.to_string().contains("another replica has it open"), "{error}");
    for write in ["INSERT INTO t VALUES (2, 2)", "UPDATE t SET v = 2", "DELETE FROM t"] {
        assert!(outside(&path, write).await.unwrap_err().to_string().contains("is_read_only"), "{write}");
    }
    assert_eq!(outside(&path, "SELECT v FROM t").await.unwrap(), "1");
}

#[tokio::test]
async fn a_backup_is_an_ordinary_database_that_remembers_its_migrations() {
    let mut replica = Replica::new(TABLE);
    replica.call([insert(1)]).unwrap();
    let backup = replica.path("backup");
    assert_eq!(replica.database.backup(&backup).await.unwrap(), Slot(2));
    assert_eq!(replica.database.backup(&backup).await.unwrap_err().kind(), std::io::ErrorKind::AlreadyExists);
    assert_eq!(outside(&backup, "INSERT INTO t VALUES (2, 2); PRAGMA integrity_check").await.unwrap(), "ok");
    replica.machine = sql::import(&backup, Options::default()).unwrap().0;
    assert_eq!((replica.migrate(1, TABLE), replica.ask("SELECT k FROM t")), (String::new(), "1 2".into()));
}
