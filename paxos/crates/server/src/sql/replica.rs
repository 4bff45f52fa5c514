//! A SQLite service on one node.

use std::{
    fmt, io,
    ops::Deref,
    path::Path,
    sync::{Arc, LazyLock},
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use axum::http::StatusCode;
use paxos::{
    Group, GroupId, Node, NodeError, ProposeError, ReadError, StateMachine,
    internal::service::{end_watches, set_time_back_to},
    service::{self, Machine, Origin, Replica, UnavailableCause},
};
use paxos_backends::sql::{Database, Error, MigrationError, SqlMachine, SqlService, sqlx};
use paxos_transports::client;
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;

use crate::{
    failure::{Failure, Result},
    http_error::HttpError,
    service::{
        directory::DataDir,
        state::{Frozen, Opened, Serving},
    },
};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Each read occupies a client's connection. With few files, only a quarter of them may be for connections, and writes need some.
static READS: LazyLock<Semaphore> = LazyLock::new(|| {
    let few_files = getrlimit(Resource::Nofile).current.filter(|files| *files < 10_000);
    Semaphore::new(few_files.map_or(Semaphore::MAX_PERMITS, |files| files as usize / 8))
});

/// A [`Replica`] together with its copy of the database. Clones are cheap.
pub struct SqlReplica<S> {
    replica: Replica<SqlMachine<S>>,
    database: Database<S>,
}

impl<S: SqlService> SqlReplica<S> {
    pub(crate) const fn new(replica: Replica<SqlMachine<S>>, database: Database<S>) -> Self {
        Self { replica, database }
    }

    /// This node's copy of the database, which may lag.
    pub const fn database(&self) -> &Database<S> {
        &self.database
    }

    /// Runs `read` in a read transaction that sees every acknowledged command. Unlike a query, it needs no
    /// request type, but is available only inside a node.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl AsyncFnOnce(&mut sqlx::SqliteConnection) -> sqlx::Result<T> + Send + 'static,
    ) -> Result<T, HttpError> {
        let busy = || {
            let why = "this node has too many reads in progress; try again later";
            HttpError::from(service::Error::unavailable(UnavailableCause::ReadersBusy, why))
        };
        // Without a leader, the limits are reached by reads that wait for one.
        let has_leader = || self.group().leader().borrow().is_some();
        let _permit =
            READS.try_acquire().map_err(|_| if has_leader() { busy() } else { ReadError::Expired.into() })?;
        self.group().read_barrier().await.map_err(|error| match error {
            ReadError::Overloaded { .. } if !has_leader() => ReadError::Expired,
            error => error,
        })?;
        self.database.read(read).await.map_err(|error| match error {
            sqlx::Error::RowNotFound => StatusCode::NOT_FOUND.into(),
            sqlx::Error::PoolTimedOut => busy(),
            error => internal(error),
        })
    }

    /// Only a migration without a time is understood by release 0.2.1, which may run on other nodes until a
    /// version of the service is active.
    async fn migrate(&self) -> Result<(), MigrationError> {
        let mut version = self.version();
        if *version.borrow() == 0 {
            match self.database.migrate(self.group()).await {
                Err(error @ MigrationError::Failed { .. }) => {
                    tracing::info!("trying again once all members are up: {error}");
                }
                result => return result,
            }
            let _ = version.wait_for(|version| *version > 0).await;
        }
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        self.database.migrate_at(self.group(), now).await
    }
}

impl<S> Deref for SqlReplica<S> {
    type Target = Replica<SqlMachine<S>>;

    fn deref(&self) -> &Self::Target {
        &self.replica
    }
}

impl<S> Clone for SqlReplica<S> {
    fn clone(&self) -> Self {
        Self { replica: self.replica.clone(), database: self.database.clone() }
    }
}

impl<S> fmt::Debug for SqlReplica<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SqlReplica").field(&self.database).finish()
    }
}

impl<R: fmt::Display> From<Error<R>> for HttpError {
    fn from(error: Error<R>) -> Self {
        let is_conflict = matches!(error, Error::Rejected(_)) || error.is_constraint_violation();
        if is_conflict { Self::new(StatusCode::CONFLICT, error) } else { internal(error) }
    }
}

fn internal(error: impl ToString) -> HttpError {
    HttpError::new(StatusCode::INTERNAL_SERVER_ERROR, error)
}

pub(super) struct OpenedDatabase<S> {
    machine: Machine<SqlMachine<S>>,
    database: Database<S>,
    data: DataDir,
}

impl<S: SqlService> OpenedDatabase<S> {
    pub(super) fn open(
        data: &DataDir,
        open: impl FnOnce(&Path) -> io::Result<(Machine<SqlMachine<S>>, Database<S>)>,
    ) -> io::Result<Box<dyn Opened<SqlReplica<S>>>> {
        let [path, ..] = data.database();
        let (machine, database) = open(&path)?;
        Ok(Box::new(Self { machine, database, data: data.clone() }))
    }
}

#[async_trait]
impl<S: SqlService> Opened<SqlReplica<S>> for OpenedDatabase<S> {
    fn set_time_back_to(&mut self, time_ms: u64) {
        set_time_back_to(&mut self.machine, time_ms);
    }

    fn machine(&mut self) -> &mut dyn StateMachine {
        &mut self.machine
    }

    fn into_machine(self: Box<Self>) -> Box<dyn StateMachine> {
        Box::new(self.machine)
    }

    async fn start(
        self: Box<Self>,
        node: &Node,
        group: GroupId,
        origin: Origin,
    ) -> Result<(SqlReplica<S>, Arc<dyn Serving>), NodeError> {
        let sql = SqlReplica::new(Replica::start(node, group, origin, self.machine).await?, self.database);
        Ok((sql.clone(), Arc::new(RunningDatabase { sql, data: self.data })))
    }
}

struct RunningDatabase<S> {
    sql: SqlReplica<S>,
    data: DataDir,
}

impl<S> RunningDatabase<S> {
    /// The sizes of the database and of its WAL.
    fn file_bytes(&self) -> [u64; 2] {
        let [database, wal, ..] = self.data.database();
        [database, wal].map(|file| file.metadata().map_or(0, |file| file.len()))
    }
}

#[async_trait]
impl<S: SqlService> Serving for RunningDatabase<S> {
    fn group(&self) -> &Group {
        self.sql.group()
    }

    async fn freeze(&self) -> Result<Frozen, ReadError> {
        self.sql.freeze().await
    }

    async fn prepare(&self) -> Result<()> {
        loop {
            match self.sql.migrate().await {
                // The node must stay up, so that its operator can skip a poison command or add it again.
                Err(MigrationError::Propose(ProposeError::Stopped(_) | ProposeError::Leaving)) => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                result => return result.map_err(Failure::error),
            }
        }
    }

    fn offer(&self, clients: &client::Server) {
        self.sql.offer(clients);
    }

    fn end_watches(&self) {
        end_watches(&self.sql);
    }

    fn versions(&self) -> (u32, u32) {
        self.sql.versions()
    }

    fn has_incremental_digest(&self) -> bool {
        true
    }

    fn data_bytes(&self) -> u64 {
        self.file_bytes().iter().sum()
    }

    fn damage(&self) -> Option<String> {
        self.sql.database.damage().map(|why| format!("its database is damaged: {why}"))
    }

    fn gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        let [database, wal] = self.file_bytes();
        vec![
            ("paxos_sqlite_database_bytes", "Size of the database files", database),
            ("paxos_sqlite_wal_bytes", "Size of their write-ahead logs", wal),
            (
                "paxos_sqlite_damaged",
                "Databases that have failed an integrity check",
                self.sql.database.damage().is_some().into(),
            ),
        ]
    }

    async fn operate(&self, operation: &str) -> Result<String, HttpError> {
        let group = self.group();
        let database = &self.sql.database;
        let result = match operation {
            // An idle replica checks its health only when something wakes it.
            "verify" => {
                database.verify().await.inspect_err(|_| group.compare_digests()).map(|()| "intact".into())
            }
            "vacuum" => database.vacuum().await.map(|()| "compacted".into()),
            "compare" => {
                group.read_barrier().await?;
                database.fingerprint_replicas(group).await.map(|it| it.to_string())
            }
            "fingerprint" => {
                group.read_barrier().await?;
                database.fingerprint().await.map(|it| it.to_string())
            }
            _ => return Err(StatusCode::NOT_FOUND.into()),
        };
        result.map_err(internal)
    }
}
