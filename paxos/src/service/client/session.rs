//! The calls of a handle that has its own batcher.

use std::{
    boxed::Box,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;

use super::leader_history::LeaderHistory;
use crate::{
    service::error::Error,
    sessions::{Batcher, Submitted},
    support::small_bytes::SmallBytes,
};

pub(crate) struct Session {
    pub(crate) batcher: Batcher,
    pub(crate) leaders: Arc<LeaderHistory>,
    /// Gets the version that a call needs, or `u32::MAX` if its command has not been checked. It may refuse the call.
    pub(crate) announce: Box<dyn Fn(u32) -> Result<(), Error> + Send + Sync>,
}

impl Session {
    #[inline]
    pub(crate) fn submit(&self, command: SmallBytes, version: u32) -> Result<Pending<'_>, Error> {
        (self.announce)(version)?;
        let began = self.leaders.now();
        Ok(Pending::Batched { leaders: &self.leaders, began, reply: self.batcher.submit(Some(command)) })
    }
}

/// The reply to a call. Nested `async` blocks would each hold a copy of the command.
pub(crate) enum Pending<'a> {
    Batched { leaders: &'a LeaderHistory, began: u64, reply: Submitted },
    Other(Pin<Box<dyn Future<Output = Result<Bytes, Error>> + Send + 'a>>),
}

impl Future for Pending<'_> {
    type Output = Result<SmallBytes, Error>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut *self {
            Self::Batched { leaders, began, reply } => {
                Pin::new(reply).poll(cx).map_err(|error| leaders.explain(*began, error.into()))
            }
            Self::Other(reply) => reply.as_mut().poll(cx).map_ok(SmallBytes::Shared),
        }
    }
}
