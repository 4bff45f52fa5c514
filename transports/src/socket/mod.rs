//! What the connections of peers and of clients have in common.

mod backoff;
pub(crate) mod eviction;
pub(crate) mod keyring;
pub(crate) mod proof;
mod resolver;
#[cfg_attr(not(feature = "tls"), path = "no_session.rs")]
mod session;
mod stream;
#[cfg(feature = "tls")]
mod tls_error;
pub(crate) mod verdict;

#[cfg(feature = "tls")]
pub(crate) use self::session::{Session, describe};
pub use self::stream::Stream;
#[cfg(feature = "tls")]
pub use self::tls_error::TlsError;
pub(crate) use self::{backoff::Backoff, stream::connect};
