//! Address comparison.

use core::net::IpAddr;

/// Whether both addresses have the form `host:port` and denote the same endpoint, however they are spelled.
/// Other formats are specific to a transport and never compare equal. Host names other than `localhost` are
/// not resolved.
pub(super) fn is_same(one: &str, other: &str) -> bool {
    let (Some((one, port)), Some((other, other_port))) = (parts(one), parts(other)) else {
        return false;
    };
    let is_local = |ip: IpAddr, name: &str| {
        let loopback = match ip {
            IpAddr::V4(ip) => ip == core::net::Ipv4Addr::LOCALHOST,
            IpAddr::V6(ip) => ip == core::net::Ipv6Addr::LOCALHOST,
        };
        loopback && name.eq_ignore_ascii_case("localhost")
    };
    port == other_port
        && match (ip(one), ip(other)) {
            (Some(one), Some(other)) => one == other,
            (None, None) => one.eq_ignore_ascii_case(other),
            (Some(ip), None) => is_local(ip, other),
            (None, Some(ip)) => is_local(ip, one),
        }
}

/// Splits an address into host and port, ignoring a trailing dot on the host.
fn parts(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let host = host.strip_suffix('.').unwrap_or(host);
    (!host.is_empty()).then_some((host, port))
}

fn ip(host: &str) -> Option<IpAddr> {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    bare.unwrap_or(host).parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_spellings_of_an_address_are_equal() {
        for (one, other) in [
            ("10.0.0.1:7101", "10.0.0.1:7101"),
            ("10.0.0.1:7101", "[::ffff:10.0.0.1]:7101"),
            ("[fd00::1]:7101", "[fd00:0:0:0:0:0:0:1]:7101"),
            ("[FD00::1]:7101", "[fd00::1]:07101"),
            ("localhost:7101", "127.0.0.1:7101"),
            ("[::1]:7101", "LocalHost:7101"),
            ("db1.example:7101", "DB1.example.:7101"),
        ] {
            assert!(is_same(one, other) && is_same(other, one), "{one} {other}");
        }
    }

    #[test]
    fn different_endpoints_and_opaque_addresses_are_not_equal() {
        for (one, other) in [
            ("10.0.0.1:7101", "10.0.0.1:7102"),
            ("10.0.0.1:7101", "10.0.0.2:7101"),
            ("localhost:7101", "10.0.0.1:7101"),
            ("localhost:7101", "127.0.0.2:7101"),
            ("db1.example:7101", "db2.example:7101"),
            // With a transport that needs no addresses, members may have arbitrary ones.
            ("here", "here"),
            ("local:0", "local:0"),
            ("", ""),
        ] {
            assert!(!is_same(one, other) && !is_same(other, one), "{one} {other}");
        }
    }
}
