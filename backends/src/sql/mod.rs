//! Replicates a service whose state is a SQLite database (feature `sql`).
//!
//! Implement [`SqlService`], [`open`] or [`import`] the file, and give the machine to a node. The adapter
//! stores the applied slot with the data, batches commands into transactions, makes them exactly-once, runs
//! queries in parallel, and provides checkpoints, snapshots, a digest and schema migrations.
//!
//! The manual has a tutorial, the rules for deterministic SQL, and the procedures for backup and repair:
//! `paxos/book/library/sqlite.md`.

mod database;
mod digest;
mod error;
mod extensions;
mod fault;
mod ffi;
mod files;
mod findings;
mod fingerprint;
mod integrity;
mod machine;
mod migration;
mod options;
mod orphans;
mod policy;
mod preflight;
mod readers;
#[cfg(feature = "rusqlite")]
pub mod rusqlite;
mod scans;
mod service;
mod snapshot;
mod status;
mod transaction;
mod vacuum;
mod value;
mod wal;
mod watch;
mod writer;

pub use sqlx;

#[doc(hidden)]
pub use self::migration::{describe_builtin, migration_commands};
pub use self::{
    database::{Database, check, import, import_from, open},
    error::Error,
    extensions::Extensions,
    fingerprint::Fingerprint,
    machine::{Handle, SqlMachine},
    migration::MigrationError,
    options::Options,
    service::{Outcome, SqlService},
    transaction::Transaction,
    value::Value,
};
