//! Observes when the body of a request or a response has ended.

use std::{
    pin::Pin,
    sync::Weak,
    task::{Context, Poll},
};

use hyper::body::{Body, Frame, SizeHint};
use paxos_transports::tcp::Ticket;

/// Calls `on_drop` with the ticket of its connection, if that is still open.
pub(super) struct Observed<B> {
    pub(super) body: B,
    pub(super) ticket: Weak<Ticket>,
    pub(super) on_drop: fn(&Ticket),
}

impl<B: Body + Unpin> Body for Observed<B> {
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

impl<B> Drop for Observed<B> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.upgrade() {
            (self.on_drop)(&ticket);
        }
    }
}
