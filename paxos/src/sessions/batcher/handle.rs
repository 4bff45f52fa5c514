//! The callers' side of a batcher.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::{sync::oneshot, time::Instant};
use tracing::{Level, Span};

use super::{
    dispatcher::Dispatcher,
    error::SessionError,
    link::Link,
    options::ClientOptions,
    queue::{Call, Queue},
};
use crate::{
    error::ProposeError,
    support::{small_bytes::SmallBytes, tasks::spawn},
};

/// A session for many concurrent calls. Clones share it.
#[derive(Clone, Debug)]
pub struct Batcher(Arc<Owner>);

#[derive(Debug)]
struct Owner(Arc<Queue>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Batcher {
    /// Runs on the current tokio runtime, until all clones are dropped. `connect` returns the best link within a timeout.
    pub fn spawn<F>(options: ClientOptions, connect: impl Fn(Duration) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<Arc<dyn Link>, ProposeError>> + Send + 'static,
    {
        let queue = Arc::<Queue>::default();
        spawn(Dispatcher::new(queue.clone(), options).run(connect));
        Self(Arc::new(Owner(queue)))
    }

    /// Like [`SessionClient::call`](crate::sessions::SessionClient::call), but submits the command before it returns.
    pub fn call(&self, command: Bytes) -> impl Future<Output = Result<Bytes, SessionError>> + Send + use<> {
        self.submit(Some(SmallBytes::Shared(command))).map(|reply| reply.map(Bytes::from))
    }

    /// Ends the session after the earlier calls. A later call opens a new one.
    pub async fn close(&self) -> Result<(), SessionError> {
        self.submit(None).await.map(drop)
    }

    /// `None` ends the session.
    #[inline]
    pub(crate) fn submit(&self, command: Option<SmallBytes>) -> Submitted {
        let (reply, outcome) = oneshot::channel();
        let span =
            tracing::span_enabled!(target: "paxos::command", Level::DEBUG).then(|| Span::current().into());
        self.0.0.push(Call { command, began: Instant::now(), span, reply });
        Submitted(outcome)
    }
}

/// The result of a call. Unlike an `async` block it is one word, which keeps the futures of all callers small.
#[derive(Debug)]
pub(crate) struct Submitted(oneshot::Receiver<Result<SmallBytes, SessionError>>);

impl Future for Submitted {
    type Output = Result<SmallBytes, SessionError>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|outcome| outcome.unwrap_or(Err(SessionError::Unknown)))
    }
}
