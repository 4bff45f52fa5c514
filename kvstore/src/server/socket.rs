//! A client's socket with its input and output buffers.
//!
//! Reading and writing proceed together. A client may send a long pipeline before it reads any reply; if the
//! server stopped reading until its replies were written, both sides would deadlock.

use std::{
    future::{pending, poll_fn},
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf, BufMut, BytesMut};
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, timeout_at},
};

use crate::{
    net::Duplex,
    services::clients::{MAX_IDLE_BUFFER_BYTES, ReplyBuffer},
};

/// The size of a read starts at the minimum, and grows while reads fill it.
const MIN_READ_BYTES: usize = 8 << 10;
const MAX_READ_BYTES: usize = 64 << 10;
/// How long a client may go without reading while its buffers are full.
pub(super) const MAX_STALL: Duration = Duration::from_secs(5);
/// After the server's FIN, the socket is closed once the client has been silent this long ...
const LINGER: Duration = Duration::from_millis(500);
/// ... and at the latest this long after it has last read something.
const MAX_LINGER: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// Data or the end of the stream has arrived.
    Read,
    /// Replies were written.
    Written,
    /// Another task has woken the connection.
    Woken,
}

#[derive(Debug)]
pub(super) struct Socket {
    pub(super) stream: Box<dyn Duplex>,
    pub(super) input: BytesMut,
    pub(super) replies: ReplyBuffer,
    /// The bytes read so far.
    pub(super) received: u64,
    read_bytes: usize,
    /// The largest capacity that `input` has had.
    pub(super) allocated: usize,
    pub(super) is_eof: bool,
    /// No input was available when the last [`exchange`](Self::exchange) began.
    pub(super) was_idle: bool,
}

impl Socket {
    pub(super) fn new(stream: Box<dyn Duplex>) -> Self {
        let (input, replies) = Default::default();
        Self {
            stream,
            input,
            replies,
            received: 0,
            read_bytes: MIN_READ_BYTES,
            allocated: 0,
            is_eof: false,
            was_idle: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.input.is_empty() && self.replies.bytes.is_empty()
    }

    /// What is buffered because the client does not read: replies, and the commands behind them.
    pub(super) fn backlog_bytes(&self) -> usize {
        match self.replies.bytes.len() {
            0 => 0,
            replies => replies + self.input.len(),
        }
    }

    /// Drops executed commands from the input, and releases an oversized buffer.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.input.advance(bytes);
        if self.input.is_empty() && self.allocated > MAX_IDLE_BUFFER_BYTES {
            self.shrink_input();
        }
    }

    /// Moves the input to a buffer of its own size.
    pub(super) fn shrink_input(&mut self) {
        self.allocated = self.input.len();
        self.input = BytesMut::from(&self.input[..]);
    }

    /// Frees the unused parts of both buffers.
    pub(super) fn release_buffers(&mut self) {
        self.shrink_input();
        self.replies.release();
        self.read_bytes = MIN_READ_BYTES;
    }

    pub(super) fn has_grown_buffers(&self) -> bool {
        self.allocated.max(self.replies.allocated()) > MIN_READ_BYTES
    }

    pub(super) fn try_flush(&mut self) -> io::Result<()> {
        self.replies.try_flush(&*self.stream)
    }

    /// Writes replies and reads input until something happens. It is cancel safe.
    ///
    /// `wanted_bytes` is how much the parser still needs, or `None` to read nothing. Any write ends the call, so that a client
    /// that reads a large reply is neither idle nor stalled.
    pub(super) async fn exchange(
        &mut self,
        wanted_bytes: Option<usize>,
        mut wakeup: Pin<&mut impl Future<Output = ()>>,
    ) -> io::Result<Event> {
        let wanted_bytes = wanted_bytes.filter(|_| !self.is_eof);
        self.was_idle = false;
        poll_fn(|context| {
            if self.poll_write(context)? {
                return Poll::Ready(Ok(Event::Written));
            }
            if let Some(wanted_bytes) = wanted_bytes
                && let Poll::Ready(read) = self.poll_read(context, wanted_bytes)
            {
                return Poll::Ready(read.map(|()| Event::Read));
            }
            self.was_idle = true;
            wakeup.as_mut().poll(context).map(|()| Ok(Event::Woken))
        })
        .await
    }

    /// Returns whether anything was written.
    fn poll_write(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let mut has_written = false;
        while !self.replies.bytes.is_empty()
            && let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(context, &self.replies.bytes)
        {
            self.replies.consume(written?)?;
            has_written = true;
        }
        Ok(has_written)
    }

    fn poll_read(&mut self, context: &mut Context<'_>, wanted_bytes: usize) -> Poll<io::Result<()>> {
        let was_released = self.allocated == 0;
        self.input.reserve(wanted_bytes.max(self.read_bytes));
        self.allocated = self.allocated.max(self.input.capacity());
        let read = pin!(self.stream.read_buf(&mut self.input)).poll(context);
        if was_released && read.is_pending() {
            self.shrink_input();
        }
        read.map_ok(|read| {
            self.is_eof = read == 0;
            self.received += read as u64;
            if read >= self.read_bytes {
                self.read_bytes = (self.read_bytes * 4).min(MAX_READ_BYTES);
            }
        })
    }

    /// Reads more input, but not beyond a total of `max_bytes`. Returns false if none has arrived by `deadline`.
    /// After an error the stream is broken, which the next [`exchange`](Self::exchange) reports.
    pub(super) async fn read_ahead(&mut self, max_bytes: usize, deadline: Instant) -> bool {
        let wanted_bytes = max_bytes.saturating_sub(self.input.len()).min(MAX_READ_BYTES);
        if wanted_bytes == 0 {
            return false;
        }
        self.input.reserve(wanted_bytes);
        self.allocated = self.allocated.max(self.input.capacity());
        let mut free = (&mut self.input).limit(wanted_bytes);
        let Ok(Ok(read @ 1..)) = timeout_at(deadline, self.stream.read_buf(&mut free)).await else {
            return false;
        };
        self.received += read as u64;
        true
    }

    /// Writes the last replies and sends FIN. Further input is read and discarded: closing a socket with
    /// unread data resets the connection, which can destroy replies in flight.
    pub(super) async fn close(&mut self) -> io::Result<()> {
        let mut deadline = Instant::now() + MAX_LINGER;
        let mut is_shut_down = false;
        loop {
            self.input.clear();
            if !is_shut_down && self.replies.bytes.is_empty() {
                // This fails only if the client is already gone.
                let _ = self.stream.shutdown().await;
                is_shut_down = true;
            }
            if is_shut_down && self.is_eof {
                return Ok(());
            }
            let limit = if is_shut_down { deadline.min(Instant::now() + LINGER) } else { deadline };
            match timeout_at(limit, self.exchange(Some(0), pin!(pending()))).await {
                Ok(Ok(Event::Written)) => deadline = Instant::now() + MAX_LINGER,
                Ok(event) => _ = event?,
                Err(_) if is_shut_down => return Ok(()),
                Err(elapsed) => return Err(elapsed.into()),
            }
        }
    }
}
