//! A client of the Redis protocol, for the command line and the benchmark.

mod login;

use std::{io, time::Duration};

use bytes::BytesMut;
use paxos_transports::tcp::Stream;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

pub use self::login::{Login, LoginOptions, install};
pub(crate) use self::login::{VARIABLE, split};
pub use crate::resp::write::command;
use crate::{resp::Value, tls};

/// Why a command has no reply.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// No connection: the command was not sent.
    #[error("cannot connect to {address}: {cause}")]
    Connect {
        /// Where to.
        address: String,
        /// What the system said.
        cause: io::Error,
    },
    /// The connection broke, or no reply came in time: whether the command was carried out is unknown.
    #[error("no reply from {address}: {cause}")]
    NoReply {
        /// From where.
        address: String,
        /// What the system said.
        cause: io::Error,
    },
}

/// Connects to `host:port` in the clear, or with TLS if that is written `rediss://host:port`. Logs in as the address says,
/// `redis://user:secret@host:port`, or else as this process was told to, if it was.
///
/// # Errors
///
/// Nobody listens there, TLS does not come about, or the server does not know the user or the password.
pub async fn connect(address: &str) -> io::Result<Stream> {
    connect_as(address, None).await
}

/// As [`connect`], but logs in as somebody who is given.
async fn connect_as(address: &str, given: Option<&Login>) -> io::Result<Stream> {
    let (address, named) = split(address).map_err(io::Error::other)?;
    let (place, is_tls) = match address.strip_prefix(tls::SCHEME) {
        Some(place) => (place, true),
        None => (address.strip_prefix("redis://").unwrap_or(&address), false),
    };
    let place = place.trim_end_matches('/');
    if place.contains("://") {
        let why = "write host:port or redis://host:port, and with TLS rediss://host:port";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    let socket = TcpStream::connect(place).await?;
    let _ = socket.set_nodelay(true);
    let mut stream = if is_tls {
        let own = tls::own()
            .ok_or_else(|| io::Error::other("say with --tls-ca FILE which authorities to trust"))?;
        own.connect(socket, place.rsplit_once(':').map_or(place, |(host, _)| host)).await?
    } else {
        Stream::from(socket)
    };
    let login = given.or(named.as_ref()).or(login::own());
    if let Some(Login { user, secret }) = login.filter(|login| !login.is_nobody()) {
        let answer = ask(&mut stream, &[b"AUTH", user.as_bytes(), secret.0.as_bytes()]).await?;
        if let Value::Error(why) = answer {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
    } else if is_tls {
        // Only an answer shows that the other side takes this one's certificate, or wants none.
        ask(&mut stream, &[b"PING"]).await?;
    }
    Ok(stream)
}

/// Sends the first command on a connection and waits for its reply.
async fn ask(stream: &mut Stream, args: &[&[u8]]) -> io::Result<Value> {
    let mut bytes = BytesMut::new();
    command(&mut bytes, args);
    stream.write_all(&bytes).await?;
    bytes.clear();
    loop {
        if let Some(answer) = Value::take(&mut bytes).map_err(io::Error::other)? {
            return Ok(answer);
        }
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// An address without the password that may stand in it.
pub fn shown(address: &str) -> String {
    // A list of addresses is cut at commas, those in passwords too: what is no port may be the beginning of one.
    let is_cut = |shown: &str| {
        let port = shown.split_once("://").and_then(|(_, place)| place.rsplit_once(':'));
        port.is_some_and(|(_, port)| port.trim_end_matches('/').parse::<u16>().is_err())
    };
    let shown = split(address).ok().map(|(shown, _)| shown).filter(|shown| !is_cut(shown));
    shown.unwrap_or_else(|| "(an address with a login)".into())
}

/// The address of a server that is none of the cluster's: it is told no password but one that stands in the address.
pub fn stranger(address: &str) -> String {
    let (scheme, place) = address.split_once("://").unwrap_or(("redis", address));
    if place.contains('@') { address.to_owned() } else { format!("{scheme}://:@{place}") }
}

/// The address of another server of a cluster, reached in the same way as this one.
pub fn beside(endpoint: &str, other: &str) -> String {
    let place = endpoint.trim_end_matches('/').rfind(['@', '/']).map_or(0, |at| at + 1);
    format!("{}{other}", &endpoint[..place])
}

/// One connection.
#[derive(Debug)]
pub struct Client {
    address: String,
    timeout: Duration,
    stream: Stream,
    buffer: BytesMut,
}

impl Client {
    /// Connects as [`connect`] does; `timeout` is for connecting and then for every reply.
    pub async fn connect(address: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect_as(address, None, timeout).await
    }

    /// As [`connect`](Self::connect), but logs in as somebody who is given.
    pub async fn connect_as(
        address: &str,
        login: Option<&Login>,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let connected = within(timeout, connect_as(address, login)).await;
        let stream = connected.map_err(|cause| ClientError::Connect { address: shown(address), cause })?;
        Ok(Self { address: shown(address), timeout, stream, buffer: BytesMut::new() })
    }

    /// Where the connection leads.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// From now on every reply may take this long.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sends one command and waits for its reply.
    pub async fn call(&mut self, args: &[&[u8]]) -> Result<Value, ClientError> {
        let mut bytes = BytesMut::new();
        command(&mut bytes, args);
        let mut reply = Value::Null;
        self.exchange(&bytes, 1, |value| reply = value).await?;
        Ok(reply)
    }

    /// Sends `bytes`, which hold `count` commands, and hands each reply to `take`.
    pub async fn exchange(
        &mut self,
        bytes: &[u8],
        count: usize,
        mut take: impl FnMut(Value),
    ) -> Result<(), ClientError> {
        let exchange = async {
            self.stream.write_all(bytes).await?;
            for _ in 0..count {
                let value = loop {
                    let taken = Value::take(&mut self.buffer);
                    if let Some(value) = taken.map_err(io::Error::other)? {
                        break value;
                    }
                    self.buffer.reserve(16 << 10);
                    if self.stream.read_buf(&mut self.buffer).await? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                };
                take(value);
            }
            Ok(())
        };
        let outcome = within(self.timeout, exchange).await;
        outcome.map_err(|cause| ClientError::NoReply { address: self.address.clone(), cause })
    }
}

async fn within<T>(limit: Duration, io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, io).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
