//! A Redis client, used by the command line and by nodes that call each other.

use std::{io, time::Duration};

use bytes::BytesMut;
use futures_util::StreamExt as _;
use paxos_server::{
    admin::{CallFailure, FailureKind},
    internal::host,
    net::Duplex,
};
use paxos_transports::tcp::Stream;
use serde::de::DeserializeOwned;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::TcpStream,
};
use tokio_util::codec::{Decoder, FramedRead};

use super::{
    address::{TLS_SCHEME, redact},
    error_code::{ErrorCode, TOO_MANY_CLIENTS},
    login::{Login, NODE_USER, default_login, split_login},
    tls,
};
use crate::resp::{Value, write::command};

/// Why a command got no reply.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// Connecting or logging in failed. The command was not sent.
    #[error("cannot connect to {address}: {cause}")]
    Connect {
        /// The server's address, without the login.
        address: String,
        /// The underlying error.
        cause: io::Error,
    },
    /// The connection failed or timed out. The command may or may not have been executed.
    #[error("no reply from {address}: {cause}")]
    NoReply {
        /// The server's address, without the login.
        address: String,
        /// The underlying error.
        cause: io::Error,
    },
}

impl ClientError {
    /// The prefix of the server's reply, if the server rejected the login.
    pub fn code(&self) -> Option<ErrorCode> {
        self.login_reply().map(ErrorCode::of)
    }

    fn login_reply(&self) -> Option<&str> {
        let Self::Connect { cause, .. } = self else { return None };
        cause.get_ref()?.downcast_ref().map(|LoginRejected(reply)| &**reply)
    }
}

/// Why a command that replies with JSON, such as `KV.STATUS`, has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{0}")]
    Reply(String),
    #[error("the node runs an incompatible version: {0}")]
    Json(#[from] serde_json::Error),
}

impl CallError {
    /// The prefix of the server's reply; `None` if there was no reply.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Client(error) => error.code(),
            Self::Reply(error) => Some(ErrorCode::of(error)),
            Self::Json(_) => Some(ErrorCode::Other),
        }
    }

    /// Whether the node has refused the connection, before the handshake, or in reply to the login or the first command.
    fn is_client_limit(&self) -> bool {
        let reply = match self {
            Self::Client(ClientError::Connect { cause, .. })
                if cause.get_ref().and_then(|it| it.downcast_ref::<HandshakeRefused>()).is_some() =>
            {
                return true;
            }
            Self::Client(error) => error.login_reply(),
            Self::Reply(reply) => Some(&**reply),
            Self::Json(_) => None,
        };
        reply.and_then(|reply| reply.strip_prefix("ERR ")) == Some(TOO_MANY_CLIENTS)
    }
}

/// The message of `error`, with advice if it concerns the login or the limit on clients.
pub(crate) fn explain(error: &CallError) -> String {
    let advice = match error.code() {
        Some(ErrorCode::NoAuth) => "set --password-file FILE or KVSTORE_PASSWORD, and --user if needed",
        Some(ErrorCode::WrongPass) => "check --user, and --password-file or KVSTORE_PASSWORD",
        _ if error.is_client_limit() => "close connections to the node, or raise its --max-clients",
        _ => return error.to_string(),
    };
    format!("{}: {advice}", error.to_string().trim_end_matches('.'))
}

impl From<CallError> for CallFailure {
    fn from(error: CallError) -> Self {
        let kind = match (&error, error.code()) {
            (CallError::Client(ClientError::NoReply { cause, .. }), _) => match cause.kind() {
                io::ErrorKind::TimedOut => FailureKind::TimedOut,
                _ => FailureKind::Disconnected,
            },
            (_, Some(ErrorCode::NoAuth)) => FailureKind::PasswordRequired,
            (_, Some(ErrorCode::WrongPass)) => FailureKind::WrongPassword,
            (_, Some(ErrorCode::NoPerm)) => FailureKind::PermissionDenied,
            (_, Some(ErrorCode::Unavailable)) => FailureKind::Unavailable,
            _ if error.is_client_limit() => FailureKind::ClientLimit,
            // This includes other errors during the login, which another node may accept.
            (CallError::Client(_), _) => FailureKind::Unreachable,
            _ => FailureKind::Rejected,
        };
        Self::new(kind, explain(&error))
    }
}

pub(crate) fn from_json<T: DeserializeOwned>(reply: Value) -> Result<T, CallError> {
    let Value::Bulk(json) = reply else { return Err(CallError::Reply(reply.to_text())) };
    Ok(serde_json::from_slice(&json)?)
}

/// The error reply to `AUTH`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LoginRejected(String);

/// A node cannot send its error before the TLS handshake, so it closes the connection if it has no place for one.
#[derive(Debug, thiserror::Error)]
#[error("the node has closed the connection before the TLS handshake, as it does at its limit on clients")]
struct HandshakeRefused;

impl HandshakeRefused {
    fn detect(error: io::Error) -> io::Error {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        match error.kind() {
            kind @ (BrokenPipe | ConnectionReset | UnexpectedEof) => io::Error::new(kind, Self),
            _ => error,
        }
    }
}

fn explain_implied_tls(error: io::Error) -> io::Error {
    if error.kind() != io::ErrorKind::InvalidData {
        return error;
    }
    let advice = "with --tls-ca, host:port means TLS, and redis://host:port plaintext";
    io::Error::new(error.kind(), format!("{error} ({advice})"))
}

/// A connection to one server.
#[derive(Debug)]
pub struct Client {
    address: String,
    timeout: Duration,
    connection: Connection<Box<dyn Duplex>>,
}

impl Client {
    /// Connects to `host:port`, or with TLS to `rediss://host:port`. Uses the login in the address
    /// (`redis://user:password@host:port`), or else the process's default login. `timeout` applies to
    /// connecting and to each later call.
    pub async fn connect(address: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect_as(address, None, timeout).await
    }

    /// Like [`connect`](Self::connect), but `login` takes precedence over any other login.
    pub async fn connect_as(
        address: &str,
        login: Option<&Login>,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let opened = within(timeout, Connection::open(address, login)).await;
        let connection = opened.map_err(|cause| ClientError::Connect { address: redact(address), cause })?;
        Ok(Self::over(Box::new(connection.0.into_inner()), address, timeout))
    }

    /// A client on a connection that is logged in, and has no unread replies.
    pub(crate) fn over(stream: Box<dyn Duplex>, address: &str, timeout: Duration) -> Self {
        Self {
            address: redact(address),
            timeout,
            connection: Connection(FramedRead::new(stream, ReplyDecoder)),
        }
    }

    /// The server's address, without the login.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Sets the timeout of later calls.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Sends one command and returns its reply, which may be an error reply.
    pub async fn call(&mut self, args: &[&[u8]]) -> Result<Value, ClientError> {
        let reply = within(self.timeout, self.connection.call(args)).await;
        reply.map_err(|cause| ClientError::NoReply { address: self.address.clone(), cause })
    }

    /// Sends a pipeline of `count` encoded commands and passes each reply to `on_reply`.
    pub async fn exchange(
        &mut self,
        bytes: &[u8],
        count: usize,
        mut on_reply: impl FnMut(Value),
    ) -> Result<(), ClientError> {
        let exchange = async {
            self.connection.0.get_mut().write_all(bytes).await?;
            for _ in 0..count {
                on_reply(self.connection.reply().await?);
            }
            Ok(())
        };
        // Allow one more timeout period per 4 MiB sent, because a single value can be hundreds of MiB.
        let outcome = within(self.timeout.saturating_mul(1 + (bytes.len() >> 22) as u32), exchange).await;
        outcome.map_err(|cause| ClientError::NoReply { address: self.address.clone(), cause })
    }
}

/// Connects and logs in like [`Client::connect`], but returns the raw stream and has no timeout.
pub(crate) async fn connect(address: &str) -> io::Result<Stream> {
    Ok(Connection::open(address, None).await?.0.into_inner())
}

#[derive(Debug)]
struct Connection<S>(FramedRead<S, ReplyDecoder>);

impl Connection<Stream> {
    async fn open(address: &str, login: Option<&Login>) -> io::Result<Self> {
        let (url, login_in_url) = split_login(address).map_err(io::Error::other)?;
        let is_implied = !url.contains("://") && tls::is_default();
        let tls_address = url.strip_prefix(TLS_SCHEME).or(is_implied.then_some(&url));
        let address = tls_address.or(url.strip_prefix("redis://")).unwrap_or(&url).trim_end_matches('/');
        if address.contains("://") {
            let advice = "write host:port or redis://host:port, or rediss://host:port for TLS";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, advice));
        }
        let socket = TcpStream::connect(address).await?;
        let _ = socket.set_nodelay(true);
        let stream = match (tls_address, tls::certificates()) {
            (None, _) => socket.into(),
            (Some(_), Some(certificates)) => {
                let connected =
                    certificates.connect(socket, host(address)).await.map_err(HandshakeRefused::detect);
                connected.map_err(|error| if is_implied { explain_implied_tls(error) } else { error })?
            }
            (Some(_), None) => return Err(io::Error::other("TLS needs --tls-ca FILE, the CAs to trust")),
        };
        let mut connection = Self(FramedRead::new(stream, ReplyDecoder));
        let login = login.or(login_in_url.as_ref()).or(default_login());
        if let Some(Login { user, secret }) = login.filter(|login| !login.is_anonymous()) {
            let mut reply = connection.call(&[b"AUTH", user.as_bytes(), secret.0.as_bytes()]).await?;
            // A node lacks that login if it runs release 0.3.0, or has yet to get the password.
            if user == NODE_USER
                && matches!(&reply, Value::Error(it) if ErrorCode::of(it) == ErrorCode::WrongPass)
            {
                reply = connection.call(&[b"AUTH", b"default", secret.0.as_bytes()]).await?;
            }
            if let Value::Error(reply) = reply {
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, LoginRejected(reply)));
            }
        } else if tls_address.is_some() {
            // In TLS 1.3, only the first read shows whether the server accepted the client's certificate.
            connection.call(&[b"PING"]).await?;
        }
        Ok(connection)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    async fn call(&mut self, args: &[&[u8]]) -> io::Result<Value> {
        let mut bytes = BytesMut::new();
        command(&mut bytes, args);
        self.0.get_mut().write_all(&bytes).await?;
        self.reply().await
    }

    async fn reply(&mut self) -> io::Result<Value> {
        self.0.next().await.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
    }
}

#[derive(Debug)]
struct ReplyDecoder;

impl Decoder for ReplyDecoder {
    type Item = Value;
    type Error = io::Error;

    fn decode(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Value>> {
        if buffer.starts_with(b"HTTP/") {
            return Err(io::Error::other(
                "that port speaks HTTP; give the address in a node's --resp or --tls-resp",
            ));
        }
        Value::take(buffer).map_err(io::Error::other)
    }

    /// A truncated reply ends the stream, like any other closed connection.
    fn decode_eof(&mut self, buffer: &mut BytesMut) -> io::Result<Option<Value>> {
        self.decode(buffer)
    }
}

async fn within<T>(limit: Duration, io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(limit, io).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_errors_name_the_flags_to_check() {
        let explain_reply = |reply: &str| explain(&CallError::Reply(reply.into()));
        let text = explain_reply("NOAUTH Authentication required.");
        assert!(text.starts_with("NOAUTH Authentication required: set --password-file FILE"), "{text}");
        assert!(explain_reply("WRONGPASS invalid.").contains("check --user"));
        assert_eq!(explain_reply("ERR no such key NOAUTH ."), "ERR no such key NOAUTH .");
    }
}
