//! Where a node serves: each service in the clear, with TLS, or both.

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use super::Failure;
use crate::tls::{self, Doors};

/// Where one service is offered: in the clear, with TLS, or both.
#[derive(Debug)]
pub(super) struct Listeners {
    pub(super) plain: Option<TcpListener>,
    pub(super) tls: Option<TcpListener>,
}

impl Listeners {
    pub(super) fn new(
        [plain_flag, tls_flag]: [&str; 2],
        plain: &str,
        tls: Option<&str>,
    ) -> Result<Self, Failure> {
        let is_off = is_off(plain);
        if is_off && tls.is_none() {
            return Err(Failure::usage(format!(
                "{plain_flag} off leaves no way in; give {tls_flag} host:port, too"
            )));
        }
        Ok(Self {
            plain: (!is_off).then(|| listen(plain_flag, plain)).transpose()?,
            tls: tls.map(|address| listen(tls_flag, address)).transpose()?,
        })
    }

    /// The Sentinel port, if there is one. It speaks TLS if `resp` has no plaintext port.
    pub(super) fn sentinel(address: &str, resp: &Self) -> Result<Option<Self>, Failure> {
        if is_off(address) {
            return Ok(None);
        }
        let listener = Some(listen("--sentinel", address)?);
        Ok(Some(match resp.plain {
            Some(_) => Self { plain: listener, tls: None },
            None => Self { plain: None, tls: listener },
        }))
    }

    /// The address that others are told.
    pub(super) fn local_addr(&self) -> std::io::Result<SocketAddr> {
        let listener = self.plain.as_ref().or(self.tls.as_ref());
        listener.ok_or(std::io::ErrorKind::NotConnected)?.local_addr()
    }

    /// Opens them. Who comes to TLS without it is told `wrong_door`.
    #[cfg_attr(
        not(feature = "tls"),
        expect(unused_variables, unreachable_code, reason = "there are no certificates")
    )]
    pub(super) fn open(self, client_auth: bool, wrong_door: &'static str) -> std::io::Result<Doors> {
        let open =
            |listener: Option<TcpListener>| listener.map(tokio::net::TcpListener::from_std).transpose();
        let doors = Doors::new(open(self.plain)?);
        Ok(match (open(self.tls)?, tls::own()) {
            (Some(listener), Some(own)) => doors.with_tls(listener, own.clone(), client_auth, wrong_door),
            _ => doors,
        })
    }
}

pub(super) fn is_off(address: &str) -> bool {
    matches!(address, "" | "off")
}

fn listen(flag: &str, address: &str) -> Result<TcpListener, Failure> {
    let resolved: Vec<SocketAddr> = address
        .to_socket_addrs()
        .map_err(|error| {
            Failure::usage(format!(
                "{flag} {address} is no address ({error}); write host:port, as in 127.0.0.1:7001"
            ))
        })?
        .collect();
    let listener = TcpListener::bind(&resolved[..]).map_err(|error| {
        Failure::error(format!(
            "cannot listen on {flag} {address}: {error}; stop what uses it or choose another address"
        ))
    })?;
    // Many clients come at once when a node is started again or another one has stopped. The system lowers this to what it
    // allows (net.core.somaxconn).
    let _ = rustix::net::listen(&listener, i32::MAX);
    listener.set_nonblocking(true).map_err(|error| Failure::error(format!("{flag} {address}: {error}")))?;
    Ok(listener)
}
