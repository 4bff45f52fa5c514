//! `kvstore::commands`, which is now part of [`kvstore_engine`].

pub(crate) use kvstore_engine::acl as key_specs;
pub use kvstore_engine::{Command, Flags, Keys, Names};
