//! Replicates a service whose state is a SQLite database (feature `sql`).
//!
//! Implement [`SqlService`], [`open`] or [`import`] the file, and give the machine to a node. The adapter
//! stores the applied slot with the data, batches commands into transactions, makes them exactly-once, runs
//! queries in parallel, and provides checkpoints, snapshots, a digest and schema migrations.
//!
#![doc = include_str!("manual.md")]

mod database;
mod digest;
mod fault;
mod ffi;
mod files;
mod machine;
mod migration;
mod options;
mod policy;
mod readers;
mod service;
mod snapshot;
mod transaction;
mod wal;
mod watch;
mod writer;

pub use sqlx;

pub use self::{
    database::{Database, import, open},
    machine::SqlMachine,
    migration::MigrationError,
    options::Options,
    service::{Error, Outcome, SqlService},
    transaction::Transaction,
};
