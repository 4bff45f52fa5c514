//! A client's socket, with what has come over it and is not carried out yet, and the answers that are not written yet.
//!
//! Both go on at once. A client may send a long pipeline before it reads any answer: if its commands were left in the
//! socket until their answers are written, both sides would wait for each other for ever.

use std::{
    future::{pending, poll_fn},
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use paxos_transports::tcp::Stream;
use tokio::{
    io::{AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, timeout_at},
};

use super::{
    Session, Shared,
    answers::{Answers, MAX_IDLE_BUFFER_BYTES},
    pipeline::Turn,
};
use crate::resp::Parser;

/// What a connection reads at once at first, and at the most, in bytes.
const READ_BYTES: std::ops::RangeInclusive<usize> = (8 << 10)..=(64 << 10);
/// A client that has to read, because too much waits for it or its connection ends, may do nothing for so long.
pub(super) const MAX_STANDSTILL: Duration = Duration::from_secs(5);
/// A client that sends nothing for so long has heard that its connection ends.
const FAREWELL_PAUSE: Duration = Duration::from_millis(500);
/// No farewell takes longer, however much the client goes on sending.
const MAX_FAREWELL: Duration = Duration::from_secs(30);

/// What has happened at a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// Something has come, or the end of it.
    Read,
    /// Some answers are written, and there is room for more.
    Written,
    /// Another task wants something of this connection.
    Called,
}

/// A client's socket.
#[derive(Debug)]
pub(super) struct Socket {
    stream: Stream,
    /// What has come and waits to be carried out.
    pub(super) requests: BytesMut,
    pub(super) answers: Answers,
    read_bytes: usize,
    /// How large the buffer of `requests` has grown.
    allocated: usize,
    /// The client sends nothing more.
    pub(super) is_at_end: bool,
    /// Nothing had come yet when the last exchange began.
    pub(super) has_waited: bool,
}

impl Socket {
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            stream,
            requests: BytesMut::new(),
            answers: Answers::default(),
            read_bytes: *READ_BYTES.start(),
            allocated: 0,
            is_at_end: false,
            has_waited: false,
        }
    }

    /// What a connection needs to carry out what has come.
    pub(super) fn turn<'a>(
        &'a mut self,
        shared: &'a Shared,
        session: &'a mut Session,
        parser: &'a Parser,
    ) -> Turn<'a> {
        let Self { stream, requests, answers, .. } = self;
        Turn { shared, session, parser, requests, answers, client: stream }
    }

    /// Whether all that has come is carried out, and the answers are written.
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.answers.bytes.is_empty()
    }

    /// How much waits because the client does not read: answers, and the commands behind them.
    pub(super) fn waiting_bytes(&self) -> usize {
        match self.answers.bytes.len() {
            0 => 0,
            answers => answers + self.requests.len(),
        }
    }

    /// Decides anew how long the answers may grow. What waits takes the less memory the more of it has the smaller form:
    /// of commands that store something the answers do, of commands that read the commands themselves.
    pub(super) fn make_room(&mut self) {
        self.answers.make_room(self.requests.len());
    }

    /// Forgets requests that have been carried out, and gives memory back that is much more than a client needs as a rule.
    pub(super) fn forget(&mut self, bytes: usize) {
        self.requests.advance(bytes);
        if self.requests.is_empty() && self.allocated > MAX_IDLE_BUFFER_BYTES {
            self.requests = BytesMut::new();
            self.allocated = 0;
        }
    }

    /// Writes the answers that go at once.
    pub(super) fn write(&mut self) -> io::Result<()> {
        self.answers.write_to(&self.stream)
    }

    /// Writes answers and reads, with room for so many bytes more than usual; `None`: without reading. Returns when
    /// something has happened; answers that are written count if the next command `is_held_up` by them, or if nothing is
    /// read. `called` ends when another task wants something. Nothing is lost when this is dropped.
    pub(super) async fn exchange(
        &mut self,
        wanted_bytes: Option<usize>,
        is_held_up: bool,
        mut called: Pin<&mut impl Future<Output = ()>>,
    ) -> io::Result<Event> {
        let wanted_bytes = wanted_bytes.filter(|_| !self.is_at_end);
        self.has_waited = false;
        poll_fn(|context| {
            let is_written = self.poll_write(context)?;
            if is_written && (wanted_bytes.is_none() || (is_held_up && self.answers.have_room())) {
                return Poll::Ready(Ok(Event::Written));
            }
            if let Some(wanted_bytes) = wanted_bytes
                && let Poll::Ready(read) = self.poll_read(context, wanted_bytes)
            {
                return Poll::Ready(read.map(|()| Event::Read));
            }
            self.has_waited = true;
            called.as_mut().poll(context).map(|()| Ok(Event::Called))
        })
        .await
    }

    /// Whether anything could be written.
    fn poll_write(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let mut is_written = false;
        while !self.answers.bytes.is_empty() {
            match Pin::new(&mut self.stream).poll_write(context, &self.answers.bytes) {
                Poll::Pending => break,
                Poll::Ready(written) => self.answers.have_left(written?)?,
            }
            is_written = true;
        }
        Ok(is_written)
    }

    fn poll_read(&mut self, context: &mut Context<'_>, wanted_bytes: usize) -> Poll<io::Result<()>> {
        self.requests.reserve(wanted_bytes.max(self.read_bytes));
        self.allocated = self.allocated.max(self.requests.capacity());
        let read = pin!(self.stream.read_buf(&mut self.requests)).poll(context);
        read.map_ok(|read| {
            self.is_at_end = read == 0;
            if read >= self.read_bytes {
                self.read_bytes = (self.read_bytes * 4).min(*READ_BYTES.end());
            }
        })
    }

    /// Writes the last answers and tells the client that nothing more comes. What it still sends is read and dropped: a
    /// socket that is closed with something unread in it is reset, and answers that are on their way may be lost.
    pub(super) async fn part(&mut self) -> io::Result<()> {
        let end = Instant::now() + MAX_FAREWELL;
        let mut is_told = false;
        loop {
            self.requests.clear();
            if !is_told && self.answers.bytes.is_empty() {
                // If the client is gone nobody needs to be told.
                let _ = self.stream.shutdown().await;
                is_told = true;
            }
            if is_told && self.is_at_end {
                return Ok(());
            }
            let pause = if is_told { FAREWELL_PAUSE } else { MAX_STANDSTILL };
            let mut nobody_calls = pending();
            let exchange = self.exchange(Some(0), true, Pin::new(&mut nobody_calls));
            match timeout_at(end.min(Instant::now() + pause), exchange).await {
                Ok(event) => event?,
                Err(_) if is_told => return Ok(()),
                Err(late) => return Err(late.into()),
            };
        }
    }
}
