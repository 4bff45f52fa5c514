//! The password and TLS between nodes. A running cluster migrates to TLS in two steps: first every node accepts both
//! and prefers TLS, then every node requires TLS.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{Answer, Introduction, Stream, handshake, warnings::Warnings};
#[cfg(feature = "tls")]
use crate::tls::{Credentials, Requirement, TlsError};
use crate::{
    socket::{
        Backoff, connect,
        keyring::{Keyed, Keyring},
        verdict::{self, HandshakeError},
    },
    tls::MutualTls,
};

/// The delays between attempts to replace plaintext with TLS. They grow, because a peer without TLS refuses each one.
const MIN_TLS_RETRY: Duration = Duration::from_secs(1);
const MAX_TLS_RETRY: Duration = Duration::from_secs(30);

/// How connections between nodes are secured. The default is plaintext without a password, which admits anyone. Clones
/// share one count of plaintext connections.
#[derive(Clone, Debug, Default)]
pub struct Security {
    pub(super) tls: Option<MutualTls>,
    pub(super) keyring: Keyring,
    plaintext: Arc<AtomicUsize>,
    warnings: Arc<Warnings>,
}

/// Counts one plaintext connection until dropped.
#[derive(Debug)]
pub(super) struct PlaintextGuard(Arc<AtomicUsize>);

impl Drop for PlaintextGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Keyed for Security {
    fn with_keyring(self, keyring: Keyring) -> Self {
        Self { keyring, ..self }
    }

    fn keyring(&self) -> &Keyring {
        &self.keyring
    }
}

impl Security {
    /// Mutual TLS. Every node's certificate must be valid for `name`, or, if that is `None`, for the host at
    /// which the node is dialed.
    ///
    /// If `is_required` is false, plaintext is accepted, and used until TLS works. That is only for migration,
    /// and gives no protection against an active attacker.
    ///
    /// # Errors
    ///
    /// The credentials lack a certificate or CAs, or `name` is not a valid DNS name or IP address.
    #[cfg(feature = "tls")]
    pub fn tls(credentials: Credentials, name: Option<String>, is_required: bool) -> Result<Self, TlsError> {
        let tls = MutualTls::new(credentials.clone(), name.clone(), is_required)?;
        credentials.require([Requirement::ServerAuth, Requirement::ClientAuth, Requirement::Trust]);
        credentials.require(name.map(Requirement::NodeName));
        Ok(Self { tls: Some(tls), ..Self::default() })
    }

    /// Talks only to nodes that prove `password`, and to [clients](crate::client) that prove it or have a certificate.
    /// The password is never sent. Without TLS, an attacker on the network path can still read and alter the traffic.
    #[must_use]
    pub fn with_password(self, password: &str) -> Self {
        self.with_keyring(Keyring::of(password))
    }

    /// The number of open plaintext connections with other nodes. Once it is 0 on every node, TLS can be
    /// required.
    pub fn plaintext_connections(&self) -> usize {
        self.plaintext.load(Relaxed)
    }

    /// Like [`introduction`](super::introduction), with these settings.
    ///
    /// # Errors
    ///
    /// See [`introduction`](super::introduction).
    pub async fn introduction(&self, address: &str, timeout: Duration) -> io::Result<Introduction> {
        self.who_is_at(address, timeout).await.map(|answer| answer.introduction)
    }

    /// Like [`who_is_at`](super::who_is_at), with these settings.
    ///
    /// # Errors
    ///
    /// See [`introduction`](super::introduction).
    pub async fn who_is_at(&self, address: &str, limit: Duration) -> io::Result<Answer> {
        let ask = |mut stream: Stream| async move { handshake::ask(&mut stream, &self.keyring).await };
        match timeout(limit, self.reach(address, ask)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(HandshakeError::Io(error))) => Err(error),
            Ok(Err(refusal)) => Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal.to_string())),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Connects to a node and runs `begin`. Falls back to plaintext if TLS fails and is not required.
    pub(super) async fn reach<T, B>(
        &self,
        address: &str,
        begin: impl Fn(Stream) -> B,
    ) -> Result<T, HandshakeError>
    where
        B: Future<Output = Result<T, HandshakeError>>,
    {
        let socket = connect(address).await?;
        let Some(tls) = &self.tls else {
            return begin(socket.into()).await;
        };
        let connected = match tls.connect(socket, address).await {
            Ok(stream) => begin(stream).await,
            Err(error) => Err(error.into()),
        };
        match connected {
            Err(HandshakeError::Io(error)) if !tls.is_required() => {
                let why = error.to_string();
                self.warnings.warn_once(
                    &why,
                    &format!("{address} is unreachable with TLS, falling back to plaintext: {why}"),
                );
                begin(connect(address).await?.into()).await
            }
            Err(HandshakeError::Io(error)) => {
                Err(io::Error::new(error.kind(), format!("TLS handshake failed: {error}")).into())
            }
            connected => connected,
        }
    }

    /// Returns when a TLS handshake with `address` succeeds within `limit`. Never returns if TLS is off.
    pub(super) async fn until_tls_works(&self, address: &str, limit: Duration) {
        let Some(tls) = &self.tls else { return std::future::pending().await };
        let probe = async || -> Result<Answer, HandshakeError> {
            let mut stream = tls.connect(connect(address).await?, address).await?;
            // In TLS 1.3, only the first answer shows that the peer has accepted this side's certificate.
            handshake::ask(&mut stream, &self.keyring).await
        };
        let mut backoff = Backoff::new(MIN_TLS_RETRY, MAX_TLS_RETRY);
        loop {
            sleep(backoff.next()).await;
            if let Ok(Ok(_)) = timeout(limit, probe()).await {
                return;
            }
        }
    }

    /// Applies the TLS policy to an incoming peer connection.
    pub(super) async fn admit(
        &self,
        socket: TcpStream,
        clients: Option<&MutualTls>,
    ) -> Result<Stream, HandshakeError> {
        let Some(tls) = &self.tls else {
            return Ok(socket.into());
        };
        let mut first = [0];
        socket.peek(&mut first).await?;
        let (mut stream, rejection) = if first == [handshake::TLS_HANDSHAKE] {
            let stream = tls
                .accept(socket)
                .await
                .map_err(|error| HandshakeError::Refused(format!("TLS handshake failed: {error}")))?;
            let rejection = tls.check_is_node(&stream, clients).err();
            (stream, rejection)
        } else {
            let is_refused = tls.is_required();
            (
                socket.into(),
                is_refused.then(|| "the caller does not speak TLS, which this node requires".into()),
            )
        };
        match rejection {
            None => Ok(stream),
            Some(why) => verdict::refuse(&mut stream, why).await,
        }
    }

    /// Counts `stream` if it is plaintext.
    pub(super) fn note(&self, stream: &Stream) -> Option<PlaintextGuard> {
        (!stream.is_encrypted()).then(|| {
            self.plaintext.fetch_add(1, Relaxed);
            PlaintextGuard(Arc::clone(&self.plaintext))
        })
    }
}
