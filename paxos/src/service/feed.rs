//! Follows the commands that a service executes.

use std::{collections::VecDeque, fmt, format, string::ToString, time::Duration};

use tokio::time::sleep;

use super::{
    error::Error,
    handle::Handle,
    history::{Page, Position, QUERY, Record},
};
use crate::{
    node::Read,
    typed::{Service, decode_command, decode_reply, encode_query},
};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The commands that one group of the service `S` has executed, in order and once each, with their replies.
///
/// The service must set [`FEED_BYTES`](Service::FEED_BYTES). A feed works with any [`Handle`], and never delays the
/// service.
///
/// While an upgrade is not yet active, snapshots omit the feed, so a replica that loads one cannot serve older
/// positions.
pub struct Feed<S> {
    handle: Handle<S>,
    after: Position,
    fetched: VecDeque<Record>,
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

/// Why a [`Feed`] cannot return the next change. It stays at its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// The changes after the position are not retained, or a restore has undone the position.
    #[error("the feed has a gap after {0}; start again from its end, with a copy of the state")]
    Gap(Position),
    /// The request has failed. Try again if the service is [unavailable](Error::Unavailable).
    #[error(transparent)]
    Request(#[from] Error),
}

impl<S: Service> Feed<S> {
    /// Follows the commands after a position.
    pub fn new(handle: &Handle<S>, after: Position) -> Self {
        Self { handle: handle.clone(), after, fetched: VecDeque::new() }
    }

    /// Follows the commands that are executed from now on.
    pub async fn from_end(handle: &Handle<S>) -> Result<Self, FeedError> {
        Ok(Self::new(handle, fetch(handle, None).await?.start))
    }

    /// The place after the last change that was returned.
    pub const fn position(&self) -> Position {
        self.after
    }

    /// Waits for the next change, polling at least every 100 ms. Cancel safe.
    pub async fn next(&mut self) -> Result<Change<S>, FeedError> {
        let mut interval = MIN_POLL_INTERVAL;
        loop {
            if let Some(Record { position, command, reply }) = self.fetched.front() {
                let undecodable =
                    |why| Error::Rejected(format!("cannot decode the change at {position}: {why}"));
                let command = decode_command(command).map_err(undecodable)?;
                let reply =
                    reply.as_ref().map(|reply| decode_reply(reply)).transpose().map_err(undecodable)?;
                self.after = *position;
                self.fetched.pop_front();
                return Ok(Change { position: self.after, command, reply });
            }
            self.fetched = fetch(&self.handle, Some(self.after)).await?.records.into();
            if self.fetched.is_empty() {
                sleep(interval).await;
                interval = MAX_POLL_INTERVAL.min(interval * 2);
            }
        }
    }
}

async fn fetch<S: Service>(handle: &Handle<S>, after: Option<Position>) -> Result<Page, FeedError> {
    if S::FEED_BYTES == 0 {
        return Err(Error::Rejected("the service has no feed; set its `FEED_BYTES`".into()).into());
    }
    let query = encode_query(&after).map_err(|error| Error::Rejected(error.to_string()))?;
    let answer = handle.endpoint.query(Read::Linearizable, [QUERY, &query].concat().into()).await?;
    let is_older = |_| Error::Unavailable("the node runs a release without the feed".into());
    decode_reply::<Option<Page>>(&answer).map_err(is_older)?.ok_or(FeedError::Gap(after.unwrap_or_default()))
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
