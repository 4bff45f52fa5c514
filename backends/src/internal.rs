//! What `paxos-server`, `kvstore` and our tests share with this crate. Any release may change it.

#[cfg(feature = "kv")]
pub use crate::kv::selection::{Selection, engines};
#[cfg(feature = "leveldb")]
pub use crate::log::leveldb::open_leveldb_with_fault;
pub use crate::log::selection::open_remains;
#[cfg(feature = "wal")]
pub use crate::log::wal::{WalOptions, open_wal, open_wal_with_fault};
#[cfg(feature = "sql")]
pub use crate::sql::{
    database::open_replaceable,
    migration::{describe_builtin, migration_commands},
};
#[cfg(feature = "verified-redb")]
pub use crate::verified_redb::VerifiedFile;
