//! Services whose state is a SQLite database (feature `sql`); see [`Server::sqlite`](crate::Server::sqlite).
//!
//! The tutorial is `paxos/book/library/sqlite.md`. All items but [`SqlReplica`] are those of
//! [`paxos_backends::sql`].

mod commands;
mod replica;
mod server;

#[cfg(feature = "rusqlite")]
pub use paxos_backends::sql::rusqlite;
pub use paxos_backends::sql::{
    Database, Error, Extensions, Handle, Options, Outcome, SqlMachine, SqlService, Transaction, Value, sqlx,
};

pub use self::replica::SqlReplica;
