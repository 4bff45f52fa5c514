//! `kvstore::command`.

pub use kvstore_engine::{Command, Keys};

pub use super::machine::codec;
pub use crate::server::commands as table;
