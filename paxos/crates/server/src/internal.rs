//! What `kvstore` shares with this crate. Any release may change it.

use std::sync::Arc;

use paxos_transports::tcp::Security;

pub use crate::{
    admin::{
        failover::{CONNECT_TIMEOUT, Effect, with_failover},
        health::{Health, Verdict},
        remote::Take,
    },
    backup::rescue::{rescue_advice, rescue_caveat},
    cli::{
        node_options::listener,
        options::{ClientOptions, OutputFormat},
        parsing::show_only,
    },
    duration::duration,
    http::{MAX_CONNECTIONS as MAX_HTTP_CONNECTIONS, PoolEvent},
    last_start::{LastStart, PasswordChange},
    net::{
        address::{advertised, check_advertised, check_listener, host, is_address, is_loopback, is_wildcard},
        listener::{Incoming, Listeners},
        login::basic_login,
        secret::decode_text,
        socket::{Listener, listener_set},
        tls::expose_certificates,
    },
    node::page::Page,
    platform::{
        interface::{Answer, Platform},
        process::{cpu_seconds, raise_open_files, resident_bytes},
        system::System,
    },
    terminal::{
        NewFile, Output, Signals, Table, block_on, errors, open_input, print, print_bytes, print_json,
        refuse_compressed, unless_interrupted, utc, with_progress, wrap,
    },
};
use crate::{
    config::Config,
    net::{CertificateError, Certificates, PeerTls},
    node::Starting,
};

/// Replaces the operating system, in a simulation. Handles in other processes then cannot connect.
pub fn set_platform(config: &mut Config, platform: Arc<dyn Platform>) {
    config.platform = Some(platform);
}

/// Keeps rollback to the previous release possible, although all members have been upgraded.
pub const fn hold_rollback(config: &mut Config, holds: bool) {
    config.holds_rollback = holds;
}

/// [`Config::tls_peers`], or its default.
pub fn peer_tls(config: &Config) -> PeerTls {
    config.peer_tls()
}

/// This start of the node, compared with its last one.
pub fn last_start(starting: &Starting) -> LastStart {
    starting.setup.last_start.clone()
}

/// Replaces the standard web page. Only the first call has an effect.
pub fn set_page(starting: &Starting, page: Arc<dyn Page>) {
    starting.page.get_or_init(|| page);
}

/// Mutual TLS between nodes, whose certificates must be valid for `name`.
pub fn peer_security(
    certificates: &Certificates,
    name: Option<String>,
) -> Result<Security, CertificateError> {
    certificates.security(name, true)
}

/// Fails if clients that verify host names would reject the certificate, whatever the name.
pub fn check_for_server(certificates: &Certificates, host: &str) -> Result<(), CertificateError> {
    certificates.check_for_server(host)
}
