//! Finds the ports that others cannot reach, and those that too many can.

use super::server::Config;
use crate::{
    net::{PeerTls, has_name, host, is_loopback, is_wildcard},
    program::Program,
};

/// The ports on which an application serves clients, and whether remote ones need a password.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
#[non_exhaustive]
pub struct Exposure {
    pub has_password: bool,
    /// Whether the application's [routes](crate::node::Running::routes) check the logins on the operators' port, so
    /// that the node does not ask for its own password there.
    pub checks_http_logins: bool,
    /// With their flags.
    listeners: Vec<(&'static str, String)>,
    /// The advertised or bound addresses of those with TLS.
    secured: Vec<String>,
}

impl Exposure {
    pub fn add(&mut self, flag: &'static str, listener: Option<&String>) {
        self.listeners.extend(listener.map(|address| (flag, address.clone())));
    }

    pub fn add_tls(&mut self, flag: &'static str, listener: Option<&String>, advertised: Option<&String>) {
        self.add(flag, listener);
        self.secured.extend(listener.map(|address| advertised.unwrap_or(address).clone()));
    }
}

/// A node whose peer address is known.
pub(crate) struct Review<'a> {
    pub(crate) config: &'a Config,
    pub(crate) program: Program,
    /// The advertised address of the peer port.
    pub(crate) peer: &'a str,
    /// The address to which it is bound.
    pub(crate) listener: &'a String,
}

impl Review<'_> {
    /// Registers the names that a renewed certificate must keep, and returns the warnings.
    pub(crate) fn run(&self, mut ports: Exposure) -> Vec<String> {
        let config = self.config;
        ports.has_password |= config.password.is_some();
        ports.add("--listen", config.listen.as_ref());
        ports.add("--http", config.http.as_ref());
        ports.add_tls("--tls-listen", config.tls_listen.as_ref(), None);
        ports.add_tls("--tls-http", config.tls_http.as_ref(), config.advertise_http.as_ref());
        let mut warnings = self.require_names(&ports);
        // A plug-in has its own addresses and its own security.
        if self.program.transport().is_none() {
            ports.add("--peer", Some(self.listener));
            warnings.extend(self.open_peer_port(&ports).map(String::from));
        }
        warnings
            .extend(ports.listeners.iter().filter_map(|(flag, address)| self.loopback_name(flag, address)));
        warnings
    }

    fn require_names(&self, ports: &Exposure) -> Vec<String> {
        let Some(certificates) = &self.config.certificates else { return Vec::new() };
        if self.config.peer_tls() != PeerTls::Off
            && self.config.tls_peer_name.is_none()
            && !is_wildcard(self.peer)
        {
            certificates.require_node_name(host(self.peer));
        }
        let mut warnings = Vec::new();
        for address in &ports.secured {
            let address = if is_wildcard(address) { self.peer } else { address };
            if let Err(defect) = certificates.require_host(host(address))
                && !is_wildcard(address)
            {
                warnings.push(format!("clients and joining nodes will reject this certificate at the advertised address: {defect}"));
            }
        }
        warnings.dedup();
        warnings
    }

    fn open_peer_port(&self, ports: &Exposure) -> Option<&'static str> {
        if self.config.peer_tls() == PeerTls::Require {
            return self.config.tls_peer_name.is_none().then_some(
                "any certificate from --tls-ca, including a client's, can act as a node and read and change all data; set \
                 --tls-peer-name to a name that only the nodes' certificates have",
            );
        }
        let protects_clients = ports.has_password || !ports.secured.is_empty();
        (protects_clients && !is_loopback(self.listener)).then_some(
            "the peer port needs no password or certificate, so anyone who reaches it can read and change all data; set \
             --tls-peers require, or admit only the nodes with a firewall",
        )
    }

    /// Debian's installer maps a machine's own name to 127.0.1.1. Listening on all interfaces instead could expose the
    /// port to a public network, so that is left to the operator.
    fn loopback_name(&self, flag: &str, address: &str) -> Option<String> {
        if !has_name(address) || is_loopback(address) {
            return None;
        }
        let bound = self.config.platform(self.program).resolve(address).filter(|it| it.ip().is_loopback())?;
        let name = host(address);
        let port = bound.port();
        let rest = if flag == "--peer" { format!(" --advertise-peer {}", self.peer) } else { String::new() };
        Some(format!(
            "other machines cannot reach {address}, because {name} resolves to the loopback address {} here; correct \
             /etc/hosts, or listen on all interfaces with {flag} 0.0.0.0:{port}{rest}",
            bound.ip()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Secret;

    #[test]
    fn a_peer_port_that_is_more_open_than_the_other_ports_gets_a_warning() {
        for (has_password, listener, tls, name, expected) in [
            (false, "10.0.0.1:1", PeerTls::Off, None, ""),
            (true, "127.0.0.1:1", PeerTls::Off, None, ""),
            (true, "0.0.0.0:1", PeerTls::Off, None, "--tls-peers require"),
            (true, "10.0.0.1:1", PeerTls::Prefer, Some("node"), "--tls-peers require"),
            (true, "10.0.0.1:1", PeerTls::Require, None, "--tls-peer-name"),
            (true, "10.0.0.1:1", PeerTls::Require, Some("node"), ""),
        ] {
            let mut config = Config::new(1, "");
            config.password = has_password.then(|| Secret("secret".into()));
            config.tls_peers = Some(tls);
            config.tls_peer_name = name.map(String::from);
            let review = Review {
                config: &config,
                program: Program::new("test"),
                peer: "10.0.0.1:1",
                listener: &listener.into(),
            };
            let warnings = review.run(Exposure::default()).concat();
            assert!(
                warnings.contains(expected) && warnings.is_empty() == expected.is_empty(),
                "{listener} {tls:?}: {warnings}"
            );
        }
    }
}
