//! TLS for TCP connections, by rustls: between the [nodes](crate::tcp::Security), and for whatever else a program serves.
//!
//! [`Credentials`] are read from PEM files, and read again while they are in use: connections that are made from then on
//! have the new ones.

mod credentials;
mod expiry;
mod mutual;
mod session;

pub use self::credentials::{Callers, CredentialFiles, Credentials, TlsError};
pub(crate) use self::{mutual::MutualTls, session::Session};
