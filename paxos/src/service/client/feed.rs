//! Follows the commands that a service executes.

use std::{collections::VecDeque, fmt, marker::PhantomData};

use super::{
    handle::{Handle, endpoint},
    watch::Waiter,
};
use crate::{
    service::{
        error::{Error, rejected},
        machine::{
            format::Query,
            history::{Page, Position, Record},
        },
    },
    typed::{Service, decode_command, decode_reply, encode_query, is_undecoded},
};

/// The commands that one group of the service `S` has executed, in order and once each, with their replies.
///
/// The service must set [`FEED_BYTES`](Service::FEED_BYTES). A feed works with any [`Handle`], and never delays the
/// service.
pub struct Feed<S> {
    waiter: Waiter,
    after: Position,
    fetched: VecDeque<Record>,
    service: PhantomData<fn(S)>,
}

/// A command that was executed.
#[non_exhaustive]
pub struct Change<S: Service> {
    /// The place after this command. Store it atomically with the command's effect, and resume there.
    pub position: Position,
    /// The command.
    pub command: S::Command,
    /// What its caller was sent, which shows whether the service accepted it. `None` if the reply exceeds 4 MiB, or the
    /// service keeps its state on disk and the node has lost the reply in a crash.
    pub reply: Option<S::Reply>,
}

/// Why a [`Feed`] cannot return the next change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The changes after the position are not retained, or a restore has undone the position.
    #[error("the feed has a gap after {0}; start again from its end, with a copy of the state")]
    Gap(Position),
    /// This program cannot decode the command before the position, or its reply, which a newer release of the service has
    /// probably added. Only after this error, the feed has advanced.
    #[error("the change at {0} is unknown to this release of the service; the feed continues after it")]
    Undecodable(Position),
    /// The request has failed. Try again if the service is [unavailable](Error::Unavailable).
    #[error(transparent)]
    Request(#[from] Error),
}

impl<S: Service> Feed<S> {
    /// Follows the commands after a position.
    pub fn new(handle: &Handle<S>, after: Position) -> Self {
        Self { waiter: Waiter::new(endpoint(handle)), after, fetched: VecDeque::new(), service: PhantomData }
    }

    /// Follows the commands that are executed from now on.
    pub async fn from_end(handle: &Handle<S>) -> Result<Self, FeedError> {
        Ok(Self::new(handle, Self::new(handle, Position::default()).fetch(None).await?.start))
    }

    /// The place after the last change that was returned.
    pub const fn position(&self) -> Position {
        self.after
    }

    /// Waits for the next change. Cancel safe.
    pub async fn next(&mut self) -> Result<Change<S>, FeedError> {
        loop {
            while let Some(Record { position, command, reply }) = self.fetched.pop_front() {
                self.after = position;
                self.waiter.forget_answer();
                if reply.as_ref().is_some_and(|reply| is_undecoded(reply)) {
                    continue;
                }
                let undecodable = |_| FeedError::Undecodable(position);
                let command = decode_command(&command).map_err(undecodable)?;
                let reply = reply.map(|reply| decode_reply(&reply)).transpose().map_err(undecodable)?;
                return Ok(Change { position, command, reply });
            }
            self.fetched =
                self.fetch(Some(self.after)).await.inspect_err(|_| self.waiter.fail())?.records.into();
        }
    }

    async fn fetch(&mut self, after: Option<Position>) -> Result<Page, FeedError> {
        Handle::<S>::require_feed()?;
        let answer = self.waiter.next(Query::Feed(&encode_query(&after).map_err(rejected)?).encode()).await?;
        let is_older = |_| Error::Unavailable("the node runs a release without the feed".into());
        decode_reply::<Option<Page>>(&answer).map_err(is_older)?.ok_or(FeedError::Gap(self.after))
    }
}

impl<S> fmt::Debug for Feed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed").field("after", &self.after).finish_non_exhaustive()
    }
}

impl<S: Service<Command: fmt::Debug, Reply: fmt::Debug>> fmt::Debug for Change<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { position, command, reply } = self;
        f.debug_struct("Change")
            .field("position", position)
            .field("command", command)
            .field("reply", reply)
            .finish()
    }
}
