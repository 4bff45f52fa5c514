//! Runs a SQLite service in the simulator.

use std::{fmt, io, path::Path};

use bytes::Bytes;
use paxos::{
    service::Machine,
    testing::{
        database::Database,
        sim::{PayloadKind, Random, Workload},
    },
};
use paxos_backends::{
    internal::migration_commands,
    sql::{self, SqlMachine, SqlService},
};

use super::workload::{DiskWorkload, EPOCH_MS};

/// The [`DiskWorkload`] of the service `S`, whose migrations run first.
pub struct SqlWorkload<S: SqlService>(DiskWorkload<SqlMachine<S>>);

impl<S: SqlService> SqlWorkload<S> {
    /// `command` and `query` generate the clients' requests; see [`Workload::command`].
    pub const fn new(
        command: fn(&mut Random, u64) -> S::Command,
        query: fn(&mut Random) -> S::Query,
    ) -> Self {
        Self(DiskWorkload::new(open::<S>, command, query))
    }
}

fn open<S: SqlService>(directory: &Path) -> io::Result<Machine<SqlMachine<S>>> {
    let mut options = sql::Options::default();
    options.scrub_interval = None;
    Ok(sql::open::<S>(directory.join("service.db"), options)?.0)
}

impl<S: SqlService> Workload for SqlWorkload<S> {
    type Machine = Machine<SqlMachine<S>>;

    fn machine(&self) -> Self::Machine {
        self.0.machine()
    }

    fn database(&self) -> Option<Box<dyn Database<Self::Machine>>> {
        self.0.database()
    }

    fn setup(&self) -> Vec<Bytes> {
        [self.0.setup(), migration_commands::<S>(EPOCH_MS)].concat()
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        self.0.command(random, unique)
    }

    fn query(&self, random: &mut Random) -> Bytes {
        self.0.query(random)
    }

    fn show(&self, kind: PayloadKind, bytes: &Bytes) -> String {
        self.0.show(kind, bytes)
    }
}

impl<S: SqlService> fmt::Debug for SqlWorkload<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqlWorkload").finish_non_exhaustive()
    }
}
