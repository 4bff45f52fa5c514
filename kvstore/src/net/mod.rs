//! Networking: addresses, listeners, TLS and a small Redis client.
//!
//! A process has at most one set of [`Certificates`] and one default [`Login`]. Clients and nodes both use
//! them: see [`install_certificates`] and [`install_login`].

pub(crate) mod address;
#[cfg_attr(not(feature = "tls"), path = "no_certificates.rs")]
mod certificates;
pub(crate) mod client;
mod error_code;
pub(crate) mod listener;
mod login;
pub(crate) mod node_tls;
mod secret;
pub(crate) mod socket;
pub(crate) mod tls;

pub(crate) use self::{
    address::{
        TLS_SCHEME, host, is_address, is_loopback, is_wildcard, redact, with_host, without_default_login,
    },
    client::{CallError, connect, from_json},
    listener::{Acceptor, Listeners},
    login::split_login,
    node_tls::{NodeTls, reload_certificates},
    secret::decode_text,
    socket::{Accepted, Duplex, Listener, ListenerKind, ListenerSet},
    tls::{certificates, has_ca},
};
pub use self::{
    certificates::{CertificateError, Certificates},
    client::{Client, ClientError},
    error_code::ErrorCode,
    login::{Login, install_login},
    secret::{Secret, SecretError},
    tls::{PeerTls, TlsConfig, TlsConfigError, install_certificates},
};
