//! Addresses of the form `host:port`.

use std::{
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    path::Path,
};

use crate::failure::{Failure, Result};

/// Whether `text` has the form `host:port`.
pub fn is_address(text: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && is_port(port))
}

/// `address` without its port. An IPv6 address keeps its brackets.
pub fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

fn ip(address: &str) -> Option<IpAddr> {
    let ip = host(address).trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    ip.ok().map(|ip| ip.to_canonical())
}

/// Whether the host is `0.0.0.0` or `[::]`: valid for listening, but not for connecting.
pub fn is_wildcard(address: &str) -> bool {
    ip(address).is_some_and(|ip| ip.is_unspecified())
}

/// Whether the host is a loopback address or `localhost`. Names are not resolved.
pub fn is_loopback(address: &str) -> bool {
    ip(address).map_or(host(address) == "localhost", |ip| ip.is_loopback())
}

/// Whether the host is a name instead of an IP address.
pub(crate) fn has_name(address: &str) -> bool {
    !address.starts_with('[') && ip(address).is_none() && host(address).contains(char::is_alphabetic)
}

/// The address at which others reach a listener. A `configured` name is kept: a certificate may be valid only for it,
/// and it may resolve differently elsewhere or later.
pub fn advertised(configured: Option<&String>, bound: SocketAddr, peer: &str) -> String {
    match configured.filter(|address| has_name(address)) {
        Some(address) => format!("{}:{}", host(address), bound.port()),
        None => reachable(bound, peer),
    }
}

/// Like [`advertised`], for a listener without a name. A wildcard is replaced by the host of the peer address.
fn reachable(bound: SocketAddr, peer: &str) -> String {
    if !bound.ip().is_unspecified() {
        return bound.to_string();
    }
    // Only a single node may have a wildcard as its peer address.
    format!("{}:{}", if is_wildcard(peer) { "127.0.0.1" } else { host(peer) }, bound.port())
}

/// Whether an argument that may also name a file starts with `scheme://`.
pub(crate) fn is_url(path: &Path) -> bool {
    let parts = path.to_str().and_then(|text| text.split_once("://"));
    parts.is_some_and(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()))
}

/// Checks an address that others connect to. The error names `flag`.
pub fn check_advertised(flag: &str, address: Option<&String>) -> Result<()> {
    let why = match address {
        Some(address) if !is_address(address) => {
            format!("{address} is not a valid address; write host:port, as in 127.0.0.1:7101")
        }
        Some(address) if is_wildcard(address) => {
            format!("{address} is a wildcard address, which nobody can connect to; name one host")
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("{flag} {why}")))
}

/// Checks an address that is listened on, without binding it. The error names `flag`.
pub fn check_listener(flag: &str, address: Option<&String>) -> Result<()> {
    let Some(address) = address else { return Ok(()) };
    address.to_socket_addrs().map(drop).map_err(|error| {
        Failure::usage(format!(
            "{flag} {address} is not a valid address ({error}); write host:port, as in 127.0.0.1:7001"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_with_a_name_is_advertised_by_that_name_and_its_actual_port() {
        for (configured, bound, expected) in [
            ("db1.example:0", "10.0.0.1:7001", "db1.example:7001"),
            ("0:7001", "0.0.0.0:7001", "peer:7001"),
            ("fd00::1:7001", "[fd00::1]:7001", "[fd00::1]:7001"),
        ] {
            assert_eq!(advertised(Some(&configured.into()), bound.parse().unwrap(), "peer:7101"), expected);
        }
    }

    #[test]
    fn a_wildcard_listener_is_advertised_with_the_host_of_the_peer_address() {
        for (bound, peer, expected) in [
            ("0.0.0.0:7001", "db1.example:7101", "db1.example:7001"),
            ("[::]:7001", "db1.example:7101", "db1.example:7001"),
            ("10.0.0.1:7001", "db1.example:7101", "10.0.0.1:7001"),
            ("0.0.0.0:1", "[::1]:2", "[::1]:1"),
            ("0.0.0.0:1", "0.0.0.0:2", "127.0.0.1:1"),
        ] {
            assert_eq!(reachable(bound.parse().unwrap(), peer), expected);
        }
    }
}
