//! Runs a service on disk in the simulator.

use std::{
    fmt, io,
    path::Path,
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use paxos::{
    internal::service::{raise, stamp},
    service::{self, Machine},
    sessions::{Answer, Command},
    testing::{
        database::{Database, InDirectory},
        sim::{PayloadKind, Random, Workload},
    },
    typed::{Service, encode_command, encode_query},
};
use tempfile::TempDir;

use crate::admin::commands::describe_payload;

/// The time of the setup, in milliseconds since the Unix epoch. Each command is a second later than the last.
pub(super) const EPOCH_MS: i64 = 1_800_000_000_000;

/// The service `S` for [`paxos::testing::sim::run`], on real files. Its commands get a
/// time and a seed as in production. A run fails if replicas differ, or if no command succeeds.
///
/// Its time advances by a second or two per request, and its timer runs some time after it is due.
pub struct DiskWorkload<S: Service> {
    open: fn(&Path) -> io::Result<Machine<S>>,
    command: fn(&mut Random, u64) -> S::Command,
    query: fn(&mut Random) -> S::Query,
    /// Those of the machines that explain a failure.
    directories: Mutex<Vec<TempDir>>,
}

impl<S: Service> DiskWorkload<S> {
    /// `open` opens the machine in a directory. `command` and `query` generate the clients' requests; see [`Workload::command`].
    pub const fn new(
        open: fn(&Path) -> io::Result<Machine<S>>,
        command: fn(&mut Random, u64) -> S::Command,
        query: fn(&mut Random) -> S::Query,
    ) -> Self {
        Self { open, command, query, directories: Mutex::new(Vec::new()) }
    }
}

impl<S: Service> Workload for DiskWorkload<S> {
    type Machine = Machine<S>;

    fn machine(&self) -> Self::Machine {
        let directory = TempDir::new().expect("a temporary directory can be created");
        let machine = (self.open)(directory.path()).expect("the database opens");
        self.directories.lock().unwrap_or_else(PoisonError::into_inner).push(directory);
        machine
    }

    fn database(&self) -> Option<Box<dyn Database<Self::Machine>>> {
        let open = self.open;
        Some(Box::new(InDirectory::new(move |directory| open(directory).expect("the database opens"))))
    }

    fn setup(&self) -> Vec<Bytes> {
        vec![raise(S::VERSION, EPOCH_MS.cast_unsigned())]
    }

    fn command(&self, random: &mut Random, unique: u64) -> Bytes {
        let command =
            encode_command(&(self.command)(random, unique)).expect("the command survives serialization");
        let time_ms = EPOCH_MS.cast_unsigned() + 1_000 * unique;
        stamp(time_ms, random.below(u64::MAX), &Command::Bare(command).encode())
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

impl<S: Service> fmt::Debug for DiskWorkload<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskWorkload").finish_non_exhaustive()
    }
}
