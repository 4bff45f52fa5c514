//! How nodes reach each other: in the clear, or with TLS. A cluster that goes from one to the other does it in steps: first
//! every node accepts both and calls with TLS if the other side speaks it, then TLS is required.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{net::TcpStream, time::timeout};

use super::{
    Answer, Introduction, Stream,
    handshake::{self, HandshakeError},
    shared::Warnings,
};
use crate::tls::MutualTls;
#[cfg(feature = "tls")]
use crate::tls::{Credentials, TlsError};

/// How a node reaches the others, and they reach it. The default is in the clear. Clones count together.
#[derive(Clone, Debug, Default)]
pub struct Security {
    pub(super) tls: Option<MutualTls>,
    in_the_clear: Arc<AtomicUsize>,
    warnings: Arc<Warnings>,
}

/// A connection between nodes in the clear, as long as it is open.
#[derive(Debug)]
pub(super) struct InTheClear(Arc<AtomicUsize>);

impl Drop for InTheClear {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Security {
    /// TLS, where both sides show a certificate from an authority that the other one trusts. With a `name` every node's
    /// certificate must be for that, too; else for the host where the node is called.
    ///
    /// Unless TLS `is_required`, nodes without it are let in, and called without it: that is for the time while a cluster is
    /// changed over, and stops nobody who can read and change what is on its way.
    ///
    /// # Errors
    ///
    /// The credentials lack a certificate or authorities, or no certificate can have this name.
    #[cfg(feature = "tls")]
    pub fn tls(credentials: Credentials, name: Option<String>, is_required: bool) -> Result<Self, TlsError> {
        Ok(Self { tls: Some(MutualTls::new(credentials, name, is_required)?), ..Self::default() })
    }

    /// How many connections with other nodes are open in the clear. When that is 0 on every node of a cluster, TLS can be
    /// required.
    pub fn connections_in_the_clear(&self) -> usize {
        self.in_the_clear.load(Relaxed)
    }

    /// As [`introduction`](super::introduction), reached in this way.
    ///
    /// # Errors
    ///
    /// As there.
    pub async fn introduction(&self, address: &str, timeout: Duration) -> io::Result<Introduction> {
        self.who_is_at(address, timeout).await.map(|answer| answer.introduction)
    }

    /// As [`who_is_at`](super::who_is_at), reached in this way.
    ///
    /// # Errors
    ///
    /// As there.
    pub async fn who_is_at(&self, address: &str, limit: Duration) -> io::Result<Answer> {
        let ask = |mut stream: Stream| async move { handshake::ask(&mut stream).await };
        match timeout(limit, self.reach(address, ask)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(HandshakeError::Io(error))) => Err(error),
            Ok(Err(HandshakeError::Refused(why))) => {
                Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
            }
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Connects to a node and begins to talk; in the clear if it does not come to that with TLS and need not.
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
        let begun = match tls.connect(socket, address).await {
            Ok(stream) => begin(stream).await,
            Err(error) => Err(error.into()),
        };
        match begun {
            Err(HandshakeError::Io(error)) if !tls.is_required() => {
                let why = error.to_string();
                self.warnings
                    .warn_once(&why, &format!("{address} is not reached with TLS, trying without: {why}"));
                begin(connect(address).await?.into()).await
            }
            Err(HandshakeError::Io(error)) => {
                Err(io::Error::new(error.kind(), format!("no connection with TLS: {error}")).into())
            }
            begun => begun,
        }
    }

    /// Lets somebody in who has called, as far as the connection goes.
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
        let (mut stream, objection) = if first == [handshake::TLS_HANDSHAKE] {
            let stream = tls
                .accept(socket)
                .await
                .map_err(|error| HandshakeError::Refused(format!("no connection with TLS: {error}")))?;
            let objection = tls.check_is_node(&stream, clients).err();
            (stream, objection)
        } else {
            let is_refused = tls.is_required();
            (
                socket.into(),
                is_refused.then(|| "the caller does not speak TLS, which this node requires".into()),
            )
        };
        match objection {
            None => Ok(stream),
            Some(why) => handshake::refuse(&mut stream, why).await,
        }
    }

    /// Counts a connection if it is in the clear.
    pub(super) fn note(&self, stream: &Stream) -> Option<InTheClear> {
        (!stream.is_encrypted()).then(|| {
            self.in_the_clear.fetch_add(1, Relaxed);
            InTheClear(Arc::clone(&self.in_the_clear))
        })
    }
}

pub(crate) async fn connect(address: &str) -> io::Result<TcpStream> {
    let socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    Ok(socket)
}
