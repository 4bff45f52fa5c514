//! A batcher whose links are the proposers of its user.

use std::{
    boxed::Box,
    future::ready,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
    vec::Vec,
};

use bytes::Bytes;

use super::{
    batcher::{Batcher, ClientOptions, Link, Outcomes, SessionError},
    proposer::Proposer,
    wire::Command,
};
use crate::error::ProposeError;

/// A client with a session: each command takes effect at most once, however often it is retried.
///
/// Any number of calls may run concurrently, and clones share the session. The first call opens it, and starts the
/// task that proposes the calls, one batch at a time. If the session expires, a new one is opened, and only commands
/// that were certainly not executed are retried in it. The client uses one proposer until that fails. It then
/// switches to the leader's proposer if the error names a leader, and otherwise to the next one in the list.
///
/// Dropping a call's future abandons the call. The command may still be executed, as with
/// [`SessionError::Unknown`].
#[derive(Debug)]
pub struct SessionClient<P> {
    link: Rotation<P>,
    options: ClientOptions,
    batcher: Arc<OnceLock<Batcher>>,
}

impl<P: Proposer> SessionClient<P> {
    /// A client that uses `proposers`, in order of preference. Nothing is sent until the first call.
    ///
    /// # Panics
    ///
    /// If there is no proposer.
    pub fn new(proposers: impl IntoIterator<Item = P>, options: ClientOptions) -> Self {
        let proposers: Arc<[P]> = proposers.into_iter().collect();
        assert!(!proposers.is_empty(), "a session client needs at least one proposer");
        Self { link: Rotation { proposers, current: Arc::default() }, options, batcher: Arc::default() }
    }

    /// Replicates a command exactly once and returns the state machine's reply.
    pub async fn call(&self, command: impl Into<Bytes>) -> Result<Bytes, SessionError> {
        self.batcher().call(command.into()).await
    }

    /// Replicates several commands, and returns one result per command, in order.
    ///
    /// Retries preserve the order, so the commands execute in order if the proposer accepts a batch in order
    /// and without gaps, as [`Group`](crate::Group) does.
    pub async fn call_all(&self, commands: Vec<Bytes>) -> Vec<Result<Bytes, SessionError>> {
        let calls: Vec<_> = commands.into_iter().map(|command| self.batcher().call(command)).collect();
        let mut results = Vec::with_capacity(calls.len());
        for call in calls {
            results.push(call.await);
        }
        results
    }

    /// Ends the session, so that the group need not keep it until it expires. A later call opens a new one.
    /// After an error, the session may live until it expires.
    pub async fn close(&self) -> Result<(), SessionError> {
        self.batcher().close().await
    }

    fn batcher(&self) -> &Batcher {
        self.batcher.get_or_init(|| {
            let link: Arc<dyn Link> = Arc::new(self.link.clone());
            Batcher::spawn(self.options, move |_| ready(Ok(link.clone())))
        })
    }
}

impl<P> Clone for SessionClient<P> {
    fn clone(&self) -> Self {
        Self { link: self.link.clone(), options: self.options, batcher: self.batcher.clone() }
    }
}

/// Invariant: `current < proposers.len()`
#[derive(Debug)]
struct Rotation<P> {
    proposers: Arc<[P]>,
    current: Arc<AtomicUsize>,
}

impl<P> Clone for Rotation<P> {
    fn clone(&self) -> Self {
        Self { proposers: self.proposers.clone(), current: self.current.clone() }
    }
}

impl<P: Proposer> Link for Rotation<P> {
    /// A proposer need not submit anything before it is polled, which is harmless with one batch at a time.
    fn propose(&self, commands: &[Command<&[u8]>], limit: Duration) -> Outcomes {
        let commands = Command::encode_all(commands);
        let Self { proposers, current } = self.clone();
        Box::pin(async move {
            // The batcher drops an attempt that is not answered in time, which must also move on.
            let used = current.load(Relaxed);
            current.store((used + 1) % proposers.len(), Relaxed);
            let outcomes = proposers[used].propose_all(commands, limit).await;
            let next = match outcomes.iter().find_map(|outcome| outcome.as_ref().err()) {
                Some(ProposeError::NotLeader { leader: leader @ Some(_) }) => {
                    proposers.iter().position(|proposer| proposer.node() == *leader)
                }
                None | Some(ProposeError::Overloaded { .. } | ProposeError::Deferred) => Some(used),
                Some(_) => None,
            };
            next.into_iter().for_each(|next| current.store(next, Relaxed));
            outcomes
        })
    }

    fn is_steady(&self) -> bool {
        false
    }

    fn keeps_order(&self) -> bool {
        false
    }

    /// The backlog may be a single `call_all`.
    fn sheds_overload(&self) -> bool {
        false
    }
}
