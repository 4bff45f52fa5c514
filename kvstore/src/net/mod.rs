//! Networking: addresses, listeners, TLS and a small Redis client.
//!
//! A process has at most one set of [`Certificates`] and one default [`Login`]. Clients and nodes both use
//! them: see [`install_certificates`] and [`install_login`].

pub(crate) mod address;
pub(crate) mod client;
mod error_code;
mod login;
pub(crate) mod node_tls;
pub(crate) mod tls;

pub use paxos_server::{CertificateError, Certificates, PeerTls, Secret, SecretError};
pub(crate) use paxos_server::{
    internal::{decode_text, host, is_address, is_loopback, is_wildcard},
    net::{Accepted, Acceptor, Duplex, ListenerKind, ListenerSet},
};

pub(crate) use self::login::{NODE_USER, default_login};
pub(crate) use self::{
    address::{TLS_SCHEME, redact, with_host, with_login, without_default_login},
    client::{CallError, connect, explain, from_json},
    error_code::TOO_MANY_CLIENTS,
    login::split_login,
    node_tls::NodeTls,
    tls::{TlsConfigError, certificates, has_ca, use_tls_by_default},
};
pub use self::{
    client::{Client, ClientError},
    error_code::ErrorCode,
    login::{Login, install_login},
    tls::{TlsConfig, install_certificates},
};
