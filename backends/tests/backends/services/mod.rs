//! Services whose state is in a database.

mod cluster;
mod leveldb;
#[cfg(unix)]
mod orders;
mod simulation;
mod sql;
