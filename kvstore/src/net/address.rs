//! Addresses: `host:port`, optionally as a URL such as `rediss://user:password@host:port`.

use super::{login::split_login, tls};

/// The URL scheme of a server that speaks TLS.
pub(crate) const TLS_SCHEME: &str = "rediss://";

/// `address` without its user and password, for display.
pub(crate) fn redact(address: &str) -> String {
    // Lists of addresses are split at commas, even inside a password. A port that is not a number may
    // therefore be the start of a password.
    let is_truncated = |url: &str| {
        let port = url.split_once("://").and_then(|(_, authority)| authority.rsplit_once(':'));
        port.is_some_and(|(_, port)| port.trim_end_matches('/').parse::<u16>().is_err())
    };
    let redacted = split_login(address).ok().map(|(url, _)| url).filter(|url| !is_truncated(url));
    redacted.unwrap_or_else(|| "(an address with a login)".into())
}

/// Rewrites the address of a server outside the cluster so that it never receives this process's default
/// login. A login in the address itself is kept.
pub(crate) fn without_default_login(address: &str) -> String {
    if address.contains('@') { address.to_owned() } else { with_login(address, "", "") }
}

/// `address` with this login instead of its own. Neither part may need percent-encoding.
pub(crate) fn with_login(address: &str, user: &str, password: &str) -> String {
    let default = if tls::is_default() { "rediss" } else { "redis" };
    let (scheme, authority) = address.split_once("://").unwrap_or((default, address));
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    format!("{scheme}://{user}:{password}@{host}")
}

/// `endpoint` with its host and port replaced by `other`. The scheme and the login are kept.
pub(crate) fn with_host(endpoint: &str, other: &str) -> String {
    let start = endpoint.trim_end_matches('/').rfind(['@', '/']).map_or(0, |at| at + 1);
    format!("{}{other}", &endpoint[..start])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_half_of_a_password_that_was_split_at_a_comma_is_shown() {
        for half in "redis://app:hun,ter2@127.0.0.1:1".split(',') {
            assert_eq!(redact(half), "(an address with a login)");
        }
    }
}
