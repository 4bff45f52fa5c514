//! Follows the commands that a service executes.

use std::{collections::VecDeque, fmt, marker::PhantomData};

use bytes::Bytes;

use super::{
    handle::{Handle, endpoint},
    watch::Waiter,
};
use crate::{
    node::Read,
    service::{
        error::{Error, rejected},
        machine::{
            format::Query,
            history::{Page, Record},
            position::{Mark, Position},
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
    fetched: VecDeque<(Position, Record)>,
    service: PhantomData<fn(S)>,
}

/// A command that was executed.
#[non_exhaustive]
pub struct Change<S: Service> {
    /// The place after this command. Store it atomically with the command's effect, and resume there.
    pub position: Position,
    /// The command.
    pub command: S::Command,
    /// What its caller was sent, which shows whether the service accepted it. `None` if the reply exceeds 4 MiB, if
    /// the node was short of memory for large replies, or if the service keeps its state on disk and the node has lost the
    /// reply in a crash.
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
        let end = Self::new(handle, Position::default()).fetch(None).await?.start;
        Ok(Self::new(handle, Position::new(end, 0)))
    }

    /// The place after the last change that was returned.
    pub const fn position(&self) -> Position {
        self.after
    }

    /// Waits for the next change. Cancel safe.
    pub async fn next(&mut self) -> Result<Change<S>, FeedError> {
        loop {
            if let Some(change) = self.take(None)? {
                return Ok(change);
            }
            let page = self.fetch(Some(self.after.mark())).await;
            self.fetched = page.inspect_err(|_| self.waiter.fail())?.into_changes();
        }
    }

    /// Returns the next change that is not after `end`, without waiting for new ones. After the last, the
    /// feed is at `end`. Cancel safe.
    pub(super) async fn next_until(&mut self, end: Position) -> Result<Option<Change<S>>, FeedError> {
        loop {
            if let Some(change) = self.take(Some(end))? {
                return Ok(Some(change));
            }
            // A position names the feed's last command before it.
            if end <= self.after
                || end.mark().command == self.after.mark().command
                || !self.fetched.is_empty()
            {
                // A request for the changes after the old place has the same result.
                self.after = self.after.max(end);
                return Ok(None);
            }
            let query = Self::query(Some(self.after.mark()))?;
            let answer = self.waiter.endpoint().query(Read::at_least(end), query).await?;
            self.fetched = self.page(&answer)?.into_changes();
            if self.fetched.is_empty() {
                return Err(FeedError::Gap(self.after));
            }
        }
    }

    /// A linearizable read that returns nothing.
    pub(super) async fn confirm_leader(&mut self) -> Result<(), Error> {
        self.waiter.endpoint().query(Read::Linearizable, Self::query(None)?).await.map(drop)
    }

    /// The next of the fetched changes, unless it is after `end`.
    fn take(&mut self, end: Option<Position>) -> Result<Option<Change<S>>, FeedError> {
        while let Some((position, Record { command, reply, .. })) =
            self.fetched.pop_front_if(|(position, _)| end.is_none_or(|end| *position <= end))
        {
            self.after = position;
            self.waiter.forget_query();
            if reply.as_ref().is_some_and(|reply| is_undecoded(reply)) {
                continue;
            }
            let undecodable = |_| FeedError::Undecodable(position);
            let command = decode_command(&command).map_err(undecodable)?;
            let reply = reply.map(|reply| decode_reply(&reply)).transpose().map_err(undecodable)?;
            return Ok(Some(Change { position, command, reply }));
        }
        Ok(None)
    }

    async fn fetch(&mut self, after: Option<Mark>) -> Result<Page, FeedError> {
        let answer = self.waiter.next(Self::query(after)?).await?;
        self.page(&answer)
    }

    fn query(after: Option<Mark>) -> Result<Bytes, Error> {
        Handle::<S>::require_feed()?;
        Ok(Query::Feed(&encode_query(&after).map_err(rejected)?).encode())
    }

    fn page(&self, answer: &[u8]) -> Result<Page, FeedError> {
        let is_older = |_| Error::Unavailable("the node runs a release without the feed".into());
        decode_reply::<Option<Page>>(answer).map_err(is_older)?.ok_or(FeedError::Gap(self.after))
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
