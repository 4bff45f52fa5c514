//! Listeners, certificates and passwords, for a program that speaks its own protocol.

mod address;
#[cfg_attr(not(feature = "tls"), path = "no_certificates.rs")]
mod certificates;
mod listener;
mod login;
mod secret;
mod socket;
mod tls;

#[doc(hidden)]
pub use self::{
    address::{
        advertised, check_advertised, check_listener, host, is_address, is_loopback, is_wildcard, reachable,
    },
    listener::{Incoming, Listeners},
    login::basic_login,
    secret::decode_text,
    socket::Listener,
};
pub(crate) use self::{
    address::{has_name, is_url},
    tls::{CERTIFICATE_ALARMS, CERTIFICATE_METRICS, FailedProbe},
};
pub use self::{
    certificates::{CertificateError, Certificates},
    listener::Acceptor,
    secret::{Secret, SecretError},
    socket::{Accepted, Duplex, ListenerKind, ListenerSet},
    tls::PeerTls,
};
