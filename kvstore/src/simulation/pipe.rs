//! A client connection in memory, with small buffers and short reads.

use std::{
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use bytes::{Buf as _, BytesMut};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{lock::lock, trace::Trace};
use crate::net::{Accepted, Duplex, ListenerKind};

const BUFFER_BYTES: usize = 4 << 10;

/// Both directions, each indexed by the end that writes to it.
#[derive(Debug, Default)]
pub(super) struct Connection(Mutex<[Direction; 2]>);

#[derive(Debug, Default)]
struct Direction {
    bytes: BytesMut,
    is_closed: bool,
    /// The tasks that wait to read, to write, or for the close.
    waiting: Vec<Waker>,
}

impl Direction {
    fn wait<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        if !self.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
            self.waiting.push(context.waker().clone());
        }
        Poll::Pending
    }

    fn wake(&mut self) {
        self.waiting.drain(..).for_each(Waker::wake);
    }

    fn close(&mut self) {
        self.is_closed = true;
        self.wake();
    }
}

impl Connection {
    /// Ends the connection. If `loses_data`, the bytes in flight never arrive.
    pub(super) fn close(&self, loses_data: bool) {
        for direction in lock(&self.0).iter_mut() {
            if loses_data {
                direction.bytes.clear();
            }
            direction.close();
        }
    }
}

/// One end of a connection.
#[derive(Debug)]
pub(super) struct End {
    connection: Arc<Connection>,
    side: usize,
    /// Where written bytes are traced, and under which node.
    trace: Option<(Arc<Trace>, u64)>,
}

impl End {
    pub(super) fn pair(connection: &Arc<Connection>, trace: Option<(Arc<Trace>, u64)>) -> [Self; 2] {
        [0, 1].map(|side| Self { connection: Arc::clone(connection), side, trace: trace.clone() })
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.connection.close(false);
    }
}

impl Duplex for End {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let outgoing = &mut lock(&self.connection.0)[self.side];
        let written = &bytes[..bytes.len().min(BUFFER_BYTES - outgoing.bytes.len())];
        if outgoing.is_closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        } else if written.is_empty() && !bytes.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if let Some((trace, node)) = &self.trace {
            trace.add(*node, ["request", "reply"][self.side], written);
        }
        outgoing.bytes.extend_from_slice(written);
        outgoing.wake();
        Ok(written.len())
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outgoing = &mut lock(&self.connection.0)[self.side];
        if outgoing.is_closed || outgoing.bytes.len() < BUFFER_BYTES {
            Poll::Ready(Ok(()))
        } else {
            outgoing.wait(context)
        }
    }

    fn closed_by_peer(&self) -> BoxFuture<'_, ()> {
        Box::pin(poll_fn(|context| {
            let incoming = &mut lock(&self.connection.0)[1 - self.side];
            if incoming.is_closed { Poll::Ready(()) } else { incoming.wait(context) }
        }))
    }
}

impl AsyncRead for End {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let incoming = &mut lock(&self.connection.0)[1 - self.side];
        if incoming.bytes.is_empty() && !incoming.is_closed {
            return incoming.wait(context);
        }
        let mut count = incoming.bytes.len().min(into.remaining());
        if count > 1 && fastrand::u8(..8) == 0 {
            count = fastrand::usize(1..count);
        }
        into.put_slice(&incoming.bytes[..count]);
        incoming.bytes.advance(count);
        incoming.wake();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for End {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_writable(context).map(|_| self.try_write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock(&self.connection.0)[self.side].close();
        Poll::Ready(Ok(()))
    }
}

impl Accepted for End {
    fn kind(&self) -> ListenerKind {
        ListenerKind::Plain
    }

    fn local_address(&self) -> Option<SocketAddr> {
        None
    }

    fn descriptor(&self) -> i32 {
        -1
    }

    fn reject(&self, reply: &[u8]) {
        let _ = self.try_write(reply);
    }

    fn configure(&self, _: u64) {}

    fn establish(self: Box<Self>) -> BoxFuture<'static, io::Result<Box<dyn Duplex>>> {
        Box::pin(async { Ok(self as _) })
    }
}
