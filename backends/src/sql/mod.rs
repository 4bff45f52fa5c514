//! Replicates a service whose state is a SQLite database (feature `sql`).
//!
//! Implement [`SqlService`], [`open`] or [`import`] the file, and give the machine to a node. The adapter
//! stores the applied slot with the data, batches commands into transactions, makes them exactly-once, runs
//! queries in parallel, and provides checkpoints, snapshots, a digest and schema migrations.
//!
//! The manual has a tutorial, the rules for deterministic SQL, and the procedures for backup and repair:
//! `paxos/book/library/sqlite.md`.
//!
//! A program without `paxos-server` does the work of its subcommands itself:
//!
//! | to | call |
//! |---|---|
//! | find what will not work in an existing file | [`check`] |
//! | start from that file, or from a copy | [`import`], [`import_from`] |
//! | migrate the schema, at every start | [`Database::migrate`]; [`Database::migrate_at`] if a script reads the clock, or if release 0.2.1 imported the orphans |
//! | back up, verify or shrink the file | [`Database::backup`], [`Database::verify`], [`Database::vacuum`] |
//! | compare the rows of the replicas | [`Database::fingerprint_replicas`], which returns a [`Fingerprint`] |
//!
//! # Errors
//!
//! Deferred foreign keys are checked at the end of each command, exactly as SQLite checks them at `COMMIT`. SQLite
//! only counts violations, so it also rejects a few valid transactions, such as one that inserts a child before a
//! parent that an old orphan row refers to as well.
//!
//! SQLite reports some errors in the data with the codes for a full disk or a corrupt file. Such an error becomes a
//! reply only if no write has failed, or if all virtual tables pass an integrity check, which delays other
//! commands. Otherwise the replica waits for space, or is repaired.
//!
//! # Commands that do not end
//!
//! A replica halts at a command that exceeds a limit in [`Options`]. It cannot just fail the command, because a
//! faster replica, or one whose SQLite chooses another query plan, may already have committed it.
//!
//! `Node::shutdown` interrupts commands that have run for a second; they run again after the restart. Rust code
//! that loops or blocks without running a statement cannot be interrupted.

mod behavior;
mod checksums;
mod contents;
pub(crate) mod database;
mod digest;
mod error;
mod extensions;
mod fault;
mod ffi;
mod files;
mod findings;
mod fingerprint;
mod indexes;
mod integrity;
mod machine;
pub(crate) mod migration;
mod migrator;
mod options;
mod orphans;
mod policy;
mod preflight;
mod random;
mod readers;
mod replies;
mod rows;
#[cfg(feature = "rusqlite")]
pub mod rusqlite;
mod scans;
mod script;
mod service;
mod snapshot;
mod status;
mod transaction;
mod vacuum;
mod value;
mod version;
mod wal;
mod watch;
mod writer;

pub use sqlx;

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
