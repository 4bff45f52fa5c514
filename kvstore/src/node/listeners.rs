//! Binds a node's client ports, and derives the addresses that it advertises.

use std::net::SocketAddr;

use super::{config::Config, error::Cause};
use crate::net::{Acceptor, ListenerSet, host, is_wildcard};

const RESP_NEEDS_TLS: &str =
    "-ERR this port speaks TLS only: connect with rediss://, as in redis-cli --tls --cacert FILE\r\n";
const HTTP_NEEDS_TLS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    this port speaks TLS only: use https://\n";

/// The addresses that a node advertises, as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Addresses {
    /// For other nodes.
    pub peer: String,
    /// For Redis clients: the plaintext listener, or the TLS listener if there is no other.
    pub resp: String,
    /// For Redis clients that use TLS.
    pub tls_resp: Option<String>,
    /// For clients that need a dedicated Sentinel port.
    pub sentinel: Option<String>,
    /// For HTTP: the plaintext listener, or the TLS listener if there is no other.
    pub http: String,
}

/// The bound ports of a node, except the peer port.
pub(super) struct Ports {
    pub(super) resp: BoundService,
    pub(super) sentinel: BoundService,
    pub(super) http: BoundService,
}

/// The listeners of one service, and the addresses that they are bound to.
pub(super) struct BoundService {
    pub(super) listeners: ListenerSet,
    plain: Option<SocketAddr>,
    tls: Option<SocketAddr>,
}

/// A flag, and the address that it gives.
type Setting<'a> = (&'static str, Option<&'a String>);

impl BoundService {
    fn bind(
        config: &Config,
        plain: Setting<'_>,
        tls: Setting<'_>,
        acceptor: Option<Acceptor>,
    ) -> Result<Self, Cause> {
        let mut listeners = ListenerSet::default();
        let mut bind = |(flag, address): Setting<'_>, acceptor| {
            let Some(address) = address else { return Ok(None) };
            let bound = config.platform.listen(address, acceptor);
            let (listener, local) = bound.map_err(|error| Cause::Listen(flag, address.clone(), error))?;
            listeners.push(listener);
            Ok::<_, Cause>(Some(local))
        };
        let plain = bind(plain, None)?;
        let tls = if acceptor.is_some() { bind(tls, acceptor)? } else { None };
        Ok(Self { listeners, plain, tls })
    }

    fn main_address(&self) -> Option<SocketAddr> {
        self.plain.or(self.tls)
    }
}

impl Ports {
    pub(super) fn bind(config: &Config) -> Result<Self, Cause> {
        let resp = |plain, tls| {
            BoundService::bind(config, plain, tls, Acceptor::new(config.tls.client_auth, RESP_NEEDS_TLS))
        };
        let (sentinel, none) = (("--sentinel", config.sentinel.as_ref()), ("", None));
        let (http, tls_http) = (("--http", config.http.as_ref()), ("--tls-http", config.tls.http.as_ref()));
        Ok(Self {
            resp: resp(("--resp", config.resp.as_ref()), ("--tls-resp", config.tls.resp.as_ref()))?,
            // The Sentinel port speaks TLS only if Redis clients have no plaintext port.
            sentinel: if config.resp.is_some() { resp(sentinel, none)? } else { resp(none, sentinel)? },
            http: BoundService::bind(config, http, tls_http, Acceptor::new(false, HTTP_NEEDS_TLS))?,
        })
    }

    /// The addresses to advertise, given the advertised `peer` address.
    pub(super) fn addresses(&self, config: &Config, peer: &str) -> Addresses {
        let main = |service: &BoundService, advertised: &Option<String>| {
            let derived = service.main_address().map(|bound| reachable(bound, peer));
            advertised.clone().or(derived).unwrap_or_default()
        };
        // The other listeners for Redis clients default to the host of `--advertise-resp`.
        let secondary =
            |bound: SocketAddr, advertised: &Option<String>| match (advertised, &config.advertise_resp) {
                (Some(advertised), _) => advertised.clone(),
                (None, Some(resp)) => format!("{}:{}", host(resp), bound.port()),
                (None, None) => reachable(bound, peer),
            };
        let advertised_tls =
            if config.resp.is_some() { &config.advertise_tls_resp } else { &config.advertise_resp };
        Addresses {
            peer: peer.to_owned(),
            resp: main(&self.resp, &config.advertise_resp),
            tls_resp: self.resp.tls.map(|bound| secondary(bound, advertised_tls)),
            sentinel: self.sentinel.main_address().map(|bound| secondary(bound, &config.advertise_sentinel)),
            http: main(&self.http, &config.advertise_http),
        }
    }
}

/// The address at which others reach a listener. A wildcard is replaced by the host of the peer address.
fn reachable(bound: SocketAddr, peer: &str) -> String {
    if !bound.ip().is_unspecified() {
        return bound.to_string();
    }
    // Only a single node may have a wildcard as its peer address.
    format!("{}:{}", if is_wildcard(peer) { "127.0.0.1" } else { host(peer) }, bound.port())
}

#[cfg(test)]
mod tests {
    use super::*;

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
