//! Binds a node's client ports, and derives the addresses that it advertises.

use std::net::SocketAddr;

use paxos_server::common::{
    http,
    net::reachable,
    node::{BoundService, StartError},
};

use super::config::Config;
use crate::net::{Acceptor, certificates, host};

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

/// The bound ports of a node, except the peer port.
pub(super) struct Ports {
    pub(super) resp: BoundService,
    pub(super) sentinel: BoundService,
    pub(super) http: BoundService,
}

impl Ports {
    pub(super) fn bind(config: &Config) -> Result<Self, StartError> {
        let resp = |plain, tls| {
            BoundService::bind(
                &*config.platform,
                plain,
                tls,
                certificates().map(|it| Acceptor::new(it, config.tls.client_auth, RESP_NEEDS_TLS)),
            )
        };
        let (sentinel, none) = (("--sentinel", config.sentinel.as_ref()), ("", None));
        let (http, tls_http) = (("--http", config.http.as_ref()), ("--tls-http", config.tls.http.as_ref()));
        Ok(Self {
            resp: resp(("--resp", config.resp.as_ref()), ("--tls-resp", config.tls.resp.as_ref()))?,
            // The Sentinel port speaks TLS only if Redis clients have no plaintext port.
            sentinel: if config.resp.is_some() { resp(sentinel, none)? } else { resp(none, sentinel)? },
            http: BoundService::bind(&*config.platform, http, tls_http, certificates().map(http::acceptor))?,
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
