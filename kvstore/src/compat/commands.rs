//! `kvstore::commands`, which is now part of [`kvstore_engine`].

pub use kvstore_engine::{Command, Flags, Keys, Names};
