//! Listeners, certificates and passwords, for a program that speaks its own protocol.

pub(crate) mod address;
#[cfg_attr(not(feature = "tls"), path = "no_certificates.rs")]
mod certificates;
pub(crate) mod connection;
pub(crate) mod incidents;
pub(crate) mod listener;
pub(crate) mod login;
pub(crate) mod pool;
pub(crate) mod secret;
pub(crate) mod socket;
pub(crate) mod tls;

pub(crate) use self::{
    address::{
        advertised, check_advertised, check_listener, has_name, host, is_address, is_loopback, is_url,
        is_wildcard,
    },
    listener::Listeners,
    login::basic_login,
    secret::decode_text,
    socket::Listener,
    tls::{CERTIFICATE_ALARMS, CERTIFICATE_METRICS, FailedProbe, expose_certificates},
};
pub use self::{
    certificates::{CertificateError, Certificates},
    connection::Connection,
    listener::Acceptor,
    secret::{Secret, SecretError},
    socket::{Accepted, Duplex, ListenerKind, ListenerSet},
    tls::PeerTls,
};
