//! Finds the ports that others cannot reach, and those that too many can.

use super::{
    admission::{self, Guards, Port},
    server::Config,
};
use crate::{
    failure::{Failure, Result},
    net::{Certificates, PeerTls, has_name, host, is_loopback, is_wildcard},
    program::Program,
};

/// The ports on which an application serves clients, and how it authenticates them.
///
/// [`Application::exposure`](crate::node::Application::exposure) starts from the default, which has no ports.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Exposure {
    /// Whether the application's logins need a password.
    pub has_password: bool,
    /// Whether its operator has made it reject other machines while they need none.
    pub has_protected_mode: bool,
    /// Whether the application's [routes](crate::node::Running::routes) check the logins on the operators' port, so
    /// that the node does not ask for its own password there.
    pub checks_http_logins: bool,
    /// With their flags.
    listeners: Vec<(&'static str, String)>,
    /// The advertised or bound addresses of those with TLS.
    secured: Vec<String>,
    /// The flags of those that need authentication off loopback, and whether they require a client certificate.
    guarded: Vec<(&'static str, bool)>,
}

impl Exposure {
    /// Names the plaintext listener that `flag` configures, unless it is `None`.
    pub fn add(&mut self, flag: &'static str, listener: Option<&String>) {
        self.listeners.extend(listener.map(|address| (flag, address.clone())));
    }

    /// Names a TLS listener. A renewed certificate must stay valid for its host, or for that of `advertised`.
    pub fn add_tls(&mut self, flag: &'static str, listener: Option<&String>, advertised: Option<&String>) {
        self.add(flag, listener);
        self.secured.extend(listener.map(|address| advertised.unwrap_or(address).clone()));
    }

    /// Subjects the listener of `flag` to the rule for the node's own ports. Who may use any other is the application's
    /// decision.
    pub fn guard(&mut self, flag: &'static str, requires_certificate: bool) {
        self.guarded.push((flag, requires_certificate));
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }
}

/// The addresses of the peer port.
#[derive(Debug)]
pub(crate) struct PeerPort {
    pub(crate) advertised: String,
    pub(crate) listener: String,
}

/// All ports of a node.
pub(crate) struct Review<'a> {
    pub(crate) config: &'a Config,
    pub(crate) program: Program,
    pub(crate) application: Exposure,
    /// `None` if neither the settings nor the data directory have an address.
    pub(crate) peer: Option<PeerPort>,
}

impl Review<'_> {
    /// Fails if a port would be open to other machines, and the operator has not said so.
    pub(crate) fn check_access(&self) -> Result<()> {
        let Self { config, application, .. } = self;
        let node = Guards { password: config.password.is_some(), ..Guards::default() };
        let logins = Guards {
            password: application.has_password,
            protected_mode: application.has_protected_mode,
            certificate: false,
        };
        let mut ports = Vec::new();
        for (name, address) in &application.listeners {
            if let Some(&(_, certificate)) = application.guarded.iter().find(|(flag, _)| flag == name) {
                let guards = Guards { certificate, ..logins };
                ports.push(Port { name, address, guards, alternatives: vec!["--protected-mode"] });
            }
        }
        let (guards, alternatives) = if application.checks_http_logins {
            (logins, vec!["--protected-mode"])
        } else {
            (node, Vec::new())
        };
        for (name, address) in [("--http", &config.http), ("--tls-http", &config.tls_http)] {
            ports.extend(address.iter().map(|address| Port {
                name,
                address,
                guards,
                alternatives: alternatives.clone(),
            }));
        }
        ports.extend(self.peer_listener().map(|address| Port {
            name: "the peer port",
            address,
            guards: Guards { certificate: config.peer_tls() == PeerTls::Require, ..node },
            alternatives: vec!["--tls-peers require"],
        }));
        admission::check(self.program, &ports, config.allow_unauthenticated_access)?;
        let plugin = self.program.transport().zip(self.peer.as_ref());
        plugin.map_or(Ok(()), |(plugin, peer)| {
            admission::check_transport(plugin, &peer.listener, config.allow_unauthenticated_access)
        })
    }

    /// Fails if the node has a certificate that none of the known ports would present.
    pub(crate) fn check_certificate_is_used(&self) -> Result<()> {
        let config = self.config;
        let is_mounted = config.mounted_at().is_some();
        let is_used = config.peer_tls() != PeerTls::Off || is_mounted || !self.all().secured.is_empty();
        if !is_used && config.certificates.as_ref().is_some_and(Certificates::can_serve) {
            return Err(Failure::usage(
                "no port would use --tls-cert; add a TLS listener, remove --tls-peers off, or remove the certificate",
            ));
        }
        Ok(())
    }

    /// Registers the names that a renewed certificate must keep, and returns the warnings.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let Some(PeerPort { advertised, .. }) = &self.peer else { return Vec::new() };
        let mut ports = self.all();
        ports.add("--peer", self.peer_listener());
        let mut warnings = self.require_names(&ports, advertised);
        let unreachable = |(flag, address): &(&str, String)| self.loopback_name(flag, address, advertised);
        warnings.extend(ports.listeners.iter().filter_map(unreachable));
        warnings
    }

    /// Neither the password nor the certificate applies to a plug-in.
    fn peer_listener(&self) -> Option<&String> {
        self.peer.as_ref().filter(|_| self.program.transport().is_none()).map(|peer| &peer.listener)
    }

    /// All but the peer port.
    fn all(&self) -> Exposure {
        let config = self.config;
        let mut ports = self.application.clone();
        ports.add("--listen", config.listen.as_ref());
        ports.add("--http", config.http.as_ref());
        ports.add_tls("--tls-listen", config.tls_listen.as_ref(), None);
        ports.add_tls("--tls-http", config.tls_http.as_ref(), config.advertise_http.as_ref());
        ports
    }

    fn require_names(&self, ports: &Exposure, peer: &str) -> Vec<String> {
        let Some(certificates) = &self.config.certificates else { return Vec::new() };
        let mut warnings = Vec::new();
        for address in &ports.secured {
            let address = if is_wildcard(address) { peer } else { address };
            if let Err(defect) = certificates.require_host(host(address))
                && !is_wildcard(address)
            {
                warnings.push(format!("clients and joining nodes will reject this certificate at the advertised address: {defect}"));
            }
        }
        warnings.dedup();
        warnings
    }

    /// Debian's installer maps a machine's own name to 127.0.1.1. Listening on all interfaces instead could expose the
    /// port to a public network, so that is left to the operator.
    fn loopback_name(&self, flag: &str, address: &str, peer: &str) -> Option<String> {
        if !has_name(address) || is_loopback(address) {
            return None;
        }
        let bound = self.config.platform(self.program).resolve(address).filter(|it| it.ip().is_loopback())?;
        let name = host(address);
        let port = bound.port();
        let rest = if flag == "--peer" { format!(" --advertise-peer {peer}") } else { String::new() };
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

    /// The ports that are refused if all listen on 0.0.0.0, and the node has the settings in `given`.
    fn refused(given: &str) -> String {
        let has = |word| given.split(' ').any(|it| it == word);
        let address = Some("0.0.0.0:1".to_owned());
        let mut config = Config::new(1, "");
        config.listen.clone_from(&address);
        config.http.clone_from(&address);
        config.tls_http.clone_from(&address);
        config.password = has("password").then(|| Secret("secret".into()));
        config.allow_unauthenticated_access = has("opt-out");
        config.tls_peers = [("prefer", PeerTls::Prefer), ("require", PeerTls::Require)]
            .into_iter()
            .find_map(|(word, mode)| has(word).then_some(mode));
        let mut application = Exposure::default();
        application.add("--own", address.as_ref());
        if has("users") {
            application.has_password = has("password");
            application.has_protected_mode = has("protected");
            application.checks_http_logins = true;
            application.add("--resp", address.as_ref());
            application.guard("--resp", has("client-auth"));
        }
        let peer = address.map(|listener| PeerPort { advertised: "127.0.0.1:1".into(), listener });
        let review = Review { config: &config, program: Program::new("test"), application, peer };
        let error = review.check_access().err().map_or_default(|error| error.to_string());
        let ports = ["--listen", "--own", "--resp", "--http", "--tls-http", "peer port"];
        let named: Vec<_> =
            ports.into_iter().filter(|name| error.contains(&format!("{name} 0.0.0.0:1"))).collect();
        named.join(", ")
    }

    #[test]
    fn each_port_is_guarded_only_by_the_settings_that_it_obeys() {
        for (given, expected) in [
            ("", "--http, --tls-http, peer port"),
            ("prefer", "--http, --tls-http, peer port"),
            ("require", "--http, --tls-http"),
            ("password", ""),
            ("opt-out", ""),
            ("users", "--resp, --http, --tls-http, peer port"),
            ("users client-auth", "--http, --tls-http, peer port"),
            ("users protected", "peer port"),
            ("users protected require", ""),
            ("users password", ""),
            ("users opt-out", ""),
        ] {
            assert_eq!(refused(given), expected, "{given}");
        }
    }
}
