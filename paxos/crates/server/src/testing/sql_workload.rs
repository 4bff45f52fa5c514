//! Runs a SQLite service in the simulator.

use std::{
    fmt,
    path::Path,
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use paxos::{
    service::{self, Machine},
    sessions::{Answer, Command},
    testing::{
        database::{Database, InDirectory},
        sim::{PayloadKind, Random, Workload},
    },
    typed::{encode_command, encode_query},
};
use paxos_backends::sql::{self, SqlMachine, SqlService};
use tempfile::TempDir;

use crate::admin::commands::describe_payload;

/// The time of the migrations, in milliseconds since the Unix epoch. Each command is a second later than the last.
const EPOCH_MS: i64 = 1_800_000_000_000;

/// The service `S` for [`paxos::testing::sim::run`], on real files. Its migrations run first, and its commands get a
/// time and a seed as in production. A run fails if replicas differ, or if no command succeeds.
///
/// Its time advances by a second or two per request, and its timer runs some time after it is due.
pub struct SqlWorkload<S: SqlService> {
    command: fn(&mut Random, u64) -> S::Command,
    query: fn(&mut Random) -> S::Query,
    /// Those of the machines that explain a failure.
    directories: Mutex<Vec<TempDir>>,
}

impl<S: SqlService> SqlWorkload<S> {
    /// `command` and `query` generate the clients' requests; see [`Workload::command`].
    pub const fn new(
        command: fn(&mut Random, u64) -> S::Command,
        query: fn(&mut Random) -> S::Query,
    ) -> Self {
        Self { command, query, directories: Mutex::new(Vec::new()) }
    }
}

fn open<S: SqlService>(directory: &Path) -> Machine<SqlMachine<S>> {
    let mut options = sql::Options::default();
    options.scrub_interval = None;
    sql::open::<S>(directory.join("service.db"), options).expect("the database opens").0.into()
}

impl<S: SqlService> Workload for SqlWorkload<S> {
    type Machine = Machine<SqlMachine<S>>;

    fn machine(&self) -> Self::Machine {
        let directory = TempDir::new().expect("a temporary directory can be created");
        let machine = open(directory.path());
        self.directories.lock().unwrap_or_else(PoisonError::into_inner).push(directory);
        machine
    }

    fn database(&self) -> Option<Box<dyn Database<Self::Machine>>> {
        Some(Box::new(InDirectory::new(open::<S>)))
    }

    fn setup(&self) -> Vec<Bytes> {
        let raise = service::raise(S::VERSION, EPOCH_MS.cast_unsigned());
        [vec![raise], sql::migration_commands::<S>(EPOCH_MS)].concat()
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        let command =
            encode_command(&(self.command)(random, unique)).expect("the command survives serialization");
        let time_ms = EPOCH_MS.cast_unsigned() + 1_000 * unique;
        service::stamp(time_ms, random.below(u64::MAX), &Command::Bare(command).encode())
    }

    fn query(&self, random: &mut Random) -> Bytes {
        encode_query(&(self.query)(random)).expect("the query can be serialized")
    }

    fn show(&self, kind: PayloadKind, bytes: &Bytes) -> String {
        match (kind, Answer::decode(bytes)) {
            (PayloadKind::Command, _) => describe_payload(service::payload(bytes).unwrap_or(bytes)),
            (PayloadKind::Reply, Some(Answer::Reply(reply))) => describe_payload(&reply),
            _ => describe_payload(bytes),
        }
    }
}

impl<S: SqlService> fmt::Debug for SqlWorkload<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlWorkload").finish_non_exhaustive()
    }
}
