//! Binds a node's client ports, and derives the addresses that it advertises.

use std::net::SocketAddr;

use paxos_server::{internal, node::Ports};

use super::config::Config;
use crate::{
    net::{Acceptor, certificates, host},
    program::Result,
    server,
};

const RESP_NEEDS_TLS: &str =
    "-ERR this port speaks TLS only: connect with rediss://, as in redis-cli --tls --cacert FILE\r\n";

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

/// The addresses to which the ports for Redis clients are bound.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bound {
    resp: Option<SocketAddr>,
    tls_resp: Option<SocketAddr>,
    sentinel: Option<SocketAddr>,
}

impl Bound {
    pub(super) fn bind<R>(ports: &Ports<R>, config: &Config) -> Result<(Self, server::Ports)> {
        let bind = |plain, tls| {
            ports.bind_with_tls(
                plain,
                tls,
                certificates().map(|it| Acceptor::new(it, config.tls.client_auth, RESP_NEEDS_TLS)),
            )
        };
        let resp = bind(("--resp", config.resp.as_ref()), ("--tls-resp", config.tls.resp.as_ref()))?;
        // The Sentinel port speaks TLS only if Redis clients have no plaintext port.
        let sentinel = ("--sentinel", config.sentinel.as_ref());
        let none = ("", None);
        let sentinel = if config.resp.is_some() { bind(sentinel, none)? } else { bind(none, sentinel)? };
        let bound = Self { resp: resp.plain, tls_resp: resp.tls, sentinel: sentinel.plain.or(sentinel.tls) };
        let is_sentinel_public = config.sentinel_without_password;
        Ok((bound, server::Ports { data: resp.listeners, sentinel: sentinel.listeners, is_sentinel_public }))
    }

    /// The addresses to advertise, given the advertised `peer` address.
    pub(super) fn addresses(&self, config: &Config, peer: &str, http: Option<SocketAddr>) -> Addresses {
        let main = |bound: Option<SocketAddr>, configured, advertised: &Option<String>| {
            let derived = bound.map(|bound| internal::advertised(configured, bound, peer));
            advertised.clone().or(derived).unwrap_or_default()
        };
        // The other listeners for Redis clients default to the host of `--advertise-resp`.
        let secondary = |bound: SocketAddr, configured, advertised: &Option<String>| match (
            advertised,
            &config.advertise_resp,
        ) {
            (Some(advertised), _) => advertised.clone(),
            (None, Some(resp)) => format!("{}:{}", host(resp), bound.port()),
            (None, None) => internal::advertised(configured, bound, peer),
        };
        let advertised_tls =
            if config.resp.is_some() { &config.advertise_tls_resp } else { &config.advertise_resp };
        Addresses {
            peer: peer.to_owned(),
            resp: main(
                self.resp.or(self.tls_resp),
                config.resp.as_ref().or(config.tls.resp.as_ref()),
                &config.advertise_resp,
            ),
            tls_resp: self.tls_resp.map(|bound| secondary(bound, config.tls.resp.as_ref(), advertised_tls)),
            sentinel: self
                .sentinel
                .map(|bound| secondary(bound, config.sentinel.as_ref(), &config.advertise_sentinel)),
            http: main(http, config.http.as_ref().or(config.tls.http.as_ref()), &config.advertise_http),
        }
    }
}
