//! Observes when the body of a request or a response has ended.

use std::{
    pin::Pin,
    sync::Weak,
    task::{Context, Poll},
};

use hyper::body::{Body, Frame, SizeHint};

/// Calls `on_drop` with `observer`, if that still exists.
pub(super) struct Observed<B, T> {
    pub(super) body: B,
    pub(super) observer: Weak<T>,
    pub(super) on_drop: fn(&T),
}

impl<B: Body + Unpin, T> Body for Observed<B, T> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B, T> Drop for Observed<B, T> {
    fn drop(&mut self) {
        if let Some(observer) = self.observer.upgrade() {
            (self.on_drop)(&observer);
        }
    }
}
