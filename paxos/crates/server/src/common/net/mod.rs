//! Addresses, listeners, certificates and passwords.

mod address;
#[cfg_attr(not(feature = "tls"), path = "no_certificates.rs")]
mod certificates;
mod listener;
mod secret;
mod socket;
mod tls;

pub use self::{
    address::{host, is_address, is_loopback, is_wildcard, reachable},
    certificates::{CertificateError, Certificates},
    listener::{Acceptor, Incoming, Listeners},
    secret::{Secret, SecretError, decode_text},
    socket::{Accepted, Duplex, Listener, ListenerKind, ListenerSet},
    tls::{PeerTls, Reloader},
};
