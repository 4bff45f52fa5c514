//! The builder of a server program.

mod builder;
mod extensions;

pub(crate) use self::builder::Contents;
pub use self::builder::Server;
