//! Addresses, listeners, certificates and passwords, for a program that speaks its own protocol.

mod address;
#[cfg_attr(not(feature = "tls"), path = "no_certificates.rs")]
mod certificates;
mod listener;
mod login;
mod secret;
mod socket;
mod tls;

pub(crate) use self::{address::is_url, tls::CERTIFICATE_METRICS};
pub use self::{
    address::{check_advertised, check_listener, host, is_address, is_loopback, is_wildcard, reachable},
    certificates::{CertificateError, Certificates},
    listener::{Acceptor, Incoming, Listeners},
    login::basic_login,
    secret::{Secret, SecretError, decode_text},
    socket::{Accepted, Duplex, Listener, ListenerKind, ListenerSet},
    tls::PeerTls,
};
