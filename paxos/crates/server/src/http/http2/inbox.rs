//! Carries a request's body from h2 to its handler.
//!
//! The stream's task takes the bytes from h2 as they arrive, so that they are charged although the handler
//! pauses. The client's window opens only as the handler reads them.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker, ready},
};

use axum::{body::Body, http::HeaderMap};
use bytes::{Bytes, BytesMut};
use h2::{FlowControl, RecvStream};
use hyper::body::{Body as HttpBody, Frame, SizeHint};

use crate::http::{
    budget::{Holder as _, Meter},
    ending::Interrupted,
};

/// Smaller frames are joined. All are copied, because each would keep the connection's whole read buffer alive.
const CHUNK_BYTES: usize = 16 << 10;

/// The side of the stream's task. If it is dropped before the request is complete, the handler's body fails.
pub(super) struct Inbox {
    /// `None` once nothing more will arrive.
    source: Option<RecvStream>,
    /// `None` if the request has no body.
    queue: Option<Arc<Mutex<Queue>>>,
}

struct Queue {
    meter: Meter,
    window: FlowControl,
    chunks: VecDeque<BytesMut>,
    bytes: usize,
    trailers: Option<HeaderMap>,
    progress: Progress,
    /// Whether the handler has dropped its body.
    is_abandoned: bool,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Arriving,
    Complete,
    Failed,
}

/// The side of the handler.
struct Reader {
    queue: Arc<Mutex<Queue>>,
    /// Known if the request has declared its length, which h2 enforces.
    unread: Option<u64>,
}

fn lock(queue: &Mutex<Queue>) -> MutexGuard<'_, Queue> {
    queue.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inbox {
    pub(super) fn open(mut source: RecvStream, meter: Meter, length: Option<u64>) -> (Self, Body) {
        if source.is_end_stream() {
            meter.completed();
            return (Self { source: None, queue: None }, Body::empty());
        }
        let queue = Arc::new(Mutex::new(Queue {
            meter,
            window: source.flow_control().clone(),
            chunks: VecDeque::new(),
            bytes: 0,
            trailers: None,
            progress: Progress::Arriving,
            is_abandoned: false,
            reader: None,
        }));
        let body = Body::new(Reader { queue: Arc::clone(&queue), unread: length });
        (Self { source: Some(source), queue: Some(queue) }, body)
    }

    pub(super) const fn is_arriving(&self) -> bool {
        self.source.is_some()
    }

    /// Whether the handler may still want bytes that have not arrived.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_arriving() && self.queue.as_ref().is_some_and(|queue| !lock(queue).is_abandoned)
    }

    /// Takes all that has arrived.
    pub(super) fn receive(&mut self, context: &mut Context<'_>) {
        let Self { source: Some(source), queue: Some(queue) } = self else { return };
        let mut queue = lock(queue);
        let before = queue.bytes;
        if let Poll::Ready(end) = queue.receive(source, context) {
            if end == Progress::Complete {
                queue.meter.call().set_busy();
            }
            queue.progress = if queue.progress == Progress::Failed { Progress::Failed } else { end };
            self.source = None;
        }
        if queue.bytes > before && !queue.meter.arrived(queue.bytes) {
            queue.fail();
        }
        let has_news = queue.bytes > before || queue.progress != Progress::Arriving;
        // This task polls the handler next anyway.
        if let Some(reader) = queue.reader.take_if(|_| has_news)
            && !reader.will_wake(context.waker())
        {
            reader.wake();
        }
    }

    /// Frees the queue, and discards what arrives from now on.
    pub(super) fn fail(&self) {
        self.queue.iter().for_each(|queue| lock(queue).fail());
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        if self.is_arriving() {
            self.fail();
        }
    }
}

impl Queue {
    fn receive(&mut self, source: &mut RecvStream, context: &mut Context<'_>) -> Poll<Progress> {
        loop {
            match ready!(source.poll_data(context)) {
                Some(Ok(frame)) => self.push(&frame),
                Some(Err(_)) => return Poll::Ready(Progress::Failed),
                None => break,
            }
        }
        source.poll_trailers(context).map(|trailers| {
            let Ok(trailers) = trailers else { return Progress::Failed };
            self.trailers = trailers;
            Progress::Complete
        })
    }

    fn push(&mut self, frame: &[u8]) {
        if self.is_abandoned || self.progress == Progress::Failed || frame.is_empty() {
            return self.open_window(frame.len());
        }
        self.bytes += frame.len();
        match self.chunks.back_mut().filter(|last| last.len() + frame.len() <= CHUNK_BYTES) {
            Some(last) => last.extend_from_slice(frame),
            None => self.chunks.push_back(frame.into()),
        }
    }

    fn open_window(&mut self, bytes: usize) {
        // It fails only for more than has arrived.
        let _ = self.window.release_capacity(bytes);
    }

    fn clear(&mut self) {
        self.chunks = VecDeque::new();
        let bytes = std::mem::take(&mut self.bytes);
        if bytes > 0 {
            self.open_window(bytes);
        }
    }

    fn fail(&mut self) {
        self.progress = Progress::Failed;
        self.clear();
        self.reader.take().into_iter().for_each(Waker::wake);
    }
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = Interrupted;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Interrupted>>> {
        let Self { queue, unread } = self.get_mut();
        let queue = &mut *lock(queue);
        if let Some(chunk) = queue.chunks.pop_front() {
            queue.bytes -= chunk.len();
            queue.open_window(chunk.len());
            *unread = unread.map(|unread| unread.saturating_sub(chunk.len() as u64));
            let chunk = queue.meter.admit(chunk.freeze(), queue.bytes);
            return Poll::Ready(Some(chunk.map(Frame::data).ok_or(Interrupted)));
        }
        match queue.progress {
            Progress::Arriving => {
                queue.meter.starved();
                queue.reader = Some(context.waker().clone());
                Poll::Pending
            }
            Progress::Complete if queue.meter.completed() => {
                Poll::Ready(queue.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))))
            }
            _ => Poll::Ready(Some(Err(Interrupted))),
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.unread.map_or_default(SizeHint::with_exact)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut queue = lock(&self.queue);
        queue.is_abandoned = true;
        queue.clear();
        queue.meter.abandoned();
        if queue.progress == Progress::Arriving {
            queue.meter.call().wake();
        }
    }
}
