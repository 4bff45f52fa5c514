//! TLS for TCP connections, using rustls: between [nodes](crate::tcp::Security), for
//! [clients](crate::client), and for a program's other listeners.
//!
//! [`Credentials`] are loaded from PEM files and can be reloaded while in use. A reload affects only new
//! connections.

mod credentials;
mod expiry;
mod mutual;
mod session;

pub use self::credentials::{Callers, CredentialFiles, Credentials, TlsError};
pub(crate) use self::{mutual::MutualTls, session::Session};
