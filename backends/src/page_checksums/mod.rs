//! A file with one checksum per page of a database, for engines that do not verify what they read: SQLite and redb.

pub(crate) mod positioned;
#[cfg_attr(not(feature = "sql"), allow(dead_code))]
mod table;

pub(crate) use self::table::{Page, Table};
