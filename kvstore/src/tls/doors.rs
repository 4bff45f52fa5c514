//! Where somebody is let in: in the clear, with TLS, or both side by side.

use std::{future::pending, io, net::SocketAddr, time::Duration};

use paxos_transports::tcp::Stream;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::Certificates;

/// How long somebody may take to begin with TLS.
const GREETING_WITHIN: Duration = Duration::from_secs(3);
/// What every connection with TLS begins with.
const TLS_HANDSHAKE: u8 = 0x16;

/// How somebody has come to a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Door {
    /// In the clear.
    #[default]
    Plain,
    /// With TLS.
    Tls,
}

/// One or two addresses that lead to the same service.
#[derive(Debug)]
pub struct Doors {
    plain: Option<TcpListener>,
    tls: Option<(TcpListener, Lock)>,
}

/// What TLS takes.
#[derive(Clone, Debug)]
struct Lock {
    certificates: Certificates,
    must_be_certified: bool,
    /// Told to those who speak no TLS, in the words of the service.
    wrong_door: &'static str,
}

impl From<TcpListener> for Doors {
    fn from(plain: TcpListener) -> Self {
        Self { plain: Some(plain), tls: None }
    }
}

impl Doors {
    /// In the clear, if at all.
    pub fn new(plain: Option<TcpListener>) -> Self {
        Self { plain, tls: None }
    }

    /// Adds a door with TLS. `wrong_door` is told to those who come there without.
    #[must_use]
    pub fn with_tls(
        self,
        listener: TcpListener,
        certificates: Certificates,
        must_be_certified: bool,
        wrong_door: &'static str,
    ) -> Self {
        Self { tls: Some((listener, Lock { certificates, must_be_certified, wrong_door })), ..self }
    }

    /// The next who comes.
    ///
    /// # Errors
    ///
    /// As those of a listener.
    pub async fn accept(&self) -> io::Result<(Guest, SocketAddr)> {
        let plain = async {
            match &self.plain {
                Some(listener) => listener.accept().await,
                None => pending().await,
            }
        };
        let tls = async {
            match &self.tls {
                Some((listener, lock)) => Ok((listener.accept().await?, lock.clone())),
                None => pending::<io::Result<_>>().await,
            }
        };
        tokio::select! {
            accepted = plain => accepted.map(|(socket, peer)| (Guest { socket, lock: None }, peer)),
            accepted = tls => accepted.map(|((socket, peer), lock)| (Guest { socket, lock: Some(lock) }, peer)),
        }
    }
}

/// Somebody who has come, and may have to speak TLS first.
#[derive(Debug)]
pub struct Guest {
    socket: TcpStream,
    lock: Option<Lock>,
}

impl Guest {
    /// The connection, for its options and addresses.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Where the guest stands.
    pub fn door(&self) -> Door {
        if self.lock.is_some() { Door::Tls } else { Door::Plain }
    }

    /// Tells somebody who is turned away why, if that can be understood.
    pub fn turn_away(&self, why: &[u8]) {
        if self.lock.is_none() {
            let _ = self.socket.try_write(why);
        }
    }

    /// Begins with TLS, if that is spoken here.
    ///
    /// # Errors
    ///
    /// The guest speaks none, has no certificate that is wanted, or takes too long.
    pub async fn enter(self) -> io::Result<Stream> {
        let Self { socket, lock } = self;
        match lock {
            None => Ok(socket.into()),
            Some(lock) => timeout(GREETING_WITHIN, lock.open(socket)).await.unwrap_or_else(|_| {
                Err(io::Error::new(io::ErrorKind::TimedOut, "it did not begin with TLS in time"))
            }),
        }
    }
}

impl Lock {
    async fn open(self, socket: TcpStream) -> io::Result<Stream> {
        let mut first = [TLS_HANDSHAKE];
        socket.peek(&mut first).await?;
        if first == [TLS_HANDSHAKE] {
            return self.certificates.accept(socket, self.must_be_certified).await;
        }
        let _ = socket.try_write(self.wrong_door.as_bytes());
        // With something unread the connection would be reset, and the answer lost.
        let _ = socket.try_read(&mut [0; 4 << 10]);
        Err(io::Error::new(io::ErrorKind::InvalidData, "it does not speak TLS"))
    }
}
