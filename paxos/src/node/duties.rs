//! The requests that a service's replica makes by itself. They bypass admission control, so that overload does not stop
//! timers. Each of a replica's tasks has one of them open at a time.

use std::{boxed::Box, slice, sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{
    event::Event,
    group::Group,
    request::{Asked, Outcome, ReadReply, ReadRequest, Reply, UserRequest},
    trace::Trace,
};
use crate::{
    core::Append,
    error::{ProposeError, ReadError},
    host::{self, Commands, Query, Read},
    types::Slot,
};

impl Group {
    pub(crate) async fn propose_urgently(&self, command: Bytes) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        let reply = Reply::One(reply, Trace::default());
        self.0.admissions.commands.resumed(self.0.admissions.commands.weigh(slice::from_ref(&command)));
        let commands = Commands::One(command);
        self.0.submit(UserRequest::Propose { commands, reply, since: self.0.clock.now(), deadline: None });
        outcome.await.unwrap_or(Err(ProposeError::Unknown))
    }

    /// A stale read that waits up to `timeout` for the slot `at_least`.
    pub(crate) async fn query_urgently(
        &self,
        at_least: Slot,
        query: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, ReadError> {
        let (reply, answer) = oneshot::channel();
        let since = self.0.clock.now();
        self.0.admissions.reads.resumed(self.0.admissions.reads.weigh(slice::from_ref(&query)));
        self.0.submit(UserRequest::Read(ReadRequest {
            read: Read::Stale { at_least },
            query: Asked::Other(Query::One(query)),
            reply: ReadReply::One(reply),
            since,
            deadline: since.plus(timeout),
        }));
        answer.await.unwrap_or(Err(ReadError::Expired))
    }

    /// See [`Replica::hold_commands`](crate::core::Replica::hold_commands).
    pub(crate) async fn hold_commands(&self, duration: Duration) -> Option<Slot> {
        let until = self.0.clock.now().plus(duration);
        self.ask_group(|reply| Event::HoldCommands(until, reply)).ok()?.await.ok()?
    }

    /// See [`Replica::append`](crate::core::Replica::append).
    pub(crate) async fn append(&self, append: Append) -> bool {
        let Ok(answer) = self.ask_group(|reply| Event::Append(Box::new(append), reply)) else { return false };
        answer.await == Ok(true)
    }

    /// Makes a graceful shutdown end with a snapshot or a checkpoint.
    pub(crate) fn save_at_shutdown(&self) {
        self.0.saves_at_shutdown.store(true, Relaxed);
    }

    /// Makes a later start check its replay of the log, if it runs another executable.
    pub(crate) fn record_digests(&self) {
        self.0.notify(Event::Host(host::Event::RecordDigests));
    }
}
