//! The builder of a server program.

mod builder;
mod embedding;
mod extensions;

pub(crate) use self::builder::Contents;
pub use self::builder::Server;
