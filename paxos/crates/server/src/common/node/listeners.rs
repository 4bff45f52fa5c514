//! Binds the plaintext and TLS ports of one protocol.

use std::net::SocketAddr;

use super::error::StartError;
use crate::common::{
    net::{Acceptor, ListenerSet},
    platform::Platform,
};

/// The listeners of one service, and the addresses that they are bound to.
pub struct BoundService {
    pub listeners: ListenerSet,
    pub plain: Option<SocketAddr>,
    pub tls: Option<SocketAddr>,
}

/// A flag, and the address that it gives.
type Setting<'a> = (&'static str, Option<&'a String>);

impl BoundService {
    pub fn bind(
        platform: &dyn Platform,
        plain: Setting<'_>,
        tls: Setting<'_>,
        acceptor: Option<Acceptor>,
    ) -> Result<Self, StartError> {
        let mut listeners = ListenerSet::default();
        let mut bind = |(flag, address): Setting<'_>, acceptor| {
            let Some(address) = address else { return Ok(None) };
            let bound = platform.listen(address, acceptor);
            let (listener, local) =
                bound.map_err(|error| StartError::Listen(flag, address.clone(), error))?;
            listeners.push(listener);
            Ok::<_, StartError>(Some(local))
        };
        let plain = bind(plain, None)?;
        let tls = if acceptor.is_some() { bind(tls, acceptor)? } else { None };
        Ok(Self { listeners, plain, tls })
    }

    pub fn main_address(&self) -> Option<SocketAddr> {
        self.plain.or(self.tls)
    }
}
