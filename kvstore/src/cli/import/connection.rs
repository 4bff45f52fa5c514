//! A blocking connection to a source.

use std::{
    io::{self, BufRead, Read},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use bytes::{Buf, BytesMut};
use paxos_transports::tcp::Stream;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    runtime::{Builder, Runtime},
};

use super::{info::Info, url::Url};
use crate::{
    net::{self, ErrorCode, Login},
    resp::{Value, write::command},
};

const READ_BYTES: usize = 64 << 10;

/// Exchanges commands and replies, and gives raw access to the bytes that follow `SYNC`.
pub(super) struct Connection {
    /// The limit for each read and write.
    pub(super) timeout: Duration,
    stream: Stream,
    buffer: BytesMut,
    /// TLS is only available as an asynchronous stream.
    runtime: Runtime,
}

impl Connection {
    /// Connects and logs in as the URL says. The target's credentials are never sent to a source.
    pub(super) fn open(url: &Url, timeout: Duration) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let anonymous = net::without_default_login(&url.to_string());
        let stream = block_on(&runtime, timeout, net::connect(&anonymous)).context("cannot connect")?;
        let mut connection = Self { timeout, stream, buffer: BytesMut::new(), runtime };
        if let Some(Login { user, secret }) = &url.login {
            let mut reply = connection.call(&["AUTH", user, &secret.0])?;
            // Redis 5 and many proxies only know `AUTH` without a user.
            if user == "default"
                && matches!(&reply, Value::Error(error) if ErrorCode::of(error) == ErrorCode::Generic)
            {
                reply = connection.call(&["AUTH", &secret.0])?;
            }
            if let Value::Error(error) = reply {
                // An "unknown command" reply quotes the arguments, so cut them off to hide the password.
                bail!("cannot log in: {}", error.split(", with args").next().unwrap_or_default());
            }
        }
        Ok(connection)
    }

    /// Sends a command and returns its reply, which may be an error.
    pub(super) fn call(&mut self, args: &[&str]) -> io::Result<Value> {
        self.send_command(args)?;
        self.reply()
    }

    pub(super) fn send_command(&mut self, args: &[&str]) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        command(&mut bytes, &args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>());
        self.send(&bytes)
    }

    pub(super) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        block_on(&self.runtime, self.timeout, self.stream.write_all(bytes))
    }

    pub(super) fn reply(&mut self) -> io::Result<Value> {
        loop {
            if let Some(value) = Value::take(&mut self.buffer).map_err(io::Error::other)? {
                return Ok(value);
            }
            if self.receive(self.timeout)? == 0 {
                return Err(closed());
            }
        }
    }

    /// A section of `INFO`; `None` if the command is not allowed.
    pub(super) fn info(&mut self, section: &str) -> io::Result<Option<Info>> {
        let reply @ Value::Bulk(_) = self.call(&["INFO", section])? else { return Ok(None) };
        Ok(Some(Info::parse(&reply.to_text())))
    }

    /// Takes the bytes that have arrived. Fails with `TimedOut` if none arrive within `wait`; the connection
    /// then remains usable.
    pub(super) fn poll(&mut self, wait: Duration) -> io::Result<BytesMut> {
        if self.buffer.is_empty() && self.receive(wait)? == 0 {
            return Err(closed());
        }
        Ok(self.buffer.split())
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<usize> {
        self.buffer.reserve(READ_BYTES);
        block_on(&self.runtime, timeout, self.stream.read_buf(&mut self.buffer))
    }
}

impl BufRead for Connection {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.buffer.is_empty() {
            self.receive(self.timeout)?;
        }
        Ok(&self.buffer)
    }

    fn consume(&mut self, count: usize) {
        self.buffer.advance(count);
    }
}

impl Read for Connection {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = Read::read(&mut self.fill_buf()?, into)?;
        self.consume(count);
        Ok(count)
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection")
}

fn block_on<T>(runtime: &Runtime, limit: Duration, io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let outcome = runtime.block_on(async { tokio::time::timeout(limit, io).await });
    outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
